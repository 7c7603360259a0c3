# SPDX-License-Identifier: Apache-2.0
"""The public locks, semaphores, events and barriers of `dthreading.asyncio`, private and shared."""

import asyncio as plain
import copy

import pytest

from dthreading import asyncio

PLACES = pytest.mark.parametrize("place", [{"private": True}, {"name": "limited"}], ids=["private", "shared"])


@PLACES
async def test_event_set_and_clear_can_be_awaited(place):
    event = asyncio.Event(**place)
    waiter = plain.create_task(event.wait())
    await event.set()
    assert await waiter is True
    await event.clear()
    assert not event.is_set()


@PLACES
async def test_barrier_gives_each_party_an_index(place):
    barrier = asyncio.Barrier(3, **place)
    assert sorted(await plain.gather(*(barrier.wait() for _ in range(3)))) == [0, 1, 2]


def test_named_condition_names_its_private_lock():
    lock = asyncio.Lock()
    asyncio.Condition(lock, name="orders")
    assert lock.name == "orders.lock"


async def test_private_condition_accepts_lock_of_asyncio():
    lock = plain.Lock()
    async with asyncio.Condition(lock) as _:
        assert lock.locked()
    assert not lock.locked()


async def test_cancelled_waiter_frees_no_permit_under_lowered_limit():
    semaphore = asyncio.Semaphore(1, private=True)
    await semaphore.acquire()
    waiter = plain.create_task(semaphore.acquire())
    await plain.sleep(0)
    semaphore.release()
    semaphore.resize(0)
    waiter.cancel()
    await plain.wait([waiter])
    assert not await semaphore.acquire(blocking=False)


SEMAPHORES = pytest.mark.parametrize("kind", ["Semaphore", "BoundedSemaphore"])


MOVES = pytest.mark.parametrize("moves", [False, True], ids=["stays", "moves"])


async def acquire_all_async(semaphore):
    return sum([await semaphore.acquire(blocking=False) for _ in range(8)])


@PLACES
@SEMAPHORES
@MOVES
async def test_async_semaphore_holders_stay_under_lowered_limit(kind, place, moves):
    semaphore = getattr(asyncio, kind)(2, **place)
    await semaphore.resize(4)
    assert await acquire_all_async(semaphore) == 4
    semaphore.resize(1)
    if moves:
        copy.copy(semaphore)
    for _ in range(3):
        await semaphore.release()
    assert await acquire_all_async(semaphore) == 0
    await semaphore.release()
    if kind == "BoundedSemaphore":
        with pytest.raises(ValueError, match="too many"):
            semaphore.release()
    assert await acquire_all_async(semaphore) == 1


@PLACES
async def test_raised_limit_wakes_tasks(place):
    semaphore = asyncio.Semaphore(0, **place)
    items = asyncio.Queue(1, name="items") if "name" in place else asyncio.Queue(1, private=True)
    items.put_nowait(0)
    tasks = [plain.create_task(step) for n in (1, 2) for step in (semaphore.acquire(), items.put(n))]
    await plain.sleep(0)
    semaphore.resize(2)
    items.resize(3)
    await plain.gather(*tasks)
    assert semaphore.locked()
    assert items.full()


def test_unshareable_object_raises_with_reason():
    class Own(asyncio.Queue):
        def _put(self, item):
            pass

    with pytest.raises(TypeError, match="a _put of its own"):
        Own(name="queue")
    with pytest.raises(TypeError, match=r"needs a Lock of dthreading\.asyncio"):
        asyncio.Condition(plain.Lock(), name="told")
    with pytest.raises(ValueError, match="parties"):
        asyncio.Barrier(0, name="barrier")
    with pytest.raises(ValueError, match=">= 0"):
        asyncio.Semaphore(-1, name="permits")
