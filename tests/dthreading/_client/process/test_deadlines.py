# SPDX-License-Identifier: Apache-2.0
"""`dthreading.deadline` with the public classes, in a group that answers."""

import asyncio
import queue
import threading
from contextlib import nullcontext
from datetime import timedelta

import pytest

import dthreading
import dthreading.asyncio as aio
from dthreading import DeadlineExceeded, deadline
from dthreading._client.process import deadlines
from dthreading.coordination import follow
from dthreading.futures._calls import CallFuture
from dthreading.objects import awaited, named
from dthreading.objects.ready import RateLimiter
from dthreading.queue import Queue, task_from
from dthreading.testing.history import History
from tests.call_helpers import until

SHORT_S = 0.05


@pytest.fixture
def taken(group):
    """Another process holds a lock and a permit, and a queue is full."""
    with group.client():
        kept = [dthreading.Lock(name="lock"), dthreading.Semaphore(1, name="permit"), Queue(1, name="full")]
        kept[0].acquire()
        kept[1].acquire()
        kept[2].put("first")
    yield
    assert (Queue(1, name="full").peek(5), Queue(name="empty").qsize()) == (["first"], 0)


def transact():
    with dthreading.Transaction() as t:
        t.put(Queue(1, name="full"), "second")


def wait_for_notification():
    with (condition := dthreading.Condition(name="condition")):
        condition.wait()


def second_state():
    states = follow(dthreading.Dict(name="prices"))
    with deadline(None):
        next(states)
    next(states)


def spend():
    limiter = named("rate", RateLimiter, 1, 1000)
    with deadline(None):
        limiter.take()
    limiter.take()


WAITS = {
    "lock": lambda: dthreading.Lock(name="lock").acquire(),
    "longer timeout": lambda: dthreading.Lock(name="lock").acquire(timeout=600),
    "permit": lambda: dthreading.Semaphore(1, name="permit").acquire(),
    "signal": lambda: dthreading.Semaphore(0, name="signal").acquire(),
    "get": lambda: Queue(name="empty").get(),
    "task_from": lambda: task_from(Queue(name="empty")).__enter__(),
    "put": lambda: Queue(1, name="full").put("second"),
    "put_many": lambda: Queue(1, name="full").put_many("ab"),
    "join": lambda: Queue(1, name="full").join(),
    "transaction": transact,
    "event": lambda: dthreading.Event(name="event").wait(),
    "barrier": lambda: dthreading.Barrier(2, name="barrier").wait(),
    "condition": wait_for_notification,
    "wait_for": lambda: dthreading.Dict(name="prices").wait_for("tea"),
    "follow": second_state,
    "guard": spend,
    "future": lambda: CallFuture().result(),
}


@pytest.mark.parametrize("wait", WAITS.values(), ids=WAITS)
@pytest.mark.usefixtures("taken")
def test_threads_wait_ends_at_the_deadline_without_effect(wait):
    with pytest.raises(DeadlineExceeded), deadline(SHORT_S):
        wait()


async def transact_in_task():
    async with aio.Transaction() as t:
        t.put(aio.Queue(1, name="full"), "second")


async def wait_for_notification_in_task():
    async with (condition := aio.Condition(name="condition")):
        await condition.wait()


async def second_state_in_task():
    states = follow(aio.Dict(name="prices"))
    async with deadline(None):
        await anext(states)
    await anext(states)


async def spend_in_task():
    limiter = awaited(named("rate", RateLimiter, 1, 1000))
    async with deadline(None):
        await limiter.take()
    await limiter.take()


AWAITS = {
    "lock": lambda: aio.Lock(name="lock").acquire(),
    "longer timeout": lambda: aio.Lock(name="lock").acquire(timeout=600),
    "permit": lambda: aio.Semaphore(1, name="permit").acquire(),
    "signal": lambda: aio.Semaphore(0, name="signal").acquire(),
    "get": lambda: aio.Queue(name="empty").get(),
    "task": lambda: aio.Queue(name="empty").task(timeout=600).__aenter__(),
    "put": lambda: aio.Queue(1, name="full").put("second"),
    "put_many": lambda: aio.Queue(1, name="full").put_many("ab"),
    "join": lambda: aio.Queue(1, name="full").join(),
    "transaction": transact_in_task,
    "event": lambda: aio.Event(name="event").wait(),
    "barrier": lambda: aio.Barrier(2, name="barrier").wait(),
    "condition": wait_for_notification_in_task,
    "wait_for": lambda: aio.Dict(name="prices").wait_for("tea"),
    "follow": second_state_in_task,
    "guard": spend_in_task,
}


@pytest.mark.parametrize("wait", AWAITS.values(), ids=AWAITS)
@pytest.mark.usefixtures("taken")
def test_coroutines_wait_ends_at_the_deadline_without_effect(wait):
    async def main():
        with pytest.raises(DeadlineExceeded):
            async with aio.deadline(SHORT_S):
                await wait()

    asyncio.run(main())
    assert not dthreading.Condition(name="condition").locked()


def test_put_many_says_how_many_items_it_has_put(group):
    jobs = Queue(2, name="jobs")
    with pytest.raises(DeadlineExceeded) as caught, deadline(0.5):
        jobs.put_many("abc")
    assert caught.value.put == jobs.qsize() == 2


@pytest.mark.usefixtures("taken")
def test_shorter_timeout_of_a_call_works_as_without_a_deadline():
    with deadline(600):
        assert not dthreading.Lock(name="lock").acquire(timeout=0.01)
        with pytest.raises(queue.Full):
            Queue(1, name="full").put_many("ab", timeout=0.01)
        with pytest.raises(TimeoutError) as caught:
            CallFuture().result(0.01)
        assert type(caught.value) is TimeoutError


def test_late_call_is_refused_but_releases_happen(group):
    lock, jobs, prices = dthreading.RLock(name="lock"), Queue(name="jobs"), dthreading.Dict(name="prices")
    jobs.put("job")
    with deadline(timedelta(seconds=5)), lock, jobs.task():
        group.clock.advance(6)
        with pytest.raises(DeadlineExceeded), deadline(600):
            prices["tea"] = 1
        with deadline(None):
            prices["coffee"] = 2
    assert (lock.locked(), jobs.unfinished_tasks, prices.copy()) == (False, 0, {"coffee": 2})


@pytest.mark.parametrize("wait", [lambda: Queue(name="jobs").get(), lambda: asyncio.run(aio.Queue(name="jobs").get())])
def test_advance_of_the_local_clock_ends_a_wait(group, wait):
    def advance():
        until(lambda: group.clock._sleepers)
        group.clock.advance(601)

    helper = threading.Thread(target=advance)
    helper.start()
    with pytest.raises(DeadlineExceeded), deadline(600):
        wait()
    helper.join()


def test_task_is_free_of_the_deadline_once_the_block_has_ended(group):
    async def main():
        prices = aio.Dict(name="prices")
        async with deadline(0):
            task = asyncio.create_task(prices.set("tea", 1))
        await task
        return await prices.get("tea")

    assert asyncio.run(main()) == 1


def test_change_does_not_wait_beyond_its_deadline_behind_another_tasks(group, monkeypatch):
    async def never_answered(*_):
        await asyncio.Event().wait()

    async def main():
        prices = aio.Dict(name="prices")
        monkeypatch.setattr("dthreading._client.containers.async_calls._call", never_answered)
        first = asyncio.create_task(prices.change("tea", abs, default=0))
        await asyncio.sleep(0)
        with pytest.raises(dthreading.GroupUnreachable, match="an earlier call"), deadline(SHORT_S):
            await prices.change("tea", abs, default=0)
        first.cancel()

    asyncio.run(main())


def test_block_may_end_inside_a_later_one():
    first, second = deadline(0), deadline(600)
    first.__enter__()
    with second:
        first.__exit__()
        assert not deadlines.has_passed()
    assert deadlines.at_most(1e6) == 1e6


@pytest.mark.usefixtures("taken")
def test_history_with_calls_that_ended_at_their_deadline_is_linearizable():
    history = History()
    jobs = history.watch(Queue(1, name="watched"), made_with=(1,))
    for call, fails in (jobs.get, True), (lambda: jobs.put(1), False), (lambda: jobs.put(2), True):
        with pytest.raises(DeadlineExceeded) if fails else nullcontext(), deadline(SHORT_S if fails else None):
            call()
    assert jobs.get() == 1
    history.check()


@pytest.mark.parametrize(("seconds", "error"), [("1", TypeError), (float("nan"), ValueError)])
def test_deadline_refuses_what_is_no_duration(seconds, error):
    with pytest.raises(error, match="a deadline"):
        deadline(seconds)


def test_deadline_serves_one_block():
    with (once := deadline(1)):
        pass
    with pytest.raises(RuntimeError, match="for each block"), once:
        pass
