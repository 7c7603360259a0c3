# SPDX-License-Identifier: Apache-2.0
"""A queue's `mutex`, its conditions, and assignments to `unfinished_tasks`."""

import copy
import itertools
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from dthreading import queue
from dthreading._client.handles.private import sharing
from dthreading._client.process.interpreter import NOBODY, holder_of
from dthreading._client.queues import stdlib_attributes
from tests.internals import implementation_of
from tests.system.situations.interrupts import Interrupt

pytestmark = pytest.mark.usefixtures("late_group")

EXIT = stdlib_attributes.MutexView.__exit__.__code__
STEPS = [lambda q: q.queue[:1], lambda q: q._qsize(), lambda q: q.unfinished_tasks, lambda q: q.clear()]


def wait_during(jobs, action):
    """Returns the result of `all_tasks_done.wait`, during which another thread calls `action`."""

    def act():
        with jobs.mutex:  # free once the wait has begun
            pass
        action()

    with ThreadPoolExecutor(1) as pool, jobs.all_tasks_done:
        acted = pool.submit(act)
        result = jobs.all_tasks_done.wait()
        assert jobs.mutex.locked()
    acted.result()
    return result


def test_conditions_share_the_mutex(make_queue):
    jobs = make_queue()
    with jobs.mutex:
        assert not any(view.acquire(False) for view in (jobs.not_empty, jobs.not_full, jobs.all_tasks_done))
    assert not jobs.mutex.locked()
    for method in (jobs.mutex.release, jobs.not_full.notify, jobs.all_tasks_done.wait):
        with pytest.raises(RuntimeError):
            method()


def test_holder_of_private_mutex_puts_in_front_and_wakes_getter():
    jobs = queue.Queue(2, private=True)
    with ThreadPoolExecutor(2) as pool:
        got = pool.submit(jobs.get)
        with jobs.not_full:
            assert implementation_of(jobs).contents.mutex.locked()
            assert jobs._qsize() < jobs.maxsize
            jobs.maxsize += 1
            jobs.queue.appendleft("urgent")
            assert pool.submit(list, jobs.queue).result() == ["urgent"]
            jobs.unfinished_tasks += 1
            jobs.not_empty.notify()
        assert (got.result(), jobs.unfinished_tasks, jobs.maxsize) == ("urgent", 1, 3)


def test_holder_of_shared_mutex_sees_one_snapshot():
    jobs = queue.Queue(name="jobs")
    jobs.put(1)
    with jobs.mutex:
        assert jobs.queue
        copy.copy(jobs).get()
        assert jobs.queue[0] == 1
    with jobs.mutex:
        assert not jobs.queue


def test_second_kind_of_step_under_shared_mutex_is_refused():
    jobs = queue.LifoQueue(name="jobs")
    for first, second in itertools.permutations(STEPS, 2):
        with jobs.mutex:
            first(jobs)
            first(jobs)
            with pytest.raises(AttributeError, match="and then"):
                second(jobs)


def test_hooks_and_waits_for_items_under_mutex_are_refused(make_queue):
    jobs = make_queue()
    for use in (lambda: jobs._put(1), jobs._get, jobs.not_empty.wait, jobs.not_full.wait):
        with jobs.mutex, pytest.raises(AttributeError, match="a distributed queue"):
            use()


def test_unfinished_tasks_of_shared_queue_cannot_change():
    jobs = queue.Queue(name="jobs")
    jobs.put(1)
    with pytest.raises(AttributeError, match="task_done"):
        jobs.unfinished_tasks = 0


@pytest.mark.parametrize("timeout", [-1, 0, 0.001])
def test_wait_times_out_while_a_task_is_unfinished(make_queue, timeout):
    jobs = make_queue()
    jobs.put(1)
    with jobs.all_tasks_done:
        assert not jobs.all_tasks_done.wait_for(lambda: not jobs.unfinished_tasks, timeout)
        assert not jobs.all_tasks_done.wait(timeout)


def test_wait_ends_when_the_queue_is_cleared_by_the_usual_idiom(make_queue):
    def clear():
        with jobs.mutex:
            jobs.queue.clear()
            jobs.unfinished_tasks = 0
            jobs.all_tasks_done.notify_all()

    jobs = make_queue()
    jobs.put(1)
    assert wait_during(jobs, clear)
    jobs.join()


def test_wait_ends_when_the_program_notifies(make_queue, monkeypatch):
    def notify():
        with jobs.all_tasks_done:
            jobs.all_tasks_done.notify()

    monkeypatch.setattr(stdlib_attributes, "NOTIFY_POLL_S", 0.001)
    jobs = make_queue()
    jobs.put(1)
    assert wait_during(jobs, notify)


def test_wait_goes_on_after_move():
    jobs = queue.Queue(private=True)
    jobs.put(1)
    assert wait_during(jobs, lambda: copy.copy(jobs).clear())


def test_wait_goes_on_after_failed_move():
    def finish():
        with pytest.raises(TypeError):
            pickle.dumps(jobs)
        jobs.task_done()

    jobs = queue.Queue(private=True)
    jobs.put(threading.Lock())
    assert wait_during(jobs, finish)


def hold(jobs):
    with jobs.mutex:
        pass


def wait_briefly(jobs):
    with jobs.all_tasks_done:
        jobs.all_tasks_done.wait(0)


@pytest.mark.parametrize("use", [hold, wait_briefly])
def test_interrupted_block_releases_the_mutex(make_queue, use):
    for step in itertools.count(1):
        jobs, interrupt = make_queue(), Interrupt(KeyboardInterrupt, step, set())
        interrupt.call(use, jobs)
        if interrupt.left > 0:
            break
        assert interrupt.raised[0] is KeyboardInterrupt, str(interrupt)
        assert holder_of(sharing) is NOBODY, str(interrupt)
        if interrupt.stack[:1] == [(EXIT, EXIT.co_firstlineno)]:  # as for a semaphore, this skips the release
            jobs.mutex.release()
        if jobs.mutex.locked() or implementation_of(jobs).mutex.is_owned():
            pytest.fail(str(interrupt), pytrace=False)  # a traceback would show the queue, which needs the mutex
    assert step > 5


def test_mutex_is_released_although_an_interrupt_precedes_the_release(late_group, monkeypatch):
    mutex = queue.Queue(name="jobs").mutex
    release = type(mutex).release

    def interrupt_once(_mutex):
        monkeypatch.setattr(type(mutex), "release", release)
        raise KeyboardInterrupt

    monkeypatch.setattr(type(mutex), "release", interrupt_once)
    with pytest.raises(KeyboardInterrupt), mutex:
        pass
    with pytest.raises(RuntimeError):
        mutex.release()
