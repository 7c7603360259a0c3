# SPDX-License-Identifier: Apache-2.0
"""Items with their own `__lt__` in a private PriorityQueue, of threads and of asyncio."""

import pickle
import random
from collections import Counter
from contextlib import suppress

import pytest

from dthreading import asyncio, queue
from dthreading._client.queues import private_contents

pytestmark = pytest.mark.usefixtures("_quiet_names", "late_group")


class Job:
    def __init__(self, deadline):
        self.deadline = deadline

    def __lt__(self, other):
        return self.deadline < other.deadline


class Message(dict):
    def __lt__(self, other):
        return self["deadline"] < other["deadline"]


class JobWithIntResult(Job):
    def __lt__(self, other):
        return int(self.deadline < other.deadline)


class JobWithNoneResult(Job):
    def __lt__(self, other):
        return self.deadline < other.deadline or None


def drained(jobs):
    return [jobs.get_nowait() for _ in range(jobs.qsize())]


@pytest.mark.parametrize("wrap", [Job, lambda n: (n % 3, Job(n)), lambda n: (n, Job(0) if n % 2 else "plain")])
def test_items_come_in_their_own_order_and_ties_in_arrival_order(monkeypatch, wrap):
    monkeypatch.setattr(private_contents, "RUN_LENGTH_MAX", 8)
    items = [wrap(n) for n in random.Random(1).choices(range(20), k=100)]
    jobs = queue.PriorityQueue()
    jobs.put_many(items)
    assert jobs.peek(100) == list(jobs.queue) == drained(jobs) == sorted(items)


@pytest.mark.parametrize(
    "wrap", [lambda n: Message(deadline=n), lambda n: (Message(deadline=n), "a"), JobWithIntResult, JobWithNoneResult]
)
def test_own_order_of_a_dict_or_with_a_result_other_than_bool_is_used(wrap):
    items = [wrap(n) for n in (2, 3, 1)]
    jobs = queue.PriorityQueue()
    jobs.put_many(items)
    with pytest.raises(TypeError, match="cannot order by"):
        pickle.dumps(jobs)
    assert drained(jobs) == sorted(items)


@pytest.mark.parametrize("item", [None, {}, {1}, Counter("a"), Job(None)])
def test_item_without_an_order_is_refused(item):
    with pytest.raises(TypeError, match="cannot order by"):
        queue.PriorityQueue().put(item)


def test_queue_with_an_ordered_dict_subclass_after_the_priority_can_move():
    items = [(1, Message(deadline=n)) for n in (2, 1)]
    jobs = queue.PriorityQueue()
    jobs.put_many(items)
    assert drained(pickle.loads(pickle.dumps(jobs))) == items


def test_put_raises_the_error_of_the_comparison_and_adds_nothing():
    jobs = queue.PriorityQueue()
    jobs.put("stop")
    with pytest.raises(AttributeError):
        jobs.put(Job(1))
    assert jobs.unfinished_tasks == 1
    assert drained(jobs) == ["stop"]


def test_delayed_item_that_cannot_be_compared_comes_last(advance_clocks):
    jobs, job = queue.PriorityQueue(), Job(1)
    jobs.put(job, delay=600)
    jobs.put("stop")
    advance_clocks(601)
    assert drained(jobs) == ["stop", job]


@pytest.mark.parametrize(("failed", "other"), [(Job(1), "stop"), ("stop", Job(1))])
def test_failed_item_that_cannot_be_compared_comes_last(failed, other):
    jobs = queue.PriorityQueue()
    jobs.put(failed)
    with suppress(OSError), jobs.task():
        jobs.put(other)
        raise OSError
    assert drained(jobs) == [other, failed]


@pytest.mark.parametrize("options", [{"key": lambda job: job}, {"name": "jobs"}])
def test_queue_with_key_or_name_refuses_own_order(options):
    with pytest.raises(TypeError, match="cannot order by a Job") as caught:
        queue.PriorityQueue(**options).put(Job(1))
    assert caught.type is TypeError


@pytest.mark.parametrize("module", [queue, asyncio], ids=["threads", "asyncio"])
def test_queue_with_own_order_cannot_move_and_keeps_its_items(module):
    jobs, job = module.PriorityQueue(), Job(1)
    jobs.put_nowait(job)
    with pytest.raises(TypeError, match="cannot order by a Job"):
        pickle.dumps(jobs)
    assert drained(jobs) == [job]


async def by_get(jobs):
    return [await jobs.get()]


async def by_get_many(jobs):
    return await jobs.get_many(10)


async def by_tasks(jobs):
    async with jobs.tasks(10) as items:
        return items


@pytest.mark.parametrize("take", [by_get, by_get_many, by_tasks])
@pytest.mark.parametrize("comparable", [1, 2, 4])
def test_asyncio_get_loses_no_item_when_a_comparison_raises(take, comparable):
    items = [*((n, "report") for n in range(comparable)), (9, Job(1)), (9, "stop")]
    jobs = asyncio.PriorityQueue()
    asyncio.run(jobs.put_many(items))  # the heap does not compare the last two yet
    taken, errors = [], []
    while not jobs.empty() and len(errors) < 20:
        try:
            taken += asyncio.run(take(jobs))
        except (TypeError, AttributeError) as error:
            errors.append(error)
    assert errors
    assert sorted(taken, key=id) == sorted(items, key=id)
