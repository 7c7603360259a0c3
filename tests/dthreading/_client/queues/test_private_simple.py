# SPDX-License-Identifier: Apache-2.0
"""A private SimpleQueue: puts from finalizers and signal handlers, and its move to the group."""

import copy
import linecache
import random
import signal
import sys
import time

import pytest

import dthreading.queue
from dthreading._client.queues import private as local_simple_queue
from tests.dthreading._client.handles.moves import emptied
from tests.internals import implementation_of
from tests.tracing import calling_at, local_files, signalled_at

pytestmark = pytest.mark.usefixtures("_quiet_names")


WAIT_S = 60


@pytest.mark.parametrize("operation", ["put", "get", "move"])
def test_simple_queue_reentrant_put_at_any_line(operation, late_group):
    """By a finalizer or signal handler: all items come out, once each."""
    files = local_files("queues/private")
    step, places = 0, ["somewhere"]
    while places:
        step, places = step + 1, []
        line = dthreading.queue.SimpleQueue()
        line.put(1)
        expected = [1]

        def come_in_between(place, places=places, line=line, expected=expected):
            places.append(place)
            file, _, number = place.rpartition(":")
            # No finalizer or signal handler can run between the last check of the queue and the end of the move.
            if "self.moved =" not in linecache.getline(file, int(number)):
                line.put("nested")
                expected.append("nested")

        with calling_at(step, come_in_between, files):
            if operation == "put":
                line.put(2)
                expected.append(2)
            elif operation == "get":
                expected.remove(line.get())
            else:
                copy.copy(line)
        assert sorted(emptied(line), key=str) == sorted(expected, key=str), places
    assert step > 3


def test_simple_queue_put_from_signal_handler_wakes_get():
    line = dthreading.queue.SimpleQueue()
    before = signal.signal(signal.SIGALRM, lambda *_: line.put("at last"))
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.01)
        assert line.get(timeout=WAIT_S) == "at last"
    finally:
        signal.signal(signal.SIGALRM, before)


def test_simple_queue_delivers_each_item_once_across_migration(late_group, background):
    before = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    each = 30
    for _ in range(30):
        line, got = dthreading.queue.SimpleQueue(), []

        def put(name, line=line):
            for number in range(each):
                line.put((name, number))

        def get(line=line, got=got):
            while (item := line.get(timeout=WAIT_S)) is not None:
                got.append(item)

        threads = [background(get), background(get), background(put, "a"), background(put, "b")]
        time.sleep(random.uniform(0, 1e-3))
        copied = copy.copy(line)
        threads.append(background(put, "c", copied))
        for thread in threads[2:]:
            thread.result()
        for _ in range(2):
            copied.put(None)
        for thread in threads:
            thread.result()
        assert sorted(got) == [(name, number) for name in "abc" for number in range(each)]
    sys.setswitchinterval(before)


def test_simple_queue_interrupted_get_leaves_item_to_others(background):
    """The interrupted getter may have been the one that was woken for the item."""
    step, place = 0, "somewhere"
    while place:
        step += 1
        line, outcome = dthreading.queue.SimpleQueue(), []

        def get(line=line, outcome=outcome, step=step):
            outcome.append(signalled_at(step, lambda: outcome.append(line.get()), {local_simple_queue.__file__}))

        first = background(get)
        while not implementation_of(line).state.waiting and not outcome:
            time.sleep(0)
        second = background(line.get)
        line.put(1)
        while first.is_alive() and second.is_alive():
            time.sleep(0)
        if not second.is_alive():  # it had not slept yet, and may have taken the item for which the first was woken
            line.put(2)
        first.result()
        if not line.qsize():
            line.put(2)
        assert second.result() in {1, 2}, outcome
        place = outcome[-1]
    assert step > 10


def test_error_about_arguments_names_the_public_class():
    with pytest.raises(TypeError, match=r"^SimpleQueue\.put\(\) got an unexpected keyword argument 'delay'"):
        dthreading.queue.SimpleQueue().put(1, delay=1)
