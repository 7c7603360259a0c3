# SPDX-License-Identifier: Apache-2.0
"""An error names the method that the program has called, and not the operation that was sent for it."""

import asyncio
import operator

import pytest

import dthreading
import dthreading.asyncio
from dthreading import queue
from dthreading.objects import named
from dthreading.objects.ready import Counter
from dthreading.testing.local.clients import LocalClient


def work(jobs):
    with jobs.task():
        pass


def hold(lock):
    with lock:
        pass


class Orders(queue.Queue):
    def submit(self):
        self.put_nowait(1)


CALLS = {
    "clear of Dict": lambda: dthreading.Dict(name="x").clear(),
    "__setitem__ of Dict": lambda: operator.setitem(dthreading.Dict(name="x"), 1, 2),
    "empty of Queue": lambda: queue.Queue(name="x").empty(),
    "put_nowait of Queue": lambda: Orders(name="x").submit(),
    "the with statement of Queue": lambda: work(queue.Queue(name="x")),
    "acquire of Lock": lambda: hold(dthreading.Lock(name="x")),
    "add of Object": lambda: named("x", Counter).add(),
}


@pytest.fixture
def _unreachable(group, monkeypatch):
    def submit(client, call):
        call.expire("")

    monkeypatch.setattr(LocalClient, "_submit", submit)


@pytest.mark.usefixtures("_unreachable")
@pytest.mark.parametrize("expected", CALLS)
def test_unreachable_group_is_reported_with_called_method(expected):
    with pytest.raises(dthreading.GroupUnreachable, match=f"^{expected} 'x'"):
        CALLS[expected]()


def test_refused_change_is_reported_with_called_method_of_coroutine(group):
    async def change():
        lock = dthreading.asyncio.Lock(name="guard")
        await lock.acquire()
        group.lose(group.own)
        with pytest.raises(dthreading.LockLost, match=r"^clear of Dict 'x'"):
            await dthreading.asyncio.Dict(name="x").clear()
        with pytest.raises(dthreading.LockLost):
            await lock.release()

    asyncio.run(change())
