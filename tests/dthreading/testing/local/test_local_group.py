# SPDX-License-Identifier: Apache-2.0
"""The in-process group: finalizers and interrupts during calls, and several clients in one process."""

from __future__ import annotations

import gc
import threading
from typing import Any

import pytest

import dthreading
import dthreading.queue
from dthreading._client.session.calls import ACQUIRE, READ
from dthreading.errors import GroupUnreachable
from dthreading.testing import local
from dthreading.testing.local import clients, local_group, service
from tests.call_helpers import target
from tests.tracing import signalled_at

WAIT_S = 30


@pytest.fixture(autouse=True)
def _quiet_names(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DTHREADING_NAMING", "auto")


def test_call_from_finalizer_in_group_thread_never_blocks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The collector runs it wherever it comes; nobody but that very thread could answer it."""
    outcomes: list[Any] = []
    with local.group() as group:
        items, lock = dthreading.queue.SimpleQueue(name="items"), dthreading.Lock(name="lock")
        applied = group.machine.apply

        def apply(entry: Any) -> Any:
            monkeypatch.setattr(group.machine, "apply", applied)
            assert threading.current_thread().name == "dthreading-local"
            items.put("late")
            try:
                outcomes.append(lock.acquire())
            except GroupUnreachable as error:
                outcomes.append(error)
            return applied(entry)

        lock.locked()
        monkeypatch.setattr(group.machine, "apply", apply)
        caller = threading.Thread(target=lambda: outcomes.append(lock.locked()), daemon=True)
        caller.start()
        caller.join(WAIT_S)
        assert not caller.is_alive(), "the group waits for itself"
        assert "in the thread of the local group" in str(outcomes[0])
        assert outcomes[1:] == [False]
        assert items.get(timeout=WAIT_S) == "late"
        assert not group.faults


def test_finalizers_and_proxy_collection_are_safe_at_any_time() -> None:
    class Cycle:
        def __init__(self) -> None:
            self.itself = self
            self.event = dthreading.Event()
            self.event.set()

        def __del__(self) -> None:
            items.put("ended")

    def storm() -> None:
        threshold = gc.get_threshold()
        gc.set_threshold(1)
        try:
            for _ in range(300):
                Cycle()
                items.put("made")
        finally:
            gc.set_threshold(*threshold)
        group.catch_up()  # `collect` does nothing while the group's thread is collecting
        gc.collect()

    with local.group() as group:
        items = dthreading.queue.SimpleQueue(name="items")
        stormy = threading.Thread(target=storm, daemon=True)
        stormy.start()
        stormy.join(WAIT_S)
        assert not stormy.is_alive(), "a call waits for a call that it has interrupted"
        said = [items.get(timeout=WAIT_S) for _ in range(600)]
        assert said.count("made") == said.count("ended") == 300
        assert not group.faults


@pytest.mark.parametrize("kind", ["Lock", "RLock"])
def test_interrupt_during_acquire_leaves_nothing_held(kind: str) -> None:
    """Ctrl-C in a user's test, too: what was said and not waited for would be granted to nobody."""
    with local.group():
        lock = getattr(dthreading, kind)(name="struck")
        assert not lock.locked()
        step, place = 1, "first"
        while place:
            place = signalled_at(step, lock.acquire, {module.__file__ for module in (clients, local_group, service)})
            assert not place or not lock.locked(), place
            step += 1
        assert step > 4


@pytest.mark.parametrize("kind", [dthreading.Lock, dthreading.RLock])
def test_fence_is_none_for_client_that_does_not_hold_lock(kind: type) -> None:
    with local.group() as group:
        lock = kind(name="orders")
        with group.client("holder") as holder:
            lock.acquire()
            fence = lock.fence
        with group.client("another"):
            assert lock.fence is None
        with holder:
            assert lock.fence == fence


def test_client_can_release_what_another_client_acquired() -> None:
    """It knows nothing of the other one's hold or permit, so it has lost none."""
    with local.group() as group:
        lock, permits = dthreading.Lock(name="signal"), dthreading.BoundedSemaphore(1, name="permits")
        with group.client("taker") as taker:
            lock.acquire()
            permits.acquire()
        with group.client("another"):
            lock.release()
            assert not lock.locked()
            group.lose(taker)
            with pytest.raises(ValueError, match="too many times"):
                permits.release()
        with taker, pytest.raises(dthreading.LockLost):
            permits.release()


def test_waiting_and_later_calls_raise_when_group_is_stopped() -> None:
    with local.group() as group:
        client, lock = group.client("waiter"), target()
        group.own.call(lock, "acquire", (True, 1), ACQUIRE)
        waiting = client.begin(lock, "acquire", (True, 2), ACQUIRE)
        assert client.is_parked(waiting)
    with pytest.raises(GroupUnreachable):
        client.end(waiting)
    with pytest.raises(GroupUnreachable, match="stopped"):
        client.call(lock, "locked", (), READ)


def test_call_does_not_overtake_first_call_or_undo_of_another_client() -> None:
    with local.group() as group:
        lock = target()
        for _ in range(50):
            client = group.client("taker")
            call = client.begin(lock, "acquire", (True, 1), ACQUIRE)
            assert group.own.call(lock, "locked", (), READ).value
            client.leave(call)
            assert not group.own.call(lock, "locked", (), READ).value
