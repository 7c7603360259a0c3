# SPDX-License-Identifier: Apache-2.0
"""What private objects rely on in CPython. `make compat` runs this on every interpreter."""

import _thread
import contextlib
import inspect
import itertools
import operator
import os
import signal
import sys
import time

import pytest

from dthreading._client.process.interpreter import (
    CO_OPTIMIZED,
    NOBODY,
    Decisions,
    Exit,
    Forwarded,
    InternalLock,
    Locked,
    exhaust,
    holder_of,
    run_uninterrupted,
    wait_for_exits,
)
from tests.system.situations.interrupts import Interrupt

pytestmark = pytest.mark.usefixtures("_quiet_names")


def test_rlock_owner_is_visible_to_other_threads(background):
    lock = _thread.RLock()
    assert holder_of(lock) is NOBODY
    with lock, lock:
        assert background(holder_of, lock).result() == (_thread.get_ident(), 2)
    assert holder_of(lock) is NOBODY


def test_exit_is_retargetable_and_runs_no_python_frame():
    lock, leave, frames = _thread.allocate_lock(), Exit(), []
    leave.__call__ = lock.__exit__
    lock.acquire()
    before = sys.getprofile()
    sys.setprofile(lambda frame, event, _: event == "call" and frames.append(frame))
    leave(None, None, None)
    sys.setprofile(before)
    assert not frames
    assert not lock.locked()
    leave.__call__ = max
    assert leave(1, 2) == 2


@pytest.mark.usefixtures("_frequent_thread_switches")
def test_retargeted_exit_never_calls_old_target_after_wait(background):
    leave, stop = Exit(), []
    leave.__call__ = id

    def call():
        while not stop:
            leave(None)
            time.sleep(0)

    threads = [background(call) for _ in range(2)]
    try:
        for _ in range(300):
            calls = []
            leave.__call__ = calls.append
            while not calls:
                time.sleep(0)
            leave.__call__ = id
            wait_for_exits()
            count = len(calls)
            time.sleep(0)
            assert len(calls) == count
    finally:
        stop.append(True)
    for thread in threads:
        thread.result()


@pytest.fixture
def interrupt():
    """Returns a C function after which a KeyboardInterrupt is due."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield _thread.interrupt_main
    signal.signal(signal.SIGINT, before)


def test_run_uninterrupted_defers_interrupt(interrupt):
    results = []
    with pytest.raises(KeyboardInterrupt):
        run_uninterrupted((interrupt, int), results)
    assert results == [None, 0]


def test_exhaust_defers_interrupt(interrupt):
    left = [1]
    with pytest.raises(KeyboardInterrupt):
        exhaust(map(operator.call, (interrupt, left.clear)))
    assert not left


@pytest.mark.parametrize("wrap", [lambda lock: lock, Locked], ids=["InternalLock", "Locked"])
def test_interrupted_block_releases_internal_lock(wrap):
    def hold(lock):
        with wrap(lock):
            time.sleep(0)

    for step in itertools.count(1):
        lock, interrupt = InternalLock(), Interrupt(KeyboardInterrupt, step, set())
        interrupt.call(hold, lock)
        assert holder_of(lock) is NOBODY, str(interrupt)
        if interrupt.left > 0:
            break
    assert step > 2


def test_environ_data_has_bytes_keys(monkeypatch):
    monkeypatch.setenv("DTHREADING_NAMING", "auto")
    assert b"DTHREADING_NAMING" in os.environ._data


def test_for_loop_binds_variable_before_interrupt(interrupt):
    def take():
        nonlocal taken
        for taken in map(operator.call, [interrupt]):
            break
        time.sleep(0)

    taken = False
    with pytest.raises(KeyboardInterrupt):
        take()
    assert taken is None


def test_forwarded_exit_runs_before_interrupt(interrupt):
    class Guarded:
        __exit__ = Forwarded(operator.attrgetter("lock.__exit__"))
        lock = _thread.allocate_lock()

        def __enter__(self):
            self.lock.acquire()

    def leave():
        with guarded:
            (_,) = map(operator.call, [interrupt])
        time.sleep(0)

    guarded = Guarded()
    with pytest.raises(KeyboardInterrupt):
        leave()
    assert not guarded.lock.locked()
    with contextlib.ExitStack() as stack:
        stack.enter_context(guarded)
    assert not guarded.lock.locked()


@pytest.mark.usefixtures("_frequent_thread_switches")
def test_decide_gives_all_threads_same_value(background):
    values = [Decisions() for _ in range(5000)]
    threads = [background(lambda own: [value.decide("whose", own) for value in values], number) for number in range(3)]
    first, *others = [thread.result() for thread in threads]
    assert others == [first, first]


@pytest.mark.usefixtures("_frequent_thread_switches")
def test_concurrent_list_extend_adds_each_item_once(background):
    pairs = [([], iter(list(range(20)))) for _ in range(5000)]
    for thread in [background(lambda: [into.extend(items) for into, items in pairs]) for _ in range(3)]:
        thread.result()
    assert all(into == list(range(20)) for into, _ in pairs)


def test_co_optimized_matches_inspect():
    assert CO_OPTIMIZED == inspect.CO_OPTIMIZED


def test_rlock_has_private_methods_used_by_threading(background):
    lock = _thread.RLock()
    lock.acquire()
    lock.acquire()
    assert lock._is_owned()
    assert not background(lock._is_owned).result()
    assert lock._release_save() == (2, _thread.get_ident())
    assert background(lock.acquire, False).result()
    lock._at_fork_reinit()
    assert holder_of(lock) is NOBODY
