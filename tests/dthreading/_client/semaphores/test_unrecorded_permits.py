# SPDX-License-Identifier: Apache-2.0
"""Releases of named locks and semaphores by a process that has no hold, for threads and tasks."""

import copy
import pickle

import pytest

import dthreading
from dthreading import asyncio
from tests.internals import twin_of

pytestmark = pytest.mark.usefixtures("_quiet_names", "group")

KINDS = pytest.mark.parametrize("kind", ["Semaphore", "BoundedSemaphore"])


@KINDS
@pytest.mark.parametrize("temporary", [False, True])
def test_stray_release_changes_nothing(group, other, kind, temporary):
    with other:
        theirs = getattr(dthreading, kind)(1, name="slots", temporary=temporary)
        theirs.acquire()
    slots = getattr(dthreading, kind)(1, name="slots", temporary=temporary)
    for proxy in slots, pickle.loads(pickle.dumps(slots)):
        with pytest.raises(ValueError, match=r"'slots'.*owned=False"):
            proxy.release()
    assert slots._value == 0
    group.lose(other)
    assert slots._value == 1


@KINDS
def test_stray_release_of_a_task_raises_without_an_await(kind):
    async def main():
        slots = getattr(asyncio, kind)(2, name="slots")
        with pytest.raises(ValueError, match="owned=False"):
            slots.release()
        await slots.acquire()
        with pytest.raises(ValueError, match="does not hold 2 permits"):
            slots.release(2)
        assert twin_of(slots)._value == 1
        await slots.release()
        assert twin_of(slots)._value == 2

    asyncio.run(main())


def test_release_of_too_many_permits_releases_none():
    slots = dthreading.Semaphore(3, name="slots")
    slots.acquire()
    with pytest.raises(ValueError, match="does not hold 2 permits"):
        slots.release(2)
    assert slots._value == 2
    slots.release()
    assert slots._value == 3


@pytest.mark.parametrize("module", [dthreading, asyncio])
def test_cure_works_before_any_acquire(module):
    module.Semaphore(2, name="spaces", owned=False).release()
    assert dthreading.Semaphore(2, name="spaces")._value == 3


def test_thread_releases_what_a_task_of_its_process_holds():
    async def main():
        lock, slots = asyncio.Lock(name="stock"), asyncio.Semaphore(1, name="slots")
        await lock.acquire()
        await slots.acquire()
        dthreading.Lock(name="stock").release()
        dthreading.Semaphore(1, name="slots").release()
        assert (lock.locked(), slots.locked()) == (False, False)

    asyncio.run(main())


@pytest.mark.parametrize("temporary", [False, True])
def test_lock_of_another_process_is_not_released(other, temporary):
    with other:
        theirs = dthreading.Lock(name="stock", temporary=temporary)
        theirs.acquire()
    lock = dthreading.Lock(name="stock", temporary=temporary)
    with pytest.raises(RuntimeError, match=r"'stock'.*BoundedSemaphore\(1, owned=False\)"):
        lock.release()
    condition = dthreading.Condition(lock, name="restocked")
    for use in condition.wait, condition.notify:
        with pytest.raises(RuntimeError, match="un-acquired lock"):
            use(0)
    assert lock.locked()
    assert not condition._is_owned()


def test_task_is_told_the_cure_for_a_lock_that_its_process_does_not_hold():
    with pytest.raises(RuntimeError, match=r"BoundedSemaphore\(1, owned=False\)"):
        asyncio.Lock(name="gate").release()


@pytest.mark.parametrize(("end", "free"), [("exit", 1), ("death", 2)])
def test_private_permit_stays_taken_only_at_an_exit(group, other, end, free):
    spaces = copy.copy(dthreading.Semaphore(2, private=True))
    pickled = pickle.dumps(spaces)
    with other:
        pickle.loads(pickled).acquire()
    if end == "exit":
        other.close()
    else:
        group.lose(other)
    assert spaces._value == free
