# SPDX-License-Identifier: Apache-2.0
"""Checks early replies: the call is ordered before every call that starts after its thread got the reply.

Other sessions may overtake it only under a leader other than the one that replied; its own session never may. The
log gives the predicted result unless something else happened to the object in between, in which case the client
is notified. A client keeps the call until it is in the log or the session ends.
"""

from typing import TYPE_CHECKING, Any, NamedTuple

from dthreading.wire.messages import Call, Status

if TYPE_CHECKING:
    from dthreading._client.session.calls import PendingCall
    from replicas.machine.core import Machine
    from tests.faults.sim.checkers.call_outcomes import CallChecker, CallName, Key
    from tests.faults.sim.checkers.models.reference import Said

__all__ = ["EarlyReplyChecker"]


class Prediction(NamedTuple):
    """An answer predicted by a leader, under that ballot and from the state at that slot."""

    ballot: tuple[int, int]
    slot: int
    answer: Any


def name_of(call: PendingCall) -> CallName:
    assert call.session is not None
    assert call.call_slot is not None
    return call.session.id, call.call_slot.index, call.number


class EarlyReplyChecker:
    """The early answers of a simulation."""

    def __init__(self, told: CallChecker) -> None:
        self._told = told
        self._seen = told.kernel.seen
        self._foreseen: dict[CallName, list[Prediction]] = {}
        self._touched: dict[Key, int] = {}
        """The last slot that touched each object."""
        self._heard: list[PendingCall] = []
        """The calls whose threads have continued, but whose slots no thread has seen yet."""

    # --- replicas and the log

    def watch(self, machine: Machine) -> None:
        """Record the answers that this machine predicts."""
        predict_answer = machine.predict_answer

        def watched(call: Call) -> Any:
            found = predict_answer(call)
            if found is not None:
                foreseen = Prediction(machine.ballot_in_force, machine.applied, found[1][0])
                self._foreseen.setdefault(call[:3], []).append(foreseen)
            return found

        machine.predict_answer = watched  # type: ignore[method-assign]

    def decided(self, slot: int, replies: list[Said]) -> None:
        """Check the witness's replies against the predictions, after `CallChecker` has recorded them."""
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
                gone = not reference.touched or value == "runtime"  # or withdrawn before it was applied
                assert changed or gone, f"call {name} was answered early, and refused by the very same state: {value}"
        self._touched.update(dict.fromkeys(reference.touched, slot))

    # --- threads

    def heard(self, call: PendingCall) -> None:
        """Record that a thread continues with an early answer, before the log has answered."""
        assert name_of(call) in self._foreseen, f"{call.operation} of {call.target} has an answer that nobody gave"
        self._seen[f"early: {call.target.kind}.{call.operation}"] += 1
        self._heard.append(call)

    def ahead(self) -> list[PendingCall]:
        """Return the early-answered calls that must precede a call starting now, besides the slots already seen."""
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
        """Return the slot after which `call` must be ordered, given the calls that must precede it."""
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
        """Check an early-answered call whose call slot the client has freed, and store its answer for `CallChecker`."""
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
