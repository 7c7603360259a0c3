# SPDX-License-Identifier: Apache-2.0
"""A session that is lost while a task's wait or its answer is on the way."""

from unittest import mock

import pytest

import dthreading
from dthreading import LockLost, asyncio
from tests.system.situations.cancellations import pass_turns


async def test_signal_passes_on_if_its_task_has_not_resumed(group, other):
    waiter = asyncio.create_task(asyncio.Semaphore(0, name="signal").acquire())
    await pass_turns()
    with other:
        signal = dthreading.Semaphore(0, name="signal")
        signal.release()
    group.catch_up()
    group.lose(group.own)
    with other:
        is_passed_on = signal.acquire(blocking=False)
    waiter.cancel()
    await asyncio.gather(waiter, return_exceptions=True)
    assert is_passed_on


async def test_wait_for_raises_if_its_wait_has_not_arrived(group):
    condition, is_lost = asyncio.Condition(name="changed"), []
    outage = mock.patch.object(group._leader, "apply")
    has_acquired = asyncio.get_running_loop().create_future()

    async def consume():
        await condition.acquire()
        has_acquired.set_result(None)
        outage.start()
        await condition.wait_for(lambda: bool(is_lost))

    consumer = asyncio.create_task(consume())
    await has_acquired
    await pass_turns()
    group.catch_up()
    outage.stop()
    is_lost.append(True)
    group.lose(group.own)
    with pytest.raises(LockLost):
        await consumer
