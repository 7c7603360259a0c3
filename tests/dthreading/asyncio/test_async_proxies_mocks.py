# SPDX-License-Identifier: Apache-2.0
"""Awaited methods are coroutine functions to `inspect` and `unittest.mock`."""

import inspect
from unittest import mock

import pytest

from dthreading import asyncio
from dthreading.objects import awaited, named
from dthreading.objects.ready import Counter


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
