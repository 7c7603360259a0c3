# SPDX-License-Identifier: Apache-2.0
"""Several permits, and several queues, in a group whose log is in PostgreSQL."""

import pytest

OPEN = """
from dthreading.coordination import usage
permits, urgent = dthreading.Semaphore(5, name="permits", owned=False), dthreading.queue.Queue(name="urgent")
def work():
    with dthreading.queue.task_from(urgent, jobs) as (source, job):
        return source is jobs, job
"""


@pytest.mark.deep
def test_waits_for_several_permits_and_queues_outlast_the_leader(group, program):
    producer, waiter, worker = program(group), program(group), program(group)
    for does in producer, waiter, worker:
        does(f"exec({OPEN!r})")
    assert waiter("permits.acquire(n=3)") is True
    waiter.begin("permits.acquire(n=4)")
    worker.begin("work()")
    group.until(lambda: producer("len(usage(permits).waiters), len(usage(urgent).waiters)") == (1, 1))
    group.kill(group.leader())
    assert producer("permits.release(3), jobs.put('job'), jobs.join()") == (None, None, None)
    assert waiter.result() is True
    assert worker.result() == (True, "job")
    assert producer("usage(permits).free") == 1
