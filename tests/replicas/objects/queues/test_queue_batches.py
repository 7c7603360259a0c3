# SPDX-License-Identifier: Apache-2.0
"""The replicas' side of batches, `with task()` blocks and the counting of deliveries."""

import math
from typing import Any

import pytest

from dthreading.errors import LimitExceeded
from dthreading.wire.kinds.queue_items import (
    BATCH_BYTES_MAX,
    BATCH_ITEMS_MAX,
    ITEM_REF_BYTES,
    cut,
    item_ref_of,
    joined,
    sizes_of,
)
from dthreading.wire.kinds.queue_rules import BACKOFF_FAILURES
from dthreading.wire.versions import SINGLE_LAST_ATTEMPTS_SINCE
from replicas.machine.core import Machine
from tests.replicas.machine.harness import Handle, bench_of, settings_of
from tests.replicas.machine.random_log import check

THREAD, BLOCK = 1, 2


def batch(letters: str) -> tuple[bytes, bytes]:
    return joined([letter.encode() for letter in letters])


def put(queue: Handle, letters: str) -> Any:
    return queue.put_many(False, *batch(letters), None, THREAD)


@pytest.mark.parametrize(
    ("sizes", "bodies", "priorities", "error"),
    [
        (b"", b"", None, LimitExceeded),
        (*batch("a" * (BATCH_ITEMS_MAX + 1)), None, LimitExceeded),
        (*joined([b"a", bytes(BATCH_BYTES_MAX)]), None, LimitExceeded),
        (batch("ab")[0], b"abc", None, ValueError),
        (batch("ab")[0] + b"x", b"ab", None, ValueError),
        (*batch("ab"), (1,), ValueError),
        (*batch("ab"), "12", ValueError),
        (*batch("ab"), (1, {}), TypeError),
        (*joined([b"a", item_ref_of(bytes(16))]), None, ValueError),
    ],
    ids=["empty", "many", "large", "sizes", "torn", "priorities", "no tuple", "no priority", "item reference"],
)
def test_invalid_batch_is_refused(sizes: bytes, bodies: bytes, priorities: Any, error: type[Exception]) -> None:
    queue = bench_of().open().attach("PriorityQueue", "q", 0, False)
    with pytest.raises(error):
        queue.put_many(False, sizes, bodies, priorities, THREAD)
    assert queue.qsize() == 0


def test_answer_is_limited_by_bytes() -> None:
    queue, item = bench_of().open().attach("Queue", "q", 0, False), bytes(BATCH_BYTES_MAX // 2)
    for one in (item * 3, item, item, item):
        queue.put(False, one)
    answers = [queue.get_many(False, THREAD, 9, 0) for _ in range(3)]
    assert [len(cut(bodies, sizes_of(sizes))) for sizes, bodies in answers] == [1, 2, 1]


def test_waiting_getters_share_batch_equally() -> None:
    bench = bench_of()
    putter, *getters = [bench.open().attach("Queue", "q", 0, False) for _ in range(4)]
    waiting = [getters[0].parked("get", True), *(one.parked("get_many", True, THREAD, 9, 0) for one in getters[1:])]
    put(putter, "abcdef")
    assert [one.outcome() for one in waiting] == [b"a", batch("bcd"), batch("ef")]


@pytest.mark.parametrize(("version", "has_arrived", "first"), [(4, True, b"b"), (4, False, b"a"), (3, True, b"a")])
def test_only_received_items_count_as_returned(version: int, has_arrived: bool, first: bytes) -> None:
    """Returns are counted only from version 4 on, because replicas of version 3 would diverge."""
    bench = bench_of(version)
    queue = bench.open().attach("Queue", "q", 0, True)
    queue.put(False, b"a")
    queue.put(False, b"b")
    for _ in range(3):
        worker = bench.open()
        assert worker.attach("Queue", "q", 0, True).get(False) == b"a"
        if has_arrived:
            worker.acknowledge(worker.last)
        bench.expire(worker)
    assert queue.get(False) == first


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
def test_snapshot_keeps_blocks_returns_and_waiting_batch(kind: str) -> None:
    bench = bench_of(SINGLE_LAST_ATTEMPTS_SINCE - 1)  # later versions deliver "a" alone the last time
    queue, putter = (bench.open().attach(kind, "q", 3, False, 4) for _ in range(2))
    put(queue, "a")
    for _ in range(3):
        assert queue.get_many(False, THREAD, 1, BLOCK) == batch("a")
        queue.end_block(BLOCK, 0, False)
    waiting = putter.parked("put_many", True, *batch("bbbbbb"), None, THREAD)
    queue.get_many(False, THREAD, 2, BLOCK)
    dumped = bench.machine.dump()
    bench.machine = Machine.restore([dumped])
    assert bench.machine.dump() == dumped
    check(bench.machine)
    assert waiting.withdraw() == (4, "full")
    while queue.qsize():
        queue.get_many(False, THREAD, 9, BLOCK)
    queue.end_block(BLOCK, 0, False)
    assert queue.state() == (4, 3, 4, False)
    assert queue.client.attach("Queue", "q.failed", 0, False).get(False) == b"a"
    check(bench.machine)


@pytest.mark.parametrize(("version", "order"), [(4, b"abcd"), (3, b"bdac")])
def test_returned_incomparable_item_goes_to_tail(version: int, order: bytes) -> None:
    """Version 3 has no tail. It puts the item first, which upsets the order, and all its replicas must do the same."""
    bench = bench_of(version)
    queue, worker = [bench.open().attach("PriorityQueue", "q", 0, True) for _ in range(2)]
    queue.put(False, b"d", (5, 17))
    assert worker.get(False) == b"d"
    queue.put(False, b"c", (5, "text"))
    queue.put(False, b"a", (0, "text"))
    worker.client.close()
    queue.put(False, b"b", (3, "text"))
    check(bench.machine)
    bench.machine = Machine.restore([bench.machine.dump()])
    assert b"".join(queue.get(False) for _ in range(4)) == order


@pytest.mark.parametrize("redeliver", [False, True])
def test_put_back_undoes_acknowledged_get(redeliver: bool) -> None:
    bench = bench_of()
    queue = bench.open().attach("Queue", "q", 2, redeliver)
    put(queue, "ab")
    queue.get_many(False, THREAD, 2, 0)
    put(queue, "cd")
    queue.put_back(THREAD, (b"a", b"b"), (None, None))
    assert not bench.object("q").holders()
    check(bench.machine)
    assert (queue.state(), queue.get_many(False, THREAD, 9, 0)) == ((4, 2, 4, False), batch("abcd"))


@pytest.mark.parametrize(
    ("items", "priorities"),
    [
        (None, ()),
        ((b"a",), "1"),
        ((b"a",), ()),
        (("a",), (None,)),
        ((b"",) * (BATCH_ITEMS_MAX + 1),) * 2,
        ((b"a",), (math.nan,)),
    ],
    ids=["no tuple", "text", "no priority", "no bytes", "too many", "no order"],
)
def test_invalid_put_back_is_refused(items: Any, priorities: Any) -> None:
    queue = bench_of().open().attach("PriorityQueue", "q", 0, False)
    with pytest.raises(ValueError, match=r"match|put back|NaN"):
        queue.put_back(THREAD, items, priorities)
    assert queue.state() == (0, 0, 0, False)


def test_batch_of_the_greatest_size_is_accepted() -> None:
    queue = bench_of().open().attach("Queue", "q", 0, False)
    assert queue.put_many(False, *joined([bytes(BATCH_BYTES_MAX // 16)] * 16), None, THREAD) == (16, "")


@pytest.mark.parametrize(("kind", "elements"), [("Queue", 0), ("PriorityQueue", 3)])
def test_only_sorted_insertions_bring_the_next_snapshot_closer(kind: str, elements: int) -> None:
    """They are slow to replay, so a start would otherwise take long."""
    bench = bench_of()
    queue = bench.open().attach(kind, "q", 0, False)
    before = bench.machine.elements
    put(queue, "abc")
    assert bench.machine.elements - before == elements


def test_batch_may_have_an_ordinary_item_as_long_as_a_reference() -> None:
    queue = bench_of().open().attach("Queue", "q", 0, False)
    assert queue.put_many(False, *joined([b"a" * ITEM_REF_BYTES]), None, THREAD) == (1, "")


def test_task_done_of_another_thread_does_not_end_the_item_of_a_block() -> None:
    queue = bench_of().open().attach("Queue", "q", 0, True)
    put(queue, "ab")
    queue.get_many(False, THREAD, 1, BLOCK)
    queue.get(False, THREAD)
    queue.task_done(9)
    queue.end_block(BLOCK, 0, False)
    assert queue.get(False) == b"a"


def test_items_that_are_put_back_and_put_later_count_their_deliveries_apart() -> None:
    queue = bench_of().open().attach("Queue", "q", 0, False, 2)
    put(queue, "a")
    queue.get(False, THREAD)
    queue.client.acknowledge(queue.client.last)
    queue.put_back(THREAD, (b"a",), (None,))
    put(queue, "b")
    queue.get_many(False, THREAD, 2, BLOCK)
    queue.end_block(BLOCK, 0, False)
    assert queue.qsize() == 2


def test_batch_of_the_most_items_can_be_put_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replicas.objects.queues.simple_queue.BATCH_ITEMS_MAX", 2)
    queue = bench_of().open().attach("Queue", "q", 0, False)
    put(queue, "ab")
    queue.get_many(False, THREAD, 2, 0)
    queue.client.acknowledge(queue.client.last)
    queue.put_back(THREAD, (b"a", b"b"), (None, None))
    assert queue.qsize() == 2


def test_snapshot_packs_items_into_one_row() -> None:
    bench = bench_of()
    queue = bench.open().attach("Queue", "q", 0, False)
    for item in b"a", b"b", b"c":
        queue.put(False, item)
    assert len(list(bench.object("q").dump_rows())) == 1


@pytest.mark.parametrize("ending", ["done", "taken", "cleared"])
def test_item_that_has_returned_leaves_no_record_once_it_is_gone(ending: str) -> None:
    bench = bench_of()
    queue = bench.open().attach("Queue", "q", 0, False)
    put(queue, "a")
    queue.get_many(False, THREAD, 1, BLOCK)
    queue.end_block(BLOCK, 0, False)
    if ending == "done":
        queue.get_many(False, THREAD, 1, BLOCK)
        queue.end_block(BLOCK, 0, True)
    elif ending == "taken":
        queue.get_many(False, THREAD, 1, 0)
    else:
        queue.clear()
    assert not bench.object("q").contents.history.returns


def test_finished_blocks_leave_no_record_while_another_is_open() -> None:
    """Each block has a new token, so a busy worker's records would grow without a limit."""
    bench = bench_of()
    queue = bench.open().attach("Queue", "q", 0, False)
    put(queue, "ab")
    for block in BLOCK, BLOCK + 1:
        queue.get_many(False, THREAD, 1, block)
    queue.end_block(BLOCK, 0, True)
    assert list(bench.object("q").contents.deliveries.takers[queue.client.id].threads) == [BLOCK + 1]


def test_put_back_by_a_session_without_tasks_returns_the_items() -> None:
    bench = bench_of()
    queue = bench.open().attach("Queue", "q", 0, False)
    put(queue, "a")
    queue.get_many(False, THREAD, 1, 0)
    queue.task_done()  # by another thread, which counts the session's only task as done
    queue.put_back(THREAD, (b"a",), (None,))
    assert queue.get_many(False, THREAD, 9, 0) == batch("a")


def test_item_above_the_limit_of_the_group_is_refused_alone_and_in_a_batch() -> None:
    bench = bench_of()
    bench.machine.set_limits(settings_of(item_bytes_max=1024))
    queue = bench.open().attach("Queue", "q", 0, False)
    queue.put(False, bytes(1024))
    with pytest.raises(LimitExceeded, match="item_bytes_max"):
        queue.put(False, bytes(1025))
    with pytest.raises(LimitExceeded, match="item_bytes_max"):
        queue.put_many(False, *joined([b"a", bytes(1025)]), None, THREAD)
    with pytest.raises(LimitExceeded, match="item_bytes_max"):
        queue.put_back(THREAD, (bytes(1025),), (None,))
    assert queue.qsize() == 1


def test_simple_queue_answers_a_batch() -> None:
    queue = bench_of().open().attach("SimpleQueue", "q")
    put(queue, "ab")
    assert queue.get_many(False, THREAD, 9, 0) == batch("ab")


def test_returned_items_go_to_a_waiting_getter_as_one_batch() -> None:
    queue = bench_of().open().attach("Queue", "q", 0, False)
    put(queue, "ab")
    queue.get_many(False, THREAD, 2, BLOCK)
    waiting = queue.parked("get_many", True, THREAD, 9, 0)
    queue.end_block(BLOCK, 0, False)
    assert waiting.outcome() == batch("ab")


def test_item_that_keeps_returning_stays_ahead_of_later_puts() -> None:
    queue = bench_of().open().attach("Queue", "q", 0, False, None, 0.0)
    put(queue, "a")
    for _ in range(BACKOFF_FAILURES):
        queue.get_many(False, THREAD, 1, BLOCK)
        queue.end_block(BLOCK, 0, False)
    put(queue, "b")
    assert queue.get(False) == b"a"


def test_single_put_answers_a_waiting_getter_of_a_batch() -> None:
    bench = bench_of()
    queue = bench.open().attach("Queue", "q", 0, False)
    waiting = queue.parked("get_many", True, THREAD, 9, BLOCK)
    queue.put(False, b"a")
    assert waiting.outcome() == batch("a")
    check(bench.machine)


def test_item_whose_task_another_session_has_ended_leaves_no_record_when_its_taker_ends() -> None:
    bench = bench_of()
    queue, worker = (bench.open().attach("Queue", "q", 0, True) for _ in range(2))
    put(queue, "a")
    worker.get(False)
    worker.client.acknowledge(worker.client.last)
    queue.task_done()
    bench.expire(worker.client)
    assert not bench.object("q").contents.history.returns
