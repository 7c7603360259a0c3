# SPDX-License-Identifier: Apache-2.0
"""The end of a run refuses its objects' waiters. Older machine versions leave orphans, which snapshots restore."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from dthreading.errors import ObjectGone
from dthreading.wire import identifiers
from dthreading.wire.classes.program import Program
from dthreading.wire.messages import Attach, Lifetime, Note
from replicas.machine import lifetimes
from replicas.machine.bugs import Faults
from replicas.machine.core import Machine
from replicas.machine.log_commands import Define, Delete
from replicas.machine.snapshot_trial import LenientLoader
from replicas.migration.versions import CLEAN_DROPS_SINCE
from replicas.paxos.values import Configuration, EntryKind, encode_configuration
from tests.replicas.machine.harness import Bench, Client, Handle, Pending, bench_of
from tests.replicas.objects.queues.test_several_queues import get_first

OLDER = CLEAN_DROPS_SINCE - 1


def define(bench: Bench, version: int) -> None:
    bench.do(Define("n", version, Program("shop.Cart", ()).encode(), replaces=False))


def open_as_temporary(bench: Bench, kind: str, *arguments: object) -> Client:
    """Starts a new process, which opens the object "x" as temporary."""
    client = bench.open()
    bench.do(Note(f"process {client.id}", "").about(client.id, "n", "x", Lifetime.AUTOMATIC))
    handle = identifiers.next_handle(0, identifiers.TEMPORARY)
    bench.do(Attach(client.id, handle, "n", "x", kind, arguments, int(Lifetime.AUTOMATIC), True))
    return client


def finish_temporary_run(bench: Bench) -> None:
    obj = bench.object("x")
    open_as_temporary(bench, obj.kind, *obj.arguments).close()
    bench.do(lifetimes.ending(bench.machine, obj.run))


def drop_with_its_run(bench: Bench) -> None:
    finish_temporary_run(bench)
    client = bench.open()
    bench.do(Note("next process", "").about(client.id, "n", "x", Lifetime.AUTOMATIC))
    assert bench.object("x") is None


def upgrade(bench: Bench) -> None:
    settings = replace(bench.machine.limits, machine_version=CLEAN_DROPS_SINCE).to_settings()
    configuration = Configuration("c", bench.machine.configuration_epoch + 1, (), settings)
    bench.apply(encode_configuration(configuration), EntryKind.CONFIGURATION)


def wait_at_outdated_class(bench: Bench) -> Pending:
    define(bench, 1)
    waiting = bench.open().attach("Object", "x", "shop.Cart", b"").parked("call", "take", b"")
    define(bench, 2)
    return waiting


def wait_at_detached_event(bench: Bench) -> Pending:
    event = bench.open().attach("Event", "x")
    waiting = event.parked("wait", 1)
    event.detach()
    return waiting


def wait_to_reacquire(bench: Bench, lock_name: str, condition_name: str) -> Pending:
    """The notified waiter stands in the lock's queue, and its session has detached "x"."""
    client = bench.open()
    lock = client.attach("Lock", lock_name)
    condition = client.attach("Condition", condition_name, "n", lock_name, "Lock")
    waiting = condition.parked("wait", lock.number, 1, lock.acquire(True, 1))
    condition.notify(lock.number, 2, 1, lock.acquire(True, 2))
    (lock if lock_name == "x" else condition).detach()
    return waiting


def wait_at_detached_lock_of_condition(bench: Bench) -> Pending:
    return wait_to_reacquire(bench, "x", "condition")


def wait_at_detached_condition(bench: Bench) -> Pending:
    return wait_to_reacquire(bench, "lock", "x")


def wait_at_queues(bench: Bench, *names: str) -> Pending:
    client = bench.open()
    queues = {name: client.attach("Queue", name, 0, False) for name in names}
    waiting = get_first(*queues.values())
    queues["x"].detach()
    return waiting


def wait_at_detached_first_queue(bench: Bench) -> Pending:
    return wait_at_queues(bench, "x", "y")


each_wait = pytest.mark.parametrize(
    "wait",
    [
        wait_at_outdated_class,
        wait_at_detached_event,
        wait_at_detached_lock_of_condition,
        wait_at_detached_condition,
        wait_at_detached_first_queue,
    ],
)


@each_wait
def test_end_of_run_refuses_a_waiter_whose_handle_is_detached(wait: Callable[[Bench], Pending]) -> None:
    bench = bench_of()
    waiting = wait(bench)
    drop_with_its_run(bench)
    with pytest.raises(ObjectGone):
        waiting.outcome()
    waiting.client.close()
    assert not bench.machine.registry.objects


@each_wait
def test_orphan_is_restored_as_the_running_replicas_have_it(wait: Callable[[Bench], Pending]) -> None:
    """An audit would stop the restarted replica otherwise."""
    bench = bench_of(OLDER)
    waiting = wait(bench)
    drop_with_its_run(bench)
    assert waiting.waits
    restored = Machine.restore([bench.machine.dump()])
    assert restored.dump() == bench.machine.dump()
    assert restored.describe("sessions")
    assert waiting.client.close().replies == restored.apply(bench.log[-1]).replies
    assert restored.dump() == bench.machine.dump()


@each_wait
def test_orphan_is_no_fault_of_a_snapshot(wait: Callable[[Bench], Pending]) -> None:
    bench = bench_of(OLDER)
    wait(bench)
    drop_with_its_run(bench)
    faults: Faults = {}
    LenientLoader(Machine(), faults).load([bench.machine.dump()])
    assert not faults


@each_wait
def test_upgrade_refuses_an_orphan_on_running_and_restored_replicas(wait: Callable[[Bench], Pending]) -> None:
    bench = bench_of(OLDER)
    waiting = wait(bench)
    drop_with_its_run(bench)
    restored = Machine.restore([bench.machine.dump()])
    upgrade(bench)
    with pytest.raises(ObjectGone):
        waiting.outcome()
    restored.apply(bench.log[-1])
    assert restored.dump() == bench.machine.dump()


def test_orphan_of_a_class_times_out_alike_on_a_restored_replica() -> None:
    bench = bench_of(OLDER)
    waiting = wait_at_outdated_class(bench)
    drop_with_its_run(bench)
    restored = Machine.restore([bench.machine.dump()])
    assert waiting.withdraw() is False
    assert restored.apply(bench.log[-1]).replies == bench.last.replies


def test_upgrade_lets_a_call_wait_on_at_its_remaining_queue() -> None:
    bench = bench_of(OLDER)
    waiting = wait_at_queues(bench, "y", "x")
    drop_with_its_run(bench)
    restored = Machine.restore([bench.machine.dump()])
    upgrade(bench)
    restored.apply(bench.log[-1])
    assert waiting.waits
    assert bench.do(Delete("n", "y")).replies == restored.apply(bench.log[-1]).replies


def test_attachment_that_resets_a_run_with_a_pinned_lock_gets_a_new_lock() -> None:
    bench = bench_of()
    wait_at_detached_lock_of_condition(bench)
    finish_temporary_run(bench)
    assert bench.open().attach("Lock", "x").acquire(False, 1)


def test_upgrade_drops_the_lock_that_a_broken_condition_has_left_pinned() -> None:
    bench = bench_of(OLDER)
    waiting = wait_to_reacquire(bench, "x", "condition")
    bench.mark_broken("condition")
    waiting.client.close()
    assert bench.object("x").attached
    upgrade(bench)
    assert bench.object("x") is None


def test_handle_of_a_deleted_object_stays_gone_when_its_class_is_replaced() -> None:
    bench = bench_of()
    define(bench, 1)
    cart: Handle = bench.open().attach("Object", "x", "shop.Cart", b"")
    bench.do(Delete("n", "x"))
    restored = Machine.restore([bench.machine.dump()])
    define(bench, 2)
    restored.apply(bench.log[-1])
    assert restored.dump() == bench.machine.dump()
    with pytest.raises(ObjectGone):
        cart.is_made()
