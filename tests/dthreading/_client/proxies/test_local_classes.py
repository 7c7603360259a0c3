# SPDX-License-Identifier: Apache-2.0
"""The classes of private objects: type checks, subclassing and patched methods."""

import copy
import pickle
from unittest import mock

import pytest

import dthreading
import dthreading.queue
from dthreading._client.proxies import local

pytestmark = pytest.mark.usefixtures("_quiet_names")

MAKES = {
    "Lock": (dthreading.Lock,),
    "RLock": (dthreading.RLock,),
    "Event": (dthreading.Event,),
    "Semaphore": (dthreading.Semaphore, 2),
    "BoundedSemaphore": (dthreading.BoundedSemaphore, 2),
    "Barrier": (dthreading.Barrier, 2),
    "Queue": (dthreading.queue.Queue, 2),
    "LifoQueue": (dthreading.queue.LifoQueue, 2),
    "PriorityQueue": (dthreading.queue.PriorityQueue, 2),
    "SimpleQueue": (dthreading.queue.SimpleQueue,),
    "Condition": (dthreading.Condition,),
}


@pytest.mark.parametrize("made", MAKES.values(), ids=MAKES)
def test_private_object_passes_for_public_class(made, late_group):
    """This holds before and after sharing, and between a shared and a private object."""
    known, *arguments = made
    private, shared = known(*arguments), known(*arguments)
    copy.copy(shared)
    assert isinstance(private, local.Local)
    assert not isinstance(shared, local.Local)
    cls = type(private)
    assert isinstance(shared, cls)
    assert isinstance(private, cls)
    assert not isinstance(object(), cls)
    assert issubclass(known, cls)
    assert cls == known == cls
    assert {known: "entry"}[cls] == "entry"
    assert pickle.loads(pickle.dumps(cls)) is known
    another = cls(*arguments)
    assert isinstance(another, local.Local)
    assert repr(another).rpartition(": ")[2] == repr(private).rpartition(": ")[2] or "Lock" in repr(another)

    class Derived(cls):
        """A user's subclass."""

    assert Derived.__mro__[1] is known
    assert isinstance(Derived(*arguments), Derived)


def test_unbound_public_method_accepts_private_object(late_group):
    """`map(Queue.get, queues)` calls methods in this way."""
    line, event, permits = dthreading.queue.Queue(), dthreading.Event(), dthreading.Semaphore(2)
    line.put("first")
    assert list(map(dthreading.queue.Queue.get, [line])) == ["first"]
    dthreading.Event.set(event)
    assert event.is_set()
    permits.acquire()
    dthreading.Semaphore.release(permits)
    assert permits._value == 2
    lock = dthreading.Lock()
    lock.acquire()
    dthreading.Lock.release(lock)
    assert not lock.locked()


def test_patched_methods_apply_to_new_objects():
    with mock.patch.object(dthreading.Event, "wait", return_value="replaced"):
        assert dthreading.Event().wait() == "replaced"
    assert isinstance(dthreading.Event(), local.Local)
    with mock.patch("dthreading.queue.Queue.get", side_effect=dthreading.queue.Empty):
        line = dthreading.queue.Queue()
        with pytest.raises(dthreading.queue.Empty):
            line.get()
