# SPDX-License-Identifier: Apache-2.0
"""The operation `get_first`: which item it takes, how its wait ends, and that snapshots preserve it."""

from contextlib import suppress

import pytest

from dthreading.errors import LimitExceeded, ObjectGone, ShutDown
from dthreading.queue import Empty
from dthreading.wire.identifiers import EDITS, next_handle
from dthreading.wire.kinds.containers import pack_step_numbers as pack_numbers
from dthreading.wire.kinds.queue_items import joined
from dthreading.wire.kinds.queue_rules import QUEUES_MAX
from dthreading.wire.messages import Attach, Lifetime
from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.migration.versions import SEVERAL_QUEUES_SINCE
from tests.replicas.machine.harness import Handle, Pending, bench_of

THREAD, BLOCK = 1, 9


@pytest.fixture
def bench():
    return bench_of()


def attach(client, name, arguments=(0, False), namespace="n", kind="Queue"):
    """Attaches with flags, without which the client would count as one of release 0.3.0."""
    handle = next_handle(client.bench.machine.sessions[client.id].handle_top, EDITS)
    client.bench.do(Attach(client.id, handle, namespace, name, kind, arguments, int(Lifetime.NAMED), True))
    return Handle(client, handle)


def queues_of(bench, names="xy", arguments=(0, False)):
    client = bench.open()
    return [attach(client, name, arguments) for name in names]


def get_first(*queues, in_block=False):
    queues[0].get_first(pack_numbers([queue.number for queue in queues]), True, THREAD, BLOCK, in_block)
    return Pending(queues[0].client, queues[0].client.last)


def answer(item, index):
    return *joined([item]), index


def test_get_first_is_unknown_to_earlier_machine_version():
    with pytest.raises(TypeError, match="no operation 'get_first'"):
        get_first(*queues_of(bench_of(SEVERAL_QUEUES_SINCE - 1)))


@pytest.mark.parametrize("handles", [b"", b"odd", pack_numbers([1] * (QUEUES_MAX + 1))], ids=len)
def test_invalid_handles_are_refused(bench, handles):
    x, _ = queues_of(bench)
    with pytest.raises(LimitExceeded, match="QUEUES_MAX"):
        x.get_first(handles, True, THREAD, BLOCK, False)


@pytest.mark.parametrize("kind", ["SimpleQueue", "Lock"])
def test_object_without_tasks_is_refused(bench, kind):
    x, _ = queues_of(bench)
    with pytest.raises(ValueError, match="queues with tasks"):
        get_first(x, attach(x.client, "other", (), kind=kind))


def test_refused_handle_is_reported_although_another_queue_has_items(bench):
    x, _ = queues_of(bench)
    x.put(False, b"job")
    call = get_first(x, Handle(x.client, 99))
    assert call.outcome() == (b"", b"", 1)
    with suppress(RuntimeError):
        call.withdraw(undo=True)
    assert x.qsize() == 1


def test_waiter_has_its_place_among_plain_getters(bench):
    x, y, same_as_y = queues_of(bench, "xyy")
    calls = [y.parked("get", True), get_first(x, y, same_as_y), y.parked("get", True)]
    y.put_many(False, *joined([b"1", b"2", b"3"]), None, THREAD)
    x.put(False, b"stays")
    assert [call.outcome() for call in calls] == [b"1", answer(b"2", 1), b"3"]
    assert x.qsize() == 1


def test_taking_an_item_admits_a_putter(bench):
    x, y = queues_of(bench, arguments=(1, False))
    y.put(False, b"1")
    putter = y.parked("put", True, b"2")
    get_first(x, y)
    assert not putter.waits


@pytest.mark.parametrize("has_waited", [False, True])
def test_undo_returns_item_to_its_source(bench, has_waited):
    x, y = queues_of(bench)
    call = get_first(x, y) if has_waited else None
    y.put_many(False, *joined([b"1", b"2"]), None, THREAD)
    with suppress(RuntimeError):
        (call or get_first(x, y)).withdraw(undo=True)
    assert (x.qsize(), y.get(False), y.get(False)) == (0, b"1", b"2")


ENDINGS = {
    "item": lambda call, queues: queues[1].put(False, b"job"),
    "timeout": lambda call, queues: call.withdraw(),
    "interrupt": lambda call, queues: call.withdraw(undo=True),
    "exit": lambda call, queues: call.client.close(),
    "shutdown": lambda call, queues: [queue.shutdown(False) for queue in queues],
    "delete": lambda call, queues: call.client.bench.do(log_commands.Delete("n", "y")),
}


@pytest.mark.parametrize("ending", ENDINGS)
def test_wait_ends_at_all_queues_during_and_after_a_snapshot(bench, ending):
    others = queues_of(bench, "xyz")
    call = get_first(*queues_of(bench, "zyx"))
    before, begun = bench.machine.dump(), len(bench.log)
    writer = bench.machine.snapshot()
    with suppress(Empty, RuntimeError):
        ENDINGS[ending](call, others)
    restored = Machine.restore(iter(lambda: writer.step(1), b""))
    assert restored.dump() == before
    assert restored.registry.usages["n"].waiters == 1
    for entry in bench.log[begun:]:
        restored.apply(entry)
    assert restored.dump() == bench.machine.dump()
    for machine in (bench.machine, restored):
        assert not any(queue.getters for queue in machine.registry.objects.values())
        assert machine.registry.usages["n"].waiters == 0


def test_wait_that_begins_during_a_snapshot_is_not_in_it(bench):
    queues = queues_of(bench)
    before, writer = bench.machine.dump(), bench.machine.snapshot()
    get_first(*queues)
    assert b"".join(iter(lambda: writer.step(1), b"")) == before


def test_replicas_agree_when_a_queue_is_drained_a_second_time(bench):
    """A replica that loads a snapshot checks all getters again, so the others must not skip this one."""
    x, y = queues_of(bench, arguments=(0, False, None, 60.0))
    for block in (1, 2):
        x.put(False, b"job")
        x.get_many(False, block, 1, block)
    call = get_first(x, y, in_block=True)
    x.shutdown(False)
    x.end_block(2, 0, False)  # its retry is delayed, so x is no longer drained
    y.shutdown(False)
    assert call.waits
    restored = Machine.restore([bench.machine.dump()])
    x.clear()
    restored.apply(bench.log[-1])
    assert restored.dump() == bench.machine.dump()
    with pytest.raises(ShutDown):
        call.outcome()


def test_waiter_stays_for_an_open_block_of_a_later_queue(bench):
    x, y = queues_of(bench)
    y.put(False, b"job")
    y.get_many(False, THREAD, 1, 1)
    call = get_first(x, y)
    y.shutdown(False)
    x.shutdown(False)
    y.end_block(1, 0, False)
    assert call.outcome() == answer(b"job", 1)


def test_deletion_names_the_queue(bench):
    call = get_first(*queues_of(bench))
    bench.do(log_commands.Delete("n", "y"))
    with pytest.raises(ObjectGone, match="Queue 'y' was deleted"):
        call.outcome()


def test_detached_queue_is_dropped_when_the_wait_ends(bench):
    x, y = queues_of(bench)
    get_first(x, y)
    y.detach()
    assert bench.object("y")
    x.put(False, b"job")
    assert bench.object("y") is None


def test_waiter_counts_once_when_a_queue_changes_its_namespace(bench):
    x, y = queues_of(bench)
    get_first(x, y)
    bench.do(log_commands.Move("n", "y", "other"))
    usages = bench.machine.registry.usages
    assert (usages["n"].waiters, usages["other"].waiters) == (1, 0)
    y.put(False, b"job")
    assert (usages["n"].waiters, usages["other"].waiters) == (0, 0)


def test_title_omits_other_namespaces_and_long_names(bench):
    x, y, long = queues_of(bench, ["x", "y", "z" * 200])
    get_first(y, attach(x.client, "secret", namespace="other"), x, y, long)
    (shown,) = bench.machine.describe("locks", ("x",))
    assert [waiter["operation"] for waiter in shown["waiters"]] == ["task_from('y', 'x', 2 not shown)"]


def test_one_queue_and_the_largest_number_of_queues_are_accepted(bench):
    queues = queues_of(bench, [f"q{number}" for number in range(QUEUES_MAX)])
    for waited in queues[-1:], queues:
        queues[-1].put(False, b"item")
        assert get_first(*waited).outcome() == answer(b"item", len(waited) - 1)
