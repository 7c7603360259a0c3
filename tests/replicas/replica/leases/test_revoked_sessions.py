# SPDX-License-Identifier: Apache-2.0
"""After a database has lost commits: former sessions keep their holds until they expire, and no lock is granted."""

import pytest

from dthreading.wire import messages as wire
from dthreading.wire.limits import SESSION_TTL_MS_DEFAULT
from replicas.machine.core import Machine
from replicas.objects import KINDS
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import NO_BALLOT
from replicas.replica.leases.revoked_sessions import GRANTING, has_stand_in, revoke_sessions
from tests.replicas.replica.harness import Group

OLD, NEW = 7, 8
"""The connections of a session from before the loss, and of one from after it."""
MARGIN_MS = 1500


class Renewed:
    """A lone replica whose only session has attached `kind` as "x" and made `calls`, and was then revoked."""

    def __init__(self, kind: str = "Lock", *arguments: object, ttl_ms: int = 1000, calls: tuple = ()) -> None:
        self.group = group = Group(1)
        self.replica = group.replicas[group.leader()]
        self.opening = wire.Open(b"old", ttl_ms, "test", "old")
        self.send(OLD, self.opening)
        (self.old,) = self.replica.machine.sessions
        group.attach(1, OLD, self.old, kind, *arguments)
        for slot, (operation, *call_arguments) in enumerate(calls):
            self.send(OLD, wire.Call(self.old, slot, 1, 1, operation, tuple(call_arguments), False))
        machine = Machine.restore([self.replica.machine.dump()])
        revoke_sessions(machine)
        paxos = self.replica.paxos
        paxos._step_down()
        self.replica.check_leader()
        self.replica.snapshot_installed(
            machine.applied, paxos.configuration, 0, NO_BALLOT, Machine.restore([machine.dump()])
        )
        group.leader()
        self.new = group.open(1, NEW)
        group.attach(1, NEW, self.new, kind, *arguments)

    def send(self, connection: int, message: object) -> None:
        self.group.send(1, connection, message)

    def call(self, operation: str, *arguments: object, slot: int = 0, tell: bool = False) -> None:
        self.send(NEW, wire.Call(self.new, slot, 1, 1, operation, arguments, tell))

    def pass_ms(self, span_ms: int) -> None:
        for beat in range(span_ms // 500):
            self.send(NEW, wire.Keepalive(self.new, beat))
            self.group.pass_ms(500)

    @property
    def answers(self) -> list[object]:
        return [reply.value for reply in self.group.replies(NEW)]


@pytest.mark.parametrize("ttl_ms", [1000, 30_000])
def test_free_lock_is_granted_only_after_the_longest_lease(ttl_ms: int) -> None:
    renewed = Renewed(ttl_ms=ttl_ms)
    renewed.send(9, wire.Resume(renewed.old, b"old"))
    assert renewed.group.received[9] == [wire.Ended(renewed.old)]
    renewed.call("acquire", True, 1)
    renewed.pass_ms(max(ttl_ms, SESSION_TTL_MS_DEFAULT) - MARGIN_MS)
    assert not renewed.answers
    renewed.pass_ms(2 * MARGIN_MS)
    assert renewed.answers == [renewed.replica.machine.fence]
    assert list(renewed.replica.machine.sessions) == [renewed.new]


def test_connected_client_is_told_and_a_repeated_open_does_not_resume() -> None:
    renewed = Renewed()
    assert wire.Ended(renewed.old) in renewed.group.received[OLD]
    renewed.send(9, renewed.opening)
    renewed.pass_ms(SESSION_TTL_MS_DEFAULT + MARGIN_MS)
    (opened,) = [message for message in renewed.group.received[9] if isinstance(message, wire.Opened)]
    assert opened.session > renewed.new


@pytest.mark.parametrize(
    ("kind", "arguments", "call"),
    [
        ("Lock", (), ("acquire", False, 1)),
        ("RLock", (), ("keep", 1)),
        ("Semaphore", (2,), ("acquire", False, 1)),
        ("ReadWriteLock", (), ("acquire", False, 1, False)),
        ("Object", ("Election", b""), ("call", "lead", b"", False)),
    ],
)
def test_call_that_does_not_block_fails_at_once(kind: str, arguments: tuple, call: tuple) -> None:
    renewed = Renewed(kind, *arguments)
    renewed.call(*call)
    assert renewed.answers == [False]
    assert not renewed.replica.clients.pending


def test_resent_call_waits_since_a_copy_might_still_take_the_lock() -> None:
    renewed = Renewed()
    renewed.send(9, wire.Resume(renewed.new, b"nonce %d" % NEW))
    renewed.send(9, wire.Call(renewed.new, 0, 1, 1, "acquire", (False, 1), False))
    assert not renewed.group.replies(9)


def test_timeout_ends_the_wait_and_takes_nothing() -> None:
    renewed = Renewed()
    renewed.call("acquire", True, 1, tell=True)
    assert [reply.status for reply in renewed.group.replies(NEW)] == [wire.Status.PARKED]
    renewed.send(NEW, wire.Withdraw(renewed.new, 0, 1, undo=False))
    assert renewed.answers[1] == wire.WITHDRAWN
    assert not renewed.replica.clients.pending
    assert not renewed.replica.machine.sessions[renewed.new].holdings


def test_queues_go_on_and_a_former_get_takes_no_item() -> None:
    renewed = Renewed("Queue", 0, False, calls=(("get", True),))
    renewed.call("put", False, b"item")
    renewed.call("get", False, slot=1)
    assert renewed.answers[-1] == b"item"


def test_taken_item_returns_only_after_its_takers_lease() -> None:
    renewed = Renewed("Queue", 0, True, ttl_ms=5000, calls=(("put", False, b"item"), ("get", False)))
    renewed.call("get", True)
    renewed.pass_ms(5000 - MARGIN_MS)
    assert not renewed.answers
    renewed.pass_ms(2 * MARGIN_MS)
    assert renewed.answers == [b"item"]


def test_all_operations_that_make_a_holder_are_kept_out() -> None:
    operations = [operation for kind in KINDS.values() if kind.excludes for operation in kind.operations.values()]
    assert {operation.name for operation in operations if operation.undoable} == GRANTING


def test_no_session_is_left_that_a_leader_of_the_previous_release_would_resume() -> None:
    group = Group(1)
    replica = group.replicas[group.leader()]
    group.send(1, OLD, wire.Open(b"old", 30_000, "test", "old"))
    machine = Machine.restore([replica.machine.dump()])
    machine.set_limits(Limits(machine_version=11).to_settings())
    revoke_sessions(machine)
    assert machine.sessions.opened_with(b"old") is None
    assert has_stand_in(machine)
    assert [session.ttl_ms for session in machine.sessions.values()] == [30_000]
