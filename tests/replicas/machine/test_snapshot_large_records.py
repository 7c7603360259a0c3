# SPDX-License-Identifier: Apache-2.0
"""Snapshots with the largest records that clients can create can be restored.

Every replica starts from a snapshot, so an unreadable one would stop them all.
"""

import pytest

from dthreading.errors import ProtocolError
from dthreading.wire import messages as wire
from dthreading.wire.codec import decode, encode
from dthreading.wire.limits import ELEMENTS_MAX, ELEMENTS_PER_FRAME_MAX
from replicas.machine.core import Machine
from replicas.objects.locks import Condition
from replicas.objects.owners import process_key
from tests.replicas.machine.harness import Bench, Client


@pytest.mark.deep
def test_snapshot_restores_priority_of_maximum_size(bench: Bench, ann: Client) -> None:
    """A snapshot record wraps the priority in more structure than the call did, and must still be readable."""
    queue = ann.attach("PriorityQueue", "q", 0, False)
    rows = ((0,) * 65_000,) * 16
    elements = 8 + 3 + 17 + 16 * 65_000  # the headers of the frame, the arguments, the priority and its first rows
    priority = (*rows, (0,) * (ELEMENTS_PER_FRAME_MAX - elements))
    call = wire.Call(ann.id, 1, 1, queue.number, "put", (True, b"x", priority), False)
    assert decode(encode(call)) == call
    with pytest.raises(ProtocolError):
        decode(encode(call._replace(arguments=(True, b"x", (*priority, 0)))))
    bench.do(call)
    for _ in range(2):
        assert Machine.restore([bench.machine.dump()]).dump() == bench.machine.dump()
        queue.get(True)


def test_snapshot_restores_more_keepers_than_an_array_of_a_frame_may_have(bench: Bench, ann: Client) -> None:
    """A service that forks for each job leaves one keeper per job for a day."""
    ann.attach("Lock", "l", lifetime=wire.Lifetime.AUTOMATIC)
    registry = bench.machine.registry
    processes = [process_key(str(number)) for number in range(ELEMENTS_MAX + 1)]
    for process in processes:
        registry.owners.join(process, slot=1)
        registry.keep(process, bench.object("l"))
    assert list(Machine.restore([bench.machine.dump()]).registry.objects["n", "l"].keepers) == processes


def with_small_records(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lowers the length from which a Condition writes rows, which earlier releases need, to a thousandth."""
    monkeypatch.setattr("replicas.objects.locks.RECORD_ELEMENTS_MAX", 64)


@pytest.mark.parametrize("size", [3, 63, 64, 600])
def test_snapshot_restores_unacknowledged_notifies_of_many_slots(
    bench: Bench, ann: Client, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    """A session may have more call slots, and a group more sessions, than a record's array may have elements."""
    with_small_records(monkeypatch)
    lock = ann.attach("Lock", "l")
    condition = ann.attach("Condition", "c", "n", "l", "Lock")
    for call_slot in range(size):
        lock.acquire(True, 1, call_slot=call_slot)
        condition.wait(lock.number, 1, None, call_slot=call_slot)
    lock.acquire(True, 1, call_slot=size)
    condition.notify(lock.number, 1, -1, None, call_slot=size)
    for _ in range(size + 1):
        lock.release(None, call_slot=size)
    unacknowledged = bench.object("c").unacknowledged
    assert [len(call_slots) for call_slots in unacknowledged.values()] == [size]
    restored = Machine.restore([bench.machine.dump()])
    assert restored.registry.objects["n", "c"].unacknowledged == unacknowledged  # type: ignore[attr-defined]
    assert restored.dump() == bench.machine.dump()


def test_snapshot_restores_unacknowledged_notifies_of_many_sessions(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    with_small_records(monkeypatch)
    clients = [bench.open() for _ in range(600)]
    locks = [client.attach("Lock", "l") for client in clients]
    conditions = [client.attach("Condition", "c", "n", "l", "Lock") for client in clients]
    for client, lock, condition in zip(clients, locks, conditions, strict=True):
        lock.acquire(True, 1, call_slot=1)
        condition.wait(lock.number, 1, None, call_slot=1)
    locks[0].acquire(True, 1, call_slot=2)
    conditions[0].notify(locks[0].number, 1, -1, None, call_slot=2)
    for holder in [locks[0], *locks[:-1]]:
        holder.release(None, call_slot=2)
    unacknowledged = bench.object("c").unacknowledged
    assert len(unacknowledged) == len(clients)
    restored = Machine.restore([bench.machine.dump()])
    assert list(restored.registry.objects["n", "c"].unacknowledged) == list(unacknowledged)  # type: ignore[attr-defined]
    assert restored.dump() == bench.machine.dump()


def test_condition_loads_notifies_from_old_snapshot_format() -> None:
    """The old format stored all of them in one record."""
    condition = Condition(Machine(), "n", "l", "Lock")
    condition.load(((7, 1, 2), (8, 3)))
    assert condition.unacknowledged == {7: {1: None, 2: None}, 8: {3: None}}
    assert condition.dump() == ((7, 1, 2), (8, 3))
    assert list(condition.dump_rows()) == []
