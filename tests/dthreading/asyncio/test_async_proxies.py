# SPDX-License-Identifier: Apache-2.0
"""Shared asyncio objects: use with threads, use among tasks, and cancellation races."""

import gc
import pickle

import pytest

import dthreading
import dthreading.queue
from dthreading import asyncio
from dthreading._client.session.calls import OWN_GROUP, SessionKey
from dthreading._client.transport import session_events
from tests.dthreading.asyncio.helpers import cancelled
from tests.internals import raw_read


async def test_objects_are_shared_with_threads():
    lock, queue = dthreading.Lock(name="lock"), dthreading.queue.PriorityQueue(2, name="queue")
    async with asyncio.Lock(name="lock") as nothing:
        assert nothing is None
        assert not lock.acquire(blocking=False)
    assert not lock.locked()
    queue.put((2, "thread"))
    ours = asyncio.PriorityQueue(2, name="queue")
    await ours.put((1, "task"))
    assert (ours.full(), ours.qsize(), ours.maxsize) == (True, 2, 2)
    with pytest.raises(asyncio.QueueFull):
        ours.put_nowait((3, "more"))
    assert [queue.get(), await ours.get()] == [(1, "task"), (2, "thread")]
    with pytest.raises(asyncio.QueueEmpty):
        ours.get_nowait()
    passed = await asyncio.gather(
        asyncio.Barrier(2, name="barrier").wait(), asyncio.to_thread(dthreading.Barrier(2, name="barrier").wait)
    )
    assert sorted(passed) == [0, 1]


async def test_thread_notifies_task():
    """The lock of a Condition is an RLock for threads; for a task it is not."""
    condition, theirs = asyncio.Condition(name="told"), dthreading.Condition(name="told")

    def notify():
        with theirs:
            theirs.notify()

    async with condition:
        again = asyncio.ensure_future(condition.acquire())
        await asyncio.sleep(0)
        assert condition.locked()
        await cancelled(again)
        await asyncio.gather(condition.wait(), asyncio.to_thread(notify))


async def test_cancelled_acquire_passes_grant_to_next_waiter(granted):
    lock = asyncio.Lock(name="lock")
    await lock.acquire()
    first = await granted(lock.acquire())
    second = await granted(lock.acquire(), lock.release)
    await cancelled(first)
    assert await second
    await lock.release()
    assert not lock.locked()


async def test_cancel_during_exit_is_deferred_to_next_await(group, monkeypatch):
    """The exit of asyncio's own lock never suspends. So the task is cancelled at its next await, and a timeout that has
    ended by then cancels nothing.
    """
    lock, got = asyncio.Lock(name="lock"), []
    submit, held_back = group.submit, []

    async def work(cancel):
        async with lock:
            monkeypatch.setattr(group, "submit", held_back.append)
            cancel()
        monkeypatch.setattr(group, "submit", submit)
        submit(held_back.pop())
        got.append("item")

    async def cancelled_from_outside():
        await work(lambda: asyncio.get_running_loop().call_soon(asyncio.current_task().cancel))
        await asyncio.Event().wait()

    with pytest.raises(asyncio.CancelledError):
        await asyncio.create_task(cancelled_from_outside())
    async with asyncio.timeout(None) as limit:
        await work(lambda: limit.reschedule(0))
    await asyncio.sleep(0)
    assert got == ["item", "item"]
    assert not lock.locked()


@pytest.fixture
def exit_with(group, monkeypatch):
    """Returns a coroutine function that runs a block of two locks, and calls its argument before the releases are
    answered.
    """

    async def block(cancel):
        submit, held_back = group.submit, []
        async with asyncio.Lock(name="outer"), asyncio.Lock(name="inner"):
            monkeypatch.setattr(group, "submit", held_back.append)
            asyncio.get_running_loop().call_soon(cancel)
        monkeypatch.setattr(group, "submit", submit)
        for call in held_back:
            submit(call)
        return "item"

    return block


@pytest.mark.parametrize("between", [0, 2])
async def test_deferred_cancel_propagates_to_awaiting_task(exit_with, between):
    """`cancel()` is passed down to the awaited task, and would be lost if that task returned first."""
    got = []

    async def through(tasks):
        return await asyncio.create_task(through(tasks - 1) if tasks else exit_with(lambda: first.cancel("enough")))

    async def work():
        got.append(await through(between))
        await asyncio.sleep(0)

    first = asyncio.create_task(work())
    with pytest.raises(asyncio.CancelledError, match="enough"):
        await first
    assert (got, first.cancelling()) == (["item"], 1)


async def test_deferred_cancel_skips_awaiting_task_in_cleanup(exit_with):
    async def tidy_up():
        asyncio.current_task().cancel()
        with pytest.raises(asyncio.CancelledError):
            await asyncio.sleep(0)
        task = asyncio.create_task(exit_with(lambda: task.cancel()))  # noqa: PLW0108 - it has no name yet
        return await asyncio.sleep(0, await task)

    assert await asyncio.create_task(tidy_up()) == "item"


async def test_release_after_loss_does_not_free_new_holder(group):
    """Also where the lock was acquired in a task that has ended."""
    lock = asyncio.Lock(name="lock")
    await asyncio.ensure_future(lock.acquire())
    group.lose(group.own)
    await asyncio.create_task(asyncio.wait_for(_acquire(lock), None))
    with pytest.raises(dthreading.LockLost):
        lock.fence
    with pytest.raises(dthreading.LockLost):
        lock.release()
    assert lock.locked()


async def _acquire(lock):
    await lock.acquire()


async def test_release_and_task_done_after_session_loss_raise(group):
    permits, queue = asyncio.Semaphore(1, name="permits"), asyncio.Queue(name="queue", redeliver=True)
    queue.put_nowait("job")
    await queue.get()
    with pytest.raises(dthreading.LockLost):
        async with permits:
            group.lose(group.own)
    with pytest.raises(dthreading.LockLost):
        await queue.task_done()
    assert await queue.get() == "job"
    async with permits:
        assert permits.locked()


async def test_session_has_holder_while_task_holds_lock(group):
    """Losing the session is then logged as a warning."""
    async with asyncio.Lock(name="lock"):
        assert any(holds(SessionKey(OWN_GROUP, group.own.session)) for holds in session_events.holders)
    assert not any(holds(SessionKey(OWN_GROUP, group.own.session)) for holds in session_events.holders)


async def test_excess_release_and_task_done_raise_immediately():
    with pytest.raises(RuntimeError, match="not acquired"):
        asyncio.Lock(name="lock").release()
    with pytest.raises(ValueError, match="too many"):
        asyncio.BoundedSemaphore(name="permits").release()
    with pytest.raises(ValueError, match="too many"):
        asyncio.Queue(name="queue").task_done()


async def test_unawaited_call_failure_is_logged(group, caplog):
    dthreading.Lock(name="taken").acquire()
    with pytest.raises(dthreading.ObjectMismatch):
        await asyncio.Event(name="taken").set()
    gc.collect()
    assert not caplog.text
    asyncio.Event(name="taken").set()
    group.catch_up()
    gc.collect()
    assert "set of Event 'taken' failed, and no caller is waiting to receive the error" in caplog.text


def test_call_without_event_loop_blocks_and_raises():
    dthreading.Lock(name="taken").acquire()
    with pytest.raises(dthreading.ObjectMismatch):
        asyncio.Event(name="taken").set()


def test_closed_loop_keeps_no_grant_or_notification(group):
    """This covers a grant that has arrived, one that arrives later, and a notification."""
    early, late = dthreading.Lock(name="early"), dthreading.Lock(name="late")
    condition, theirs = asyncio.Condition(name="told"), dthreading.Condition(name="told")

    async def wait():
        async with condition:
            await condition.wait()

    early.acquire(), late.acquire()
    loop = asyncio.new_event_loop()
    loop.set_exception_handler(lambda *_: None)
    for call in asyncio.Lock(name="early").acquire(), asyncio.Lock(name="late").acquire(), wait():
        loop.create_task(call)
    while not raw_read(theirs, "waiters"):
        loop.run_until_complete(asyncio.sleep(0))
    early.release()
    group.catch_up()
    loop.close()
    late.release()
    with theirs:
        theirs.notify()
    assert all(lock.acquire(timeout=60) for lock in (early, late, theirs))


async def test_discarded_waiter_does_not_release_other_hold():
    condition = asyncio.Condition(name="told")

    async def wait():
        async with condition:
            await condition.wait()

    waiter = wait()
    while (future := waiter.send(None)) and not raw_read(condition, "waiters"):
        await asyncio.wait([future])
    async with condition:
        waiter.close()
        assert condition.locked()
        assert condition.fence is not None


class Counted(asyncio.Queue):
    def __init__(self, **options):
        super().__init__(**options)
        self.count = 0

    async def put(self, item):
        self.count += 1
        await super().put(item)


async def test_subclass_keeps_methods_and_attributes():
    queue = Counted(name="queue")
    await queue.put("item")
    other = pickle.loads(pickle.dumps(queue))
    assert isinstance(other, Counted)
    assert (other.count, await other.get()) == (1, "item")
