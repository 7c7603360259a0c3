# SPDX-License-Identifier: Apache-2.0
"""A bug in a built-in kind breaks only the object whose code has raised, whoever has called that code."""

from collections.abc import Callable
from typing import Any
from unittest.mock import patch

import pytest

from dthreading.errors import InternalError
from dthreading.wire.codec import pack
from dthreading.wire.kinds import containers
from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine.audit import AuditCursor, AuditDigester
from replicas.machine.bugs import UnwritableObject
from replicas.machine.core import Machine
from replicas.machine.log_commands import Delete
from replicas.migration.versions import BLAME_SINCE
from replicas.objects.locks import Condition, Lock
from replicas.objects.machine_limits import Limits
from replicas.objects.queues.deliveries import Deliveries
from replicas.objects.queues.putters import Putters
from replicas.objects.queues.queue import Queue, QueueDraft
from tests.replicas.machine.harness import Handle, Pending
from tests.replicas.machine.test_core_quarantine import LoudBench
from tests.replicas.migration.test_legacy_state import open_as_temporary, upgrade

pytestmark = pytest.mark.no_twins


def loud_bench(version: int = MACHINE_VERSION) -> LoudBench:
    bench = LoudBench()
    bench.machine.set_limits(Limits(machine_version=version).to_settings())
    bench.leads()
    return bench


def bug_in(cls: type, method: str) -> Any:
    return patch.object(cls, method, side_effect=ZeroDivisionError)


def broken_names(bench: LoudBench) -> set[str]:
    registry = bench.machine.registry
    return {registry.numbers[number].name for number in registry.broken}


def wait_at_condition(bench: LoudBench) -> tuple[Handle, Handle, Pending]:
    client = bench.open()
    lock, condition = client.attach("Lock", "lock"), client.attach("Condition", "condition", "n", "lock", "Lock")
    return lock, condition, condition.parked("wait", lock.number, 1, lock.acquire(True, 1))


@pytest.mark.parametrize("hook", ["is_initial", "holders", "dropped", "count_handle"])
def test_bug_in_a_hook_of_the_registry_leaves_the_entry_applied(hook: str) -> None:
    bench = loud_bench()
    client = bench.open()
    client.attach("Queue", "fragile", 0, False)
    client.attach("Event", "other").set()
    with bug_in(Queue, hook):
        client.close()
    assert [type(fault) for fault in bench.faults] == [ZeroDivisionError]
    assert not bench.machine.sessions
    assert broken_names(bench) <= {"fragile"}
    bench.machine = Machine.restore([bench.machine.dump()])
    assert bench.open().attach("Event", "other").is_set()


def test_bug_in_upgraded_breaks_the_object_and_refuses_its_waiters() -> None:
    bench = loud_bench(BLAME_SINCE - 1)
    waiting = bench.open().attach("Queue", "fragile", 0, False).parked("get", True)
    with bug_in(Queue, "upgraded"):
        upgrade(bench)
    with pytest.raises(InternalError):
        waiting.outcome()


def test_bug_in_a_wait_queue_does_not_keep_a_session_from_ending() -> None:
    bench = loud_bench()
    queue = bench.open().attach("Queue", "fragile", 1, False)
    queue.put(True, b"item")
    queue.parked("put", True, b"item")
    with bug_in(Putters, "remove"):
        queue.client.close()
    assert (broken_names(bench), len(bench.machine.sessions)) == ({"fragile"}, 0)


def test_deletion_of_an_object_that_broke_while_it_gained_a_holder_leaves_no_holding() -> None:
    bench = loud_bench()
    queue = bench.open().attach("Queue", "fragile", 0, False)
    queue.put(True, b"item")
    with bug_in(Deliveries, "add"), pytest.raises(InternalError):
        queue.get(True)
    bench.do(Delete("n", "fragile"))
    assert not bench.machine.sessions[queue.client.id].holdings


def test_deletion_of_a_lock_that_broke_while_it_was_given_back_is_alike_on_a_restored_replica() -> None:
    bench = loud_bench()
    lock = bench.open().attach("Lock", "fragile")
    lock.keep(5)
    with bug_in(Lock, "_take_back"), pytest.raises(InternalError):
        lock.give_back(5, 0)
    restored = LoudBench()
    restored.machine = Machine.restore([bench.machine.dump()])
    assert restored.do(Delete("n", "fragile")).replies == bench.do(Delete("n", "fragile")).replies


def test_lock_of_a_broken_condition_is_dropped_when_it_is_unused() -> None:
    bench = loud_bench()
    lock, condition, _ = wait_at_condition(bench)
    with bug_in(Condition, "_notify"), pytest.raises(InternalError):
        condition.notify(lock.number, 1, 1, lock.acquire(True, 1))
    lock.client.close()
    assert bench.object("lock") is None


def test_bug_in_a_condition_spares_the_lock_that_has_called_it() -> None:
    bench = loud_bench()
    lock, condition, waiting = wait_at_condition(bench)
    condition.notify(lock.number, 2, 1, lock.acquire(True, 2))
    with bug_in(Condition, "reacquired"):
        lock.release(None)
    _, fence = waiting.outcome()
    lock.release(fence)
    assert broken_names(bench) == {"condition"}


def wait(bench: LoudBench) -> None:
    client = bench.open()
    lock, condition = client.attach("Lock", "lock"), client.attach("Condition", "condition", "n", "lock", "Lock")
    condition.wait(lock.number, 1, lock.acquire(True, 1))


def time_out(bench: LoudBench) -> None:
    *_, waiting = wait_at_condition(bench)
    waiting.withdraw()


@pytest.mark.parametrize(("method", "call"), [("give_up", wait), ("readmit", time_out)])
def test_bug_in_a_lock_spares_the_condition_that_has_called_it(method: str, call: Callable[[LoudBench], None]) -> None:
    bench = loud_bench()
    with bug_in(Lock, method), pytest.raises(InternalError, match="Lock 'lock' broke"):
        call(bench)
    assert broken_names(bench) == {"lock"}


@pytest.mark.parametrize(("method", "entries"), [("add", 0), ("check", 0), ("apply", 1)])
def test_bug_in_one_object_of_a_transaction_spares_the_one_that_was_called(method: str, entries: int) -> None:
    bench = loud_bench()
    client = bench.open()
    data, queue = client.attach("Dict", "data"), client.attach("Queue", "fragile", 0, False)
    steps = pack(((1, containers.PUT, b"job", None, 0), (0, containers.SET, b"key", b"value", None)))
    with bug_in(QueueDraft, method), pytest.raises(InternalError, match="Queue 'fragile' broke"):
        data.transact(containers.pack_step_numbers([data.number, queue.number]), steps, b"", True, 1)
    assert broken_names(bench) == {"fragile"}
    assert bench.object("data").summary()["entries"] == entries


def test_broken_queue_stays_permanent_whether_or_not_it_has_items() -> None:
    """A restored replica may have other items of it."""
    bench = loud_bench()
    bench.open().attach("Queue", "x", 0, False)
    bench.mark_broken("x")
    open_as_temporary(bench, "Queue", 0, False)
    assert not bench.object("x").is_temporary


def audit_of(machine: Machine) -> bytes:
    digester = AuditDigester(machine, AuditCursor().next(machine))
    assert digester.step(1_000_000)
    return digester.parts


@pytest.mark.parametrize("method", ["dump_rows", "load_row", "restored"])
def test_broken_object_whose_rows_are_unusable_leaves_the_state_restorable(method: str) -> None:
    bench = loud_bench()
    client = bench.open()
    client.attach("Queue", "fragile", 0, False).put(True, b"item")
    client.attach("Event", "other").set()
    bench.mark_broken("fragile")
    with bug_in(Queue, method):
        restored = Machine.restore([bench.machine.dump()])
    assert audit_of(restored) == audit_of(bench.machine)
    assert (restored.registry.broken, len(restored.registry.objects)) == (bench.machine.registry.broken, 2)


def test_bug_in_dump_fails_the_snapshot_and_not_the_entry_that_saves_the_object() -> None:
    """Only one replica is writing a snapshot at that moment, so a quarantine would make its state differ."""
    bench = loud_bench()
    lock = bench.open().attach("Lock", "fragile")
    writer = bench.machine.snapshot()
    with bug_in(Lock, "dump"):
        assert lock.acquire(True, 1)
    with pytest.raises(UnwritableObject, match="ZeroDivisionError"):
        writer.step(1_000_000)
