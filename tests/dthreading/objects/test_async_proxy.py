# SPDX-License-Identifier: Apache-2.0
"""How `Awaited` presents an object's members. Calls and cancellation are in asyncio/test_awaited_objects.py."""

import asyncio
import inspect
from unittest import mock

import numpy as np
import pytest

from dthreading._client.transport import event_loops
from dthreading.errors import GroupUnreachable
from dthreading.objects import awaited, named, replicated, within
from dthreading.objects.ready import Counter


@replicated
class Till:
    def __init__(self):
        self.total = 0

    def add(self, amount):
        """Adds to the total."""
        self.total += amount
        return self


@pytest.fixture
def till(group):
    return awaited(named("till", Till))


def test_method_is_coroutine_function_with_its_name_and_docstring(till):
    assert inspect.iscoroutinefunction(till.add)
    assert (till.add.__name__, till.add.__doc__) == ("add", "Adds to the total.")


def test_method_that_returns_self_returns_awaited_object(till):
    async def main():
        await (await till.add(1)).add(2)
        return await till.total

    assert asyncio.run(main()) == 3


def test_method_can_be_patched_and_restored(till):
    with mock.patch.object(till, "add", return_value="mocked"):
        assert asyncio.run(till.add(1)) == "mocked"
    asyncio.run(till.add(2))
    assert named("till", Till).total == 2


def test_repr_wraps_that_of_proxy(group):
    proxy = named("till", Till)
    assert repr(awaited(proxy)) == f"awaited({proxy!r})"


@replicated
class Scale:
    WEIGHTS = np.array([1, 2])


def test_class_constant_needs_no_truth_value(group):
    assert awaited(named("scale", Scale)).WEIGHTS is Scale.WEIGHTS


@pytest.mark.parametrize("seconds", [None, 600])
def test_first_call_outlasts_an_outage_only_if_it_may_wait(group, monkeypatch, seconds):
    is_back, await_call = asyncio.Event(), event_loops.await_call

    async def call_in_outage(request):
        if not is_back.is_set() and not request.policy.parks:
            raise GroupUnreachable("no replica has answered")
        await is_back.wait()
        return await await_call(request)

    async def main():
        counter = awaited(named("counter", Counter))
        watcher = asyncio.create_task(within(seconds, counter.reached, 1) if seconds else counter.reached(1))
        await asyncio.sleep(0)
        with pytest.raises(GroupUnreachable):
            await counter.add()
        is_back.set()
        await counter.add()
        return await watcher

    servers = mock.Mock(embedded=False, patience=1, lease=1)
    monkeypatch.setattr("dthreading.objects.async_proxy.AsyncCaller._settings", servers)
    monkeypatch.setattr(event_loops, "await_call", call_in_outage)
    assert asyncio.run(main()) == 1
