# SPDX-License-Identifier: Apache-2.0
"""Private semaphores, events, barriers and queues: standard library objects until shared; migration loses nothing."""

import copy
import random
import sys
import time

import pytest

import dthreading
import dthreading.queue
from dthreading._client.local import monitor as local_monitor
from dthreading._client.local import queues as local_queues
from dthreading._client.naming.names import PrivateNameWarning
from dthreading._client.proxies import local
from tests.tracing import local_files, signalled_at

pytestmark = pytest.mark.usefixtures("_quiet_names")

MOVING = local_files("monitor", "signals", "queues", "simple_queue")
MAKES = {
    "Event": dthreading.Event,
    "Semaphore": lambda: dthreading.Semaphore(2),
    "BoundedSemaphore": lambda: dthreading.BoundedSemaphore(2),
    "Barrier": lambda: dthreading.Barrier(2),
    "Queue": lambda: dthreading.queue.Queue(3),
    "LifoQueue": dthreading.queue.LifoQueue,
    "PriorityQueue": dthreading.queue.PriorityQueue,
    "SimpleQueue": dthreading.queue.SimpleQueue,
}


def is_local(thing):
    return isinstance(thing, local.Local)


def now_and_then(frame, event, _):
    """A tracer that lets others run between two lines of the move."""
    if frame.f_code.co_filename not in MOVING:
        return None
    if event == "line" and random.random() < 0.03:
        time.sleep(random.choice((0, 1e-5, 1e-4)))
    return now_and_then


def moved(thing):
    """Another handle on it, which shares it."""
    sys.settrace(now_and_then)
    copied = copy.copy(thing)
    sys.settrace(None)
    assert not is_local(thing)
    return copied


def test_private_bounded_semaphore_has_initial_value():
    """Programs read it, though `threading` calls it private."""
    semaphore = dthreading.BoundedSemaphore(2)
    assert semaphore._initial_value == 2
    assert is_local(semaphore)


def test_failed_semaphore_release_does_not_mask_body_error(caplog):
    """It is logged, though the semaphore has no target in the group yet."""
    semaphore = dthreading.BoundedSemaphore()

    def fail():
        with semaphore:
            semaphore.release()
            raise KeyError

    with pytest.raises(KeyError):
        fail()
    assert "was not released properly" in caplog.text
    assert is_local(semaphore)


@pytest.mark.parametrize("make", MAKES.values(), ids=MAKES)
def test_migration_preserves_state(make, late_group):
    """It reads the same before and after, and the same through its copy."""

    def reads(thing):
        return repr(thing).replace(hex(id(thing)), "")

    for use in (lambda _: None, set_up):
        thing = make()
        use(thing)
        assert is_local(thing)
        before = reads(thing)
        copied = copy.copy(thing)
        assert not is_local(thing)
        assert reads(thing) == reads(copied) == before


def set_up(thing):
    """Something happens to it."""
    for method, arguments in (("set", ()), ("acquire", ()), ("abort", ()), ("put", (1,)), ("put", (2,))):
        if hasattr(thing, method):
            getattr(thing, method)(*arguments)


def test_private_queue_preserves_item_identity():
    item, line = object(), dthreading.queue.Queue()
    line.put(item)
    assert line.get() is item
    with pytest.raises(dthreading.queue.Empty):
        line.get(timeout=0.001)


WRONG = (TypeError, ValueError, dthreading.BrokenBarrierError, dthreading.queue.Empty)
FAILS = {
    "Event": lambda: dthreading.Event().wait("long"),
    "BoundedSemaphore": lambda: dthreading.BoundedSemaphore().release(),
    "Barrier": lambda: dthreading.Barrier(2).wait(0),
    "Queue": lambda: dthreading.queue.Queue().get_nowait(),
    "LifoQueue": lambda: dthreading.queue.LifoQueue().task_done(),
    "PriorityQueue": lambda: dthreading.queue.PriorityQueue(1).put(1, True, -1),
    "SimpleQueue": lambda: dthreading.queue.SimpleQueue().get_nowait(),
    "maxsize": lambda: setattr(dthreading.queue.Queue(), "maxsize", "large"),
}


@pytest.mark.parametrize("fails", FAILS.values(), ids=FAILS)
def test_first_call_error_has_no_exception_context(fails, monkeypatch):
    """That a warning came first, and how, is nothing that a traceback should tell."""
    monkeypatch.setenv("DTHREADING_NAMING", "warn")
    with pytest.warns(PrivateNameWarning), pytest.raises(WRONG) as caught:
        fails()
    assert caught.value.__context__ is None


def test_unpicklable_item_keeps_queue_private_and_intact(late_group, background):
    line = dthreading.queue.Queue(2)
    line.put("first")
    line.put(lambda: "second")
    third = background(line.put, "third")
    with pytest.raises(TypeError, match="a function cannot be put"):
        copy.copy(line)
    assert is_local(line)
    assert line.get() == "first"
    assert line.get()() == "second"
    third.result()
    assert copy.copy(line).get() == "third"


def test_queue_migration_with_many_unfinished_tasks(late_group):
    """Most programs never call `task_done`. In those that do, each task counts."""
    counted, uncounted = dthreading.queue.Queue(), dthreading.queue.Queue()
    for line, passed in ((counted, local_queues.TAKEN_MAX + 20), (uncounted, 100_000)):
        for number in range(passed):
            line.put(number)
            line.get()
    counted.task_done()
    copied = copy.copy(uncounted)
    assert copied.unfinished_tasks == local_queues.TAKEN_MAX
    copied = copy.copy(counted)
    for _ in range(local_queues.TAKEN_MAX + 19):
        counted.task_done()
    copied.join()


def test_queue_containing_itself_migrates(late_group):
    line = dthreading.queue.Queue()
    line.put(line)
    copied = copy.copy(line)
    copied.get().put("by the item")
    assert line.get() == "by the item"


@pytest.mark.usefixtures("late_group", "_hasty")
@pytest.mark.parametrize("maxsize", [0, 2])
def test_queue_delivers_each_item_once_across_migration(maxsize, background):
    """Threads put and get, and one of them shares the queue and goes on with a copy."""
    each = 12
    for _ in range(25):
        line, got = dthreading.queue.Queue(maxsize), []

        def put(name, line=line):
            for number in range(each):
                line.put((name, number))
                time.sleep(random.choice((0, 0, 1e-5, 1e-4)))

        def get(line=line, got=got):
            while (item := line.get()) is not None:
                got.append(item)
                line.task_done()
            line.task_done()

        threads = [background(get), background(get), background(put, "a"), background(put, "b")]
        time.sleep(random.uniform(0, 2e-3))
        copied = moved(line)
        threads += [background(put, "c", copied), background(get, copied)]
        for thread in (*threads[2:4], threads[4]):
            thread.result()
        for _ in range(3):
            copied.put(None)
        line.join()
        for thread in threads:
            thread.result()
        assert sorted(got) == [(name, number) for name in "abc" for number in range(each)]


@pytest.mark.usefixtures("late_group", "_hasty")
@pytest.mark.parametrize("kind", [dthreading.Semaphore, dthreading.BoundedSemaphore])
def test_semaphore_in_use_migrates_with_permits(kind, background):
    for _ in range(25):
        permits, inside = kind(2), []

        def use(permits=permits, inside=inside):
            for _ in range(6):
                with permits:
                    inside.append(1)
                    assert len(inside) <= 2
                    time.sleep(random.choice((0, 1e-5, 1e-4)))
                    inside.pop()

        threads = [background(use) for _ in range(4)]
        time.sleep(random.uniform(0, 1e-3))
        threads.append(background(use, moved(permits)))
        for thread in threads:
            thread.result()
        assert permits._value == 2


@pytest.mark.usefixtures("late_group", "_hasty")
def test_event_and_barrier_waiters_survive_migration(background):
    """A flag that was up for a moment has let them go, whatever came then."""
    for turn in range(25):
        event, barrier = dthreading.Event(), dthreading.Barrier(3)
        waiting = [background(event.wait) for _ in range(3)]
        parties = [background(barrier.wait) for _ in range(2)]
        while len(event._local._cond._waiters) < 3:
            time.sleep(0)
        in_vain = background(event.wait, 0.005)
        if turn % 2:
            event.set()
            event.clear()
        copied = moved(event)
        if not turn % 2:
            assert not in_vain.result()
            copied.set()
        assert all(thread.result() for thread in waiting)
        parties.append(background(moved(barrier).wait))
        assert sorted(thread.result() for thread in parties) == [0, 1, 2]


@pytest.mark.parametrize("make", MAKES.values(), ids=MAKES)
def test_migration_interrupted_at_any_line_preserves_state(make, late_group, background):
    """It is local or in the group then, and the same is in it."""
    step, place = 0, "somewhere"
    while place:
        step += 1
        thing = make()
        set_up(thing)
        before = repr(thing).rpartition(": ")[2]
        place = signalled_at(step, lambda thing=thing: local.share(thing), MOVING)
        assert background(repr, thing).result().rpartition(": ")[2] == before, place
        assert repr(copy.copy(thing)).rpartition(": ")[2] == before, place
    assert step > 20


def test_new_object_reusing_id_is_not_treated_as_migrated(late_group):
    """Python gives the memory of what is gone, and so its id, to the next object."""
    step, place = 0, "somewhere"
    while place:
        step += 1
        line = dthreading.queue.Queue()
        line.put(1)
        place = signalled_at(step, lambda line=line: local.share(line), MOVING)
        former = id(line)
        del line
        following = [dthreading.queue.Queue() for _ in range(20)]
        for line in following:
            assert copy.copy(line).name == line.name, place
            if id(line) == former:
                break


def test_sharing_barrier_from_its_action_raises(late_group):
    barrier = dthreading.Barrier(1, lambda: copy.copy(barrier))
    with pytest.raises(RuntimeError, match="by its own action"):
        barrier.wait()
    assert barrier.broken


def test_sharing_from_signal_handler_during_call_raises(late_group, monkeypatch):
    """A handler that forks, or pickles, would wait for the call that it has interrupted."""
    monkeypatch.setattr(local_monitor, "BUSY_S", 0.01)
    line = dthreading.queue.Queue()
    line.put(1)
    with line._local.mutex, pytest.raises(RuntimeError, match="in the middle of one of its own calls"):
        copy.copy(line)
    assert copy.copy(line).get() == 1
