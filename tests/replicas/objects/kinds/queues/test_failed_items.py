# SPDX-License-Identifier: Apache-2.0
"""The replicas' side of failed items, `clear`, blocks after a shutdown, and the turns of a waiting batch."""

from __future__ import annotations

from typing import Any

import pytest

from dthreading.errors import LimitExceeded, ObjectMismatch, ShutDown
from dthreading.wire.kinds.batches import joined
from replicas.objects.clock import WORK_AT_ONCE, Time
from replicas.replica.admin.operator_commands import plan_delete
from tests.replicas.machine.harness import Bench, Handle, bench_of
from tests.replicas.machine.random_log import check
from tests.replicas.objects.kinds.queues.test_queue_batches import BLOCK, THREAD, batch, put

WALL_US = 1_700_000_000_000_000


def read_clock(bench: Bench) -> None:
    bench.do(Time(1, 1, 1, 2, WALL_US, *bench.machine.ballot_in_force, is_leaders=True))


def fail_many(bench: Bench, count: int) -> Handle:
    queue = bench.open("worker").attach("Queue", "q", 0, False, 1)
    queue.put_many(False, *joined([b"%d" % n for n in range(count)]), None, THREAD)
    queue.get_many(False, THREAD, count, BLOCK)
    queue.fail_block(BLOCK, 0, "why")
    return queue


def test_failure_gets_its_time_from_the_next_reading_of_the_clock(served_version: int) -> None:
    bench = bench_of(served_version)
    fail_many(bench, 1)
    assert bench.object("q.failed").peek(None, 0, 9) == ((b"0", 1, ("why", 0, "worker")),)
    read_clock(bench)
    assert bench.object("q.failed").peek(None, 0, 9) == ((b"0", 1, ("why", WALL_US, "worker")),)


def test_rows_restore_failures_and_a_retry_in_progress(served_version: int) -> None:
    bench = bench_of(served_version)
    fail_many(bench, WORK_AT_ONCE + 1).parked("retry_failed", -1)
    for original in (bench.object("q"), bench.object("q.failed")):
        copy = type(original)(bench.machine, *original.arguments)
        for row in original.dump_rows():
            copy.load_row(row)
        assert copy.contents.history.failures == original.contents.history.failures
        assert (copy.contents.origin, copy.failed.retrying) == (original.contents.origin, original.failed.retrying)
    check(bench.machine)


@pytest.mark.parametrize("dies", [False, True])
def test_long_retry_moves_in_parts_and_outlasts_its_caller(served_version: int, dies: bool) -> None:
    bench, count = bench_of(served_version), WORK_AT_ONCE + 5
    queue, caller = fail_many(bench, count), bench.open()
    retry = caller.attach("Queue", "q", 0, False, 1).parked("retry_failed", -1)
    assert (queue.qsize(), bench.object("q.failed").contents.size) == (WORK_AT_ONCE, 5)
    if dies:
        caller.close()
    read_clock(bench)
    assert dies or retry.outcome() == count
    assert [item for item, _, _ in queue.peek(0, count)] == [b"%d" % n for n in range(count)]
    assert bench.machine.find("n", "q.failed") is None
    check(bench.machine)


def test_shutdown_ends_long_retry(served_version: int) -> None:
    bench = bench_of(served_version)
    queue = fail_many(bench, WORK_AT_ONCE + 5)
    retry = queue.parked("retry_failed", -1)
    queue.shutdown(False)
    read_clock(bench)
    assert (retry.outcome(), bench.object("q.failed").contents.size) == (WORK_AT_ONCE, 5)


def test_clear_keeps_the_bytes_of_blocks_and_waiting_putters(served_version: int) -> None:
    bench = bench_of(served_version)
    queue = bench.open().attach("Queue", "q", 1, False)
    put(queue, "a")
    queue.get_many(False, THREAD, 1, BLOCK)
    put(queue, "b")
    queue.parked("put", True, b"cc")
    queue.parked("put", True, b"dddd")
    assert queue.clear() == 1
    assert sum(bench.object("q").stored.values()) == len("accdddd")
    check(bench.machine)


@pytest.mark.parametrize("is_arrived", [False, True])
def test_getter_waits_after_shutdown_for_the_item_of_a_dying_worker(served_version: int, is_arrived: bool) -> None:
    bench = bench_of(served_version)
    dying = bench.open()
    first, second, third = [client.attach("Queue", "q", 0, False) for client in (dying, bench.open(), bench.open())]
    put(first, "a")
    first.get_many(False, THREAD, 1, BLOCK)
    if is_arrived:
        call_slots = bench.machine.sessions[dying.id].call_slots
        dying.acknowledge(*[(index, call_slot.number) for index, call_slot in call_slots.items()])
    second.shutdown(False)
    taking, waiting = second.parked("get_many", True, THREAD, 1, BLOCK), third.parked("get", True)
    dying.close()
    assert taking.outcome() == batch("a")
    assert waiting.waits
    second.end_block(BLOCK, 0, True)
    with pytest.raises(ShutDown):
        waiting.outcome()


def test_version_4_neither_waits_for_blocks_nor_records_failures() -> None:
    bench = bench_of(4)
    queue = bench.open().attach("Queue", "q", 0, False, 1)
    put(queue, "a")
    queue.get_many(False, THREAD, 1, BLOCK)
    queue.shutdown(False)
    with pytest.raises(ShutDown):
        queue.get(True)
    queue.end_block(BLOCK, 0, False)
    assert (bench.object("q.failed").contents.history.failures, bench.object("q.failed").contents.origin) == ({}, ())


@pytest.mark.parametrize(("version", "order"), [(4, b"abcdx"), (5, b"abxcd")])
def test_waiting_batch_takes_turns(version: int, order: bytes) -> None:
    queue = bench_of(version).open().attach("Queue", "q", 1, False)
    queue.parked("put_many", True, *batch("abcd"), None, THREAD)
    queue.parked("put", True, b"x")
    assert b"".join([queue.get(False) for _ in order]) == order


@pytest.mark.parametrize("other", [("Event", "q.failed"), ("LifoQueue", "q.failed", 0, False)])
@pytest.mark.parametrize("is_queue_first", [False, True])
def test_name_of_failed_items_is_refused_to_the_second_object(
    served_version: int, other: tuple[Any, ...], is_queue_first: bool
) -> None:
    client = bench_of(served_version).open()
    objects = [other, ("Queue", "q", 0, False, 2)]
    _, second = [client.attach(*one) for one in (reversed(objects) if is_queue_first else objects)]
    with pytest.raises(ObjectMismatch, match=f"both this {other[0]} and the failed items of 'q'"):
        second.clear()


def test_max_deliveries_is_refused_if_the_name_of_failed_items_would_be_too_long(served_version: int) -> None:
    bench = bench_of(served_version)
    name = "q" * bench.machine.limits.name_bytes_max
    with pytest.raises(LimitExceeded, match=r"with '\.failed' added.*name_bytes_max"):
        bench.open().attach("Queue", name, 0, False, 1).qsize()
    assert bench.open().attach("Queue", name, 0, False).qsize() == 0


@pytest.mark.parametrize(("most", "deleted"), [((1,), ["q", "q.failed"]), ((), ["q"])])
def test_delete_takes_along_the_failed_items_but_no_queue_that_only_has_their_name(
    served_version: int, most: Any, deleted: Any
) -> None:
    bench = bench_of(served_version)
    for arguments in (("q", 0, False, *most), ("q.failed", 0, False)):
        bench.open().attach("Queue", *arguments)
    assert [command.name for command in plan_delete(bench.object("q").namespace, "q", bench.machine)] == deleted


def test_client_of_previous_release_does_not_wait_for_its_own_block_after_shutdown(served_version: int) -> None:
    """It sends a plain `get` from inside the block. Another client of that release still waits for the block."""
    bench = bench_of(served_version)
    worker, other = (bench.open().attach("Queue", "q", 0, False) for _ in range(2))
    put(worker, "a")
    worker.get_many(False, THREAD, 1, BLOCK)
    nested, waiting = worker.parked("get", True, THREAD), other.parked("get", True)
    other.shutdown(False)
    with pytest.raises(ShutDown):
        nested.outcome()
    with pytest.raises(ShutDown):
        worker.get(True, THREAD)
    assert waiting.waits
