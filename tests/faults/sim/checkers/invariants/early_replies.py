# SPDX-License-Identifier: Apache-2.0
"""Checks early replies: the call is ordered before every call that starts after its thread got the reply.

Other sessions may overtake it only under a leader other than the one that replied; its own session never may. The
log gives the predicted result unless something else happened to the object in between, in which case the client
is notified. A client keeps the call until it is in the log or the session ends.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from dthreading.wire.messages import Call, Status

if TYPE_CHECKING:
    from dthreading._client.session.calls import PendingCall
    from replicas.machine.core import Machine
    from tests.faults.sim.checkers.call_outcomes import CallName, Key, Told
    from tests.faults.sim.checkers.models.reference import Said

__all__ = ["Early"]


class Foreseen(NamedTuple):
    """By a leader, under that ballot and from the state of that slot."""

    ballot: tuple[int, int]
    slot: int
    answer: Any


def name_of(call: PendingCall) -> CallName:
    assert call.session is not None
    assert call.call_slot is not None
    return call.session.id, call.call_slot.index, call.number


class Early:
    """The early answers of a simulation."""

    def __init__(self, told: Told) -> None:
        self._told = told
        self._seen = told.kernel.seen
        self._foreseen: dict[CallName, list[Foreseen]] = {}
        self._touched: dict[Key, int] = {}
        """By object, the last slot that had to do with it."""
        self._heard: list[PendingCall] = []
        """Whose threads have gone on, and whose slots no thread has seen yet."""

    # --- replicas and the log

    def watch(self, machine: Machine) -> None:
        """Notes what is foreseen from that state."""
        predict_answer = machine.predict_answer

        def watched(call: Call) -> Any:
            found = predict_answer(call)
            if found is not None:
                foreseen = Foreseen(machine.ballot_in_force, machine.applied, found[1][0])
                self._foreseen.setdefault(call[:3], []).append(foreseen)
            return found

        machine.predict_answer = watched  # type: ignore[method-assign]

    def decided(self, slot: int, replies: list[Said]) -> None:
        """The witness answers this, and `Told` knows it."""
        reference = self._told.reference
        for session, call_slot, number, status, value in replies:
            name = (session, call_slot, number)
            if name not in self._foreseen or status == Status.PARKED or self._told.calls[name].slot != slot:
                continue
            first = self._foreseen[name][0]
            if first.ballot != reference.in_force:
                self._seen["early: chosen under a later leader"] += 1
            if (status, value) != (Status.OK, first.answer):
                assert status == Status.ERROR, f"call {name} was foreseen to answer {first.answer}, and not {value}"
                changed = any(self._touched.get(key, 0) > first.slot for key in reference.touched)
                gone = not reference.touched or value == "runtime"  # or withdrawn before it was seen
                assert changed or gone, f"call {name} was answered early, and refused by the very same state: {value}"
        self._touched.update(dict.fromkeys(reference.touched, slot))

    # --- threads

    def heard(self, call: PendingCall) -> None:
        """Its thread goes on, though the log has not answered."""
        assert name_of(call) in self._foreseen, f"{call.operation} of {call.target} has an answer that nobody gave"
        self._seen[f"early: {call.target.kind}.{call.operation}"] += 1
        self._heard.append(call)

    def ahead(self) -> list[PendingCall]:
        """What stands before a call that begins now, beside all up to the slot that some thread has seen."""
        self._heard = [call for call in self._heard if self._is_open(call)]
        return list(self._heard)

    def _is_open(self, call: PendingCall) -> bool:
        decided = self._told.calls.get(name_of(call))
        if decided is not None:
            return decided.slot > self._told.told_slot
        copy = call.unconfirmed
        assert copy is not None
        assert copy.lost or not copy.completed, f"{call.operation} of {call.target} is forgotten, and not in the log"
        return name_of(call)[0] in self._told.reference.sessions

    def behind(self, call: PendingCall, ahead: list[PendingCall]) -> int:
        """The slot behind which the group's answer to `call` has to lie, by those that stood before it."""
        reference, last = self._told.reference, 0
        for early in ahead:
            name = name_of(early)
            same_leader = all(foreseen.ballot == reference.in_force for foreseen in self._foreseen[name])
            if name[0] in reference.sessions and (same_leader or early.session is call.session):
                decided = self._told.calls.get(name)
                assert decided is not None, (
                    f"{call.operation} of {call.target} has overtaken {early.operation} of {early.target}"
                )
                last = max(last, decided.slot)
        return last

    def confirmed(self, copy: PendingCall) -> None:
        """The client has given the call slot back. Puts the answer where `Told` looks for it."""
        if copy.lost:
            self._seen["early: lost with its session"] += 1
            return
        decided = self._told.calls.get(name_of(copy))
        assert decided is not None, f"{copy.operation} of {copy.target} is forgotten, and not in the log"
        copy.value = decided.value
        if decided.status == Status.ERROR:
            assert copy.error is not None, f"{copy.operation} of {copy.target} was refused, and nobody is told"
            copy.value, copy.error = (decided.value,), None
            self._seen["early: refused late"] += 1
