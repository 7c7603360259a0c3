# SPDX-License-Identifier: Apache-2.0
"""Finding the calls that a suspended task waits for without a timeout."""

import asyncio

import anyio
import pytest

from dthreading._client.process.task_waits import endless_calls, timed_future_ids
from dthreading._client.session.calls import ACQUIRE, WAIT_CONDITION, PendingCall
from tests.call_helpers import target

HOUR_S = 3600


async def directly(wait):
    await wait


async def in_task(wait):
    await asyncio.create_task(wait)


async def in_gather(wait):
    await asyncio.gather(wait)


async def in_task_group(wait):
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(wait)


async def beside_unrelated_timer(wait):
    asyncio.get_running_loop().call_later(HOUR_S, print)
    await wait


async def in_timeout(wait):
    async with asyncio.timeout(HOUR_S):
        await wait


async def in_timeout_around_gather(wait):
    await in_timeout(in_gather(wait))


async def in_wait_for(wait):
    await asyncio.wait_for(wait, HOUR_S)


async def with_timer_that_cancels(wait):
    asyncio.get_running_loop().call_later(HOUR_S, asyncio.current_task().cancel)
    await wait


async def in_anyio_deadline(wait):
    with anyio.move_on_after(HOUR_S):
        await wait


def found_in(way, policy=ACQUIRE):
    """Suspends a task in a call, awaited in that way. Returns the innermost function of each endless call."""

    async def wait_in_call(begun):
        call = PendingCall(target(), "acquire", (), policy)
        begun.set()
        await asyncio.Future()
        return call

    async def main():
        begun = asyncio.Event()
        task = asyncio.create_task(way(wait_in_call(begun)))
        await begun.wait()
        timed = timed_future_ids(task.get_loop(), lambda: None)
        return [frames[0].f_code.co_name for _, frames in endless_calls(task, lambda _: timed)]

    return asyncio.run(main())


@pytest.mark.parametrize("way", [directly, in_task, in_gather, in_task_group, beside_unrelated_timer])
def test_call_without_timeout_is_found(way):
    assert found_in(way) == ["wait_in_call"]


@pytest.mark.parametrize(
    "way", [in_timeout, in_timeout_around_gather, in_wait_for, with_timer_that_cancels, in_anyio_deadline]
)
def test_call_under_timeout_is_not_found(way):
    assert found_in(way) == []


def test_condition_wait_is_found_despite_timeout():
    """It has to reacquire its lock before it can be cancelled."""
    assert found_in(in_timeout, WAIT_CONDITION) == ["wait_in_call"]
