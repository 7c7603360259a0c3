# SPDX-License-Identifier: Apache-2.0
"""A task's `Condition.wait_for` goes on in the next session, and so does the `async with` block around it."""

import pytest

import dthreading
from dthreading import LockLost, asyncio
from dthreading._client.holds import async_cancellation
from tests.internals import raw_read
from tests.system.situations.cancellations import pass_turns


class Monitor:
    """A condition, whose predicate another process makes true while its waiters lose their session."""

    def __init__(self, group):
        self._group, self._other = group, group.client("another process")
        self._of_other = dthreading.Condition(name="changed")
        self.condition = asyncio.Condition(name="changed")
        self.filled = asyncio.Event(name="filled")

    def wait(self):
        return self.condition.wait_for(self.filled.is_set)

    async def lose_waiters(self, count=1):
        """Returns while the other process still holds the lock."""
        while raw_read(self._of_other, "waiters") != count:
            await pass_turns()
        with self._other:
            self._of_other.acquire()
            dthreading.Event(name="filled").set()
        self._group.lose(self._group.own)
        await pass_turns()

    def release(self):
        with self._other:
            self._of_other.release()


@pytest.fixture
def monitor(group, monkeypatch):
    monkeypatch.setattr(async_cancellation, "SUSPENDED_POLL_S", 0)  # an obsolete cancellation would come at once
    return Monitor(group)


@pytest.mark.parametrize("run", [lambda wait: wait, asyncio.create_task], ids=["same task", "inner task"])
async def test_wait_for_outlasts_the_session(monitor, run):
    done = asyncio.List(name="done")

    async def consume(number):
        async with monitor.condition:
            await run(monitor.wait())
            await pass_turns()
            await done.append(number)

    consumers = asyncio.gather(*map(consume, range(3)))
    await monitor.lose_waiters(3)
    monitor.release()
    await consumers
    assert sorted(await done.copy()) == [0, 1, 2]
    assert not monitor.condition.locked()


@pytest.mark.parametrize("has_resumed", [False, True])
async def test_block_is_cancelled_when_it_loses_the_new_hold(group, monitor, has_resumed):
    resumed = asyncio.Future()

    async def consume():
        async with monitor.condition:
            resumed.set_result(await monitor.wait())
            await asyncio.Future()

    consumer = asyncio.create_task(consume())
    await monitor.lose_waiters()
    group.catch_up()
    monitor.release()
    if has_resumed:
        await asyncio.wait([resumed, consumer], return_when=asyncio.FIRST_COMPLETED)
    group.lose(group.own)
    with pytest.raises(LockLost):
        await consumer
    assert resumed.done()


async def test_wait_for_raises_under_another_lost_hold(monitor):
    async def consume():
        await asyncio.Lock(name="outer").acquire()
        async with monitor.condition:
            await monitor.wait()

    consumer = asyncio.create_task(consume())
    await monitor.lose_waiters()
    with pytest.raises(LockLost):
        await consumer


@pytest.mark.parametrize("run", [lambda wait: wait, asyncio.create_task], ids=["same task", "inner task"])
async def test_wait_for_raises_only_in_the_task_whose_item_has_returned_to_its_queue(monitor, run):
    jobs = asyncio.Queue(name="jobs", redeliver=True)
    await jobs.put("job")

    async def consume(*, takes):
        if takes:
            await jobs.get()
        async with monitor.condition:
            await run(monitor.wait())

    taker, bystander = [asyncio.create_task(consume(takes=takes)) for takes in (True, False)]
    await monitor.lose_waiters(2)
    monitor.release()
    await bystander
    with pytest.raises(LockLost):
        await taker


@pytest.mark.parametrize("is_granted", [False, True])
async def test_cancellation_during_the_new_acquire_leaves_the_lock_free(group, monitor, is_granted):
    async def consume():
        async with monitor.condition:
            await monitor.wait()

    consumer = asyncio.create_task(consume())
    await monitor.lose_waiters()
    if is_granted:
        monitor.release()
        group.catch_up()
    consumer.cancel()
    with pytest.raises(asyncio.CancelledError):
        await consumer
    if not is_granted:
        monitor.release()
    assert not monitor.condition.locked()


async def test_block_that_catches_a_timeout_of_the_new_acquire_does_not_go_on_without_the_lock(monitor):
    timeout = asyncio.timeout(None)

    async def consume():
        async with monitor.condition:
            with pytest.raises(TimeoutError):
                async with timeout:
                    await monitor.wait()
            await asyncio.Future()

    consumer = asyncio.create_task(consume())
    await monitor.lose_waiters()
    timeout.reschedule(0)
    with pytest.raises(LockLost):
        await consumer
    monitor.release()
