# SPDX-License-Identifier: Apache-2.0
"""Private signals and queues: the standard library's own until they are shared, and nothing is lost as they move."""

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
from tests.tracing import local_files, struck_at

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


def test_a_bounded_semaphore_knows_its_initial_value_while_it_is_local():
    """Programs read it, though `threading` calls it private."""
    semaphore = dthreading.BoundedSemaphore(2)
    assert semaphore._initial_value == 2
    assert is_local(semaphore)


def test_a_failed_release_of_a_local_semaphore_does_not_hide_the_error_of_the_body(caplog):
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
def test_what_was_in_it_is_in_the_group_when_it_is_shared(make, late_group):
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


def test_a_private_queue_gives_the_very_object_back():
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
def test_an_error_of_the_first_call_comes_alone(fails, monkeypatch):
    """That a warning came first, and how, is nothing that a traceback should tell."""
    monkeypatch.setenv("DTHREADING_NAMING", "warn")
    with pytest.warns(PrivateNameWarning), pytest.raises(WRONG) as caught:
        fails()
    assert caught.value.__context__ is None


def test_what_cannot_be_sent_stays_local_with_all_that_is_in_the_queue(late_group, background):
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


def test_what_nobody_counts_does_not_hold_up_the_move(late_group):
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


def test_a_queue_may_have_itself_among_its_items(late_group):
    line = dthreading.queue.Queue()
    line.put(line)
    copied = copy.copy(line)
    copied.get().put("by the item")
    assert line.get() == "by the item"


@pytest.mark.usefixtures("late_group", "_hasty")
@pytest.mark.parametrize("maxsize", [0, 2])
def test_a_queue_in_use_moves_with_each_item_once(maxsize, background):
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
def test_a_semaphore_in_use_moves_with_its_permits(kind, background):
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
def test_whoever_waits_for_an_event_or_at_a_barrier_goes_on_in_the_group(background):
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
def test_an_interrupt_at_any_line_of_the_move_loses_nothing(make, late_group, background):
    """It is local or in the group then, and the same is in it."""
    step, place = 0, "somewhere"
    while place:
        step += 1
        thing = make()
        set_up(thing)
        before = repr(thing).rpartition(": ")[2]
        place = struck_at(step, lambda thing=thing: local.share(thing), MOVING)
        assert background(repr, thing).result().rpartition(": ")[2] == before, place
        assert repr(copy.copy(thing)).rpartition(": ")[2] == before, place
    assert step > 20


def test_what_is_made_in_the_place_of_one_that_moved_is_not_taken_for_it(late_group):
    """Python gives the memory of what is gone, and so its id, to the next object."""
    step, place = 0, "somewhere"
    while place:
        step += 1
        line = dthreading.queue.Queue()
        line.put(1)
        place = struck_at(step, lambda line=line: local.share(line), MOVING)
        former = id(line)
        del line
        following = [dthreading.queue.Queue() for _ in range(20)]
        for line in following:
            assert copy.copy(line).name == line.name, place
            if id(line) == former:
                break


def test_a_barrier_is_not_shared_by_its_own_action(late_group):
    barrier = dthreading.Barrier(1, lambda: copy.copy(barrier))
    with pytest.raises(RuntimeError, match="by its own action"):
        barrier.wait()
    assert barrier.broken


def test_what_a_call_is_in_the_middle_of_is_not_shared_by_its_own_signal_handler(late_group, monkeypatch):
    """A handler that forks, or pickles, would wait for the call that it has interrupted."""
    monkeypatch.setattr(local_monitor, "BUSY_S", 0.01)
    line = dthreading.queue.Queue()
    line.put(1)
    with line._local.mutex, pytest.raises(RuntimeError, match="in the middle of one of its own calls"):
        copy.copy(line)
    assert copy.copy(line).get() == 1
