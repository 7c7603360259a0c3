# SPDX-License-Identifier: Apache-2.0
"""Migration of a private object while one of its threads is paused at any line, for all eleven classes.

A scene provides the object and its threads' functions. Each function asserts what must hold under any schedule.
"""

import copy
import itertools
import os
import queue
import threading
import time
from functools import partial

import pytest

import dthreading
import dthreading.queue
from dthreading._client.forking import hooks, lending
from dthreading._client.handles import private as local_monitor
from tests.dthreading.conftest import WAIT_S
from tests.internals import implementation_of
from tests.tracing import calling_at, local_files

pytestmark = pytest.mark.usefixtures("_quiet_names", "_no_other_local_objects")

LOCAL_FILES = local_files()
LINES = LOCAL_FILES | {threading.__file__, queue.__file__}
PAUSE_S = 0.005
"""How long a thread pauses for another that may be waiting for it. No assertion depends on it."""


def until(true):
    for _ in range(WAIT_S * 1000):
        if true():
            return
        time.sleep(1e-3)
    raise AssertionError("it never was")


def exclusion(make, depth=1, room=1):
    lock, inside = make(), []
    acquire, release = lock.acquire, lock.release  # kept from before the move, as `threading.Condition` does

    def critical():
        inside.append(1)
        time.sleep(0)
        assert len(inside) <= room
        inside.pop()

    def by_with():
        with lock:
            for _ in range(depth - 1):
                with lock:
                    critical()
            critical()

    def by_hand():
        for _ in range(2):
            for _ in range(depth):
                assert acquire(timeout=WAIT_S)
            critical()
            for _ in range(depth):
                release()

    def is_free():
        assert all(lock.acquire(blocking=False) for _ in range(room))

    return lock, [by_with, by_hand], is_free


def turns(make):
    condition, turn = make(), [0]

    def play(own):
        with condition:
            while turn[0] != own:
                assert condition.wait(WAIT_S)
            turn[0] += 1
            condition.notify()

    def is_free():
        assert condition.acquire(blocking=False)

    return condition, [partial(play, 1), partial(play, 0)], is_free


def flag():
    event = dthreading.Event()
    is_set = event.is_set

    def wait():
        assert event.wait(WAIT_S)
        assert is_set()

    def is_lowered():
        event.clear()
        assert not is_set()

    return event, [wait, event.set], is_lowered


def phases(*, acts):
    ended, actions, indices = [-1, -1], [], []
    barrier = dthreading.Barrier(2, partial(actions.append, 1) if acts else None)

    def work(own):
        for phase in range(2):
            ended[own] = phase
            indices.append((phase, barrier.wait(WAIT_S)))
            assert ended[1 - own] >= phase, "a party passed the barrier alone"

    def has_counted():
        assert sorted(indices) == [(0, 0), (0, 1), (1, 0), (1, 1)]
        assert (len(actions), barrier.n_waiting, barrier.broken) == (2 * acts, 0, False)

    return barrier, [partial(work, 0), partial(work, 1)], has_counted


def pipeline(make):
    line = make()
    counts = hasattr(line, "task_done")

    def put():
        for number in range(2):
            line.put(number)
        if counts:
            line.join()

    def get():
        for number in range(2):
            assert line.get(timeout=WAIT_S) == number
            if counts:
                line.task_done()

    def is_empty():
        assert line.empty()
        assert not counts or line.unfinished_tasks == 0

    return line, [get, put], is_empty


SCENES = {
    "Lock": partial(exclusion, dthreading.Lock),
    "RLock": partial(exclusion, dthreading.RLock, depth=2),
    "Semaphore": partial(exclusion, dthreading.Semaphore),
    "BoundedSemaphore": partial(exclusion, dthreading.BoundedSemaphore),
    "Condition": partial(turns, dthreading.Condition),
    "Condition over a Lock": partial(turns, lambda: dthreading.Condition(dthreading.Lock())),
    "Event": flag,
    "Barrier": partial(phases, acts=False),
    "Barrier with an action": partial(phases, acts=True),
    "Queue": partial(pipeline, lambda: dthreading.queue.Queue(1)),
    "LifoQueue": partial(pipeline, lambda: dthreading.queue.LifoQueue(1)),
    "PriorityQueue": partial(pipeline, lambda: dthreading.queue.PriorityQueue(1)),
    "SimpleQueue": partial(pipeline, dthreading.queue.SimpleQueue),
}


def prepare_fork(_):
    """Runs the hook that precedes a fork, and closes the pipe that it opens for the child."""
    hooks._before_fork()
    pipe, _ = lending._fork.take()
    for end in pipe or ():
        os.close(end)


WAYS = {"a copy": copy.copy, "a fork": prepare_fork}


@pytest.mark.deep
@pytest.mark.parametrize("way", WAYS.values(), ids=WAYS)
@pytest.mark.parametrize("scene", SCENES.values(), ids=SCENES)
def test_migration_with_thread_paused_at_any_line(scene, way, late_group, background):
    for stopped in range(2):
        for step in itertools.count(1):
            thing, parts, check = scene()
            movers = []

            def move(_, thing=thing, movers=movers):
                movers.append(background(way, thing))
                movers[0].join(PAUSE_S)

            def stop(part=parts[stopped], step=step, move=move):
                with calling_at(step, move, LINES):
                    part()

            parts[stopped] = stop
            for thread in [background(part) for part in parts]:
                thread.result()
            if not movers:
                break
            movers[0].result()
            check()


@pytest.mark.parametrize("scene", SCENES.values(), ids=SCENES)
def test_calls_with_migration_paused_at_any_line(scene, late_group, background):
    """One of the calls has begun before the move."""
    for step in itertools.count(1):
        thing, (first, second), check = scene()
        threads = [background(first)]

        def use(_, threads=threads, second=second):
            threads.append(background(second))
            threads[-1].join(PAUSE_S / 3)

        with calling_at(step, use, LOCAL_FILES):
            copy.copy(thing)
        is_over = len(threads) == 1
        if is_over:
            use("")
        for thread in threads:
            thread.result()
        check()
        if is_over:
            break


@pytest.mark.deep
@pytest.mark.parametrize("kind", [dthreading.Lock, dthreading.RLock])
def test_lock_holder_and_migration_both_paused_at_any_line(kind, late_group, background):
    """Builds without the GIL allow this. During the move the holder releases and reacquires up to one line, the move
    continues up to another, and then the holder resumes first.
    """
    for user_step in itertools.count(1):
        stood = []
        for move_step in itertools.count(1):
            lock, moved = kind(), []
            inside, begun, stands, goes_on = (threading.Event() for _ in range(4))

            def stand(place, stood=stood, stands=stands, goes_on=goes_on):
                stood.append(place)
                stands.set()
                assert goes_on.wait(WAIT_S)

            def use(lock=lock, inside=inside, begun=begun, stands=stands, stand=stand, step=user_step):
                lock.acquire()
                inside.set()
                assert begun.wait(WAIT_S)
                with calling_at(step, stand, LOCAL_FILES):
                    lock.release()
                    assert lock.acquire(blocking=False)
                stands.set()
                assert not background(lock.acquire, False).result()
                lock.release()

            user = background(use)
            assert inside.wait(WAIT_S)

            def let_him(place, moved=moved, goes_on=goes_on, user=user):
                moved.append(place)
                goes_on.set()
                user.join(PAUSE_S / 3)

            def make_counterpart(lock, make=type(implementation_of(lock)).make_counterpart, begun=begun, stands=stands):
                begun.set()
                assert stands.wait(WAIT_S)
                return make(lock)

            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(type(implementation_of(lock)), "make_counterpart", make_counterpart)
                with calling_at(move_step, let_him, LOCAL_FILES):
                    copied = copy.copy(lock)
            goes_on.set()
            user.result()
            assert copied.acquire(blocking=False), (stood[-1:], moved)
            if not moved:
                break
        if not stood:
            break
    assert user_step > 10


def test_barrier_drain_waiter_does_not_pass_alone_after_migration(late_group, background, monkeypatch):
    """The barrier is shared after the last phase has drained, and before the waiter has reacquired its lock."""
    barrier, come_back = dthreading.Barrier(2), local_monitor.Monitor._reacquire
    local = implementation_of(barrier)
    room, drains, shared = local.monitor, threading.Event(), threading.Event()

    def late(*arguments, **options):
        assert (drains if threading.current_thread() is slow else shared).wait(WAIT_S)
        return come_back(*arguments, **options)

    slow = background(barrier.wait)
    until(lambda: room._waiters)
    monkeypatch.setattr(local_monitor.Monitor, "_reacquire", late)
    fast = background(lambda: (barrier.wait(), barrier.wait()))
    until(lambda: local.barrier._state == 1 and room._waiters)
    drains.set()
    assert slow.result() == 0
    copy.copy(barrier)
    shared.set()
    until(lambda: barrier.n_waiting == 1 or local.barrier._count)
    assert not local.barrier._count, "the waiter has entered the phase locally"
    assert (barrier.wait(), fast.result()) == (1, (1, 0))


@pytest.mark.parametrize("way", WAYS.values(), ids=WAYS)
def test_migrating_waiter_misses_no_set_or_reset(way, late_group, background, monkeypatch):
    """The waiter sees even a brief set or a reset, and counts as waiting throughout."""
    event, barrier, done = dthreading.Event(), dthreading.Barrier(2), threading.Event()
    come_back = local_monitor.Monitor._reacquire

    def late(*arguments, **options):
        assert done.wait(WAIT_S)
        return come_back(*arguments, **options)

    monkeypatch.setattr(local_monitor.Monitor, "_reacquire", late)
    waiter, party = background(event.wait, WAIT_S / 2), background(barrier.wait)
    until(lambda: implementation_of(event).monitor._waiters and implementation_of(barrier).monitor._waiters)
    way(event), way(barrier)
    event.set()
    event.clear()
    waiting = barrier.n_waiting
    barrier.reset()
    done.set()
    assert waiting == 1
    assert waiter.result() is True
    with pytest.raises(dthreading.BrokenBarrierError):
        party.result()


@pytest.mark.parametrize("way", WAYS.values(), ids=WAYS)
def test_barrier_action_can_share_objects_during_migration(way, late_group, background):
    acts, comes = threading.Event(), threading.Event()

    def action():
        acts.set()
        assert comes.wait(WAIT_S)
        mover.join(PAUSE_S)
        copy.copy(dthreading.Lock())

    barrier = dthreading.Barrier(1, action)
    party = background(barrier.wait)
    assert acts.wait(WAIT_S)
    mover = background(way, barrier)
    comes.set()
    assert party.result() == 0
    mover.result()


def test_simple_queue_keeps_order_of_put_during_migration(late_group, background):
    """While the first item is being serialized, a second is put and a getter arrives."""
    line, threads = dthreading.queue.SimpleQueue(), []

    class Slow:
        def __reduce__(self):
            threads.append(background(line.put, "second"))
            until(lambda: implementation_of(line).state.items)
            threads.append(background(line.get))
            threads[1].join(PAUSE_S)
            return str, ("first",)

    line.put(Slow())
    copy.copy(line)
    assert threads[1].result() == "first"
    threads[0].result()
    assert line.get() == "second"
