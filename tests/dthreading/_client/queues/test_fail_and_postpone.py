# SPDX-License-Identifier: Apache-2.0
"""`Postpone`, `Fail` and `attempt`, on private and shared queues."""

import pickle
from contextlib import suppress

import pytest

from dthreading import Dict, Lock, Transaction, queue
from tests.dthreading._client.queues.jobs import KINDS, JobFailed, fail
from tests.internals import is_local

HOUR = 3600


def test_postponed_item_needs_no_room_and_no_delivery(late_group, advance_clocks):
    jobs = queue.Queue(1, max_deliveries=2)
    jobs.put("first", id="a", lane="x")
    fail(jobs.task())
    for _ in range(3):
        with jobs.task(block=False) as item:
            assert (item, jobs.attempt()) == ("first", 2)
            jobs.put("second", block=False, id="b", replace=True, lane="x")
            raise queue.Postpone(HOUR)
        assert jobs.state("a") == "delayed"
        with pytest.raises(queue.Empty), jobs.task(block=False):
            pass
        advance_clocks(HOUR + 1)


@KINDS
def test_fail_needs_no_limit_of_deliveries(make_queue, kind):
    jobs = make_queue(kind)
    jobs.put(1)
    with jobs.task(), suppress(Exception):
        raise queue.Fail(KeyError("\ud800"))
    assert [(each.item, each.reason) for each in jobs.peek_failed()] == [(1, r"'\ud800'")]
    assert (jobs.unfinished_tasks, jobs.failed.qsize(), jobs.retry_failed(), jobs.get()) == (0, 1, 1, 1)
    jobs.task_done()


def test_each_block_obeys_and_the_outermost_suppresses(make_queue):
    outer, inner, seen = make_queue(), queue.Queue(), Dict()
    outer.put(1)
    inner.put(2)
    with outer.task():
        with queue.task_from(inner), Transaction() as t:
            t.set(seen, "key", 1)
            raise queue.Postpone(HOUR)
        pytest.fail("the outer block went on")
    assert [(each.qsize(), each.unfinished_tasks) for each in (outer, inner)] == [(0, 1), (0, 1)]
    assert not seen


def test_attempts_are_counted_from_one(make_queue):
    jobs = make_queue()
    jobs.put(1)
    for number in 1, 2:
        with suppress(JobFailed), jobs.task():
            assert jobs.attempt() == number
            raise JobFailed
    jobs.put(2)
    with jobs.tasks(2):
        assert jobs.attempt() == 3
    with pytest.raises(RuntimeError, match="only inside"):
        jobs.attempt()


def test_attempts_of_a_running_item_outlast_a_shutdown(make_queue):
    jobs = make_queue()
    jobs.put(1)
    fail(jobs.task())
    with jobs.task():
        jobs.shutdown(immediate=True)
        assert jobs.attempt() == 2


def test_finished_items_cannot_be_postponed(make_queue):
    jobs = make_queue()
    jobs.put(1)
    with pytest.raises(RuntimeError, match="had finished"), jobs.task():  # noqa: PT012 - it raises at its end
        with Transaction(finish=jobs):
            pass
        raise queue.Postpone(1)
    assert jobs.unfinished_tasks == 0


def test_item_goes_back_if_its_queue_cannot_be_shared(late_group):
    jobs = queue.Queue()
    jobs.put(item := (n for n in ()))
    with pytest.raises(TypeError), jobs.task():
        raise queue.Postpone(1)
    assert is_local(jobs)
    assert jobs.get_nowait() is item


def test_item_goes_back_if_the_name_for_failed_items_is_taken(group):
    jobs = queue.Queue(name="jobs")
    jobs.put(1)
    with Lock(name="jobs.failed"), pytest.raises(ValueError, match="rename one"), jobs.task():
        raise queue.Fail("no")
    assert jobs.get(timeout=HOUR) == 1


@pytest.mark.parametrize(("delay", "error"), [(-1, ValueError), ("1", TypeError), (None, TypeError)])
def test_wrong_delay_is_refused_where_it_is_given(delay, error):
    with pytest.raises(error, match="'delay'"):
        queue.Postpone(delay)


def test_verdicts_can_be_pickled():
    postpone, failure = pickle.loads(pickle.dumps([queue.Postpone(2), queue.Fail("no")]))
    assert (postpone._delay_us, str(failure)) == (2_000_000, "no")


def test_group_of_exceptions_is_a_verdict_only_if_all_of_them_are(make_queue):
    jobs = make_queue()
    jobs.put(1)
    with pytest.raises(BaseExceptionGroup), jobs.task():
        raise BaseExceptionGroup("mixed", [queue.Fail("no"), JobFailed()])
    with jobs.task(block=False):
        raise BaseExceptionGroup("verdicts", [queue.Fail("first"), queue.Postpone(HOUR)])
    assert [each.reason for each in jobs.peek_failed()] == ["first"]
