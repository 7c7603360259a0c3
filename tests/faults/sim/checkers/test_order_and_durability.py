# SPDX-License-Identifier: Apache-2.0
"""The checkers of message order, latency and durability detect violations."""

from types import SimpleNamespace
from typing import Any

import pytest

from dthreading._client.session.calls import READ, PendingCall, Target
from dthreading.wire import messages as wire
from dthreading.wire.codec import encode
from dthreading.wire.messages import Lifetime
from replicas.paxos.values import Ballot, Durable, Entry, EntryKind, Promised
from tests.faults.sim.checkers.invariants.durability import DurabilityChecker
from tests.faults.sim.checkers.invariants.latency import GRACE_US, REPAIR_US
from tests.faults.sim.checkers.invariants.message_order import OrderChecker, SentMessages
from tests.faults.sim.group.plan import Menu, drawn
from tests.faults.sim.group.simulation import Simulation

BALLOT = Ballot(1, 1)


class _CallSlots(SimpleNamespace):
    def get(self, index: int) -> Any:
        return self.call_slots[index]

    def all(self) -> list[Any]:
        return self.call_slots


class _Line:
    """A scripted client, connected to a replica that has applied slot `at`."""

    def __init__(self) -> None:
        self.at = 0
        self.stands = False
        self.call_slot = SimpleNamespace(index=0, undo=None, pending=None)
        session: Any = SimpleNamespace(id=2, _call_slots=_CallSlots(call_slots=[self.call_slot]))
        line = SimpleNamespace(connection=1, replica=1)
        client: Any = SimpleNamespace(name="c1.0", session=session, line=line, _ttl_ms=2000)
        self.client = client
        self.words = SentMessages(client)
        self.streams = OrderChecker(lambda _: self.at, lambda _: self.stands)
        self.says(wire.Keepalive(2, 1))

    def says(self, *said: Any) -> None:
        for message in said:
            self.streams.says(self.words, self.client.line.connection, encode(message), 0)

    def reconnects(self, *again: Any) -> None:
        self.client.line.connection += 1
        self.says(*again, wire.Keepalive(2, 9))


def _call(number: int) -> wire.Call:
    return wire.Call(2, 0, number, 1, "acquire", (True, 1), False)


def test_detects_reordered_messages() -> None:
    """The log has the second message but not the first."""
    line = _Line()
    line.says(_call(1), _call(2))
    with pytest.raises(AssertionError, match="has overtaken"):
        line.streams.applied(encode(_call(2)))


def test_ordered_messages_with_duplicates_pass() -> None:
    """Duplicates of applied messages change nothing."""
    line = _Line()
    line.says(_call(1), _call(2))
    for number in (1, 2, 1):
        line.streams.applied(encode(_call(number)))


def test_detects_read_that_misses_earlier_message() -> None:
    """The read is answered while an earlier undo is not yet in the log."""
    line = _Line()
    target = Target("simulated", "a", "Lock", (), Lifetime.NAMED)
    read = PendingCall(target, "locked", (), READ)
    body = encode(wire.Call(2, 1, 1, 1, "locked", (), False))
    read.frame = b"1234" + body
    line.streams.asks(read)
    line.says(wire.Withdraw(2, 0, 1, True))
    line.streams.says(line.words, 1, body, 0)
    with pytest.raises(AssertionError, match="which it said first"):
        line.streams.read_answered(line.words, None, read)  # type: ignore[arg-type]


def test_detects_undelivered_reply() -> None:
    """The replica has applied slot 7, where the call was answered, and acknowledges a later keepalive."""
    line = _Line()
    line.call_slot.pending = SimpleNamespace(number=1, operation="acquire", target="a lock")
    line.at = 7
    line.says(wire.Keepalive(2, 2))
    line.streams.acknowledged(line.words, 1, {(2, 0, 1): (7, 0)})
    with pytest.raises(AssertionError, match="was not told of the answer"):
        line.streams.acknowledged(line.words, 2, {(2, 0, 1): (7, 0)})


@pytest.mark.parametrize("lost", [wire.Detach(2, 1)])
def test_detects_message_not_resent_after_reconnect(lost: Any) -> None:
    """The connection broke, so the client cannot know whether the message arrived."""
    line = _Line()
    line.says(lost)
    line.reconnects(lost)
    with pytest.raises(AssertionError, match="did not say again"):
        line.reconnects()


def test_lost_undo_must_be_resent_while_it_has_an_effect() -> None:
    """This holds even if the session has forgotten the call."""
    line = _Line()
    line.says(wire.Withdraw(2, 0, 1, True))
    line.reconnects()
    line.says(wire.Withdraw(2, 0, 2, True))
    line.stands = True
    with pytest.raises(AssertionError, match="did not say again"):
        line.reconnects()


def _entry(slot: int, value: bytes) -> Entry:
    return Entry(slot, BALLOT, int(EntryKind.COMMAND), value)


@pytest.mark.parametrize(
    ("found", "what"),
    [
        (Durable(), "went back to promise"),
        (Durable(promised=BALLOT), "is gone"),
        (Durable(promised=BALLOT, entries=(_entry(1, b"y"),)), "and now"),
        (Durable(promised=BALLOT, entries=(_entry(1, b"x"),), doubtful=frozenset({1})), "an undamaged disk"),
    ],
)
def test_detects_loss_of_synced_records(found: Durable, what: str) -> None:
    """Durable records must be unchanged after a restart."""
    kept = DurabilityChecker()
    records = [Promised(BALLOT), _entry(1, b"x")]
    kept.wrote(records)
    kept.synced(records)
    with pytest.raises(AssertionError, match=what):
        kept.found(found, damaged=False)


def test_unsynced_overwrite_may_survive_restart() -> None:
    """An unsynced write may or may not have reached the disk."""
    kept = DurabilityChecker()
    kept.wrote([_entry(1, b"x")])
    kept.synced([_entry(1, b"x")])
    kept.wrote([_entry(1, b"y")])
    kept.found(Durable(entries=(_entry(1, b"y"),)), damaged=False)
    kept.found(Durable(entries=(_entry(1, b"y"),), doubtful=frozenset({1})), damaged=True)


def _calm_simulation() -> Simulation:
    plan = drawn(5, Menu({}, {"lock:a": 1.0}), replicas=3, clients=2, faults_us=20_000_000, core_only=False)
    clients = tuple(part._replace(think_s=0.2) for part in plan.clients)
    return Simulation(plan._replace(clients=clients, delay_us=(100, 1_000), straggle=0.0, moments=()))


def test_detects_dropped_call_on_healthy_connection() -> None:
    """A replica drops a client's command, and no fault causes it to be resent."""
    simulation = _calm_simulation()
    for host in simulation.hosts.values():
        host.start()
    for part in simulation.plan.clients:
        simulation._play(part)
    simulation.kernel.run_until(REPAIR_US)
    client = simulation.clients[0]
    host = simulation.hosts[client.line.replica]
    said = host.core.on_client_message
    forgotten: list[Any] = []

    def forgets(connection: int, message: Any, body: bytes) -> None:
        if type(message) is wire.Call and not forgotten:
            forgotten.append(message)
        else:
            said(connection, message, body)

    host.core.on_client_message = forgets
    with pytest.raises(AssertionError, match=r"has overtaken|still waits for"):
        simulation.kernel.run_until(3 * REPAIR_US + GRACE_US)
    assert forgotten


def test_fault_free_simulation_passes_latency_check() -> None:
    """The same simulation passes if no command is dropped."""
    simulation = _calm_simulation()
    simulation.run()
    assert simulation.watch.promptness._freshest_us > 0
