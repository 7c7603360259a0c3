# SPDX-License-Identifier: Apache-2.0
"""Runs each coroutine test of `dthreading.asyncio` in its own event loop, on an in-process group."""

import asyncio
import inspect

import pytest

import dthreading.asyncio
from dthreading.testing import local

WAIT_S = 60
"""The timeout for things that must happen. No assertion depends on how long they take."""


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    test = pyfuncitem.obj
    if not inspect.iscoroutinefunction(test):
        return None
    asyncio.run(
        asyncio.wait_for(test(**{name: pyfuncitem.funcargs[name] for name in pyfuncitem._fixtureinfo.argnames}), WAIT_S)
    )
    return True


@pytest.fixture(autouse=True)
def group(monkeypatch):
    """An in-process group. None of its objects may be broken at the end."""
    monkeypatch.setenv("DTHREADING_NAMING", "auto")
    with local.group() as running:
        yield running
        assert not running.faults


@pytest.fixture
def granted(group):
    """`await granted(call)` returns the call's task once the group has answered, and before the task has resumed."""

    async def begin(call, then=lambda: None):
        task = asyncio.ensure_future(call)
        await asyncio.sleep(0)
        assert not task.done(), "the call must wait until `then` has run"
        then()
        group.catch_up()
        return task

    return begin


@pytest.fixture(params=[None, "jobs"], ids=["private", "shared"])
def make_queue(request):
    def make(kind="Queue", maxsize=0, **options):
        return getattr(dthreading.asyncio, kind)(maxsize, name=request.param, **options)

    return make
