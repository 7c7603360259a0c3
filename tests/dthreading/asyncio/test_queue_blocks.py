# SPDX-License-Identifier: Apache-2.0
"""`task()`, batches, bad items and the warnings of `task_done()`, on asyncio's private and shared queues."""

import copy
import dataclasses
from contextlib import suppress

import pytest

import dthreading.queue
from dthreading import asyncio
from dthreading._client.primitives import queue_warnings
from dthreading.errors import LockLost

KINDS = pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
SHUT_DOWN = getattr(asyncio, "QueueShutDown", dthreading.queue.ShutDown)


class JobFailed(Exception):
    """What a job raises."""


@pytest.fixture(params=[None, "jobs"], ids=["private", "shared"])
def make(request):
    return lambda kind="Queue", maxsize=0, **options: getattr(asyncio, kind)(maxsize, name=request.param, **options)


@pytest.fixture
def warnings(caplog, monkeypatch):
    """Returns the messages logged so far."""
    monkeypatch.setattr(queue_warnings, "_warned", set())
    return lambda: [record.getMessage() for record in caplog.records]


async def fill(jobs, kind, items):
    """Puts the sorted items so that they come out in that order."""
    await jobs.put_many(reversed(items) if kind == "LifoQueue" else items)


async def fail(manager):
    """Runs a block that raises, and returns what it was given."""
    with suppress(JobFailed):
        async with manager as given:
            raise JobFailed
    return given


async def drain(jobs):
    items = []
    while not jobs.empty():
        items += await jobs.get_many(100)
    return items


async def cancel_when_begun(work):
    """Runs `work(begun)` as a task, and cancels it once it has set the event."""
    begun = asyncio.Event()
    task = asyncio.create_task(work(begun))
    await begun.wait()
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()


async def hang(begun):
    begun.set()
    await asyncio.Future()


@KINDS
async def test_task_acknowledges_its_own_item(make, kind):
    jobs = make(kind)
    await fill(jobs, kind, [1, 2, 3])
    with suppress(JobFailed):
        async with jobs.task() as outer:
            async with jobs.task() as inner:
                assert (outer, inner, jobs.qsize()) == (1, 2, 1)
                with pytest.raises(ValueError, match="inside `with task"):
                    jobs.task_done()
            raise JobFailed
    async with jobs.tasks(5) as rest:
        assert rest == [1, 3]
    await jobs.join()


async def test_cancelled_block_returns_item_to_waiting_getter(make):
    jobs = make()
    jobs.put_nowait(1)
    getters = []

    async def work(begun):
        async with jobs.task():
            getters.append(asyncio.create_task(jobs.get()))
            await hang(begun)

    await cancel_when_begun(work)
    assert await getters[0] == 1


async def test_block_cancelled_on_entry_takes_nothing(granted):
    jobs = asyncio.Queue(name="jobs", max_deliveries=1)
    task = await granted(fail(jobs.task()), lambda: jobs.put_nowait(1))
    task.cancel()
    await asyncio.wait([task])
    assert (jobs.qsize(), jobs.failed.qsize()) == (1, 0)


async def test_task_and_get_many_raise_queue_empty(make):
    jobs = make()
    for call in (fail(jobs.task(False)), fail(jobs.tasks(2, timeout=0.001)), jobs.get_many(2, timeout=0.001)):
        with pytest.raises(asyncio.QueueEmpty):
            await call


async def test_block_raises_lock_lost_after_session_loss(group):
    jobs = asyncio.Queue(name="jobs")
    await jobs.put(1)
    with pytest.raises(LockLost):
        async with jobs.task():
            group.lose(group.own)
    assert await drain(jobs) == [1]


@KINDS
async def test_item_goes_to_tail_after_three_returns(make, kind):
    jobs = make(kind)
    await fill(jobs, kind, [1, 2, 3])
    assert [await fail(jobs.task()) for _ in range(7)] == [1, 1, 1, 2, 2, 2, 3]
    assert jobs.qsize() == 3
    assert await drain(jobs) == [3, 1, 2]


@KINDS
async def test_item_fails_after_max_deliveries(make, kind):
    jobs = make(kind, max_deliveries=2)
    await jobs.put(1)
    assert await fail(jobs.task()) == await fail(jobs.task()) == 1
    await jobs.join()
    assert jobs.failed is jobs.failed
    assert await copy.copy(jobs).failed.get() == 1


@KINDS
@pytest.mark.parametrize("fails", [False, True])
async def test_open_block_survives_move_to_group(kind, fails):
    jobs = getattr(asyncio, kind)(2)
    await fill(jobs, kind, [1, 2])
    with suppress(JobFailed):
        async with jobs.tasks(2):
            await jobs.put(3)
            assert (copy.copy(jobs).qsize(), jobs.maxsize) == (1, 2)
            if fails:
                raise JobFailed
    items = await drain(jobs)
    assert sorted(items) == ([1, 2, 3] if fails else [3])
    jobs.task_done(len(items))
    await jobs.join()


@pytest.mark.parametrize("options", [{"block": False}, {"timeout": 0.001}])
async def test_put_many_error_says_how_many_were_put(make, options):
    jobs = make(maxsize=2)
    with pytest.raises(asyncio.QueueFull) as raised:
        await jobs.put_many("abc", **options)
    assert (raised.value.put, await drain(jobs)) == (2, ["a", "b"])


async def test_cancelled_put_many_puts_nothing_more(make, granted):
    jobs = make(maxsize=2)
    task = await granted(jobs.put_many("abcd"))
    task.cancel()
    await asyncio.wait([task])
    assert await drain(jobs) == ["a", "b"]


@pytest.mark.parametrize("version", [3, 4])
async def test_task_done_ends_oldest_items_of_several_batches(group, version):
    group.machine.limits = dataclasses.replace(group.machine.limits, machine_version=version)
    jobs = asyncio.Queue(name="jobs", redeliver=True)
    await jobs.put_many(range(6))
    assert [await asyncio.wait_for(jobs.get_many(3), 60) for _ in range(2)] == [[0, 1, 2], [3, 4, 5]]
    jobs.task_done(2)
    await jobs.task_done(2)
    group.lose(group.own)
    assert await drain(jobs) == [4, 5]


async def test_task_done_of_too_many_changes_nothing(make):
    jobs = make()
    await jobs.put_many([1, 2])
    await jobs.get_many(2)
    for n in (3, -1):
        with pytest.raises(ValueError, match=r"too many|at least"):
            jobs.task_done(n)
    await jobs.task_done(2)
    await jobs.join()


@pytest.mark.parametrize("name", [None, "jobs"])
async def test_subclass_methods_see_each_item(name):
    class Wrapping(asyncio.Queue):
        async def put(self, item):
            await super().put([item])

        async def get(self):
            (item,) = await super().get()
            return item

    jobs = Wrapping(name=name)
    await jobs.put_many([1, 2])
    assert await fail(jobs.task()) == 1
    assert await drain(jobs) == [1, 2]


async def test_shutdown_wakes_getters_and_putters(make, granted):
    empty, full = make(), asyncio.Queue(1)
    full.put_nowait(1)
    waiting = [await granted(empty.get()), await granted(full.put(2))]
    await empty.shutdown()
    await full.shutdown()
    for call in (*waiting, full.put(3)):
        with pytest.raises(SHUT_DOWN):
            await call
    assert await full.get() == 1
    with pytest.raises(SHUT_DOWN):
        full.get_nowait()


async def test_immediate_shutdown_discards_items_of_blocks(make):
    jobs = make()
    await jobs.put_many([1, 2])
    with suppress(JobFailed):
        async with jobs.task():
            jobs.shutdown(immediate=True)
            raise JobFailed
    await jobs.join()
    assert jobs.empty()


@pytest.mark.parametrize(("calls_task_done", "words"), [(True, "during a cancellation"), (False, "a task has ended")])
async def test_cancelled_consumer_warns(warnings, calls_task_done, words):
    jobs = asyncio.Queue(name="jobs", redeliver=True)
    await jobs.put(1)

    async def work(begun):
        await jobs.get()
        try:
            await hang(begun)
        finally:
            if calls_task_done:
                jobs.task_done()

    await cancel_when_begun(work)
    (message,) = warnings()
    assert message.startswith(f"{__file__}:")
    assert words in message


async def test_task_done_warns_only_when_it_guesses(warnings):
    jobs = asyncio.Queue(name="jobs", redeliver=True)
    await jobs.put_many(range(5))

    async def work():
        await asyncio.wait_for(jobs.get(), 60)
        await asyncio.sleep(0)
        jobs.task_done()

    await asyncio.gather(work(), work(), work())
    assert not warnings()
    await jobs.get_many(2)
    jobs.task_done()
    (message,) = warnings()
    assert "guess which of 2" in message
