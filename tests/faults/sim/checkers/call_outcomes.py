# SPDX-License-Identifier: Apache-2.0
"""Compares the results that client threads got with what the log says happened, using the outcome table.

Also checks real-time order (a call takes effect between its start and its end, including reads and failed
attempts) and which locks a thread may believe that it holds.
"""

from bisect import bisect_right
from typing import TYPE_CHECKING, Any, NamedTuple

from dthreading._client.session.calls import OnLost, PendingCall
from dthreading.wire.codec import decode
from dthreading.wire.kinds.primitives import DELETE
from dthreading.wire.messages import Status
from tests.faults.sim.checkers.models.base import Model
from tests.faults.sim.checkers.models.locks import Lock
from tests.faults.sim.checkers.models.reference import MODELS, Reference, Said
from tests.faults.sim.checkers.models.signals import Semaphore
from tests.faults.sim.core.kernel import Kernel

if TYPE_CHECKING:
    from dthreading._client.session.core import ClientSession
    from tests.faults.sim.clients.client import Ask, SimulatedClient

Key = tuple[str, str]
CallName = tuple[int, int, int]

ERRORS = {
    "acquire": frozenset[str](),
    "release": frozenset({"lock_lost", "runtime", "value"}),
    "release_held": frozenset({"value"}),
    "release_save": frozenset({"lock_lost", "runtime"}),
    "acquire_restore": frozenset({"lock_lost", "runtime"}),
    "wait": frozenset({"lock_lost", "runtime", "broken"}),
    "notify": frozenset({"lock_lost", "runtime"}),
    "put": frozenset({"full", "shutdown"}),
    "get": frozenset({"empty", "shutdown"}),
    "task_done": frozenset({"lock_lost", "value"}),
    "get_many": frozenset({"empty", "shutdown"}),
    "tasks_done": frozenset({"lock_lost", "value"}),
    "end_block": frozenset({"lock_lost"}),
    "fail_block": frozenset({"lock_lost"}),
    "get_in_block": frozenset({"empty", "shutdown"}),
    "retry_failed": frozenset({"shutdown"}),
    "join": frozenset({"tasks_lost"}),
    "action_done": frozenset({"runtime", "broken"}),
    "fail_action": frozenset({"runtime"}),
    "call": frozenset({"class_mismatch", "runtime"}),
    "reset": frozenset({"class_mismatch"}),
    "reset_as": frozenset({"class_mismatch"}),
    "look": frozenset({"class_mismatch"}),
}
"""The errors that each operation may raise, besides "gone" for a private object and "mismatch" for a name that others
use. Other operations raise nothing.
"""


SEMAPHORES = frozenset({"Semaphore", "BoundedSemaphore"})


class Decided(NamedTuple):
    """The outcome of a call according to the log."""

    slot: int
    status: int
    value: Any


class Belief(NamedTuple):
    """A thread's belief that it holds something."""

    client: SimulatedClient
    session: ClientSession
    thread: int
    call: PendingCall


class CallChecker:
    """The checks on the client side."""

    def __init__(self, kernel: Kernel, reference: Reference) -> None:
        self.kernel = kernel
        self.reference = reference
        self.calls: dict[CallName, Decided] = {}
        self.answered: dict[CallName, tuple[int, int]] = {}
        """The slot and the time of the log's latest answer to each call."""
        self.views: dict[Key, tuple[list[int], list[tuple[Any, ...]]]] = {}
        self.beliefs: dict[Key, list[Belief]] = {}
        self.undone: set[CallName] = set()
        """The calls whose answer was undone."""
        self.unreckoned: set[CallName] = set()
        """The calls that their thread assumes never took effect."""
        self.to_undo: set[CallName] = set()
        """The calls whose thread has gone, so that their grant must be undone."""
        self.given_up: list[tuple[SimulatedClient, Ask, PendingCall, Any, CallName]] = []
        """The interrupted calls, each with its call slot and name, which a finished call no longer has."""
        self._giving: dict[tuple[Key, SimulatedClient], int] = {}
        """How many of a client's threads are releasing permits of a semaphore."""
        self._gave: dict[tuple[Key, SimulatedClient], int] = {}
        """The slot of the latest such release."""
        self.told_slot = 0
        """The highest slot whose effect some thread has seen."""
        self.checked = 0

    # --- the log's side

    def decided(self, slot: int, replies: list[Said]) -> None:
        """Record the replies of the witness, the first replica to apply a slot."""
        for session, call_slot, number, status, value in replies:
            if status == Status.PARKED:
                continue
            name = (session, call_slot, number)
            self.answered[name] = slot, self.kernel.now_us
            former = self.calls.get(name)
            if former is None:
                assert name not in self.unreckoned, f"call {name} took effect, but its thread assumes that it did not"
                self.calls[name] = Decided(slot, status, value)
            elif (former.status, former.value) != (status, value):
                undone = status == Status.ERROR and value in {"runtime", "taken_back"}
                assert undone, f"call {name} was answered {former}, and at {slot} {(status, value)}"
                self.undone.add(name)
        for key in self.reference.touched:
            slots, seen = self.views.setdefault(key, ([], []))
            for view in self.reference.views(key):
                if not seen or seen[-1] != view:
                    slots.append(slot)
                    seen.append(view)

    # --- the threads' side

    def asks(self, client: SimulatedClient, ask: Ask) -> int:
        """Record the start of a call. Return the highest slot seen so far, for `hears`."""
        key = (ask.target.namespace, ask.target.name)
        beliefs = self.beliefs.get(key)
        if ask.operation == "release" and ask.target.kind in SEMAPHORES:
            self._giving[key, client] = self._giving.get((key, client), 0) + 1
        if ask.operation in {"release", "release_save"} and beliefs:
            self._gives_back(key, client, ask)
        elif ask.operation == "wait" and ask.others:
            lock = ask.others[0]
            self._forget((lock.namespace, lock.name), client, ask.arguments[1])
        return self.told_slot

    def hears(self, client: SimulatedClient, ask: Ask, call: PendingCall, since: int) -> bool:
        """Check the result of a call against the log. Return whether the log decided it."""
        self.checked += 1
        session = call.session
        key = (ask.target.namespace, ask.target.name)
        if ask.operation == "release" and ask.target.kind in SEMAPHORES:
            self._giving[key, client] -= 1
        if call.lost:
            self._lost(ask, call)
        elif call.error is not None:
            raise call.error
        elif session is None or call.call_slot is None:
            self._never_sent(ask, call)
        else:
            return self._answered(client, ask, call, session, since)
        return False

    def abandons(self, client: SimulatedClient, ask: Ask, call: PendingCall) -> None:
        """Record that a call's thread was interrupted, so that its grant, now or later, must be undone."""
        if ask.policy.hands_out and call.sent and call.session is not None and call.call_slot is not None:
            name = (call.session.id, call.call_slot.index, call.number)
            self.to_undo.add(name)
            self.given_up.append((client, ask, call, call.call_slot, name))
        key = (ask.target.namespace, ask.target.name)
        self.beliefs[key] = [belief for belief in self.beliefs.get(key, []) if belief.call is not call]

    def stands(self, name: CallName) -> bool:
        """Return whether an abandoned call has an effect that is not yet undone, or may still have one."""
        decided = self.calls.get(name)
        nothing = decided is not None and (decided.status == Status.ERROR or decided.value is False)
        return name in self.to_undo and name not in self.undone and not nothing

    def _lost(self, ask: Ask, call: PendingCall) -> None:
        session = call.session
        assert session is None or session.over, "a call was lost in a live session"
        what = ask.policy.on_lost.during.name.lower()
        decided = (
            self.calls.get((session.id, call.call_slot.index, call.number)) if session and call.call_slot else None
        )
        happened = "had happened" if decided is not None else "had not happened"
        self.kernel.seen[f"lost, {what}, and it {happened}"] += 1

    def takes_for_undone(self, call: PendingCall) -> None:
        """Record that after a lost session, a thread retries a call or assumes that it had no effect.

        It must then never take effect, unless the end of the session undoes it.
        """
        if call.policy.on_lost.during is not OnLost.RETRY and call.session is not None and call.call_slot is not None:
            name = (call.session.id, call.call_slot.index, call.number)
            what = f"{call.operation} of {call.target}"
            decided = self.calls.get(name)
            if decided is not None and (decided.status, decided.value) == (Status.ERROR, "protocol"):
                return  # the log has refused it, since its handle was not bound
            if decided is not None and call.withdrawn and decided.status == Status.OK and decided.value is False:
                return  # it was withdrawn before a worker had seen it, and so has not run
            assert decided is None, f"{what} took effect, but its thread assumes that it did not"
            self.unreckoned.add(name)

    def _never_sent(self, ask: Ask, call: PendingCall) -> None:
        """Check a call that was never sent, which can only have timed out."""
        assert call.withdrawn, ask
        expected = (Status.ERROR, ask.policy.expired) if ask.policy.expired else (Status.OK, False)
        told = (call.status, call.value[0] if call.status == Status.ERROR else call.value)
        assert told == expected, (ask, told)
        self.kernel.seen["timed out before it was sent"] += 1

    def _answered(
        self, client: SimulatedClient, ask: Ask, call: PendingCall, session: ClientSession, since: int
    ) -> bool:
        assert call.call_slot is not None
        value = call.value[0] if call.status == Status.ERROR else call.value
        name = (session.id, call.call_slot.index, call.number)
        decided = self.calls.get(name)
        if ask.operation == DELETE:
            assert decided is not None, f"{ask} was answered, and is not in the log"
        elif decided is None and call.status == Status.ERROR and self._is_handle_refused(ask, call, session, value):
            return False
        elif decided is None or (ask.operation in MODELS[ask.target.kind].reads and call.status != Status.ERROR):
            self._read(ask, value, since)
            return False
        outcome = decided.status, decided.value
        if call.withdrawn and ask.operation == "call" and value is False and outcome == (Status.ERROR, "runtime"):
            outcome = Status.OK, False  # withdrawn while a worker ran it, which is a timeout for its caller
        assert outcome == (int(call.status), value), f"{name} {ask}: {decided}, told {value}"
        assert decided.slot > since, f"{name} {ask} began after slot {since} was seen, and is {decided.slot}"
        self.told_slot = max(self.told_slot, decided.slot)
        self._count(ask, call, value)
        if call.status == Status.ERROR:
            allowed = ERRORS.get(ask.operation, frozenset())
            timed_out = call.withdrawn and value in {ask.policy.expired, "runtime"}
            assert value in allowed or value in {"gone", "mismatch"} or timed_out, f"{ask} raised {value}"
        elif ask.operation in {"acquire", "acquire_restore"} and value is not False:
            if not self._is_given_away(client, ask, decided.slot):
                self._believes(client, session, ask, call)
        elif ask.operation == "release":
            self._gave[(ask.target.namespace, ask.target.name), client] = decided.slot
        elif ask.operation == "wait" and ask.others:
            lock = ask.others[0]
            self._believe((lock.namespace, lock.name), Belief(client, session, ask.arguments[1], call))
        return True

    def _is_handle_refused(self, ask: Ask, call: PendingCall, session: ClientSession, error: str) -> bool:
        """Return whether the log has left this error on a read's handle, which may happen while the read waits."""
        known = self.reference.sessions.get(session.id)
        is_read = ask.operation in MODELS[ask.target.kind].reads
        if not is_read or known is None:
            return False
        handle = decode(call.frame[4:]).handle
        if handle not in known.handles and handle != session.handles.get(ask.target):
            return error == "gone"  # the client has replaced the deleted object's handle since, and detached it
        return known.handles.get(handle) == error

    def _read(self, ask: Ask, value: Any, since: int) -> None:
        """Check that a read which bypassed the log saw a state that was current at some time during the call."""
        model = MODELS[ask.target.kind]
        assert ask.operation in model.reads, f"{ask} was answered, and is not in the log"
        place = model.reads.index(ask.operation)
        slots, views = self.views.get((ask.target.namespace, ask.target.name), ([], []))
        first = max(0, bisect_right(slots, since) - 1)
        current = [view[place] for view in views[first:] if view]
        assert model.canonical(value) in current, f"{ask} answered {value!r}; since slot {since} it was {current}"
        self.kernel.seen["read without the log"] += 1

    def _count(self, ask: Ask, call: PendingCall, value: Any) -> None:
        seen, what = self.kernel.seen, f"{ask.target.kind}.{ask.operation}"
        if call.status == Status.ERROR:
            seen[f"{what}: {value}"] += 1
        elif value is False:
            seen[f"{what}: in vain"] += 1
        else:
            seen[f"{what}: waited" if call.parked_at is not None else f"{what}: at once"] += 1
        if call.withdrawn and call.status == Status.OK and value is not False:
            seen["time was up, and it was granted all the same"] += 1

    # --- what threads believe to hold

    def _is_given_away(self, client: SimulatedClient, ask: Ask, slot: int) -> bool:
        """Return whether another thread may have released this permit.

        Permits are anonymous, so a thread that releases one from a lost session releases one that its process acquired
        in the new session.
        """
        which = (ask.target.namespace, ask.target.name), client
        return bool(self._giving.get(which)) or self._gave.get(which, 0) > slot

    def _believes(self, client: SimulatedClient, session: ClientSession, ask: Ask, call: PendingCall) -> None:
        key = (ask.target.namespace, ask.target.name)
        self._believe(key, Belief(client, session, ask.arguments[0 if ask.operation != "acquire" else 1], call))

    def _believe(self, key: Key, belief: Belief) -> None:
        self.beliefs.setdefault(key, []).append(belief)

    def _forget(self, key: Key, client: SimulatedClient, thread: int) -> None:
        beliefs = self.beliefs.get(key, [])
        self.beliefs[key] = [b for b in beliefs if b.client is not client or b.thread != thread]

    def _gives_back(self, key: Key, client: SimulatedClient, ask: Ask) -> None:
        mine = [belief for belief in self.beliefs[key] if belief.client is client]
        others = [belief for belief in self.beliefs[key] if belief.client is not client]
        if ask.target.kind in {"Semaphore", "BoundedSemaphore"}:
            mine = mine[ask.arguments[0] :]
        elif ask.operation == "release_save":
            mine = [belief for belief in mine if belief.thread != ask.arguments[0]]
        elif ask.target.kind == "RLock":
            inner = next((belief for belief in reversed(mine) if belief.thread == ask.arguments[1]), None)
            mine = [belief for belief in mine if belief is not inner]
        else:
            mine = []
        self.beliefs[key] = mine + others

    def beliefs_hold(self, key: Key) -> None:
        """Check after a change that each thread that believes by its own clock to be a holder really is one."""
        beliefs = self.beliefs.get(key)
        if not beliefs:
            return
        beliefs[:] = [b for b in beliefs if b.client.alive and b.session.settle_lease(b.client.now())]
        model = self.reference.objects.get(key)
        if beliefs and beliefs[0].call.target.kind in SEMAPHORES and (model is None or _counts_things(model)):
            beliefs.clear()  # its permits have no owner, so it may be dropped and recreated
        for belief in beliefs:
            name = f"{belief.client.name}, thread {belief.thread}, session {belief.session.id}"
            if isinstance(model, Lock):
                held = model.holder is not None and model.holder[0] == belief.session.id
                held = held and (model.kind == "Lock" or model.holder[1] == belief.thread)  # type: ignore[index]
                assert held, f"{name} believes to hold {key}, which is {model.holder}'s"
            elif isinstance(model, Semaphore):
                count = sum(other.session is belief.session for other in beliefs)
                assert model.taken.get(belief.session.id, 0) >= count, f"{name} believes in a permit of {key}"
            else:
                assert model is not None, f"{name} believes to hold {key}, which is no more"

    def finish(self) -> None:
        """Run the final checks, once every call has been answered."""
        for key in list(self.beliefs):
            self.beliefs_hold(key)
        for client, ask, call, call_slot, name in self.given_up:
            if client.alive and call.session is client.session and call_slot.undo is not call:
                self._was_undone(ask, name)

    def _was_undone(self, ask: Ask, name: CallName) -> None:
        """Check that an interrupted call has no remaining effect, once its live session has reused the call slot."""
        decided = self.calls.get(name)
        nothing = decided is None or decided.status == Status.ERROR or decided.value is False
        index_stands = ask.target.kind == "Barrier"
        assert nothing or index_stands or name in self.undone, f"{ask} was interrupted, and {decided} still stands"
        self.kernel.seen["interrupted, and nothing is left of it"] += 1


def _counts_things(model: Model) -> bool:
    return isinstance(model, Semaphore) and model.counts_things
