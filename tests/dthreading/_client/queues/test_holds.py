# SPDX-License-Identifier: Apache-2.0
"""A thread's `task()` block as a hold, and the getters that wait for it after a shutdown."""

import contextvars
import copy
from contextlib import suppress

import pytest

import dthreading
from dthreading import queue
from dthreading.errors import LockLost
from tests.dthreading._client.queues.jobs import JobFailed, drain

pytestmark = pytest.mark.usefixtures("_quiet_names")


@pytest.mark.parametrize("name", ["orders", None], ids=["named", "moved inside the block"])
def test_lost_block_refuses_changes_until_it_ends(late_group, name):
    orders, invoices, totals = queue.Queue(name=name), queue.Queue(name="invoices"), dthreading.Dict(name="totals")
    orders.put(1)
    with pytest.raises(LockLost, match="delivered again"), orders.task():  # noqa: PT012
        copy.copy(orders)
        invoices.put("early")
        late_group.lose(late_group.own)
        for change in (lambda: invoices.put("late"), invoices.clear, invoices.get, lambda: totals.update(late=1)):
            with pytest.raises(LockLost, match="an item of Queue"):
                change()
    invoices.put("after")
    assert (drain(invoices), dict(totals)) == (["early", "after"], {})


@pytest.mark.parametrize("fails", [False, True])
def test_getter_waits_after_shutdown_for_block_of_another_thread(make_queue, background, fails):
    jobs = make_queue()
    jobs.put(1)
    with suppress(JobFailed), jobs.task():
        jobs.shutdown()
        with pytest.raises(queue.Empty):
            background(contextvars.Context().run, jobs.get, True, 0.001).result()
        getter = background(contextvars.Context().run, jobs.get)
        if fails:
            raise JobFailed
    if fails:
        assert getter.result() == 1
    else:
        with pytest.raises(queue.ShutDown):
            getter.result()


def test_getter_inside_block_does_not_wait_for_blocks(make_queue, background):
    jobs = make_queue()
    jobs.put_many([1, 2])
    with jobs.task():
        assert jobs.get() == 2
        background(jobs.shutdown)
        with pytest.raises(queue.ShutDown):
            jobs.get()
        with pytest.raises(queue.ShutDown), jobs.task():
            pass


def test_new_proxy_inside_block_does_not_wait_for_that_block(late_group):
    jobs = queue.Queue(name="jobs")
    jobs.put(1)
    jobs.shutdown()
    with jobs.task(), pytest.raises(queue.ShutDown):
        queue.Queue(name="jobs").get(timeout=0.1)


def test_immediate_shutdown_does_not_wait_for_blocks(make_queue, background):
    jobs = make_queue()
    jobs.put(1)
    with jobs.task():
        getter = background(contextvars.Context().run, jobs.get)
        jobs.shutdown(immediate=True)
        with pytest.raises(queue.ShutDown):
            getter.result()


def test_subclass_that_gets_twice_for_a_block_does_not_wait_for_that_block(late_group):
    class Pairs(queue.Queue):
        def get(self, block=True, timeout=None):
            return super().get(block, timeout), super().get(block, timeout)

    jobs = Pairs(name="jobs")
    jobs.put(1)
    jobs.shutdown()
    with pytest.raises(queue.ShutDown), jobs.task(timeout=1):
        pass
    assert jobs.peek(9) == [1]


def test_lost_block_does_not_write_object_that_it_has_changed_in_place(late_group):
    orders, totals, log = queue.Queue(name="orders"), dthreading.Dict(job={}, name="totals"), []
    orders.put(1)
    with pytest.warns(RuntimeWarning, match="was not written"), pytest.raises(LockLost), orders.task():  # noqa: PT012, PT031
        totals["job"]["log"] = log
        log.append("late")
        late_group.lose(late_group.own)
    assert totals.copy() == {"job": {"log": []}}
