# SPDX-License-Identifier: Apache-2.0
"""`copy.deepcopy` treats a private object as the standard library does, unless it is meant for other processes."""

import copy
import json
import pickle

import pytest

import dthreading
from dthreading import asyncio, queue
from tests.internals import is_local

pytestmark = pytest.mark.usefixtures("_quiet_names", "late_group")


class Jobs(queue.Queue):
    pass


FOR_THREADS = [
    dthreading.Lock, dthreading.RLock, dthreading.ReadWriteLock, dthreading.Condition, dthreading.Event,
    dthreading.Semaphore, queue.Queue, queue.SimpleQueue, Jobs,
]  # fmt: skip


@pytest.mark.parametrize("cls", FOR_THREADS)
def test_private_object_for_threads_raises_until_it_is_pickled(cls):
    for original in cls(), cls(private=True):
        with pytest.raises(TypeError, match="cannot copy a private"):
            copy.deepcopy([original])
        received = pickle.loads(pickle.dumps(original))
        assert copy.deepcopy(original).name == copy.deepcopy(received).name == original.name


def test_move_without_a_pickle_does_not_allow_copies():
    lock = dthreading.Lock()
    with lock:
        assert lock.fence
    with pytest.raises(TypeError, match="cannot copy a private"):
        copy.deepcopy(lock)


def test_copy_of_named_or_managed_object_is_the_same_object():
    manager = dthreading.Manager()
    for original in dthreading.Event(name="stop"), asyncio.Event(name="stop"), manager.Event(), manager.Condition():
        assert copy.deepcopy(original).name == original.name


def test_copy_of_a_managers_condition_has_the_same_lock():
    lock = dthreading.Lock()
    with copy.deepcopy(dthreading.Manager().Condition(lock)):
        assert lock.locked()


def test_private_objects_for_asyncio_become_independent():
    async def main():
        lock = asyncio.Lock()
        template = asyncio.Event(), asyncio.Queue(2, serializer=json), asyncio.Condition(lock), lock
        template[1].put_nowait([1])
        event, jobs, condition, lock = copy.deepcopy(template)
        event.set()
        jobs.get_nowait().append(2)
        async with condition:
            assert (lock.locked(), template[3].locked()) == (True, False)
        assert (template[0].is_set(), template[1].get_nowait(), jobs.maxsize) == (False, [1], 2)
        pickle.dumps(lock)
        assert not is_local(condition)
        assert is_local(template[2])
        assert copy.deepcopy(lock).name == lock.name

    asyncio.run(main())
