# SPDX-License-Identifier: Apache-2.0
"""`dthreading.asyncio` with anyio and trio, on an in-process group."""

import asyncio as plain

import anyio
import pytest
import trio

from dthreading import asyncio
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
