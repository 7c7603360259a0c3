# SPDX-License-Identifier: Apache-2.0
"""Helpers that cancel tasks and drain queues."""

import pytest

from dthreading import asyncio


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


async def cancelled(task):
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
