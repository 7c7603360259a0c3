# SPDX-License-Identifier: Apache-2.0
"""An item that keeps failing keeps its place, and by default waits for a backoff, which makes no loop abandon it."""

import pickle
from concurrent.futures import ThreadPoolExecutor

import pytest

from dthreading import queue
from tests.dthreading._client.queues.jobs import KINDS, drain, fail, fill

BRIEF_S = 0.01


@pytest.fixture(autouse=True)
def still_clocks(advance_clocks):
    """No backoff ends until a test moves the clocks."""


def failing(jobs, item="bad", **label):
    """Puts an item into the empty queue, and fails it three times."""
    jobs.put(item, **label)
    assert [fail(jobs.task()) for _ in range(3)] == [item] * 3
    return jobs


@KINDS
def test_backoff_doubles_and_the_item_keeps_its_place(placement, advance_clocks, kind):
    jobs = failing(getattr(queue, kind)(**placement), 1)
    fill(jobs, kind, [2, 3])
    for seconds in 1, 2, 4:
        advance_clocks(0.9 * seconds)
        assert jobs.peek(3) == [2, 3, 1]
        advance_clocks(0.4 * seconds)
        assert fail(jobs.task()) == 1


@KINDS
@pytest.mark.parametrize("options", [{"retry_delay": 0}, {"max_deliveries": 9}])
def test_item_comes_back_at_once_if_the_program_has_chosen(placement, kind, options):
    jobs = getattr(queue, kind)(**placement, **options)
    fill(jobs, kind, [1, 2])
    assert [fail(jobs.task()) for _ in range(6)] == [1] * 6


@pytest.mark.parametrize("moves", [False, True])
def test_item_counts_as_queued(placement, moves):
    jobs = failing(queue.Queue(2, **placement))
    if moves:
        pickle.dumps(jobs)
    assert (jobs.qsize(), jobs.empty(), jobs.full(), jobs.peek(9)) == (1, False, False, ["bad"])
    assert (len(jobs.queue), list(jobs.queue), jobs.queue[0]) == (1, ["bad"], "bad")
    assert (jobs.clear(), jobs.qsize(), jobs.unfinished_tasks) == (1, 0, 0)


@pytest.mark.parametrize("options", [{"block": False}, {"timeout": BRIEF_S}])
@pytest.mark.parametrize("method", ["get", "get_many", "task", "task_from"])
def test_getter_receives_the_item_instead_of_empty(placement, method, options):
    jobs = failing(queue.Queue(**placement))
    jobs.put("later", delay=0.5)
    if method == "task_from":
        with queue.task_from(queue.Queue(name="other"), jobs, **options) as (source, item):
            assert (source, item) == (jobs, "bad")
    elif method == "task":
        with jobs.task(**options) as item:
            assert (item, jobs.attempt()) == ("bad", 4)
    elif method == "get_many":
        assert jobs.get_many(9, **options) == ["bad"]
    else:
        assert jobs.get(**options) == "bad"
    assert (jobs.qsize(), drain(jobs)) == (0, [])


def test_item_that_always_fails_does_not_hide_another_from_a_loop(placement):
    jobs = queue.Queue(**placement)
    jobs.put_many([1, 2])
    assert [fail(jobs.task(block=False)) for _ in range(6)] == [1, 1, 1, 2, 2, 2]
    assert {fail(jobs.task(block=False)) for _ in range(4)} == {1, 2}


def test_getter_without_a_timeout_waits_for_the_backoff(placement):
    jobs = failing(queue.Queue(**placement))
    with ThreadPoolExecutor(1) as pool:
        getter = pool.submit(jobs.get)
        jobs.put("good")
        assert getter.result() == "good"


def test_batch_of_a_subclass_leaves_the_item_out(placement):
    class Own(queue.Queue):
        def get(self, block=True, timeout=None):
            return super().get(block, timeout)

    jobs = failing(Own(**placement))
    jobs.put("good")
    assert [fail(jobs.tasks(9, block=False)) for _ in range(2)] == [["good"], ["good"]]


def test_item_holds_its_lane_and_can_be_cancelled(late_group):
    jobs = failing(queue.Queue(name="jobs"), id=1, lane="a")
    jobs.put("next", lane="a")
    assert (jobs.state(1), jobs.qsize(), fail(jobs.task(timeout=BRIEF_S))) == ("delayed", 2, "bad")
    assert (jobs.cancel(1), fail(jobs.task(block=False))) == (True, "next")
