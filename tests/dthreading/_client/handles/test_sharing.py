# SPDX-License-Identifier: Apache-2.0
"""The rules for migrating private objects to the group, each tested by the failure that it prevents."""

import copy
import types

import pytest

import dthreading
import dthreading.queue
from tests.internals import is_local
from tests.tracing import calling_at, local_files

pytestmark = pytest.mark.usefixtures("_quiet_names")

MOVING = local_files("locks/private", "locks/public")


@pytest.fixture(params=[dthreading.Lock, dthreading.RLock], ids=lambda kind: kind.__name__)
def kind(request):
    return request.param


def check_free(lock, background, place):
    """Checks that another thread can acquire and release it, and that it is free afterwards."""

    def use():
        assert lock.acquire(blocking=False), place
        lock.release()

    background(use).result()
    assert not lock.locked(), place


def test_migration_at_any_line_of_acquire_keeps_mutual_exclusion(kind, late_group, background):
    """A signal handler, for example, may move the lock at any line of its first or a later acquire."""
    for used in (False, True):
        step, places = 0, ["somewhere"]
        while places:
            step, places, copies = step + 1, [], []
            lock = kind()
            if used:
                with lock:
                    pass

            def move(place, places=places, copies=copies, lock=lock):
                places.append(place)
                copies.append(copy.copy(lock))

            with calling_at(step, move, MOVING):
                lock.acquire()
            for copied in copies:
                assert not background(copied.acquire, False).result(), places
            lock.release()
            check_free(lock, background, places)
        assert step > 3


def test_release_at_any_line_of_migration_frees_lock(kind, late_group, background):
    """A signal handler interrupts the move, and releases the lock that its thread holds."""
    step, places = 0, ["somewhere"]
    while places:
        step, places = step + 1, []
        lock = kind()
        lock.acquire()

        def leave(place, places=places, lock=lock):
            places.append(place)
            lock.release()

        with calling_at(step, leave, MOVING):
            copied = copy.copy(lock)
        if not places:
            lock.release()
        check_free(copied, background, places)
        check_free(lock, background, places)
    assert step > 20


def test_unpicklable_queue_sends_no_items(late_group, monkeypatch):
    """The items before the unpicklable one are not sent either."""
    line, commands, submit = dthreading.queue.Queue(), [], late_group.submit
    line.put("first")
    line.put(lambda: "second")
    monkeypatch.setattr(late_group, "submit", lambda command, **how: commands.append(command) or submit(command, **how))
    with pytest.raises(TypeError, match="a function cannot be put"):
        copy.copy(line)
    assert commands
    assert not any(b"first" in command for command in commands)


def test_named_and_redelivering_objects_start_shared(late_group):
    """A redelivering queue needs the group, which notices that a consumer has died."""
    module = types.ModuleType("shop.orders")
    exec("import dthreading\nopen_now = dthreading.Event()\nturn = dthreading.Lock()", vars(module))
    assert module.turn.name == "shop.orders.turn"
    for shared in (
        dthreading.Lock(name="orders"),
        dthreading.Semaphore(name="places"),
        dthreading.queue.Queue(redeliver=True),
        module.open_now,
        module.turn,
    ):
        assert not is_local(shared)
