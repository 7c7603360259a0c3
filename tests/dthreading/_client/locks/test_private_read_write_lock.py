# SPDX-License-Identifier: Apache-2.0
"""A private ReadWriteLock that a signal handler uses in the middle of one of the lock's own calls."""

import copy
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest

import dthreading
from tests.dthreading.conftest import WAIT_S
from tests.internals import implementation_of

pytestmark = pytest.mark.usefixtures("_quiet_names", "late_group")


def run_interrupted(step, function, handler):
    """Runs `function` in a thread, and `handler` at that step of it: where Python would run a signal handler, on entry
    to a function or after a call of C code. Returns whether there was such a step.
    """
    steps, outcome = count(1), []

    def profile(_frame, event, _argument):
        if event in {"call", "c_return"} and next(steps) == step:
            handler()

    def run():
        sys.setprofile(profile)
        try:
            function()
        finally:
            sys.setprofile(None)
        outcome.append(next(steps) > step)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join(WAIT_S)
    assert outcome, f"the call has hung or failed after a handler at step {step}"
    return outcome[0]


def use(side):
    with side:
        pass


@pytest.mark.parametrize(("outer", "inner"), [("reader", "reader"), ("writer", "reader"), ("writer", "writer")])
def test_handler_acquires_at_any_step_of_a_with_block(outer, inner):
    lock = dthreading.ReadWriteLock()
    for step in count(1):
        if not run_interrupted(step, lambda: use(getattr(lock, outer)), lambda: use(getattr(lock, inner))):
            break
        assert implementation_of(lock).is_new()
    assert step > 20


def test_acquire_wakes_if_the_holder_released_while_the_handler_waited():
    lock = dthreading.ReadWriteLock()
    monitor = implementation_of(lock).monitor
    with ThreadPoolExecutor(1) as holder:

        def wait_after_handler(*arguments, **named):
            del monitor.wait
            holder.submit(lock.writer.release)
            use(lock.writer)
            return monitor.wait(*arguments, **named)

        holder.submit(lock.writer.acquire).result()
        monitor.wait = wait_after_handler
        run_interrupted(0, lambda: use(lock.writer), None)
    assert implementation_of(lock).is_new()


def test_writer_is_not_granted_beside_a_reader_that_came_while_the_handler_waited():
    lock = dthreading.ReadWriteLock()
    local, is_turn = implementation_of(lock), implementation_of(lock)._is_turn
    with ThreadPoolExecutor(1) as reader:

        def is_turn_then_handler(*arguments):
            answer = is_turn(*arguments)
            del local._is_turn
            granted = reader.submit(lock.reader.acquire)
            local.levels[0] = ()  # a holder, so that the handler waits
            while not granted.done():
                assert not lock.writer.acquire(timeout=0.001)
            del local.levels[0]
            return answer

        local._is_turn = is_turn_then_handler
        assert not lock.writer.acquire(blocking=False)
        reader.submit(lock.reader.release).result()


def test_handler_shares_the_lock_in_the_middle_of_a_release():
    lock = dthreading.ReadWriteLock()
    lock.writer.acquire()
    local = implementation_of(lock)
    local.wait_queue[0] = True  # a waiter, so that the release notifies

    def handler():
        del local.monitor.notify_all
        copy.copy(lock)

    local.monitor.notify_all = handler
    lock.writer.release()
    assert not lock.writer.locked()
