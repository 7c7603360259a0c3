# SPDX-License-Identifier: Apache-2.0
"""Batches and `with task()` blocks of private queues, during a move and during a garbage collection."""

import copy
import gc

import pytest

import dthreading.queue
from dthreading._client.local.queues import TAKEN_MAX

pytestmark = pytest.mark.usefixtures("_quiet_names")


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
@pytest.mark.parametrize("maxsize", [0, 3 * TAKEN_MAX])
def test_move_keeps_the_tasks_of_large_batches(late_group, kind, maxsize):
    jobs, size = getattr(dthreading.queue, kind)(maxsize), 3 * TAKEN_MAX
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
    with jobs._local.mutex:
        del cycle
        gc.collect()
    assert jobs.get() == "first"
    assert jobs.unfinished_tasks == 1
