# SPDX-License-Identifier: Apache-2.0
"""The public API of ReadWriteLock: private, shared, and during migration to the group."""

import copy
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from itertools import count

import pytest

import dthreading
from dthreading._client.locks import private as local_read_write_lock
from dthreading._client.locks import shared as locks_shared
from dthreading._client.locks import with_statement
from dthreading.errors import LockLost
from tests.dthreading.conftest import WAIT_S
from tests.internals import implementation_of, is_local, replicated_object, status_of
from tests.tracing import signalled_at

pytestmark = pytest.mark.usefixtures("_quiet_names", "late_group")

SIDES = pytest.mark.parametrize("side", ["reader", "writer"])


@pytest.fixture(params=["private", "named"])
def lock(request, late_group):
    return dthreading.ReadWriteLock(name="catalogue" if request.param == "named" else None)


@pytest.fixture
def thread():
    """Makes threads that run the functions they are given: `thread()(function)` is a future."""
    with ExitStack() as stack:
        yield lambda: stack.enter_context(ThreadPoolExecutor(1)).submit


@pytest.fixture
def until_in_line(late_group):
    def in_line(lock):
        if is_local(lock):
            return len(implementation_of(lock).wait_queue)
        found = replicated_object(late_group, lock)
        return 0 if found is None else len(found.waiting)

    def until(lock, waiters):
        for _ in range(WAIT_S * 1000):
            if in_line(lock) == waiters:
                return
            threading.Event().wait(0.001)
        raise AssertionError(f"{in_line(lock)} wait, not {waiters}")

    return until


@pytest.mark.parametrize("held", ["reader", "writer"])
@SIDES
def test_only_readers_hold_concurrently(lock, background, held, side):
    with getattr(lock, held):
        assert (lock.reader.locked(), lock.writer.locked()) == (held == "reader", held == "writer")
        for options in {"blocking": False}, {"timeout": 0.01}:
            assert background(partial(getattr(lock, side).acquire, **options)).result() is (held == side == "reader")


def test_grants_are_fifo(lock, thread, until_in_line):
    """A waiting writer keeps later readers out; those behind it enter together, and before the next writer."""
    sides = lock.writer, lock.reader, lock.reader, lock.writer
    threads, granted = [thread() for _ in sides], []
    with lock.reader:
        for run, side in zip(threads, sides, strict=True):
            granted.append(run(side.acquire))
            until_in_line(lock, len(granted))
    for turn, left in ([0], 3), ([1, 2], 1), ([3], 0):
        assert all(granted[one].result(WAIT_S) for one in turn)
        until_in_line(lock, left)
        for one in turn:
            threads[one](sides[one].release).result(WAIT_S)


def test_readers_proceed_when_waiting_writer_gives_up(lock, thread, background, until_in_line, interruptible):
    def read_behind_it():
        until_in_line(lock, 1)
        reader = background(lock.reader.acquire)
        until_in_line(lock, 2)
        interruptible()
        return reader.result()

    thread()(lock.reader.acquire).result()  # it lives on, so no other thread gets its ident and its hold
    with pytest.raises(KeyboardInterrupt):  # noqa: PT012 - it may come before the thread's start has returned
        behind = background(read_behind_it)
        lock.writer.acquire()
    assert behind.result()


@SIDES
def test_reentrant_acquire_with_waiting_writer(lock, thread, until_in_line, side):
    own, other = getattr(lock, side), thread()
    with own:
        writer = other(lock.writer.acquire)
        until_in_line(lock, 1)
        with own, lock.reader:
            pass
        until_in_line(lock, 1)
    assert writer.result(WAIT_S)


def test_downgrade_admits_no_other_writer(lock, thread, until_in_line):
    lock.writer.acquire()
    reader = thread()
    reading = reader(lock.reader.acquire)
    until_in_line(lock, 1)
    writing = thread()(lock.writer.acquire)
    until_in_line(lock, 2)
    lock.reader.acquire()
    lock.writer.release()
    assert reading.result(WAIT_S)
    reader(lock.reader.release).result(WAIT_S)
    until_in_line(lock, 1)
    lock.reader.release()
    assert writing.result(WAIT_S)


def test_upgrade_from_reader_raises(lock):
    with lock.reader, pytest.raises(RuntimeError, match="release the reader first"):
        lock.writer.acquire(timeout=WAIT_S)
    assert lock.writer.acquire(blocking=False)


@SIDES
def test_release_from_other_thread_raises(lock, background, side):
    with getattr(lock, side), pytest.raises(RuntimeError, match="cannot release un-acquired lock"):
        background(getattr(lock, side).release).result()
    with lock.writer, pytest.raises(RuntimeError, match="cannot release un-acquired lock"):
        lock.reader.release()


def test_invalid_arguments_raise_like_lock(lock):
    with pytest.raises(ValueError, match="non-blocking"):
        lock.reader.acquire(blocking=False, timeout=1)
    with pytest.raises(TypeError, match=r"write ReadWriteLock\(name='x'\)"):
        dthreading.ReadWriteLock("x")
    assert repr(lock).endswith("readers=0 writers=0>")


def test_fences_increase_and_nested_read_uses_writer_fence(lock):
    with lock.reader:
        first = lock.reader.fence
        assert lock.writer.fence is None
    with lock.writer, lock.writer, lock.reader:
        assert lock.reader.fence == lock.writer.fence > first
    assert lock.reader.fence is None


@SIDES
def test_every_use_of_lost_hold_raises_lock_lost(late_group, side):
    lock = dthreading.ReadWriteLock(name="catalogue")
    own = getattr(lock, side)
    own.acquire()
    own.acquire()
    late_group.lose(late_group.own)
    for use in lambda: own.fence, lock.reader.acquire, own.release, own.release:
        with pytest.raises(LockLost):
            use()
    assert lock.writer.acquire(blocking=False)


def test_module_global_gets_automatic_name(monkeypatch):
    monkeypatch.setattr("dthreading._client.naming.names._taken", set())
    names = {"dthreading": dthreading, "__name__": "shop"}
    exec("prices = dthreading.ReadWriteLock()", names)
    assert names["prices"].name == "shop.prices"
    assert not is_local(names["prices"])


def test_private_lock_needs_no_group(late_group):
    lock = dthreading.ReadWriteLock()
    with lock.writer, lock.reader:
        assert not late_group.machine.registry.objects


@pytest.mark.parametrize("sides", [("reader", "reader"), ("writer", "reader", "writer")])
def test_migration_keeps_holders_and_waiters(thread, until_in_line, sides):
    lock, holder = dthreading.ReadWriteLock(), thread()
    for side in sides:
        holder(getattr(lock, side).acquire).result(WAIT_S)
    writing = thread()(lock.writer.acquire)
    until_in_line(lock, 1)
    counterpart = pickle.loads(pickle.dumps(lock.reader))
    assert counterpart.locked()
    for side in sides:
        until_in_line(lock, 1)
        holder(getattr(lock, side).release).result(WAIT_S)
    assert writing.result(WAIT_S)
    assert not counterpart.acquire(blocking=False)


@pytest.mark.usefixtures("_frequent_thread_switches")
def test_writer_is_exclusive_during_migration(background):
    def use(lock, inside, side):
        for _ in range(20):
            with getattr(lock, side):
                inside.append(side)
                assert "writer" not in (seen := list(inside)) or len(seen) == 1
                inside.remove(side)

    for _ in range(10):
        lock, inside = dthreading.ReadWriteLock(), []
        users = [background(use, lock, inside, side) for side in ("reader", "reader", "writer", "writer")]
        copy.copy(lock)
        for user in users:
            user.result()
        assert status_of(lock) == (0, 0)


@pytest.mark.slow
@SIDES
@pytest.mark.parametrize("depth", [0, 1])
def test_with_interrupted_at_any_line_releases_one_level(lock, background, side, depth):
    """The interrupt comes on entry or on exit, and an outer level stays held."""
    files = {module.__file__ for module in (with_statement, locks_shared, local_read_write_lock)}
    own = getattr(lock, side)

    def is_free():
        with ExitStack() as stack:
            return lock.writer.acquire(blocking=False) and bool(stack.push(lock.writer))

    for _ in range(depth):
        own.acquire()
    for step in count(1):
        entered = []
        place = signalled_at(step, lambda entered=entered: entered.append(own.__enter__()), files)
        if entered:
            own.release()
        own.acquire()
        # No signal is handled in its first line.
        place += signalled_at(step + 1, partial(own.__exit__, None, None, None), files)
        assert len(implementation_of(lock).held_levels()) == depth, place
        assert background(is_free).result() == (not depth), place
        if not place:
            break
    assert step > 20


@SIDES
def test_block_that_ends_in_another_thread_says_so_and_logs_no_interrupt(lock, side, thread, caplog):
    def rows():
        with getattr(lock, side):
            yield

    reading = rows()
    next(reading)
    with pytest.raises(RuntimeError, match=r"^cannot release un-acquired lock$"):
        thread()(next, reading).result(WAIT_S)
    assert "only the thread that has acquired it can release it" in caplog.text
    assert "after an interrupt" not in caplog.text
    getattr(lock, side).release()
