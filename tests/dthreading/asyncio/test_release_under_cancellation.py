# SPDX-License-Identifier: Apache-2.0
"""A release that fails in the `finally` of a cancelled task does not keep that task alive."""

from unittest import mock

import pytest

from dthreading import LockLost, asyncio
from tests.system.situations.cancellations import pass_turns

KINDS = {
    "Lock": lambda: asyncio.Lock(name="held"),
    "Condition": lambda: asyncio.Condition(name="held"),
    "Semaphore": lambda: asyncio.Semaphore(name="held"),
    "reader": lambda: asyncio.ReadWriteLock(name="held").reader,
}


async def hold(lock, *, is_awaited=True):
    await lock.acquire()
    try:
        await asyncio.Future()
    finally:
        released = lock.release()
        if is_awaited:
            await released


async def start_holder(group, kind, **options):
    holder = asyncio.create_task(hold(KINDS[kind](), **options))
    for _ in range(2):
        group.catch_up()
        await pass_turns()
    return holder


@pytest.mark.parametrize("kind", KINDS)
async def test_lost_hold_is_logged_and_the_cancellation_goes_on(group, kind, caplog):
    holder = await start_holder(group, kind)
    group.lose(group.own)
    holder.cancel()
    await asyncio.wait([holder])
    assert holder.cancelled()
    assert "failed while its task was being cancelled" in caplog.text


async def test_release_that_is_not_awaited_does_not_raise_either(group):
    holder = await start_holder(group, "Lock", is_awaited=False)
    group.lose(group.own)
    holder.cancel()
    await asyncio.wait([holder])
    assert holder.cancelled()


async def test_session_that_ends_during_the_release_does_not_replace_the_cancellation(group):
    holder = await start_holder(group, "Lock")
    with mock.patch.object(group._leader, "apply"):
        holder.cancel()
        await pass_turns()
        group.catch_up()
    group.lose(group.own)
    await asyncio.wait([holder])
    assert holder.cancelled()


@pytest.mark.parametrize("kind", KINDS)
async def test_release_after_a_timeout_still_raises(group, kind):
    lock = KINDS[kind]()
    await lock.acquire()
    group.lose(group.own)
    try:
        async with asyncio.timeout(0):
            await asyncio.Future()
    except TimeoutError:
        with pytest.raises(LockLost):
            await lock.release()
