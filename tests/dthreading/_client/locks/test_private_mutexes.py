# SPDX-License-Identifier: Apache-2.0
"""No interrupt leaves the mutex of a private object held, also in traced code.

These mutexes are reentrant, so the interrupted thread would not notice. Every other thread would wait for ever.
"""

import itertools
import time
from queue import Empty

import pytest

import dthreading
import dthreading.queue
from dthreading._client.process.interpreter import NOBODY, holder_of
from tests.internals import implementation_of
from tests.system.situations.interrupts import Interrupt

pytestmark = pytest.mark.usefixtures("_quiet_names")


def waiting_at_condition():
    condition = dthreading.Condition()
    condition.acquire()
    return implementation_of(condition)._conditions.mutex, lambda _: condition.wait(0)


def notifying_without_the_lock():
    condition = dthreading.Condition()

    def notify(_):
        with pytest.raises(RuntimeError):
            condition.notify()

    return implementation_of(condition)._conditions.mutex, notify


def getting_an_item():
    jobs = dthreading.queue.SimpleQueue()
    jobs.put(1)
    return implementation_of(jobs).state.mutex, lambda _: jobs.get()


def getting_no_item():
    jobs = dthreading.queue.SimpleQueue()

    def get(_):
        with pytest.raises(Empty):
            jobs.get_nowait()

    return implementation_of(jobs).state.mutex, get


def beginning_to_move_a_barrier():
    barrier = dthreading.Barrier(2)

    def begin(_):
        with implementation_of(barrier).busy():
            time.sleep(0)

    return implementation_of(barrier).monitor.lock, begin


@pytest.mark.parametrize(
    "prepare",
    [waiting_at_condition, notifying_without_the_lock, getting_an_item, getting_no_item, beginning_to_move_a_barrier],
)
def test_interrupted_call_releases_the_mutex(prepare):
    for step in itertools.count(1):
        (mutex, use), interrupt = prepare(), Interrupt(KeyboardInterrupt, step, set())
        interrupt.call(use, None)
        assert holder_of(mutex) is NOBODY, str(interrupt)
        if interrupt.left > 0:
            break
    assert step > 3
