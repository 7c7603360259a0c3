# SPDX-License-Identifier: Apache-2.0
"""`async with` on shared locks and semaphores: lost holds, and blocks that another task closes."""

# ruff: noqa: PT012 - the blocks themselves raise

import asyncio as plain
import contextlib
import gc
import sys

import pytest

from dthreading import LockLost, asyncio
from dthreading._client.holds import async_cancellation

KINDS = {
    "Lock": lambda: asyncio.Lock(name="guard"),
    "Condition": lambda: asyncio.Condition(name="guard"),
    "Semaphore": lambda: asyncio.Semaphore(1, name="guard"),
    "BoundedSemaphore": lambda: asyncio.BoundedSemaphore(1, name="guard"),
    "reader": lambda: asyncio.ReadWriteLock(name="guard").reader,
    "writer": lambda: asyncio.ReadWriteLock(name="guard").writer,
}


@pytest.fixture(params=KINDS)
def lock(request, group):
    return KINDS[request.param]()


@contextlib.asynccontextmanager
async def managed(lock):
    async with lock:
        yield


@contextlib.asynccontextmanager
async def stacked(lock):
    async with contextlib.AsyncExitStack() as stack:
        await stack.enter_async_context(lock)
        yield


async def rows(lock):
    async with lock:
        while True:
            yield


async def lose_and_wait(group):
    group.lose(group.own)
    await plain.Future()


async def run_loop():
    for _ in range(5):
        await plain.sleep(0)


@pytest.mark.parametrize("form", [lambda lock: lock, lambda lock: lock.within(60), managed, stacked])
async def test_lost_hold_cancels_block_and_raises_lock_lost(group, lock, form):
    with pytest.raises(LockLost):
        async with form(lock):
            await lose_and_wait(group)
    assert plain.current_task().cancelling() == 0
    async with lock:
        await run_loop()


async def test_nested_lost_blocks_are_all_left(group):
    """An inner handler must not keep the outer block running."""
    with pytest.raises(LockLost, match="outer"):
        async with asyncio.Lock(name="outer"):
            with contextlib.suppress(LockLost):
                async with asyncio.Lock(name="inner"):
                    await lose_and_wait(group)
            await plain.Future()
    assert plain.current_task().cancelling() == 0


async def test_cancellation_from_outside_wins_over_loss(group):
    async def work():
        async with asyncio.Lock(name="guard"):
            try:
                await lose_and_wait(group)
            finally:
                task.cancel()
                await plain.Future()

    task = plain.create_task(work())
    await plain.wait([task])
    assert (task.cancelled(), task.cancelling()) == (True, 1)


async def test_loss_does_not_cancel_task_after_its_block(group, lock):
    with pytest.raises(LockLost):
        async with lock:
            group.lose(group.own)
    await run_loop()


async def test_hold_lost_before_block_begins_cancels_it(group):
    class FailingLock(asyncio.Lock):
        async def acquire(self):
            await super().acquire()
            group.lose(group.own)

    with pytest.raises(LockLost):
        async with FailingLock(name="guard"):
            await plain.Future()


async def test_own_on_lost_leaves_block_running(group, monkeypatch):
    monkeypatch.setattr(group.own, "settings", group.own.settings._replace(on_lost=print))
    finished = False
    with pytest.raises(LockLost):
        async with asyncio.Lock(name="guard"):
            group.lose(group.own)
            await run_loop()
            finished = True
    assert finished


async def test_suspended_generator_is_cancelled_only_once_resumed(group):
    async def stream():
        async with asyncio.Lock(name="guard"):
            yield
            await plain.Future()

    generator = stream()
    await anext(generator)
    group.lose(group.own)
    await run_loop()
    with pytest.raises(LockLost):
        await anext(generator)


async def test_generator_closed_by_another_task_releases(lock):
    generator = rows(lock)
    await plain.create_task(anext(generator))
    assert lock.locked()
    await generator.aclose()
    assert not lock.locked()


async def test_exit_stack_closed_by_another_task_releases(lock):
    stack = contextlib.AsyncExitStack()
    await plain.create_task(stack.enter_async_context(lock))
    await plain.create_task(stack.aclose())
    assert not lock.locked()


async def test_closing_generator_leaves_closing_tasks_own_reader():
    reader = asyncio.ReadWriteLock(name="guard").reader
    generator = rows(reader)
    await plain.create_task(anext(generator))
    async with reader:
        fence = reader.fence
        await generator.aclose()
        assert reader.fence == fence
    assert not reader.locked()


@pytest.mark.parametrize("kind", ["Lock", "Semaphore"])
async def test_closing_lost_generator_keeps_later_hold(group, kind):
    lock = KINDS[kind]()
    generator = rows(lock)
    await anext(generator)
    group.lose(group.own)
    async with lock:
        await generator.aclose()
        assert lock.locked()
    assert not lock.locked()


async def test_failed_release_of_closed_generator_is_logged(group, lock, caplog):
    generator = rows(lock)
    await anext(generator)
    group.lose(group.own)
    await generator.aclose()
    group.catch_up()
    assert "was not released properly" in caplog.text or "failed, and no caller is waiting" in caplog.text


async def test_destroyed_task_releases(lock):
    entered = plain.Event()

    async def work():
        async with lock:
            entered.set()
            await plain.Future()

    plain.get_running_loop().set_exception_handler(lambda *_: None)  # "Task was destroyed but it is pending"
    plain.ensure_future(work())  # noqa: RUF006 - it is to be collected
    await entered.wait()
    gc.collect()
    assert not lock.locked()


@pytest.mark.parametrize("swallowed", [1, 4])
async def test_lost_block_that_swallows_its_cancellation_is_cancelled_again(group, lock, monkeypatch, swallowed):
    monkeypatch.setattr(async_cancellation, "CANCEL_AGAIN_S", 0)
    with pytest.raises(LockLost):
        async with lock:
            group.lose(group.own)
            for _ in range(swallowed):
                with contextlib.suppress(plain.CancelledError):
                    await plain.Future()
            await plain.Future()
    await run_loop()
    assert plain.current_task().cancelling() == 0


async def test_lost_block_may_await_its_clean_up(group, lock, monkeypatch):
    monkeypatch.setattr(async_cancellation, "CANCEL_AGAIN_S", 3600)
    cleaned = []
    with pytest.raises(LockLost):
        async with lock:
            try:
                await lose_and_wait(group)
            finally:
                cleaned.append(await run_loop())
    assert cleaned


async def swallow_first_cancellation(group, monkeypatch):
    """Loses the session. The next cancellation is due at once, and the one after it only in an hour."""
    monkeypatch.setattr(async_cancellation, "CANCEL_AGAIN_S", 0)
    with contextlib.suppress(plain.CancelledError):
        await lose_and_wait(group)
    monkeypatch.setattr(async_cancellation, "CANCEL_AGAIN_S", 3600)


@pytest.mark.parametrize("side_tasks", [1, 3])
async def test_lost_block_that_swallows_a_repeat_is_cancelled_at_its_next_await(group, lock, monkeypatch, side_tasks):
    steps = []
    with pytest.raises(LockLost):
        async with lock:
            await swallow_first_cancellation(group, monkeypatch)
            try:
                for _ in range(side_tasks):
                    with contextlib.suppress(plain.CancelledError):
                        await plain.gather(plain.sleep(5))
                await plain.sleep(0)
                steps.append("went on")
            finally:
                await run_loop()
                steps.append("cleaned up")
    assert steps == ["cleaned up"]
    assert plain.current_task().cancelling() == 0


async def test_lost_block_that_swallows_every_cancellation_is_not_made_to_spin(group, monkeypatch):
    with pytest.raises(LockLost):
        async with asyncio.Lock(name="guard"):
            await swallow_first_cancellation(group, monkeypatch)
            for _ in range(100):
                with contextlib.suppress(plain.CancelledError):
                    await plain.sleep(0)
            cancellations = plain.current_task().cancelling()
    assert cancellations < 20


async def test_lost_block_that_swallows_every_cancellation_is_logged_once(group, monkeypatch, caplog):
    monkeypatch.setattr(async_cancellation, "CANCEL_AGAIN_S", 0)
    with pytest.raises(LockLost):
        async with asyncio.Lock(name="guard"):
            group.lose(group.own)
            for _ in range(30):
                with contextlib.suppress(plain.CancelledError):
                    await plain.Future()
    (record,) = [record for record in caplog.records if "ignores its cancellation" in record.message]
    assert record.levelname == "ERROR"
    assert __file__ in record.message


def test_block_that_was_never_opened_is_collected_quietly(monkeypatch):
    """A task of another loop may get a kept lock first, after the block was made."""
    unraisable = []
    monkeypatch.setattr(sys, "unraisablehook", unraisable.append)
    async_cancellation.CancelledByLoss(None, sys._getframe())
    assert not unraisable
