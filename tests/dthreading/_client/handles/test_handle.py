# SPDX-License-Identifier: Apache-2.0
"""A public object has one class, wherever its state is, and an instance of a subclass is like any other."""

import contextlib
import copy
import inspect
import pickle
import re
from unittest import mock

import pytest

import dthreading
import dthreading.asyncio
import dthreading.queue
from dthreading._client.kinds import KINDS
from tests.internals import is_local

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


@pytest.mark.parametrize("is_subclass", [False, True])
@pytest.mark.parametrize("made", MAKES.values(), ids=MAKES)
def test_object_keeps_its_class_when_it_moves(made, is_subclass, late_group):
    cls, *arguments = made
    if is_subclass:
        cls = type("Derived", (cls,), {})
    thing = cls(*arguments)
    assert (type(thing), is_local(thing)) == (cls, True)
    other = copy.copy(thing)
    assert (type(thing), is_local(thing)) == (cls, False)
    assert (type(other), other.name) == (cls, thing.name)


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


def test_patched_method_reaches_objects_that_exist():
    jobs = dthreading.queue.Queue()
    with mock.patch.object(dthreading.queue.Queue, "get", return_value="replaced"):
        assert jobs.get() == jobs.get_many(1)[0] == "replaced"


@pytest.mark.parametrize("module", [dthreading, dthreading.queue, dthreading.asyncio])
def test_classes_have_no_private_names_but_those_of_the_standard_library(module):
    standard = {
        "_acquire_restore", "_at_fork_reinit", "_get", "_get_loop", "_getvalue", "_init", "_initial_value", "_is_owned",
        "_lock", "_put", "_qsize", "_queue", "_recursion_count", "_release_save", "_repr_pretty_", "_value",
        "_abc_impl",
    }  # fmt: skip
    classes = [getattr(module, kind) for kind in KINDS if hasattr(module, kind)]
    ours = [base for cls in classes for base in cls.__mro__ if base.__module__.startswith("dthreading")]
    names = {name for base in ours for name in vars(base) if re.match(r"_(?!_|dthreading_)", name)}
    assert ours
    assert names <= standard


class Jobs(dthreading.queue.PriorityQueue):
    pass


class Slots(dthreading.asyncio.Semaphore):
    pass


class Orders(dthreading.asyncio.Lock):
    pass


@pytest.mark.parametrize("cls", [Jobs, Slots, Orders])
@pytest.mark.parametrize("placement", [{"name": "thing"}, {"private": True}], ids=["named", "private"])
def test_attributes_of_a_subclass_survive_a_pickle(cls, placement, late_group):
    attributes = dict.fromkeys(["_count", "_key", "_serializer", "_acquired_in", "_maxsize"], 7)
    thing = cls(**placement)
    vars(thing).update(attributes)
    revived = vars(pickle.loads(pickle.dumps(thing)))
    assert {name: value for name, value in revived.items() if name != "_dthreading_impl"} == attributes


class Wrapping(dthreading.queue.Queue):
    def _put(self, item):
        super()._put([item])

    def _get(self):
        return super()._get()[0]


def test_private_subclass_of_a_queue_runs_its_hooks_before_and_after_a_move(late_group):
    jobs, job = Wrapping(private=True), {"state": "new"}
    jobs.put_many([job, job, job])
    assert jobs.get() is job
    with contextlib.suppress(KeyError), jobs.tasks(2) as taken:
        assert [each is job for each in taken] == [True, True]
        raise KeyError
    assert jobs.peek(3) == [[job], [job]]
    with pytest.raises(dthreading.queue.Empty):
        Wrapping(private=True).get(timeout=0.001)
    assert copy.copy(jobs).get_many(3) == [job, job]


@pytest.mark.parametrize("placement", [{"name": "jobs"}, {"private": True}], ids=["named", "private"])
def test_hook_that_is_assigned_on_a_queue_is_called(placement, late_group):
    jobs, seen = dthreading.queue.Queue(**placement), []
    put = jobs._put
    jobs._put = lambda item: (seen.append(item), put(item))
    jobs.put(1)
    jobs.put_many([2, 3])
    assert seen == jobs.get_many(3) == [1, 2, 3]


@pytest.mark.parametrize("base", [dthreading.Lock, dthreading.RLock, dthreading.Semaphore])
def test_with_calls_the_overrides_of_a_subclass_even_if_it_moves_inside(base, late_group):
    calls = []

    class Logged(base):
        def acquire(self, *arguments):
            calls.append("acquire")
            return super().acquire(*arguments)

        def release(self):
            calls.append("release")
            super().release()

    lock = Logged(private=True)
    with lock:
        pass
    with lock:
        other = copy.copy(lock)
    assert calls == ["acquire", "release"] * 2
    assert other.acquire(False)


def test_private_subclass_may_mark_a_task_done_under_the_mutex():
    class Counting(dthreading.queue.Queue):
        def task_done(self):
            with self.mutex:
                super().task_done()

    jobs = Counting(private=True)
    jobs.put(1)
    jobs.get()
    jobs.task_done()
    assert jobs.unfinished_tasks == 0


LOCKS = pytest.mark.parametrize("cls", [dthreading.Lock, dthreading.RLock])
PLACES = pytest.mark.parametrize("place", [{"private": True}, {"name": "bound"}], ids=["private", "named"])


@LOCKS
@PLACES
def test_release_is_a_bound_method_that_can_be_passed_on(cls, place, late_group):
    lock = cls(**place)
    assert (lock.release.__self__, lock.release.__name__) == (lock, "release")
    assert not inspect.signature(lock.release).parameters
    lock.acquire()
    pickle.loads(pickle.dumps(lock.release))()
    assert not lock.locked()


@LOCKS
@PLACES
def test_release_can_be_replaced_on_instance_of_subclass(cls, place, late_group):
    lock = type("Derived", (cls,), {})(**place)
    with mock.patch.object(lock, "release", wraps=lock.release) as release:
        lock.acquire()
        lock.release()
    assert (release.call_count, lock.locked()) == (1, False)


@LOCKS
def test_autospec_of_lock_can_be_released(cls):
    lock = mock.create_autospec(cls, instance=True)
    lock.release()
    lock.release.assert_called_once_with()


@LOCKS
@PLACES
def test_autospec_of_the_unwrapped_release_gets_its_lock(cls, place, late_group):
    lock = cls(**place)
    with mock.patch.object(cls, "release", autospec=inspect.unwrap(cls.release), side_effect=cls.release) as release:
        lock.acquire()
        lock.release()
    release.assert_called_once_with(lock)
    assert not lock.locked()


class Slotted:
    __slots__ = ("tag",)


@pytest.mark.parametrize("mixin", [Slotted, Exception])
@pytest.mark.parametrize("kind", ["Lock", "Event", "Condition", "Semaphore", "Queue"])
def test_class_of_asyncio_takes_a_mixin_with_its_own_layout(kind, mixin):
    thing = type("Mixed", (getattr(dthreading.asyncio, kind), mixin), {})(private=True)
    thing.tag = "mine"
    assert (thing.tag, is_local(thing)) == ("mine", True)


def test_private_subclass_for_asyncio_is_copied_through_its_own_state_methods():
    class Stop(dthreading.asyncio.Event):
        def __getstate__(self):
            return dict(vars(self))

        def __setstate__(self, state):
            vars(self).update(state)

    stop = Stop(private=True)
    other = copy.deepcopy(stop)
    other.set()
    assert (stop.is_set(), other.is_set()) == (False, True)
