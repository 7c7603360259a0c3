# SPDX-License-Identifier: Apache-2.0
"""Private locks: native locks until they are shared, with mutual exclusion throughout migration to the group."""

import contextlib
import copy
import pickle
import random
import signal
import sys
import threading
import time
import weakref

import pytest

import dthreading
from dthreading._client.handles import private as handles_private
from dthreading._client.locks import private as locks_private
from tests.internals import implementation_of, is_local, share_now
from tests.tracing import calling_at, local_files, signalled_at

pytestmark = pytest.mark.usefixtures("_quiet_names")

MOVING = local_files("locks/private")
WAIT_S = 60


@pytest.fixture(params=[dthreading.Lock, dthreading.RLock], ids=lambda kind: kind.__name__)
def kind(request):
    return request.param


def is_free(lock, background):
    """Whether another thread could acquire it now."""
    if not background(lock.acquire, False).result():
        return False
    if not isinstance(lock, dthreading.RLock):
        lock.release()
    return True


def test_private_lock_sends_no_requests(kind, late_group, background):
    lock = kind()
    assert lock.acquire(timeout=1)
    assert background(lock.acquire, False).result() is False
    assert background(lock.acquire, True, 0.001).result() is False
    assert lock.locked()
    lock.release()
    with contextlib.ExitStack() as stack:  # looks up `__enter__` and `__exit__` on the class
        stack.enter_context(lock)
        assert lock.locked()
    assert not lock.locked()
    with pytest.raises(RuntimeError, match="release un"):
        lock.release()
    name = lock.name
    assert name in repr(lock)
    assert is_local(lock)
    assert not late_group.own.session
    other = copy.copy(lock)
    assert not is_local(lock)
    assert lock.name == other.name == name
    with lock:
        assert other.locked()
    assert not other.locked()


def test_reading_fence_shares_held_lock(kind, late_group):
    """Later fences are greater, and a free lock has none."""
    lock = kind()
    with lock:
        first = lock.fence
        assert first
        assert lock.locked()
    assert not lock.locked()
    assert lock.fence is None
    with lock:
        assert lock.fence > first


def test_dropped_lock_is_freed_without_gc(kind):
    """A local lock is in no reference cycle."""
    known = len(handles_private.local_objects)
    lock = kind()
    with lock:
        pass
    gone = weakref.ref(lock)
    assert len(handles_private.local_objects) == known + 1
    del lock
    assert gone() is None
    assert len(handles_private.local_objects) == known


def test_rlock_migrates_with_owner_and_depth(late_group, background):
    """One thread shares it while another holds it three levels deep."""
    lock = dthreading.RLock()
    deep, shared = threading.Event(), threading.Event()

    def owner():
        with lock, lock:
            lock.acquire()
            deep.set()
            shared.wait(WAIT_S)
            assert lock._is_owned()
            assert lock._recursion_count() == 3
            lock.release()
            with lock:
                assert not background(copied.acquire, False).result()
        return lock._is_owned()

    thread = background(owner)
    deep.wait(WAIT_S)
    copied = copy.copy(lock)
    assert not copied.acquire(blocking=False)
    shared.set()
    assert thread.result() is False
    assert copied.acquire(blocking=False)


def test_rlock_released_during_migration_leaves_no_hold_record(late_group, background, monkeypatch):
    """The shared lock was acquired for the holder and then released. A leftover record would let that thread in beside
    another holder.
    """
    lock, ask = dthreading.RLock(), dthreading.RLock._dthreading_proxy.call
    entered, leaving, left, moved = (threading.Event() for _ in range(4))

    def enter_twice():
        with lock:
            entered.set()
            assert leaving.wait(WAIT_S)
        left.set()
        assert moved.wait(WAIT_S)
        return lock.acquire(False)

    def late(self, operation, *arguments, **options):
        answer = ask(self, operation, *arguments, **options)
        if operation == "acquire_restore":
            leaving.set()
            assert left.wait(WAIT_S)
        return answer

    thread = background(enter_twice)
    assert entered.wait(WAIT_S)
    with monkeypatch.context() as patch:
        patch.setattr(dthreading.RLock._dthreading_proxy, "call", late)
        other = copy.copy(lock)
    with other:
        moved.set()
        assert thread.result() is False


def test_local_waiter_wakes_on_release_by_other_process(late_group, background, monkeypatch):
    """The lock is used as a signal, so its holder never releases it."""
    monkeypatch.setattr(locks_private, "POLL_S", 0.01)
    lock = dthreading.Lock()
    lock.acquire()
    waiting = [background(lock.acquire) for _ in range(3)]
    copied = copy.copy(lock)
    for left in (3, 2, 1):
        assert sum(thread.is_alive() for thread in waiting) == left
        copied.release()
        while sum(thread.is_alive() for thread in waiting) == left:
            time.sleep(0.001)


def test_migration_completes_under_constant_contention(kind, late_group, background, monkeypatch):
    lock, attempts = kind(), []
    local = implementation_of(lock)
    monkeypatch.setattr(locks_private, "close_free", lambda _: False)
    monkeypatch.setattr(locks_private, "_close_held", lambda _: attempts.append(1))
    copied = copy.copy(lock)
    assert attempts
    assert background(local.lock.acquire, False).result()
    assert is_free(copied, background)


def everywhere(probability, pauses=(0, 0, 1e-5, 1e-4)):
    """A tracer that sometimes lets other threads run between two lines of the move."""

    def trace(frame, event, _):
        if frame.f_code.co_filename not in MOVING:
            return None
        if event == "line" and random.random() < probability:
            time.sleep(random.choice(pauses))
        return trace

    return trace


@pytest.mark.usefixtures("late_group", "_frequent_thread_switches")
@pytest.mark.parametrize("held", [False, True])
def test_mutual_exclusion_during_migration(kind, held, background):
    """Threads use the lock, while one of them shares it at a random moment and continues with the copy."""
    for _ in range(60):
        lock, inside, entries = kind(), [], []

        def critical(inside=inside, entries=entries):
            inside.append(1)
            assert len(inside) == 1, "two threads hold the lock"
            if random.random() < 0.3:
                time.sleep(random.choice((0, 1e-5, 1e-4)))
            entries.append(inside.pop())

        def user(lock=lock, critical=critical):
            sys.settrace(everywhere(0.02))
            for _ in range(8):
                with lock:
                    critical()

        def sharer(lock=lock, critical=critical):
            time.sleep(random.uniform(0, 1e-3))
            sys.settrace(everywhere(0.1))
            with lock if held else contextlib.nullcontext():
                copied = copy.copy(lock)
            for _ in range(8):
                with copied:
                    critical()

        for thread in [background(user), background(user), background(sharer), background(user)]:
            thread.result()
        assert len(entries) == 32
        assert not lock.locked()


def test_migration_at_any_line_of_exit_releases_shared_lock(kind, late_group, background, monkeypatch):
    """The lock moves while its holder is at any line of a release that began locally."""
    step, places = 0, ["somewhere"]
    while places:
        step, places = step + 1, []
        lock, moving, leaving, shared = kind(), threading.Event(), threading.Event(), threading.Event()

        def make_counterpart(lock, make=type(implementation_of(lock)).make_counterpart, moving=moving, leaving=leaving):
            moving.set()
            leaving.wait(WAIT_S)
            return make(lock)

        def stop(place, places=places, leaving=leaving, shared=shared):
            places.append(place)
            leaving.set()
            shared.wait(WAIT_S)

        def owner(lock=lock, moving=moving, leaving=leaving, stop=stop, step=step):
            lock.acquire()
            moving.wait(WAIT_S)
            with calling_at(
                step, stop, {each.__file__ for each in (locks_private, locks_private, locks_private, locks_private)}
            ):
                lock.release()
            leaving.set()

        monkeypatch.setattr(type(implementation_of(lock)), "make_counterpart", make_counterpart)
        thread = background(owner)
        while not lock.locked():
            time.sleep(0)
        copied = copy.copy(lock)
        shared.set()
        thread.result()
        monkeypatch.undo()
        assert is_free(copied, background), places
    assert step > 2


@pytest.mark.parametrize("held", ["free", "by this thread", "by another"])
def test_migration_interrupted_at_any_line_keeps_lock_consistent(kind, held, late_group, background):
    """Whether or not the lock has moved, its holder still holds it and can release it. Then it is free, locally and in
    the group.
    """
    step, place = 0, "somewhere"
    while place:
        step += 1
        lock, go, came = kind(), threading.Event(), threading.Event()

        def holder(lock=lock, go=go, came=came):
            with lock:
                came.set()
                go.wait(WAIT_S)

        thread = background(holder) if held == "by another" else None
        if thread is not None:
            came.wait(WAIT_S)
        with lock if held == "by this thread" else contextlib.nullcontext():
            place = signalled_at(step, lambda lock=lock: share_now(lock), MOVING)
            assert lock.locked() == (held != "free"), place
            assert held == "free" or not background(lock.acquire, False).result(), place
        go.set()
        if thread is not None:
            thread.result()
        copied = pickle.loads(pickle.dumps(lock))
        assert not lock.locked(), place
        with copied:
            assert lock.locked(), place
        assert is_free(lock, background), place
    assert step > 10


@pytest.mark.parametrize("is_freed_locally", [False, True])
def test_interrupt_after_claiming_a_moved_hold_frees_the_lock(kind, is_freed_locally, late_group, monkeypatch):
    """A move sees the local acquire, and acquires in the group for this thread, which is then interrupted."""
    lock = kind()
    impl = implementation_of(lock)
    wait, release_closed = impl._wait, impl._release_closed

    def interrupted():
        monkeypatch.setattr(impl, "_release_closed", release_closed)
        if is_freed_locally:
            release_closed()
        raise KeyboardInterrupt

    def wait_and_move(*arguments):
        taken = wait(*arguments)
        pickle.dumps(lock)
        monkeypatch.setattr(impl, "_release_closed", interrupted)
        return taken

    monkeypatch.setattr(impl, "_wait", wait_and_move)
    with pytest.raises(KeyboardInterrupt):
        lock.acquire(timeout=WAIT_S)
    assert not is_local(lock)
    assert not lock.locked()


def test_interrupted_acquire_of_a_lock_that_a_fork_has_closed_leaves_the_hold_of_another(
    kind, late_group, background, monkeypatch
):
    lock = kind()
    with lock:
        impl = implementation_of(lock)
    assert impl.before_fork("seed")
    release_closed = impl._release_closed

    def interrupted():
        monkeypatch.setattr(impl, "_release_closed", release_closed)
        release_closed()
        assert background(lock.acquire).result()
        raise KeyboardInterrupt

    monkeypatch.setattr(impl, "_release_closed", interrupted)
    with pytest.raises(KeyboardInterrupt):
        lock.acquire()
    assert lock.locked()


def test_rlock_that_closes_during_a_conditions_wait_is_taken_back_after_the_deadline(late_group):
    lock = dthreading.RLock()
    acquire_restore = implementation_of(lock).acquire_restore  # a wait that has begun its end on the local lock
    lock.acquire()
    state = lock._release_save()
    pickle.dumps(lock)
    with dthreading.deadline(0):
        acquire_restore(state)
    lock.release()


def test_raising_signal_handler_never_leaves_lock_held(kind):
    """While the lock is local, entering and leaving are each atomic with respect to signals."""

    class Interrupt(Exception):
        pass

    def raise_interrupt(*_):
        raise Interrupt

    lock, interrupts = kind(), 0
    before = signal.signal(signal.SIGALRM, raise_interrupt)
    try:
        while interrupts < 1500:
            try:
                signal.setitimer(signal.ITIMER_REAL, random.uniform(1e-5, 2e-4))
                while True:
                    with lock:
                        pass
            except Interrupt:
                interrupts += 1
                assert not lock.locked()
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
