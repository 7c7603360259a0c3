# SPDX-License-Identifier: Apache-2.0
"""`delay` and `retry_delay` on private and shared queues."""

import math
import pickle
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

from dthreading import asyncio, queue
from dthreading.errors import ShutDown
from tests.dthreading._client.queues.jobs import KINDS, ORDERS, drain, fail
from tests.internals import is_local

HOUR = 3600
BRIEF_S = 0.03


@ORDERS
@pytest.mark.parametrize("moves", [False, True])
def test_items_become_available_when_due(placement, advance_clocks, kind, order, moves):
    jobs = getattr(queue, kind)(4, **placement)
    jobs.put(1, delay=3 * HOUR)
    jobs.put_many([2, 3], delay=2 * HOUR)
    jobs.put(4, delay=0)
    advance_clocks(HOUR)
    if moves:
        pickle.dumps(jobs)
    assert (jobs.qsize(), jobs.full(), jobs.unfinished_tasks) == (1, True, 4)
    with pytest.raises(queue.Full):
        jobs.put(5, block=False, delay=1)
    advance_clocks(HOUR - 600)
    assert jobs.qsize() == 1
    advance_clocks(601)
    assert jobs.qsize() == 3
    advance_clocks(HOUR)
    assert drain(jobs) == order


def test_waiting_getters_outlast_shutdown_until_the_last_item(placement):
    jobs = queue.Queue(**placement)
    with ThreadPoolExecutor(2) as pool:
        getters, began = [pool.submit(jobs.get) for _ in range(2)], time.monotonic()
        jobs.put(1, delay=BRIEF_S)
        jobs.shutdown()
    assert time.monotonic() >= began + BRIEF_S
    assert {type(getter.exception() or getter.result()) for getter in getters} == {int, ShutDown}


def test_immediate_shutdown_discards_delayed_items(placement):
    jobs = queue.Queue(**placement)
    jobs.put(1, delay=HOUR)
    jobs.shutdown()
    with pytest.raises(queue.Empty):
        jobs.get_nowait()
    jobs.shutdown(immediate=True)
    jobs.join()
    with pytest.raises(ShutDown):
        jobs.get()


@KINDS
@pytest.mark.parametrize("moves", [False, True])
def test_retry_delay_doubles_up_to_its_maximum(placement, advance_clocks, kind, moves):
    jobs = getattr(queue, kind)(**placement, retry_delay=HOUR, retry_delay_max=3 * HOUR)
    assert is_local(jobs) == ("private" in placement)
    if moves:
        pickle.dumps(jobs)
    jobs.put(1)
    for least, most in ((1, 1.25), (2, 2.5), (3, 3), (3, 3)):
        assert fail(jobs.task(block=False)) == 1
        advance_clocks(least * HOUR - 600)
        assert (jobs.qsize(), jobs.unfinished_tasks) == (0, 1)
        advance_clocks((most - least) * HOUR + 600)
    assert drain(jobs) == [1]


@KINDS
@pytest.mark.parametrize("retry_delay", [None, HOUR])
def test_item_that_keeps_failing_keeps_its_place(placement, advance_clocks, kind, retry_delay):
    jobs = getattr(queue, kind)(**placement, retry_delay=retry_delay, retry_delay_max=HOUR)
    jobs.put(1)
    for _ in range(5):
        advance_clocks(2 * HOUR)
        fail(jobs.task(block=False))
    jobs.put(2)
    advance_clocks(2 * HOUR)
    assert drain(jobs) == [1, 2]


@KINDS
def test_each_copy_of_one_object_has_its_own_retry_delay(placement, advance_clocks, kind):
    jobs = getattr(queue, kind)(**placement, retry_delay=HOUR, retry_delay_max=math.inf)
    jobs.put_many(["refresh"] * 4)
    for hours in (1, 2):
        with jobs.task(block=False):  # one that is done leaves the counts of the others alone
            for _ in range(jobs.qsize()):
                fail(jobs.task())
        advance_clocks(hours * HOUR - 600)
        assert jobs.empty()
        advance_clocks(hours * HOUR / 4 + 600)
        assert jobs.qsize() == 4 - hours


def test_delays_may_be_timedeltas(placement, advance_clocks):
    jobs = queue.Queue(retry_delay=timedelta(hours=5), retry_delay_max=timedelta(hours=1), **placement)
    jobs.put(1)
    fail(jobs.task())
    jobs.put(2, delay=timedelta(hours=1))
    jobs.put_many([3, 4], delay=timedelta(hours=1))
    with pytest.raises(ValueError, match="'delay' must be a non-negative number"):
        jobs.put(5, delay=timedelta(seconds=-1))
    advance_clocks(HOUR - 600)
    assert jobs.empty()
    advance_clocks(1200)
    assert jobs.qsize() == 4


def test_named_queue_keeps_a_retry_delay_that_is_left_out(late_group):
    made, opened = queue.Queue(name="jobs", retry_delay=HOUR), queue.Queue(name="jobs")
    made.put(1)
    fail(opened.task())
    assert (opened.qsize(), opened.unfinished_tasks) == (0, 1)
    made.put(2)
    fail(queue.Queue(name="jobs", retry_delay=0).task())
    assert opened.qsize() == 1


def test_subclass_without_the_keyword_sees_delayed_items(placement, advance_clocks):
    class Doubling(queue.Queue):
        def put(self, item, block=True, timeout=None):
            other.put(item)
            super().put(2 * item, block, timeout)

    class Negating(queue.Queue):
        def _put(self, item):
            super()._put(-item)

    doubling, negating, other = Doubling(**placement), Negating(private=True), queue.Queue(name="other")
    doubling.put_many([1, 2], delay=HOUR)
    doubling.put(3)
    negating.put(1, delay=HOUR)
    negating.put_many([2], delay=HOUR)
    assert (drain(doubling), drain(negating), drain(other)) == ([6], [], [1, 2, 3])
    advance_clocks(HOUR)
    assert (drain(doubling), drain(negating)) == ([2, 4], [-1, -2])


def test_large_item_is_delayed(advance_clocks):
    jobs, item = queue.Queue(name="jobs"), bytes(9 << 20)
    jobs.put_many([item], delay=HOUR)
    assert jobs.empty()
    advance_clocks(HOUR)
    assert jobs.get_nowait() == item


@pytest.mark.parametrize(
    ("seconds", "error"), [(-1, ValueError), (math.nan, ValueError), (1e300, ValueError), ("1", TypeError)]
)
def test_invalid_delay_is_refused(placement, seconds, error):
    jobs = queue.Queue(**placement)
    with pytest.raises(error, match="'delay' must be"):
        jobs.put(1, delay=seconds)
    for cls in (queue.Queue, asyncio.Queue):
        for name in ("retry_delay", "retry_delay_max"):
            with pytest.raises(error, match=f"'{name}' must be"):
                cls(**placement, **{name: seconds})
    assert jobs.unfinished_tasks == 0


def test_error_for_delay_names_only_the_bound_that_it_breaks():
    jobs = queue.Queue(private=True)
    with pytest.raises(ValueError, match=r"must be a non-negative number, not -0\.5$"):
        jobs.put(1, delay=-0.5)
    with pytest.raises(ValueError, match=r"must be at most \d+ seconds, not inf$"):
        jobs.put(1, delay=math.inf)
