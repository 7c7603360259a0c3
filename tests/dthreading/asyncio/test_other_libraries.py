# SPDX-License-Identifier: Apache-2.0
"""`dthreading.asyncio` with anyio, trio and `unittest.mock`."""

import asyncio as plain
import inspect
from unittest import mock

import pytest

from dthreading import asyncio
from dthreading.objects import awaited, named
from dthreading.objects.ready import Counter


async def test_deferred_cancellation_respects_anyio_shield(group, monkeypatch):
    anyio = pytest.importorskip("anyio")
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
    assert (steps, scope.cancelled_caught, plain.current_task().cancelling()) == ([0, 1, 2], True, 0)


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
    trio = pytest.importorskip("trio")

    async def main():
        await call()

    with pytest.raises(RuntimeError, match=r"runs on trio.*to_thread"):
        trio.run(main)


@pytest.mark.parametrize(
    ("make", "method"),
    [
        (lambda: asyncio.Lock(name="it"), "acquire"),
        (lambda: asyncio.Condition(name="it"), "acquire"),
        (lambda: asyncio.Semaphore(name="it"), "acquire"),
        (lambda: asyncio.ReadWriteLock(name="it").reader, "acquire"),
        (lambda: asyncio.Queue(name="it"), "get"),
        (lambda: asyncio.Queue(name="it"), "put"),
        (lambda: awaited(named("it", Counter)), "add"),
    ],
)
async def test_awaited_method_is_patched_as_coroutine_function(make, method):
    owner = make()
    assert inspect.iscoroutinefunction(getattr(owner, method))
    with mock.patch.object(owner, method, return_value="patched"):
        assert await getattr(owner, method)() == "patched"
    assert not isinstance(getattr(owner, method), mock.Mock)


def test_single_awaited_method_is_coroutine_function():
    assert inspect.iscoroutinefunction(awaited(named("count", Counter).add))
