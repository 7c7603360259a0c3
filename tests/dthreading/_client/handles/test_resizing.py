# SPDX-License-Identifier: Apache-2.0
"""`resize` of semaphores and queues: private and shared, and across a move to the group."""

import copy

import pytest

import dthreading
from dthreading import asyncio, queue

pytestmark = pytest.mark.usefixtures("late_group")

PLACES = pytest.mark.parametrize("place", [{"private": True}, {"name": "limited"}], ids=["private", "shared"])
SEMAPHORES = pytest.mark.parametrize("kind", ["Semaphore", "BoundedSemaphore"])
QUEUES = pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
MOVES = pytest.mark.parametrize("moves", [False, True], ids=["stays", "moves"])


def acquire_all(semaphore):
    return sum(semaphore.acquire(blocking=False) for _ in range(8))


@PLACES
@SEMAPHORES
@MOVES
def test_semaphore_holders_stay_under_lowered_limit(kind, place, moves):
    semaphore = getattr(dthreading, kind)(2, **place)
    semaphore.resize(4)
    assert acquire_all(semaphore) == 4
    semaphore.resize(1)
    if moves:
        copy.copy(semaphore)
    semaphore.release(3)
    assert acquire_all(semaphore) == 0
    semaphore.release()
    if kind == "BoundedSemaphore":
        with pytest.raises(ValueError, match="too many"):
            semaphore.release()
    assert acquire_all(semaphore) == 1


@PLACES
def test_raised_limit_wakes_threads(place, background):
    semaphore = dthreading.Semaphore(0, **place)
    waiters = [background(semaphore.acquire) for _ in range(2)]
    semaphore.resize(2)
    assert [waiter.result() for waiter in waiters] == [True, True]


@PLACES
@pytest.mark.parametrize("module", [dthreading, asyncio])
def test_invalid_value_is_refused(module, place):
    semaphore = module.Semaphore(2, **place)
    with pytest.raises(ValueError, match=">= 0"):
        semaphore.resize(-1)
    with pytest.raises(TypeError):
        semaphore.resize(1.5)


@PLACES
@QUEUES
@MOVES
@pytest.mark.parametrize("module", [queue, asyncio])
def test_queue_keeps_items_under_lowered_maxsize(module, kind, place, moves):
    items = getattr(module, kind)(1, **place)
    items.resize(3)
    for n in range(3):
        items.put_nowait(n)
    items.resize(2)
    if moves:
        copy.copy(items)
    assert (items.qsize(), items.maxsize, items.full()) == (3, 2, True)


def test_private_objects_stay_in_process(late_group):
    limited = [cls(1, private=True) for cls in (dthreading.Semaphore, asyncio.Semaphore, queue.Queue, asyncio.Queue)]
    for one in limited:
        one.resize(2)
    assert not late_group.machine.registry.objects
