# SPDX-License-Identifier: Apache-2.0
"""Transactions under `async with`: jobs, timeouts, cancellation, and the holds of tasks."""

import pytest

import dthreading
from dthreading import asyncio
from dthreading.asyncio import Transaction


@pytest.fixture
def data():
    return asyncio.Dict(name="data")


async def enqueue(data, queue, seconds=None):
    async with Transaction(timeout=seconds) as t:
        t.increment(data, "n")
        t.put(queue, "item")


async def test_transaction_finishes_job(data, make_queue):
    jobs = make_queue()
    await jobs.put(1)
    async with jobs.task() as job:
        async with Transaction(finish=jobs) as t:
            t.increment(data, "n")
            t.put(jobs, job + 1)
        with pytest.raises(ValueError, match="inside `with task"):
            jobs.task_done()
    async with jobs.task() as job:
        assert (job, await data["n"]) == (2, 1)
    await jobs.join()


async def test_finished_block_is_not_cancelled_by_lost_session(group, other):
    with other:
        jobs = asyncio.Queue(name="jobs")
        await jobs.put("job")
        async with jobs.task():
            async with Transaction(finish=jobs):
                pass
            group.lose(other)
            await jobs.put("later")
        assert await jobs.get() == "later"


@pytest.mark.parametrize("seconds", [0, 1e-9, 0.01])
async def test_timeout_raises_only_at_full_queue(data, make_queue, seconds):
    out = make_queue(maxsize=1)
    await enqueue(data, out, seconds)
    with pytest.raises(asyncio.QueueFull):
        await enqueue(data, out, seconds)
    assert (await out.get(), out.qsize(), await data["n"]) == ("item", 0, 1)


async def test_cancellation_withdraws_waiting_transaction(data, granted):
    out = asyncio.Queue(1, name="out")
    await enqueue(data, out)
    task = await granted(enqueue(data, out))
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert (await out.get(), out.qsize(), await data["n"]) == ("item", 0, 1)


async def test_cancellation_after_commit_is_deferred(data, granted):
    out = asyncio.Queue(1, name="out")
    await enqueue(data, out)
    events = []

    async def work():
        await enqueue(data, out)
        events.append("committed")
        await asyncio.Future()

    task = await granted(work(), then=out.get_nowait)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert (events, await data["n"]) == (["committed"], 2)


@pytest.mark.parametrize("has_room", [False, True])
async def test_committed_is_known_after_cancellation(granted, has_room):
    out, t = asyncio.Queue(1, name="out"), Transaction()
    await out.put("first")

    async def work():
        async with t:
            t.put(out, "item")

    task = await granted(work(), then=out.get_nowait if has_room else out.qsize)
    task.cancel()
    await asyncio.wait([task])
    assert t.committed is has_room


async def test_session_lost_during_wait_raises_outcome_unknown(group, other, granted):
    with other:
        data, out = asyncio.Dict(name="data"), asyncio.Queue(1, name="out")
        await enqueue(data, out)
        task = await granted(enqueue(data, out), then=lambda: group.lose(other))
        with pytest.raises(dthreading.OutcomeUnknown, match="the transaction"):
            await task


async def test_queue_that_overrides_put_is_refused(data):
    class Wrapping(asyncio.Queue):
        def put_nowait(self, item):
            super().put_nowait([item])

    with pytest.raises(TypeError, match="would bypass"):
        await enqueue(data, Wrapping())


@pytest.mark.parametrize("kind", ["Lock", "Semaphore", "Condition", "ReadWriteLock"])
async def test_transaction_happens_only_inside_its_hold(data, kind):
    lock = getattr(asyncio, kind)(name="held")
    lock = getattr(lock, "writer", lock)
    with pytest.raises(RuntimeError, match="transaction last"):
        async with Transaction() as t, lock:
            t.set(data, "wrong", 1)
    async with lock, Transaction() as t:
        t.set(data, "right", 1)
    assert await data.copy() == {"right": 1}


async def test_permit_must_be_held_without_a_gap(data):
    permits = asyncio.Semaphore(2, name="held")

    async def write_across_a_gap():
        async with permits, Transaction() as t:
            t.set(data, "wrong", 1)
            permits.release()
            await permits.acquire()

    with pytest.raises(RuntimeError, match="released"):
        await write_across_a_gap()
    async with permits, Transaction() as t, permits:
        t.set(data, "right", 1)
    assert await data.copy() == {"right": 1}


async def test_transaction_may_outlive_holds_of_task_that_started_it(data):
    jobs = asyncio.Queue(name="jobs")
    await jobs.put("job")
    released = asyncio.Future()

    async def work():
        async with Transaction() as t:
            t.increment(data, "n")
            await released

    async with jobs.task(), asyncio.Lock(name="held"):
        task = asyncio.create_task(work())
        await asyncio.sleep(0)
    released.set_result(None)
    await task
    assert await data["n"] == 1


@pytest.mark.parametrize("step", ["expect", "set"])
async def test_error_for_value_without_await_names_transaction(data, step):
    value = data.get("n")
    with pytest.raises(TypeError, match=r"cannot be used in a transaction.*`await`"):
        async with Transaction() as t:
            getattr(t, step)(data, "n", value)
    assert await value is None
