# SPDX-License-Identifier: Apache-2.0
"""Once a process has heard that an operator has taken a lock, the changes of that lock's holder are refused."""

import pytest

import dthreading
from dthreading import LockLost, Transaction, asyncio, queue
from dthreading._client.session.calls import RELEASE
from dthreading.wire import messages as wire
from tests.dthreading._client.session.harness import opened
from tests.internals import target_of

LOCKS = {
    "Lock": lambda module: module.Lock(name="guard"),
    "Condition": lambda module: module.Condition(name="guard"),
    "reader": lambda module: module.ReadWriteLock(name="guard").reader,
    "writer": lambda module: module.ReadWriteLock(name="guard").writer,
}


@pytest.fixture
def forced(group):
    """The fences that the process has heard of."""
    group.own.forced_fences = set()
    return group.own.forced_fences


def refused():
    return pytest.raises(LockLost, match=r"did not happen.*'guard.*an operator")


def test_only_the_notice_names_a_fence():
    """The number of the operator's own call may be the fence of another hold."""
    script = opened()
    script.receive(wire.Reply(2**32, 8, wire.Status.OK, None))
    script.receive(wire.Reply(wire.FORCED_FENCE_SLOT, 5, wire.Status.OK, None))
    assert script.session.forced_fences == {5}


@pytest.mark.parametrize("kind", LOCKS)
def test_changes_of_a_thread_are_refused_until_it_releases(forced, kind):
    lock, data, jobs = LOCKS[kind](dthreading), dthreading.Dict(name="data"), queue.Queue(name="jobs")
    with dthreading.Lock(name="outer"):
        with lock, dthreading.Lock(name="inner"):
            forced.add(lock.fence)
            for change in data.clear, jobs.get_nowait, lambda: jobs.put(1):
                with refused():
                    change()
            with refused(), Transaction() as t:
                t.set(data, "key", 1)
            assert not data
        with lock:
            data["key"] = 2


@pytest.mark.parametrize("kind", LOCKS)
def test_changes_of_a_task_and_of_the_work_that_it_starts_are_refused(forced, kind):
    async def main():
        lock, data = LOCKS[kind](asyncio), asyncio.Dict(name="data")
        async with lock:
            forced.add(lock.fence)
            with refused():
                await data.set("key", 1)
            with refused():
                await asyncio.gather(data.set("key", 1))
            with refused():
                await asyncio.to_thread(dthreading.Dict(name="data").clear)
        async with lock:
            await data.set("key", 2)

    asyncio.run(main())


def test_changes_of_a_task_happen_once_it_has_acquired_the_lock_again(group, forced):
    async def main():
        gate, data = asyncio.Lock(name="guard"), asyncio.Dict(name="data")
        await gate.acquire()
        forced.add(gate.fence)
        group.own.call(target_of(gate), "release", (gate.fence,), RELEASE)  # as an operator does, on its behalf
        await gate.acquire()
        await data.set("key", 1)
        await gate.release()
        await data.set("key", 2)
        await gate.acquire()
        forced.add(gate.fence)
        with refused():
            await data.set("key", 3)

    asyncio.run(main())


def test_holders_of_other_locks_and_of_permits_go_on(forced, lock, background):
    data = dthreading.Dict(name="data")

    def write():
        with dthreading.Lock(name="other"), dthreading.Semaphore(name="permits"):
            data["key"] = 1

    with lock:
        forced.update(range(lock.fence + 1))  # a semaphore numbers its holds from 1 too
        background(write).result()
    assert data["key"] == 1
