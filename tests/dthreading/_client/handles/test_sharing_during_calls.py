# SPDX-License-Identifier: Apache-2.0
"""A private object is shared by another thread at any line of a call: the call continues in the group."""

import ast
import copy
import sys
import time

import pytest

import dthreading
import dthreading.queue
from dthreading._client.process.interpreter import InternalLock, Locked
from tests.tracing import calling_at, local_files

pytestmark = pytest.mark.usefixtures("_quiet_names")

LOCAL_FILES = local_files()


def having(thing, method, *arguments):
    """Returns the object after these calls."""
    getattr(thing, method)(*arguments)
    return thing


LOCKS = "acquire:False acquire:True:1 locked __repr__ name fence"
HELD = "release acquire:False acquire:True:0.01 locked __repr__ fence"
OWNED = " _is_owned _recursion_count"
NOTIFYING = "release notify notify_all wait:0 wait:0.01 __repr__ _is_owned"
GETTING = "get get:False get:True:1 put:2 put:2:False qsize empty __repr__"
COUNTING = f"{GETTING} put:2:True:1 full maxsize unfinished_tasks is_shutdown task_done shutdown"
USES = {
    "Lock": (dthreading.Lock, f"acquire {LOCKS}"),
    "Lock, held": (lambda: having(dthreading.Lock(), "acquire"), HELD),
    "RLock": (dthreading.RLock, f"acquire {LOCKS} {OWNED}"),
    "RLock, held": (lambda: having(dthreading.RLock(), "acquire"), f"acquire {HELD} {OWNED}"),
    "Condition": (dthreading.Condition, "acquire __repr__ name locked _is_owned"),
    "Condition, held": (lambda: having(dthreading.Condition(), "acquire"), NOTIFYING),
    "Condition over a Lock": (lambda: having(dthreading.Condition(dthreading.Lock()), "acquire"), NOTIFYING),
    "Event": (dthreading.Event, "set is_set clear wait:0 wait:0.01 __repr__ name"),
    "Semaphore": (dthreading.Semaphore, "acquire release acquire:False acquire:True:1 _value __repr__"),
    "BoundedSemaphore": (lambda: having(dthreading.BoundedSemaphore(2), "acquire"), "acquire release _value __repr__"),
    "Barrier": (lambda: dthreading.Barrier(1), "wait abort reset parties n_waiting broken __repr__"),
    "Queue": (lambda: having(dthreading.queue.Queue(3), "put", 1), COUNTING),
    "LifoQueue": (lambda: having(dthreading.queue.LifoQueue(3), "put", 1), GETTING),
    "PriorityQueue": (lambda: having(dthreading.queue.PriorityQueue(3), "put", 1), GETTING),
    "SimpleQueue": (lambda: having(dthreading.queue.SimpleQueue(), "put", 1), GETTING),
}
CALLS = {f"{name}.{call}": (make, call) for name, (make, calls) in USES.items() for call in calls.split()}


def use(thing, call):
    """The result of the method, or the value of the attribute."""
    name, *arguments = call.split(":")
    value = getattr(thing, name)
    if callable(value):
        value = value(*map(ast.literal_eval, arguments))
    return value if isinstance(value, bool | int | None) and name != "fence" else type(value)


def state(thing):
    return thing.locked() if hasattr(thing, "locked") else repr(thing).rpartition(": ")[2]


def waits_for_us(thread):
    """Whether the other thread cannot share the object until our call continues."""
    frame = sys._current_frames().get(thread.ident)
    if frame is not None and frame.f_code in {InternalLock.__enter__.__code__, Locked.__enter__.__code__}:
        frame = frame.f_back
    if frame is not None and frame.f_code.co_name in {"try_to_share", "close"}:
        return True
    while frame is not None and frame.f_code.co_name not in {"_becomes_free", "_wait_until_free"}:
        frame = frame.f_back
    return frame is not None


@pytest.mark.parametrize(("make", "call"), CALLS.values(), ids=CALLS)
@pytest.mark.deep
def test_migration_at_any_line_of_call_keeps_result_and_state(make, call, late_group, background):
    """With the same result, and the same in it after that."""
    other = make()
    expected = use(other, call), state(other)
    step, places = 0, ["somewhere"]
    while places:
        step, places, threads = step + 1, [], []
        thing = make()

        def move(place, places=places, thing=thing, threads=threads):
            places.append(place)
            threads.append(background(copy.copy, thing))
            while threads[0].is_alive() and not waits_for_us(threads[0]):
                time.sleep(0)

        with calling_at(step, move, LOCAL_FILES):
            value = use(thing, call)
        for thread in threads:
            thread.result()
        assert (value, state(thing)) == expected, places
