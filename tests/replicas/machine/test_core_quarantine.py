# SPDX-License-Identifier: Apache-2.0
"""Quarantine of a built-in object that raises an unexpected exception.

The caller gets an InternalError, the object is quarantined and everything else continues, identically on every
replica. A MemoryError is not the object's fault and ends the process.
"""

from collections.abc import Iterator
from typing import Any

import pytest

from dthreading.errors import InternalError
from dthreading.wire import messages as wire
from dthreading.wire.messages import Reply, Status
from replicas.machine import call_checks, log_commands
from replicas.machine.core import Machine
from replicas.machine.quarantine import quarantine
from replicas.objects import KINDS
from replicas.objects.base import Caller, Refused, Replicated, Services, Waiter, WaitQueue, operation
from replicas.paxos.values import Ballot, Entry, EntryKind
from tests.replicas.machine.harness import Bench, Client, Handle, bench_of
from tests.replicas.objects.queues.test_several_queues import get_first, queues_of


class Glass(Replicated):
    """An object kind that raises an unexpected exception in a chosen method."""

    kind = "Glass"

    def __init__(self, machine: Services, *arguments: Any) -> None:
        if arguments:
            raise ZeroDivisionError
        super().__init__(machine, *arguments)
        self.waiting = WaitQueue(self)
        self.breaks_in = ""

    def _break(self, where: str) -> None:
        if where == self.breaks_in:
            raise MemoryError if where == "memory" else ZeroDivisionError(object())

    @operation
    def call(self, call: Caller, breaks: str, park: bool) -> Any:
        self.breaks_in = breaks
        parked = call.park(self.waiting) if park else 7
        self._break("call")
        self._break("memory")
        return parked

    @operation(undo=True)
    def take(self, call: Caller) -> int:
        self.machine.add_holder(call.session, self)
        return 7

    @operation(reads=True)
    def look(self, call: Caller) -> str:
        self._break("look")
        return self.breaks_in

    def withdrawn(self, waiter: Waiter) -> None:
        self._break("withdrawn")
        super().withdrawn(waiter)

    def abandoned(self, waiter: Waiter, queue: WaitQueue | None) -> None:
        self._break("abandoned")

    def undo(self, operation: str, session: int, call_slot: int, answer: Any) -> None:
        self._break("undo")
        assert (operation, answer) == ("take", 7)

    def acknowledged(self, session: int, call_slot: int) -> None:
        self._break("acknowledged")

    def session_ended(self, session: int) -> None:
        self._break("session_ended")

    def is_initial(self) -> bool:
        return not self.breaks_in

    def dump(self) -> tuple[Any, ...]:
        return (self.breaks_in,)

    def load(self, state: tuple[Any, ...]) -> None:
        (self.breaks_in,) = state


@pytest.fixture(autouse=True)
def glass() -> Iterator[None]:
    KINDS["Glass"] = Glass
    yield
    del KINDS["Glass"]


class LoudBench(Bench):
    """Collects the objects' exceptions instead of failing the test."""

    def __init__(self) -> None:
        super().__init__()
        self.faults: list[Exception] = []

    def apply(self, value: bytes, kind: int = EntryKind.COMMAND) -> Any:
        entry = Entry(self.machine.applied + 1, Ballot(1, 1), kind, value)
        self.last = self.machine.apply(entry)
        assert not (self.last.faults and self.last.is_plain), "a replica would not log the fault"
        self.faults += self.last.faults
        for session, message in self.last.replies:
            self.heard.setdefault(session, []).append(message)
        return self.last


@pytest.fixture
def bench() -> LoudBench:
    bench = LoudBench()
    bench.leads()
    return bench


def test_custom_kind_supports_park_withdraw_and_undo(ann: Client) -> None:
    glass = ann.attach("Glass", "g")
    waiting = glass.parked("call", "", True)
    assert waiting.withdraw() is False
    assert glass.take() == 7
    with pytest.raises(RuntimeError):
        ann.withdraw(ann.last, undo=True)
    assert glass.look() == ""
    with pytest.raises(NotImplementedError):
        Replicated(ann.bench.machine).is_initial()


@pytest.mark.parametrize("park", [False, True])
def test_fault_raises_internal_error_in_caller_and_waiters(
    bench: LoudBench, ann: Client, bob: Client, park: bool
) -> None:
    """The message omits the exception's own text, which may differ between replicas."""
    glass, other = ann.attach("Glass", "g"), bob.attach("Glass", "g")
    waiting = other.parked("call", "", True)
    with pytest.raises(InternalError, match=r"Glass 'g' broke on the replicas \(ZeroDivisionError\)"):
        glass.call("call", park)
    with pytest.raises(InternalError):
        waiting.outcome()
    with pytest.raises(InternalError):
        other.look()
    assert len(bench.faults) == 1
    assert sum(isinstance(message, Reply) for message in ann.heard) == 1
    lock = ann.attach("Lock", "l")
    assert lock.acquire(True, 1)


def breaking(bench: LoudBench, glass: Handle, where: str) -> None:
    """Makes the hook `where` run."""
    client = glass.client
    match where:
        case "withdrawn":
            glass.parked("call", where, True).withdraw()
        case "abandoned":
            glass.parked("call", where, True).withdraw(undo=True)
        case "undo":
            glass.call(where, False)
            glass.take()
            client.withdraw(client.last, undo=True)
        case "acknowledged":
            glass.call(where, False)
            glass.take()
            client.acknowledge(client.last)
        case _:
            glass.take()
            glass.call(where, False)
            bench.expire(client)


@pytest.mark.parametrize("where", ["withdrawn", "abandoned", "undo", "acknowledged", "session_ended"])
def test_fault_in_hook_quarantines_object(bench: LoudBench, ann: Client, bob: Client, where: str) -> None:
    """The session continues or ends as usual. The object stays quarantined, also after a restore."""
    glass, other = ann.attach("Glass", "g"), bob.attach("Glass", "g")
    waiting = other.parked("call", "", True)
    try:
        breaking(bench, glass, where)
    except InternalError, RuntimeError:
        assert where in {"withdrawn", "abandoned", "undo"}
    assert [type(fault) for fault in bench.faults] == [ZeroDivisionError]
    with pytest.raises(InternalError):
        waiting.outcome()
    assert bench.machine.describe("status")["broken"] == 1
    bench.machine = Machine.restore([bench.machine.dump()])
    assert bench.machine.describe("status")["broken"] == 1
    with pytest.raises(InternalError):
        other.look()
    bob.close()
    ann.close()
    assert bench.object("g").fault is not None  # visible to operators until it is deleted
    bench.do(log_commands.Delete("n", "g"))
    assert not bench.machine.registry.objects
    assert bench.machine.describe("status")["broken"] == 0
    assert Machine.restore([bench.machine.dump()]).dump() == bench.machine.dump()


def test_stored_error_does_not_accumulate_traceback(bench: LoudBench, ann: Client) -> None:
    """Raising the stored exception itself would add frames to it each time."""
    glass = ann.attach("Glass", "g")
    with pytest.raises(InternalError):
        glass.call("call", False)
    wrong = ann.attach("Lock", "l", 1)
    for _ in range(3):
        with pytest.raises(InternalError):
            glass.look()
        with pytest.raises(TypeError):
            wrong.locked()
    kept = [bench.object("g").fault, bench.machine.sessions[ann.id].handles[wrong.number]]
    assert [one.__traceback__ for one in kept] == [None, None]


def test_fault_in_read_returns_error_without_quarantine(bench: LoudBench, ann: Client) -> None:
    """Only a log entry may quarantine an object, because a read runs on one replica only."""
    glass = ann.attach("Glass", "g")
    glass.call("look", False)
    reply = call_checks.read(bench.machine, wire.Call(ann.id, 9, 1, glass.number, "look", (), False))
    assert reply.status == Status.ERROR
    assert reply.value[0] == "internal"
    assert bench.object("g").fault is None


def test_fault_in_constructor_raises_internal_error(bench: LoudBench, ann: Client) -> None:
    with pytest.raises(InternalError):
        ann.attach("Glass", "g", 1).look()
    assert len(bench.faults) == 1


def test_memory_error_propagates_without_quarantine(bench: LoudBench, ann: Client) -> None:
    """Running out of memory is local to one replica, so its process must exit without answering the entry."""
    glass = ann.attach("Glass", "g")
    with pytest.raises(MemoryError):
        glass.call("memory", False)


def test_quarantine_is_deterministic(bench: LoudBench) -> None:
    counterpart = LoudBench()
    counterpart.leads()
    for one in (bench, counterpart):
        ann = one.open()
        glass = ann.attach("Glass", "g")
        glass.parked("call", "", True)
        with pytest.raises(InternalError):
            glass.call("call", True)
    assert bench.machine.digest == counterpart.machine.digest
    assert bench.machine.dump() == counterpart.machine.dump()


def test_quarantined_lock_fails_condition_waiters(bench: LoudBench, ann: Client, bob: Client) -> None:
    """Waiters in the lock's queue fail at once, and the condition's waiters when they try to reacquire it."""
    locks = [one.attach("Lock", "l") for one in (ann, bob)]
    condition = ann.attach("Condition", "c", "n", "l", "Lock")
    locks[0].acquire(True, 1)
    waiting = condition.parked("wait", locks[0].number, 1, None)
    locks[1].acquire(True, 1)
    in_line = locks[0].parked("acquire", True, 1)
    bench.object("l").fence = 10**9  # an invalid state, which makes the next grant raise
    with pytest.raises(InternalError):
        locks[1].release(None)
    with pytest.raises(InternalError):
        in_line.outcome()
    with pytest.raises(InternalError):
        waiting.withdraw()
    with pytest.raises(InternalError):
        condition.wait(locks[0].number, 1, None)


def test_lock_fault_during_notify_fails_notified_waiter(bench: LoudBench, ann: Client, bob: Client) -> None:
    """The waiter is in neither queue at that moment, and would otherwise wait forever."""
    locks = [one.attach("Lock", "l") for one in (ann, bob)]
    conditions = [one.attach("Condition", "c", "n", "l", "Lock") for one in (ann, bob)]
    locks[0].acquire(True, 1)
    waiting = conditions[0].parked("wait", locks[0].number, 1, None)
    locks[1].acquire(True, 1)
    conditions[1].notify(locks[1].number, 1, 1, None)
    bench.object("l").fence = 10**9
    with pytest.raises(InternalError):
        locks[1].release(None)
    with pytest.raises(InternalError):
        waiting.outcome()
    ann.close()
    bob.close()
    assert not bench.machine.sessions
    assert bench.object("c") is None


def test_fault_at_the_end_of_a_session_answers_none_of_its_calls(bench: LoudBench, ann: Client) -> None:
    ann.attach("Glass", "g").parked("call", "abandoned", True)
    ann.attach("Event", "e").parked("wait")
    assert bench.expire(ann).replies == [(ann.id, wire.Ended(ann.id))]
    assert len(bench.faults) == 1


def test_call_that_waits_at_several_queues_gets_the_fault_of_a_broken_one() -> None:
    bench = bench_of()
    waiting = get_first(*queues_of(bench))
    quarantine(bench.machine, bench.object("y"), ZeroDivisionError())
    (reply,) = bench.machine.sessions.answers(waiting.client.id)
    assert reply.value[0] == "internal"


def test_holder_that_has_ended_is_removed_without_effect(bench: LoudBench, ann: Client) -> None:
    """A quarantined object is not told of a session's end, and so may still list it."""
    ann.attach("Lock", "l").acquire(True, 1)
    bench.mark_broken("l")
    bench.expire(ann)
    before = bench.machine.dump()
    bench.machine.remove_holder(ann.id, bench.object("l"))
    assert bench.machine.dump() == before


def test_refused_rejects_unknown_code() -> None:
    with pytest.raises(AssertionError):
        Refused("no such code")
