# SPDX-License-Identifier: Apache-2.0
"""Batches and `with task()` blocks of private queues, during a move and during a garbage collection."""

import copy
import gc

import pytest

import dthreading.queue
from dthreading.wire.limits import NESTING_MAX
from tests.internals import implementation_of

pytestmark = pytest.mark.usefixtures("_quiet_names")


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
@pytest.mark.parametrize("maxsize", [0, 300])
def test_move_keeps_the_tasks_of_large_batches(late_group, kind, maxsize):
    jobs, size = getattr(dthreading.queue, kind)(maxsize), 300
    for _ in range(2):
        jobs.put_many(range(size))
        assert len(jobs.get_many(size)) == size
    jobs.put(7)
    copied = copy.copy(jobs)
    jobs.task_done(2 * size)
    assert (copied.unfinished_tasks, copied.maxsize, copied.get_many(5)) == (1, maxsize, [7])


def test_block_of_a_generator_that_is_collected_inside_a_call_returns_its_item():
    def take(jobs):
        with jobs.task() as item:
            yield item

    jobs = dthreading.queue.Queue()
    jobs.put("first")
    cycle = [take(jobs)]
    cycle.append(cycle)
    assert next(cycle[0]) == "first"
    with implementation_of(jobs).contents.mutex:
        del cycle
        gc.collect()
    assert jobs.get() == "first"
    assert jobs.unfinished_tasks == 1


@pytest.mark.parametrize("depth", range(NESTING_MAX - 2, NESTING_MAX + 2))
def test_deeply_nested_priorities_can_be_put_after_a_move(late_group, depth):
    nested = 0
    for _ in range(depth - 1):
        nested = (nested,)
    jobs = copy.copy(dthreading.queue.PriorityQueue())
    jobs.put((3, nested))
    jobs.put_many([(2, nested), (1, nested)])
    assert jobs.get_many(3) == [(1, nested), (2, nested), (3, nested)]
