# SPDX-License-Identifier: Apache-2.0
"""`async with` on the context managers for threads."""

import asyncio
import contextlib
import inspect
from unittest import mock

import pytest

import dthreading
import dthreading.queue

pytestmark = pytest.mark.usefixtures("_quiet_names", "late_group")

MANAGERS = {
    "Lock": dthreading.Lock,
    "RLock": dthreading.RLock,
    "Condition": dthreading.Condition,
    "Semaphore": dthreading.Semaphore,
    "reader": lambda name: dthreading.ReadWriteLock(name=name).reader,
    "within": lambda name: dthreading.Lock(name=name).within(1),
    "Value": lambda name: dthreading.Value(0, name=name),
    "task": lambda name: dthreading.queue.Queue(name=name).task(),
}


async def enter(manager):
    async with manager as result:
        return result


@pytest.fixture(params=[(kind, name) for kind in MANAGERS for name in ("shared", None)], ids=str)
def manager(request):
    kind, name = request.param
    return MANAGERS[kind](name=name)


def test_async_with_says_what_to_import(manager):
    with pytest.raises(TypeError, match=r"import dthreading\.asyncio as asyncio"):
        asyncio.run(enter(manager))


def test_object_does_not_look_asynchronous(manager):
    assert not isinstance(manager, contextlib.AbstractAsyncContextManager)
    assert not [name for name in ("__aenter__", "__aexit__") if hasattr(manager, name) or hasattr(type(manager), name)]


def test_class_can_be_inspected_and_mocked():
    assert "acquire" in dict(inspect.getmembers(dthreading.Lock))
    mock.create_autospec(dthreading.Semaphore)().acquire()


class Asynchronous:
    async def __aenter__(self):
        return "entered"

    async def __aexit__(self, *error):
        pass


@pytest.mark.parametrize("bases", [(Asynchronous, dthreading.Lock), (dthreading.Lock, Asynchronous)])
def test_subclass_may_mix_in_async_with(bases):
    assert asyncio.run(enter(type("Both", bases, {})(name="both"))) == "entered"
