# SPDX-License-Identifier: Apache-2.0
"""An unnamed queue hands a process the very objects that it has put, until another process takes an item."""

import gc
import pickle
import weakref
from contextlib import suppress

import pytest

from dthreading import Transaction, asyncio, queue
from dthreading._client.naming import names
from dthreading._system.modules.module_names import of_run
from dthreading.wire.limits import ITEM_BYTES_MAX
from dthreading.wire.messages import Lifetime
from tests.dthreading._client.queues.jobs import JobFailed
from tests.dthreading.conftest import waiting_in

pytestmark = pytest.mark.usefixtures("late_group")


class Job:
    """All instances are encoded alike, until one is changed."""


@pytest.fixture
def top_level(monkeypatch):
    """Returns what this call makes at the top of a module."""
    monkeypatch.setattr(names, "_taken", set())

    def make(call):
        module = {"__name__": "shop", "queue": queue, "asyncio": asyncio, "pickle": pickle}
        exec(compile(f"jobs = {call}", "shop.py", "exec"), module)
        return module["jobs"]

    return make


def are_same(got, put):
    return list(map(id, got)) == list(map(id, put))


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue", "SimpleQueue"])
def test_equal_items_come_out_in_the_order_of_the_queue(top_level, kind):
    jobs = top_level(f"queue.{kind}()")
    items = [(1, Job()) for _ in range(3)]
    for item in items:
        jobs.put(item)
    assert are_same([jobs.get() for _ in items], items[::-1] if kind == "LifoQueue" else items)


@pytest.mark.parametrize("make", [dict, Job, lambda: "re" + str(id)], ids=["plain", "pickled", "string"])
def test_equal_items_of_different_lanes_are_told_apart(top_level, make):
    jobs, (ann_1, ann_2, bob_1) = top_level("queue.Queue()"), (make() for _ in range(3))
    jobs.put(ann_1, lane="ann")
    jobs.put(ann_2, lane="ann", id="second")
    jobs.put(bob_1, lane="bob")
    with jobs.task() as first, jobs.task() as second:
        assert are_same([first, second], [ann_1, bob_1])
    assert jobs.cancel("second")


def test_equal_items_with_different_keys_are_told_apart(top_level):
    jobs, (low, high) = top_level("queue.PriorityQueue(key=id)"), sorted([Job(), Job()], key=id)
    jobs.put_many([high, low])
    assert are_same(jobs.get_many(2), [low, high])


def test_equal_item_of_another_process_is_a_copy(top_level, late_group):
    jobs, row = top_level("queue.Queue()"), [1]
    with late_group.client("producer"):
        jobs.put([1])
    jobs.put(row)
    row.append(2)
    assert jobs.get() == [1]
    assert jobs.get() is row


def test_retried_copy_is_not_taken_for_an_equal_item(top_level, advance_clocks):
    jobs, later = top_level("queue.Queue(max_deliveries=1)"), Job()
    jobs.put(Job())
    with suppress(JobFailed), jobs.task():
        raise JobFailed
    jobs.put(later, delay=2)
    jobs.retry_failed()
    assert jobs.get() is not later
    advance_clocks(3)
    assert jobs.get() is later


def test_duplicate_replaced_and_cancelled_items_leave_no_original(top_level):
    jobs = top_level("queue.Queue()")
    first, duplicate, replaced, cancelled, numbered, replacement, last = (Job() for _ in range(7))
    jobs.put(first, id="a")
    jobs.put(duplicate, id="a")
    jobs.put(replaced, id="b")
    jobs.put(cancelled, id="c")
    jobs.put(numbered, id="d")
    jobs.put(last)
    with Transaction() as t:
        t.put(jobs, replacement, id="b", replace=True)
    jobs.put(number := 1, id="d", replace=True)
    jobs.cancel("c")
    assert are_same(jobs.get_many(9), [first, replacement, number, last])


def test_running_item_that_was_replaced_leaves_no_original(top_level):
    jobs = top_level("queue.Queue()")
    jobs.put(Job(), id="a")
    with suppress(JobFailed), jobs.task():
        jobs.put(replacement := Job(), id="a", replace=True)
        raise JobFailed
    assert jobs.get() is replacement


def test_postponed_item_keeps_its_original_and_a_failed_one_does_not(top_level, advance_clocks):
    jobs = top_level("queue.Queue(max_deliveries=1)")
    postponed, failed, other = Job(), Job(), Job()
    jobs.put_many([postponed, failed, other])
    with jobs.task():
        raise queue.Postpone(3600)
    with jobs.task():
        raise queue.Fail("no")
    assert jobs.get() is other
    advance_clocks(3601)
    assert jobs.get() is postponed


@pytest.mark.parametrize("item", [[], "a string that is a sentinel", bytearray(2 * ITEM_BYTES_MAX)], ids=type)
def test_item_of_any_type_and_size_keeps_its_identity(top_level, item):
    jobs = top_level("queue.Queue()")
    jobs.put(item)
    assert jobs.get() is item


def test_change_after_the_put_is_seen_and_a_monitor_takes_nothing(top_level, late_group):
    jobs, row = top_level("queue.Queue()"), [1]
    jobs.put(row)
    row.append(2)
    with late_group.client("monitor"):
        assert (jobs.qsize(), jobs.peek()) == (1, [[1]])
    assert jobs.get() is row


def test_every_way_to_put_and_to_take(top_level):
    jobs, items = top_level("queue.Queue()"), [Job() for _ in range(7)]
    jobs.put_many([items[0], 5, *items[1:4]])
    with Transaction() as t:
        t.put(jobs, items[4])
        t.put(jobs, items[5])
    jobs.put_nowait(items[6])
    first, number, second = jobs.get_many(3)
    with jobs.task() as third, jobs.tasks(2) as batch, queue.task_from(jobs) as (_, sixth):
        assert are_same([first, second, third, *batch, sixth, jobs.get_nowait()], items)
    assert number == 5


async def _every_way_of_a_coroutine(top_level):
    jobs, items = top_level("asyncio.Queue()"), [Job() for _ in range(6)]
    waiting = asyncio.create_task(jobs.get())
    await asyncio.sleep(0)
    await jobs.put(items[0])
    jobs.put_nowait(items[1])
    await jobs.put_many(items[2:5])
    async with Transaction() as t:
        t.put(jobs, items[5])
    got = [await waiting, jobs.get_nowait(), *await jobs.get_many(2)]
    async with jobs.task() as fifth, asyncio.task_from(jobs) as (_, sixth):
        assert are_same([*got, fifth, sixth], items)


def test_every_way_of_a_coroutine(top_level):
    asyncio.run(_every_way_of_a_coroutine(top_level))


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue"])
def test_item_of_a_failed_block_comes_back_itself(top_level, kind):
    jobs = top_level(f"queue.{kind}()")
    jobs.put_many([Job(), Job()])
    with suppress(JobFailed), jobs.task() as first:
        raise JobFailed
    assert jobs.get() is first


def test_delayed_item_is_not_taken_for_an_equal_one(top_level, advance_clocks):
    jobs, later, now = top_level("queue.Queue()"), Job(), Job()
    jobs.put(later, delay=2)
    jobs.put(now)
    assert jobs.get() is now
    advance_clocks(3)
    assert jobs.get() is later


def test_refused_items_are_not_taken_for_equal_ones(top_level):
    jobs, items = top_level("queue.Queue(2)"), [Job() for _ in range(3)]
    with pytest.raises(queue.Full):
        jobs.put_many([*items[:2], Job()], block=False)
    with pytest.raises(queue.Full):
        jobs.put_nowait(Job())
    with suppress(JobFailed), Transaction() as t:
        t.put(jobs, Job())
        raise JobFailed
    first = jobs.get()
    jobs.put(items[2])
    assert are_same([first, *jobs.get_many(2)], items)


def test_clear_keeps_the_item_of_a_waiting_putter(top_level, late_group, background):
    jobs, item = top_level("queue.Queue(1)"), Job()
    jobs.put(Job())
    putter = background(lambda: jobs.put(item))
    waiting_in(late_group, jobs, "putters")
    jobs.clear()
    putter.result()
    assert jobs.get() is item


def test_item_that_has_failed_for_good_is_freed(top_level):
    jobs, job = top_level("queue.Queue(max_deliveries=1)"), Job()
    reference = weakref.ref(job)
    jobs.put(job)
    with suppress(JobFailed), jobs.task():
        raise JobFailed
    with jobs.failed.task():  # a context keeps its latest block
        del job
    gc.collect()
    assert reference() is None


@pytest.mark.parametrize("take", [queue.Queue.get, queue.Queue.clear])
def test_process_gets_copies_once_another_has_taken_an_item(top_level, late_group, take):
    jobs, row = top_level("queue.Queue()"), [1]
    jobs.put(row)
    with late_group.client("worker"):
        assert take(jobs) is not row
        jobs.put([1])
    row.append(2)
    assert jobs.get() == [1]
    jobs.put(row)
    assert jobs.get() is not row


def test_earlier_session_of_the_process_is_no_stranger(top_level, late_group):
    jobs, job = top_level("queue.Queue()"), Job()
    jobs.put_many([1, job])
    jobs.get()
    late_group.lose(late_group.own)
    assert jobs.get() is job


@pytest.mark.parametrize("call", ["queue.Queue(name='jobs')", "queue.Queue(serializer=pickle)"])
def test_queue_with_a_name_or_a_serializer_hands_out_copies(top_level, call):
    jobs, row = top_level(call), [1]
    jobs.put(row)
    row.append(2)
    assert jobs.get() == [1]


def hands_out_copies(jobs):
    row = [1]
    jobs.put(row)
    return jobs.get() is not row


@pytest.mark.parametrize("kind", [queue.Queue, queue.SimpleQueue])
def test_temporary_queue_hands_out_copies(kind):
    jobs = kind(name="jobs", temporary=True)
    assert hands_out_copies(jobs)
    assert hands_out_copies(pickle.loads(pickle.dumps(jobs)))


@pytest.mark.parametrize("kind", [queue.Queue, queue.SimpleQueue])
def test_named_queue_of_a_test_run_hands_out_copies(monkeypatch, kind):
    monkeypatch.setattr(names.Name, "resolve", lambda named, _: (of_run("/shop", "1"), named.text, Lifetime.AUTOMATIC))
    jobs = kind(name="jobs")
    assert jobs.empty()
    assert hands_out_copies(jobs)
    assert hands_out_copies(pickle.loads(pickle.dumps(jobs)))


def test_unpickled_queue_has_the_originals_and_that_of_failed_items_has_none(top_level):
    jobs = top_level("queue.Queue()")
    assert not hands_out_copies(pickle.loads(pickle.dumps(jobs)))
    assert hands_out_copies(jobs.failed)


def test_item_that_a_cancellation_sends_back_after_its_task_done_is_still_the_original(top_level):
    jobs, job = top_level("asyncio.Queue(redeliver=True)"), Job()

    async def work():
        await jobs.get()
        try:
            raise asyncio.CancelledError
        finally:
            jobs.task_done()

    async def main():
        await jobs.put(job)
        await asyncio.wait([asyncio.create_task(work())])
        return await jobs.get()

    assert asyncio.run(main()) is job
