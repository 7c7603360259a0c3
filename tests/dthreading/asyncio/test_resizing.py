# SPDX-License-Identifier: Apache-2.0
"""`resize` of semaphores and queues while tasks use them: private and shared, and across a move to the group."""

import asyncio as plain
import copy

import pytest

from dthreading import asyncio

PLACES = pytest.mark.parametrize("place", [{"private": True}, {"name": "limited"}], ids=["private", "shared"])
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
