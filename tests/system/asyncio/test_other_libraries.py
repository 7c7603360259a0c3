# SPDX-License-Identifier: Apache-2.0
"""`dthreading.asyncio` with anyio and trio, on an in-process group."""

import asyncio as plain

import anyio
import pytest
import trio

from dthreading import asyncio
from dthreading._client.transport import runtime
from dthreading.objects import awaited, named
from dthreading.objects.ready import Counter
from dthreading.testing import local


@pytest.fixture(autouse=True)
def group(monkeypatch):
    monkeypatch.setenv("DTHREADING_NAMING", "auto")
    with local.group() as running:
        yield running


async def cancel_at_exit(group, monkeypatch):
    submit, held_back, steps = group.submit, [], []
    with anyio.CancelScope() as scope:
        async with asyncio.Lock(name="guard"):
            monkeypatch.setattr(group, "submit", held_back.append)
            plain.get_running_loop().call_soon(scope.cancel)
        monkeypatch.setattr(group, "submit", submit)
        submit(held_back.pop())
        with anyio.CancelScope(shield=True):
            for step in range(3):
                steps.append(await plain.sleep(0, step))
        await plain.Future()
    return steps, scope.cancelled_caught, plain.current_task().cancelling()


def test_deferred_cancellation_respects_anyio_shield(group, monkeypatch):
    assert anyio.run(cancel_at_exit, group, monkeypatch) == ([0, 1, 2], True, 0)


async def cancel_during_stall(group, monkeypatch, first, turns):
    """A write is interrupted by `first` while the group stalls, and `turns` later its task is cancelled."""
    data, submit, held_back, steps = asyncio.Dict(name="data"), group.submit, [], []
    await data.set("key", 0)
    scope, timeout = anyio.CancelScope(), plain.timeout(None)

    async def write():
        with scope:
            async with timeout:
                await data.set("key", 1)
                steps.append("written")
        for _ in range(10):
            await plain.sleep(0)
        steps.append("went on")

    monkeypatch.setattr(group, "submit", held_back.append)
    monkeypatch.setattr(runtime.client(), "withdraw", lambda _: None)  # the write is past withdrawing
    task = plain.create_task(write())
    while not held_back:  # noqa: ASYNC110 - a list has no event
        await plain.sleep(0)
    if first == "anyio":
        scope.cancel()
    else:
        timeout.reschedule(0)
    for _ in range(turns):
        await plain.sleep(0)
    task.cancel("shut down")
    for _ in range(10):
        await plain.sleep(0)
    cancellations = task.cancelling()
    monkeypatch.setattr(group, "submit", submit)
    submit(held_back.pop())
    with pytest.raises(plain.CancelledError, match="shut down"):
        await task
    return steps, await data.get("key"), cancellations


@pytest.mark.parametrize("turns", [10, 11])
@pytest.mark.parametrize("first", ["anyio", "asyncio"])
def test_cancellation_during_wait_for_outcome_ends_the_task(group, monkeypatch, first, turns):
    steps, value, cancellations = anyio.run(cancel_during_stall, group, monkeypatch, first, turns)
    assert (steps, value) == (["written"], 1)
    assert cancellations <= 3  # anyio does not cancel the task again in each turn of the loop


@pytest.mark.parametrize(
    "call",
    [
        lambda: asyncio.Lock(name="guard").acquire(),
        lambda: asyncio.Lock(name="guard").acquire(timeout=1),
        lambda: asyncio.Queue(name="jobs").get(),
        lambda: asyncio.Event().wait(),
        lambda: awaited(named("count", Counter)).add(1),
    ],
)
def test_error_on_trio_says_what_to_do(call):
    async def main():
        await call()

    with pytest.raises(RuntimeError, match=r"runs on trio.*to_thread"):
        trio.run(main)
