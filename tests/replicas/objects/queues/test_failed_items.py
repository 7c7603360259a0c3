# SPDX-License-Identifier: Apache-2.0
"""The replicas' side of failed items, `clear`, blocks after a shutdown, and the turns of a waiting batch."""

from typing import Any

import pytest

from dthreading.errors import LimitExceeded, ObjectMismatch, ShutDown
from dthreading.wire.identifiers import TEMPORARY
from dthreading.wire.kinds.queue_items import item_ref_of, joined
from dthreading.wire.limits import NAME_BYTES_MAX
from dthreading.wire.messages import Lifetime
from dthreading.wire.versions import SINGLE_LAST_ATTEMPTS_SINCE
from replicas.machine.core import Machine
from replicas.migration.versions import FAILURES_SINCE
from replicas.objects.clock import WORK_AT_ONCE, Time
from replicas.objects.machine_limits import Limits
from replicas.replica.admin.operator_commands import plan_delete
from tests.replicas.machine.harness import Bench, Handle, bench_of
from tests.replicas.machine.random_log import check
from tests.replicas.objects.queues.test_queue_batches import BLOCK, THREAD, batch, put
from tests.replicas.objects.test_resizable_arguments import attach

WALL_US = 1_700_000_000_000_000


def read_clock(bench: Bench) -> None:
    bench.do(Time(1, 1, 1, 2, WALL_US, *bench.machine.ballot_in_force, is_leaders=True))


def fail_many(bench: Bench, count: int) -> Handle:
    queue = bench.open("worker").attach("Queue", "q", 0, False, 1)
    queue.put_many(False, *joined([b"%d" % n for n in range(count)]), None, THREAD)
    queue.get_many(False, THREAD, count, BLOCK)
    queue.fail_block(BLOCK, 0, "why")
    return queue


def test_failure_gets_its_time_from_the_next_reading_of_the_clock() -> None:
    bench = bench_of()
    fail_many(bench, 1)
    assert bench.object("q.failed").peek(None, 0, 9) == ((b"0", 1, ("why", 0, "worker")),)
    read_clock(bench)
    assert bench.object("q.failed").peek(None, 0, 9) == ((b"0", 1, ("why", WALL_US, "worker")),)


def test_rows_restore_failures_and_a_retry_in_progress() -> None:
    bench = bench_of()
    fail_many(bench, WORK_AT_ONCE + 1).parked("retry_failed", -1)
    for original in (bench.object("q"), bench.object("q.failed")):
        copy = type(original)(bench.machine, *original.arguments)
        for row in original.dump_rows():
            copy.load_row(row)
        assert copy.contents.history.failures == original.contents.history.failures
        assert (copy.contents.origin, copy.failed.retrying) == (original.contents.origin, original.failed.retrying)
    check(bench.machine)


@pytest.mark.parametrize("dies", [False, True])
def test_long_retry_moves_in_parts_and_outlasts_its_caller(dies: bool) -> None:
    bench, count = bench_of(), WORK_AT_ONCE + 5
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


def test_shutdown_ends_long_retry() -> None:
    bench = bench_of()
    queue = fail_many(bench, WORK_AT_ONCE + 5)
    retry = queue.parked("retry_failed", -1)
    queue.shutdown(False)
    read_clock(bench)
    assert (retry.outcome(), bench.object("q.failed").contents.size) == (WORK_AT_ONCE, 5)


def test_clear_keeps_the_bytes_of_blocks_and_waiting_putters() -> None:
    bench = bench_of()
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
def test_getter_waits_after_shutdown_for_the_item_of_a_dying_worker(is_arrived: bool) -> None:
    bench = bench_of()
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
        bench.open().attach("Queue", "q", 0, False, 1).get(True)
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
def test_name_of_failed_items_is_refused_to_the_second_object(other: tuple[Any, ...], is_queue_first: bool) -> None:
    client = bench_of().open()
    objects = [other, ("Queue", "q", 0, False, 2)]
    _, second = [client.attach(*one) for one in (reversed(objects) if is_queue_first else objects)]
    with pytest.raises(ObjectMismatch, match=f"both this {other[0]} and the failed items of 'q'"):
        second.clear()


def test_max_deliveries_is_refused_if_the_name_of_failed_items_would_be_too_long() -> None:
    bench = bench_of()
    name = "q" * bench.machine.limits.name_bytes_max
    with pytest.raises(LimitExceeded, match=r"with '\.failed' added.*name_bytes_max"):
        bench.open().attach("Queue", name, 0, False, 1).qsize()
    assert bench.open().attach("Queue", name, 0, False).qsize() == 0


@pytest.mark.parametrize(("most", "deleted"), [((1,), ["q", "q.failed"]), ((), ["q"])])
def test_delete_takes_along_the_failed_items_but_no_queue_that_only_has_their_name(most: Any, deleted: Any) -> None:
    bench = bench_of()
    for arguments in (("q", 0, False, *most), ("q.failed", 0, False)):
        bench.open().attach("Queue", *arguments)
    assert [command.name for command in plan_delete(bench.object("q").namespace, "q", bench.machine)] == deleted


def test_client_of_previous_release_does_not_wait_for_its_own_block_after_shutdown() -> None:
    """It sends a plain `get` from inside the block. Another client of that release still waits for the block."""
    bench = bench_of()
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


@pytest.fixture
def small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets `retry_failed` move only two items within its own entry."""
    monkeypatch.setattr("replicas.objects.queues.failed_items.WORK_AT_ONCE", 2)


def items_in(queue: Handle) -> list[bytes]:
    return [item for item, _, _ in queue.peek(0, 99)]


@pytest.mark.usefixtures("small_parts")
def test_long_retry_of_only_some_items_is_answered() -> None:
    bench = bench_of()
    queue = fail_many(bench, 5)
    retry = queue.parked("retry_failed", 3)
    read_clock(bench)
    assert (retry.outcome(), items_in(queue)) == (3, [b"0", b"1", b"2"])


@pytest.mark.parametrize(("most", "moved"), [(0, 0), (1, 1), (9, 2), (-1, 2)])
def test_retry_moves_at_most_the_requested_number_of_items(most: int, moved: int) -> None:
    queue = fail_many(bench_of(), 2)
    assert (queue.retry_failed(most), queue.qsize()) == (moved, moved)


@pytest.mark.usefixtures("small_parts")
@pytest.mark.parametrize("taken", [0, 1, 4])
def test_long_retries_share_the_items_and_count_only_those_that_moved(taken: int) -> None:
    """A getter of the failed queue takes some first."""
    bench = bench_of()
    queue, failed = fail_many(bench, 8), bench.open().attach("Queue", "q.failed", 0, False)
    retries = [queue.parked("retry_failed", 5), queue.parked("retry_failed", -1)]
    for _ in range(taken):
        failed.get(False)
    read_clock(bench)
    assert [retry.outcome() for retry in retries] == [5 - taken, 3]
    assert queue.qsize() == 8 - taken
    assert not bench.machine.clock.alarms.due


def test_retry_is_refused_after_a_shutdown() -> None:
    queue = fail_many(bench_of(), 1)
    queue.shutdown(False)
    with pytest.raises(ShutDown):
        queue.retry_failed(-1)


def test_retry_serves_a_waiting_getter_and_ends_the_tasks_of_the_failed_queue() -> None:
    bench = bench_of()
    queue, failed = fail_many(bench, 1), bench.open().attach("Queue", "q.failed", 0, False)
    assert queue.join() is True
    getting, joining = queue.parked("get", True), failed.parked("join")
    queue.retry_failed(-1)
    assert (getting.outcome(), joining.outcome()) == (b"0", True)
    assert queue.parked("join").waits
    assert not bench.object("q.failed").contents.history.failures
    check(bench.machine)


def test_retry_restores_priorities_and_puts_items_without_one_last() -> None:
    bench = bench_of()
    queue = bench.open().attach("PriorityQueue", "q", 0, False, 1)
    queue.put(True, b"second", 2)
    queue.get_many(False, THREAD, 1, BLOCK)
    queue.fail_block(BLOCK, 0, "why")
    bench.open().attach("Queue", "q.failed", 0, False).put(True, b"last")
    queue.put(True, b"first", 1)
    queue.put(True, b"third", 3)
    assert queue.retry_failed(-1) == 2
    assert items_in(queue) == [b"first", b"second", b"third", b"last"]


def test_only_the_items_that_have_used_up_their_deliveries_fail() -> None:
    bench = bench_of(SINGLE_LAST_ATTEMPTS_SINCE - 1)  # later versions deliver "a" alone the second time
    queue = bench.open().attach("Queue", "q", 0, False, 2)
    put(queue, "ab")
    for most in 1, 2:
        queue.get_many(False, THREAD, most, BLOCK)
        queue.fail_block(BLOCK, 0, "why")
    assert items_in(queue) == [b"b"]
    assert items_in(bench.open().attach("Queue", "q.failed", 0, False)) == [b"a"]
    assert bench.object("q").summary() == {"size": 1, "maxsize": 0, "unfinished": 1, "max_deliveries": 2, "failed": 1}
    assert list(bench.object("q").contents.history.returns.values()) == [1]


def test_clear_keeps_the_delivery_count_of_an_item_that_a_worker_has() -> None:
    bench = bench_of()
    queue = bench.open().attach("Queue", "q", 0, False, 2)
    put(queue, "a")
    for _ in range(2):
        queue.get_many(False, THREAD, 1, BLOCK)
        queue.clear()
        queue.fail_block(BLOCK, 0, "why")
    assert (queue.qsize(), bench.object("q.failed").contents.size) == (0, 1)


def test_clear_keeps_the_failure_of_an_item_that_a_worker_has() -> None:
    bench = bench_of()
    fail_many(bench, 2)
    failed = bench.open().attach("Queue", "q.failed", 0, False)
    failed.get_many(False, THREAD, 1, BLOCK)
    assert failed.clear() == 1
    failed.end_block(BLOCK, 0, False)
    assert failed.peek(0, 9) == ((b"0", 1, ("why", 0, "worker")),)


def test_failure_keeps_its_time_when_another_item_fails() -> None:
    bench = bench_of()
    fail_many(bench, 1)
    read_clock(bench)
    fail_many(bench, 1)
    bench.do(Time(2, 1, 1, 2, WALL_US + 1, *bench.machine.ballot_in_force, is_leaders=True))
    assert [time_us for _, _, (_, time_us, _) in bench.object("q.failed").peek(None, 0, 9)] == [WALL_US, WALL_US + 1]


def test_large_item_keeps_its_parts_when_it_fails_and_is_retried() -> None:
    bench, item_ref = bench_of(), item_ref_of(b"1" * 16)
    queue = bench.open().attach("Queue", "q", 0, False, 1)
    failed = bench.open().attach("Queue", "q.failed", 0, False)
    queue.add_part(item_ref, 0, b"part")
    queue.put(True, item_ref)
    queue.get_many(False, THREAD, 1, BLOCK)
    queue.arrived(item_ref)
    queue.fail_block(BLOCK, 0, "why")
    assert [failed.peek_part(item_ref, index) for index in (-1, 0, 1)] == [None, b"part", None]
    assert [size for _, size, _ in failed.peek(0, 1)] == [len(b"part")]
    assert queue.peek_part(item_ref, 0) is None
    check(bench.machine)
    queue.retry_failed(-1)
    assert (queue.get(False), queue.part(item_ref, 0)) == (item_ref, b"part")
    check(bench.machine)


def test_item_stays_in_its_queue_if_the_queue_of_failed_items_is_in_quarantine() -> None:
    bench = bench_of()
    jobs = fail_many(bench, 1)
    bench.mark_broken("q.failed")
    jobs.put(False, b"item")
    jobs.get_many(False, 1, 1, 2)
    jobs.client.acknowledge(jobs.client.last)
    bench.expire(jobs.client)
    assert bench.object("q").contents.occupied == 1


@pytest.mark.parametrize(("shortage", "count"), [(0, 2), (1, 1)])
def test_peek_leaves_room_for_the_texts_of_failures(monkeypatch: pytest.MonkeyPatch, shortage: int, count: int) -> None:
    bench = bench_of()
    fail_many(bench, 3)
    item_bytes = len(b"0") + 4 * len("why" + "worker")  # a character has up to four bytes
    monkeypatch.setattr("replicas.objects.queues.contents.BATCH_BYTES_MAX", 2 * item_bytes - shortage)
    assert len(bench.object("q.failed").peek(None, 0, 9)) == count


def test_retry_without_failed_items_moves_none() -> None:
    assert bench_of().open().attach("Queue", "q", 0, False, 1).retry_failed(-1) == 0


def test_item_that_has_failed_in_a_plain_queue_is_retried_last_in_a_priority_queue() -> None:
    bench = bench_of()
    fail_many(bench, 1).client.close()
    queue = bench.open().attach("PriorityQueue", "q", 0, False, 1)
    assert queue.retry_failed(-1) == 1
    queue.put(False, b"new", 5)
    assert items_in(queue) == [b"new", b"0"]


def test_get_of_a_failed_item_forgets_its_failure() -> None:
    bench = bench_of()
    fail_many(bench, 1)
    assert bench.open().attach("Queue", "q.failed", 0, False).get(False) == b"0"
    assert not bench.object("q.failed").contents.history.failures


def test_name_of_failed_items_may_have_the_greatest_length() -> None:
    name = "q" * (NAME_BYTES_MAX - len(".failed"))
    assert bench_of().open().attach("Queue", name, 0, False, 1).qsize() == 0


def test_item_stays_in_its_queue_if_another_kind_has_the_name_of_failed_items() -> None:
    """Machine version 4 does not reserve that name."""
    bench = bench_of(FAILURES_SINCE - 1)
    bench.open().attach("Lock", "q.failed")
    queue = bench.open().attach("Queue", "q", 0, False, 1)
    put(queue, "a")
    queue.get_many(False, THREAD, 1, BLOCK)
    queue.end_block(BLOCK, 0, False)
    assert queue.get(False) == b"a"


def test_name_of_failed_items_is_reserved_from_the_version_that_records_failures() -> None:
    client = bench_of(FAILURES_SINCE).open()
    client.attach("Queue", "q", 0, False, 1)
    with pytest.raises(ObjectMismatch, match="failed items"):
        client.attach("Lock", "q.failed").locked()


def test_failed_items_of_a_private_queue_last_as_long_as_that_queue() -> None:
    bench = bench_of()
    queue = bench.open().attach("Queue", "q", 0, False, 1, lifetime=Lifetime.PRIVATE)
    put(queue, "ab")
    queue.get_many(False, THREAD, 2, BLOCK)
    queue.fail_block(BLOCK, 0, "why")
    assert [queue.retry_failed(1), queue.retry_failed(1)] == [1, 1]
    queue.get_many(False, THREAD, 2, BLOCK)
    queue.fail_block(BLOCK, 0, "why")
    queue.detach()
    assert not bench.machine.registry.objects


@pytest.mark.usefixtures("small_parts")
def test_long_retry_goes_on_although_its_queue_is_empty_and_unused() -> None:
    bench = bench_of()
    queue = fail_many(bench, 3)
    queue.parked("retry_failed", -1)
    queue.clear()
    queue.client.close()
    read_clock(bench)
    assert items_in(bench.open().attach("Queue", "q", 0, False, 1)) == [b"2"]


def test_snapshot_keeps_the_kind_and_options_of_the_queue_in_which_items_have_failed() -> None:
    bench = bench_of()
    fail_many(bench, 1)
    restored = Machine.restore([bench.machine.dump()])
    assert restored.find("n", "q.failed").contents.origin == ("Queue", (0, False, 1))


@pytest.mark.usefixtures("small_parts")
def test_long_retry_goes_on_at_each_reading_of_the_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replicas.machine.alarms.WORK_AT_ONCE", 2)
    bench = bench_of()
    queue = fail_many(bench, 6)
    read_clock(bench)
    retry = queue.parked("retry_failed", -1)
    for _ in range(2):
        read_clock(bench)
    assert retry.outcome() == 6


def test_failed_item_that_goes_to_a_waiting_getter_leaves_no_record() -> None:
    bench = bench_of()
    waiting = bench.open().attach("Queue", "q.failed", 0, False).parked("get", True)
    fail_many(bench, 1)
    assert (waiting.outcome(), bench.object("q.failed").contents.history.failures) == (b"0", {})


@pytest.mark.parametrize("exists", [False, True])
def test_failed_items_of_a_temporary_queue_are_temporary_unless_their_queue_exists(exists: bool) -> None:
    bench = bench_of()
    if exists:
        bench.open().attach("Queue", "x.failed", 0, False)
    queue = attach(bench.open(), TEMPORARY, "Queue", 0, False, 1)
    put(queue, "a")
    queue.get_many(False, THREAD, 1, BLOCK)
    queue.fail_block(BLOCK, 0, "why")
    assert bench.object("x.failed").is_temporary == (not exists)


def test_private_queue_with_a_limit_of_deliveries_is_dropped_with_its_items() -> None:
    bench = bench_of()
    queue = bench.open().attach("Queue", "q", 0, False, 1, lifetime=Lifetime.PRIVATE)
    put(queue, "a")
    queue.detach()
    assert bench.object("q") is None


def test_queue_without_a_limit_of_deliveries_reserves_no_name() -> None:
    client = bench_of().open()
    client.attach("Queue", "q", 0, False)
    assert client.attach("Lock", "q.failed").locked() is False


def test_objects_whose_names_conflicted_before_an_upgrade_remain_usable() -> None:
    bench = bench_of(FAILURES_SINCE - 1)
    for version in FAILURES_SINCE - 1, FAILURES_SINCE:
        bench.machine.set_limits(Limits(machine_version=version).to_settings())
        assert bench.open().attach("Lock", "q.failed").locked() is False
        assert bench.open().attach("Queue", "q", 0, False, 1).qsize() == 0


@pytest.mark.parametrize(
    ("version", "redelivers", "returned"), [(12, True, []), (13, False, []), (13, True, [b"a", b"b"])]
)
def test_fail_block_takes_back_the_plain_gets_of_its_token(version: int, redelivers: bool, returned: list) -> None:
    bench = bench_of(version)
    queue = bench.open("worker").attach("Queue", "q", 0, redelivers)
    queue.put_many(False, *joined([b"a", b"other", b"b"]), None, THREAD)
    for thread in THREAD, THREAD + 100, THREAD:
        queue.get(False, thread)
    queue.fail_block(THREAD, 0, "interrupted")
    assert [item for item, *_ in bench.object("q").peek(None, 0, 9)] == returned
    check(bench.machine)
