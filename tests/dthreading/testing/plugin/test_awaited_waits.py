# SPDX-License-Identifier: Apache-2.0
"""`machines.timeout` for the waits that a test awaits."""

import pytest

from tests.pytest_runs import run

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.usefixtures("outside")

WAITS = """
import multiprocessing
import anyio
import dthreading.asyncio as asyncio

async def event():
    await asyncio.Event(name="it").wait()

async def queue():
    await asyncio.Queue(name="it").get()

async def semaphore():
    await asyncio.Semaphore(0, name="it").acquire()

async def condition():
    changed = asyncio.Condition(name="it")
    async with changed:
        await changed.wait()

@pytest.mark.parametrize("wait", [event, queue, semaphore, condition])
def test_error_is_raised_at_await(machines, wait):
    async def main():
        async with asyncio.timeout(60):
            await asyncio.Event(name="connect").set()
        machines.timeout = 0.5
        with pytest.raises(TimeoutError, match=r"waited for .* it for 0.5 s \\(machines.timeout\\)"):
            await wait()
    asyncio.run(main())

def test_background_task_and_own_timeouts_are_left_alone(machines):
    async def main():
        machines.timeout = 0
        for wait in (asyncio.create_task, lambda call: asyncio.wait_for(call, 60), with_timeout, with_anyio):
            permits = asyncio.Semaphore(0, name="permits")
            asyncio.get_running_loop().call_later(0.3, permits.release)
            assert await wait(permits.acquire())

    async def with_timeout(call):
        async with asyncio.timeout(60):
            return await call

    async def with_anyio(call):
        with anyio.fail_after(60):
            return await call

    asyncio.run(main())

def test_timer_that_refers_to_task_is_no_timeout(machines):
    async def main():
        asyncio.get_running_loop().call_later(60, asyncio.current_task().cancel)
        await asyncio.Event(name="never set").wait()

    machines.timeout = 0
    with pytest.raises(TimeoutError):
        asyncio.run(main())

def test_forked_child_is_left_alone(machines):
    async def main():
        permits = asyncio.Semaphore(0, name="permits")
        asyncio.get_running_loop().call_later(0.5, permits.release)
        await permits.acquire()

    machines.timeout = 0
    child = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(main()))
    child.start()
    child.join()
    assert child.exitcode == 0

def test_wait_goes_on_while_another_task_runs(machines):
    async def scenario(done):
        await asyncio.sleep(0.5)
        await done.set()
        await asyncio.sleep(60)

    async def main():
        machines.timeout = 0
        done = asyncio.Event(name="done")
        task = asyncio.create_task(scenario(done))
        await done.wait()
        task.cancel()

    asyncio.run(main())

def test_timeout_may_be_raised_during_wait(machines):
    async def main():
        machines.timeout = 0
        permits = asyncio.Semaphore(0, name="permits")
        asyncio.get_running_loop().call_soon(setattr, machines, "timeout", 60)
        asyncio.get_running_loop().call_later(0.3, permits.release)
        await permits.acquire()

    asyncio.run(main())

def test_deadlock_of_main_task_is_detected(machines):
    dthreading.configure(on_deadlock="raise")

    async def take(first, second, both_hold):
        try:
            async with asyncio.Lock(name=first):
                await both_hold.wait()
                async with asyncio.Lock(name=second):
                    return "acquired"
        except dthreading.Deadlock:
            return "deadlock"

    async def main():
        both_hold = asyncio.Barrier(2)
        other = asyncio.create_task(take("b", "a", both_hold))
        assert {await take("a", "b", both_hold), await other} == {"acquired", "deadlock"}

    asyncio.run(main())
"""


def test_awaited_wait_of_main_task_ends_after_machines_timeout(pytester: pytest.Pytester) -> None:
    run(pytester, WAITS, "--dthreading=1", passed=10)
