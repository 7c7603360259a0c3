# SPDX-License-Identifier: Apache-2.0
"""Valid commands in orders that our client never sends leave a state that a snapshot restores."""

import pytest

from dthreading.errors import ObjectMismatch
from dthreading.wire import identifiers
from dthreading.wire.kinds.queue_items import item_ref_of
from dthreading.wire.messages import Attach, Lifetime
from replicas.machine.core import Machine
from replicas.machine.log_commands import Move
from replicas.migration.versions import RESIZE_SINCE
from tests.replicas.machine.harness import Bench, Client, Handle, bench_of


def attach(client: Client, flags: int, kind: str, *arguments: object, lifetime: int = Lifetime.NAMED) -> Handle:
    handle = identifiers.next_handle(client.bench.machine.sessions[client.id].handle_top, flags)
    client.bench.do(Attach(client.id, handle, "n", "x", kind, arguments, int(lifetime), True))
    return Handle(client, handle)


def test_queue_is_restored_with_merged_options_that_no_attachment_could_give() -> None:
    bench = bench_of()
    client = bench.open()
    attach(client, identifiers.EDITS, "Queue", 0, False, True)
    attach(client, identifiers.EDITS | identifiers.left_out(2), "Queue", 0, False, None, 0.5).parked("get", True)
    restored = Machine.restore([bench.machine.dump()])
    assert restored.find("n", "x").contents.options == (0, False, True, 0.5, None, None)


def test_queue_is_restored_after_a_take_over_with_an_int_for_redeliver() -> None:
    """Later versions take over only by a handle that asks for it."""
    bench = bench_of(RESIZE_SINCE)
    client = bench.open()
    client.attach("Queue", "x", 1, False, lifetime=Lifetime.AUTOMATIC)
    client.attach("Queue", "x", 2, 0, lifetime=Lifetime.AUTOMATIC)
    assert Machine.restore([bench.machine.dump()]).find("n", "x").contents.maxsize == 2


def test_moved_object_that_is_opened_as_temporary_becomes_so_when_it_is_detached(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # The log is not replayed in the previous release, which makes of it a state that it cannot load. No audit compares
    # the two, since only the embedded group logs `Move`, and that has one replica.
    monkeypatch.setattr(Bench, "recorded_logs", [])
    bench = bench_of()
    client = bench.open()
    attach(client, 0, "Event").set()
    bench.do(Move("n", "x", "other"))
    assert attach(client, identifiers.TEMPORARY, "Event").is_set()
    client.close()
    assert Machine.restore([bench.machine.dump()]).find("n", "x").is_temporary


def test_large_item_of_a_block_keeps_its_parts_when_it_arrives_twice() -> None:
    queue = bench_of().open().attach("Queue", "x", 0, False)
    item_ref = item_ref_of(bytes(16))
    queue.add_part(item_ref, 0, b"part")
    queue.put(True, item_ref)
    queue.get_many(True, 1, 1, 11)
    queue.arrived(item_ref)
    queue.arrived(item_ref)
    queue.end_block(11, 0, False)
    assert queue.get(True) == item_ref
    assert queue.part(item_ref, 0) == b"part"


def test_unnamed_queue_keeps_redeliver_until_its_tasks_are_done() -> None:
    bench = bench_of()
    client = bench.open()
    queue = attach(client, identifiers.EDITS, "Queue", 0, False, lifetime=Lifetime.AUTOMATIC)
    queue.put(True, b"item")
    queue.get(True)
    edited = attach(client, identifiers.EDITS, "Queue", 0, True, lifetime=Lifetime.AUTOMATIC)
    with pytest.raises(ObjectMismatch, match="redeliver=False, not True: the new value takes effect when no task"):
        edited.qsize()
    queue.task_done()
    assert edited.qsize() == 0
    assert bench.object("x").contents.options.redeliver
    assert not bench.object("x").stored


@pytest.mark.parametrize("redeliver", [False, True])
def test_queue_counts_bytes_of_item_delivered_by_a_change_of_maxsize_and_redeliver(redeliver: bool) -> None:
    bench = bench_of()
    client = bench.open()
    queue = attach(client, identifiers.EDITS, "Queue", 1, not redeliver, lifetime=Lifetime.AUTOMATIC)
    queue.put_later(False, b"delayed", None, 1, 10**9)
    queue.parked("get", True)
    queue.parked("put", True, b"item")
    attach(client, identifiers.EDITS, "Queue", 2, redeliver, lifetime=Lifetime.AUTOMATIC)
    assert bench.object("x").contents.deliveries.takers
    assert bench.object("x").usage.bytes == len(b"delayed") + (len(b"item") if redeliver else 0)


def test_failed_items_of_a_private_queue_end_with_it_although_it_has_lost_max_deliveries() -> None:
    bench = bench_of()
    client = bench.open()
    queue = attach(client, identifiers.EDITS, "Queue", 0, False, 1, lifetime=Lifetime.PRIVATE)
    queue.put(True, b"item")
    queue.get_many(True, 1, 1, 11)
    queue.end_block(11, 0, False)
    attach(client, identifiers.EDITS, "Queue", 0, False, lifetime=Lifetime.PRIVATE).get(
        True
    )  # a take applies its options
    assert bench.object("x").contents.options.max_deliveries is None
    assert bench.object("x.failed")
    client.close()
    assert not bench.machine.registry.objects
