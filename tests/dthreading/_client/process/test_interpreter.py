# SPDX-License-Identifier: Apache-2.0
"""What private objects rely on in CPython. `make compat` runs this on every interpreter."""

import _thread
import collections
import contextlib
import inspect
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
    exhaust,
    holder_of,
    run_uninterrupted,
    wait_for_exits,
)

pytestmark = pytest.mark.usefixtures("_quiet_names")


def test_an_rlock_tells_other_threads_who_has_it(background):
    lock = _thread.RLock()
    assert holder_of(lock) is NOBODY
    with lock, lock:
        assert background(holder_of, lock).result() == (_thread.get_ident(), 2)
    assert holder_of(lock) is NOBODY


def test_an_exit_runs_no_python_and_can_be_pointed_elsewhere():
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


@pytest.mark.usefixtures("_hasty")
def test_no_exit_goes_the_old_way_once_it_was_waited_for(background):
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
    """A function of C after which Ctrl-C is due."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield _thread.interrupt_main
    signal.signal(signal.SIGINT, before)


def test_no_interrupt_comes_between_steps_of_c(interrupt):
    results = []
    with pytest.raises(KeyboardInterrupt):
        run_uninterrupted((interrupt, int), results)
    assert results == [None, 0]


def test_no_interrupt_comes_before_an_iterator_is_exhausted(interrupt):
    left = [1]
    with pytest.raises(KeyboardInterrupt):
        exhaust(map(operator.call, (interrupt, left.clear)))
    assert not left


def test_the_environment_is_a_dictionary_of_bytes(monkeypatch):
    monkeypatch.setenv("DTHREADING_NAMING", "auto")
    assert b"DTHREADING_NAMING" in os.environ._data


def test_no_interrupt_comes_between_a_grant_and_the_variable_of_a_loop(interrupt):
    def take():
        nonlocal taken
        for taken in map(operator.call, [interrupt]):
            break
        time.sleep(0)

    taken = False
    with pytest.raises(KeyboardInterrupt):
        take()
    assert taken is None


def test_no_interrupt_comes_before_a_way_out(interrupt):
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


@pytest.mark.usefixtures("_hasty")
def test_all_threads_hear_of_one_decision(background):
    values = [Decisions() for _ in range(5000)]
    threads = [background(lambda own: [value.decide("whose", own) for value in values], number) for number in range(3)]
    first, *others = [thread.result() for thread in threads]
    assert others == [first, first]


@pytest.mark.usefixtures("_hasty")
def test_threads_that_extend_a_deque_from_one_iterator_add_each_item_once(background):
    pairs = [(collections.deque(), iter(list(range(20)))) for _ in range(5000)]
    for thread in [background(lambda: [into.extend(items) for into, items in pairs]) for _ in range(3)]:
        thread.result()
    assert all(list(into) == list(range(20)) for into, _ in pairs)


def test_no_interrupt_comes_while_a_dictionary_is_updated(interrupt):
    made = {}
    with pytest.raises(KeyboardInterrupt):
        made.update(enumerate(map(operator.call, (interrupt, int))))
    assert made == {0: None, 1: 0}


def test_the_flag_of_functions_is_the_interpreters():
    assert CO_OPTIMIZED == inspect.CO_OPTIMIZED


def test_an_rlock_has_what_threading_uses_of_it(background):
    lock = _thread.RLock()
    lock.acquire()
    lock.acquire()
    assert lock._is_owned()
    assert not background(lock._is_owned).result()
    assert lock._release_save() == (2, _thread.get_ident())
    assert background(lock.acquire, False).result()
    lock._at_fork_reinit()
    assert holder_of(lock) is NOBODY
