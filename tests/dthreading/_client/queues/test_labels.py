# SPDX-License-Identifier: Apache-2.0
"""`put` with an id or a lane, `cancel` and `state`, on private and shared queues and in transactions."""

import enum
import uuid
from contextlib import ExitStack

import pytest

from dthreading import Conflict, Dict, LimitExceeded, Transaction, queue
from dthreading.wire.kinds.containers import LABELLED_STEPS_MAX
from dthreading.wire.kinds.queue_items import LABEL_BYTES_MAX, LABELLED_BATCH_MAX
from dthreading.wire.limits import ITEM_BYTES_MAX
from tests.dthreading._client.queues.jobs import KINDS, drain, fail
from tests.internals import is_local, replicated_object

HOUR = 3600


def work_off(jobs):
    items = []
    while jobs.qsize():
        with jobs.task(block=False) as item:
            items.append(item)
    return items


@KINDS
def test_id_is_taken_until_its_job_ends(make_queue, kind):
    jobs = make_queue(kind, maxsize=1)
    assert (jobs.state(7), jobs.cancel(7)) == (None, False)
    assert (jobs.put(1, id=7), jobs.put(2, id="7"), jobs.state("7")) == (True, False, "waiting")
    with jobs.task() as item:
        assert (item, jobs.put(3, id=7), jobs.state(7), jobs.cancel(7)) == (1, False, "running", False)
    assert (jobs.state(7), jobs.put(4, id=7, delay=HOUR), jobs.state(7)) == (None, True, "delayed")
    assert (jobs.put(5, id=7), jobs.cancel(7), jobs.unfinished_tasks) == (False, True, 0)


def test_plain_get_frees_the_id_unless_the_queue_redelivers(late_group):
    for redeliver, state in (False, None), (True, "running"):
        jobs = queue.Queue(redeliver=redeliver)
        jobs.put(1, id="a")
        assert (jobs.get(), jobs.state("a")) == (1, state)
        jobs.task_done()
        assert jobs.state("a") is None


@pytest.mark.parametrize(
    ("kind", "order"), [("Queue", [1, 5, 3]), ("LifoQueue", [3, 5, 1]), ("PriorityQueue", [1, 3, 5])]
)
def test_replacement_takes_the_place_of_a_waiting_item(make_queue, kind, order):
    jobs = make_queue(kind, maxsize=3)
    jobs.put(1)
    jobs.put(2, id="a")
    jobs.put(3)
    assert jobs.put(5, block=False, id="a", replace=True)
    assert drain(jobs) == order


def test_replacement_restarts_a_delay(placement, advance_clocks):
    jobs = queue.Queue(**placement)
    for edit in range(3):
        jobs.put(edit, id="page", replace=True, delay=2 * HOUR)
        advance_clocks(HOUR)
        assert jobs.empty()
    advance_clocks(HOUR + 1)
    assert drain(jobs) == [2]


def test_replaced_running_item_neither_returns_nor_fails(late_group):
    jobs = queue.Queue(max_deliveries=1)
    jobs.put("old", id="a")
    with jobs.task():
        jobs.put("new", id="a", replace=True)
        with pytest.raises(queue.Empty):
            jobs.get_nowait()
        raise queue.Fail("outdated")
    assert (work_off(jobs), jobs.peek_failed(), jobs.unfinished_tasks) == (["new"], [], 0)


def test_failed_item_keeps_its_id_and_lane(late_group):
    jobs = queue.Queue(max_deliveries=1)
    for item in "abcd":
        jobs.put(item, id=item, lane="x")
    assert [fail(jobs.task()) for _ in range(3)] == ["a", "b", "c"]
    assert (jobs.state("a"), jobs.cancel("a"), jobs.put("B", id="b", lane="x")) == ("failed", True, True)
    assert (jobs.failed.peek(5), jobs.retry_failed(), jobs.state("c")) == (["c"], 1, "waiting")
    with jobs.tasks(5) as batch:
        assert batch == ["d"]
    assert work_off(jobs) == ["B", "c"]


def test_lanes_take_turns(make_queue):
    jobs = make_queue()
    jobs.put_many(["a1", "a2", "a3"], lane="a", lane_limit=None)
    jobs.put_many(["b1", "b2"], lane="b", lane_limit=None)
    assert (jobs.qsize(), jobs.peek(9), list(jobs.queue)) == (5, *[["a1", "b1", "a2", "a3", "b2"]] * 2)
    assert work_off(jobs) == ["a1", "b1", "a2", "b2", "a3"]


@pytest.mark.parametrize("limit", [1, 3])
def test_lane_limits_the_items_under_way(make_queue, limit):
    jobs = make_queue()
    jobs.put_many(range(5), lane=1, lane_limit=limit)
    with ExitStack() as blocks:
        assert [blocks.enter_context(jobs.task(block=False)) for _ in range(limit)] == list(range(limit))
        with pytest.raises(queue.Empty):
            blocks.enter_context(jobs.task(block=False))
    assert work_off(jobs) == list(range(limit, 5))


def test_retry_holds_its_lane_and_a_delayed_put_does_not(placement, advance_clocks):
    jobs = queue.Queue(**placement, retry_delay=60)
    jobs.put("reminder", lane="x", delay=HOUR)
    jobs.put_many([1, 2], lane="x")
    assert fail(jobs.task()) == 1
    with pytest.raises(queue.Empty), jobs.task(block=False):
        pass
    advance_clocks(2 * HOUR)
    assert work_off(jobs) == [1, 2, "reminder"]


def test_long_batch_with_a_large_item_keeps_its_order(make_queue):
    jobs = make_queue()
    items = [*range(LABELLED_BATCH_MAX + 1), bytes(2 * ITEM_BYTES_MAX), "last"]
    jobs.put_many(items, lane="x")
    assert work_off(jobs) == items


def test_large_duplicate_and_replaced_item_leave_nothing(group):
    jobs = queue.Queue(name="jobs")
    large = bytes(2 * ITEM_BYTES_MAX)
    assert [jobs.put(large, id="a"), jobs.put(large, id="a"), jobs.put(1, id="a", replace=True)] == [True, False, True]
    assert not replicated_object(group, jobs).contents.large_items


def test_get_of_a_lane_needs_redelivery(late_group):
    jobs, redelivering = queue.Queue(), queue.Queue(redeliver=True)
    jobs.put(1, lane="x")
    with pytest.raises(ValueError, match=r"queue\.task\(\)"):
        jobs.get()
    redelivering.put_many([1, 2], lane="x")
    assert redelivering.get_many(5) == [1]
    redelivering.task_done()
    assert redelivering.get(timeout=HOUR) == 2
    redelivering.task_done()


def test_clear_frees_all_ids_but_running_ones(make_queue):
    jobs = make_queue()
    for item in "ab":
        jobs.put(item, id=item, lane="x")
    jobs.put("c", id="c", delay=HOUR)
    with jobs.task():
        assert (jobs.clear(), [jobs.state(item) for item in "abc"]) == (2, ["running", None, None])
        jobs.put("d", lane="x")
        with pytest.raises(queue.Empty), jobs.task(block=False):
            pass
    assert work_off(jobs) == ["d"]


@pytest.mark.parametrize(
    ("keywords", "error", "text"),
    [
        ({"id": 1.5}, TypeError, "'id' must be a str, an int or a UUID, not float"),
        ({"id": True}, TypeError, "not bool"),
        ({"lane": b"x"}, TypeError, "'lane' must be a str, an int or a UUID, not bytes"),
        ({"id": ""}, ValueError, "must not be empty"),
        ({"lane": "x" * (LABEL_BYTES_MAX + 1)}, LimitExceeded, "LABEL_BYTES_MAX"),
        ({"replace": True}, TypeError, "needs an 'id'"),
        ({"lane_limit": None}, TypeError, "needs a 'lane'"),
        ({"lane": "x", "lane_limit": 0}, ValueError, "at least 1"),
        ({"lane": "x", "lane_limit": 1.0}, TypeError, "int or None"),
        ({"key": "a"}, TypeError, r"put\(\) got an unexpected keyword argument 'key'"),
    ],
)
def test_wrong_label_puts_nothing(make_queue, keywords, error, text):
    jobs = make_queue()
    was_local = is_local(jobs)
    with pytest.raises(error, match=text):
        jobs.put(1, **keywords)
    assert is_local(jobs) == was_local
    with pytest.raises(error, match=text), Transaction() as t:
        t.put(jobs, 1, **keywords)
    assert jobs.unfinished_tasks == 0


@pytest.mark.parametrize("kind", ["LifoQueue", "PriorityQueue"])
def test_only_a_fifo_queue_has_lanes(make_queue, kind):
    with pytest.raises(TypeError, match=f"a {kind} cannot have lanes"):
        make_queue(kind).put_many([1], lane="x")


def test_default_keywords_leave_a_queue_private(late_group):
    jobs = queue.Queue()
    assert (jobs.put(1, id=None, lane=None), jobs.state("a"), jobs.cancel("a")) == (None, None, False)
    assert is_local(jobs)


def test_member_of_an_enum_is_its_value(make_queue):
    jobs = make_queue()
    jobs.put(1, id=enum.IntEnum("Number", "ONE").ONE)
    assert jobs.state("1") == "waiting"


def test_subclass_sees_each_item_of_a_lane(placement):
    class Wrapping(queue.Queue):
        def put(self, item, block=True, timeout=None):
            super().put([item], block, timeout, id=item)

        def _put(self, item):
            super()._put(tuple(item))

    jobs = Wrapping(**placement)
    jobs.put_many([1, 2, 1], lane="x")
    with jobs.tasks(5) as batch:
        assert (batch, jobs.qsize()) == ([(1,)], 1)


def test_duplicate_stops_a_transaction(make_queue):
    jobs, seen = make_queue(), Dict()
    jobs.put(1, id="a")
    for ids in ["a"], ["b", "b"]:
        with pytest.raises(Conflict, match="replace=True"), Transaction() as t:  # noqa: PT012 - it raises at its end
            t.set(seen, "key", 1)
            for item_id in ids:
                t.put(jobs, 2, id=item_id)
        assert (t.committed, dict(seen), jobs.qsize()) == (False, {}, 1)


def test_transaction_frees_the_ids_that_it_finishes(make_queue):
    jobs = make_queue()
    jobs.put(1, id="a")
    with jobs.task(), Transaction(finish=jobs) as t:
        t.put(jobs, 2, id="a")
    assert (jobs.state("a"), work_off(jobs)) == ("waiting", [2])


def test_transaction_puts_in_the_order_of_its_steps(make_queue):
    jobs = make_queue()
    with Transaction() as t:
        t.put(jobs, 1, id="a")
        t.put(jobs, 2)
        t.put(jobs, 3, lane="x")
        t.put(jobs, 4, id="a", replace=True)
    assert work_off(jobs) == [4, 2, 3]


def test_transaction_puts_a_limited_number_of_labelled_items(make_queue):
    jobs = make_queue()
    with Transaction() as t:
        for number in range(LABELLED_STEPS_MAX):
            t.put(jobs, number, id=number)
        with pytest.raises(LimitExceeded, match="LABELLED_STEPS_MAX"):
            t.put(jobs, "one too many", lane="x")
        t.put(jobs, "plain")
    assert jobs.qsize() == LABELLED_STEPS_MAX + 1


def test_uuid_equals_its_text(late_group):
    jobs, key = queue.Queue(name="jobs"), uuid.uuid4()
    assert (jobs.put(1, id=key, lane=key), jobs.put(2, id=str(key)), jobs.state(key)) == (True, False, "waiting")
    assert jobs.cancel(key)


@pytest.mark.parametrize("replaces", [None, "waiting", "running"])
def test_priority_queue_refuses_an_item_with_an_id_that_it_cannot_compare(late_group, replaces):
    jobs = queue.PriorityQueue(name="jobs")
    jobs.put_many([(1, "a"), (5, "b")])
    with ExitStack() as stack:
        if replaces:
            jobs.put((0, "old"), id="urgent")
        if replaces == "running":
            stack.enter_context(jobs.task())
        before = jobs.peek(9), jobs.unfinished_tasks, jobs.state("urgent")
        with pytest.raises(TypeError, match="cannot be compared"):
            jobs.put((1, 2), id="urgent", replace=True)
        assert (jobs.peek(9), jobs.unfinished_tasks, jobs.state("urgent")) == before


def test_replacement_need_not_be_comparable_with_the_item_that_it_replaces(late_group):
    jobs = queue.PriorityQueue(name="jobs")
    jobs.put((5, "b"))
    jobs.put((1, "a"), id="urgent")
    jobs.put((1, 2), id="urgent", replace=True)
    assert drain(jobs) == [(1, 2), (5, "b")]
