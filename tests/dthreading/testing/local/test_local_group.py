# SPDX-License-Identifier: Apache-2.0
"""The in-process group stays usable when finalizers call it at any moment."""

import gc
import threading
import weakref
from typing import Any

import pytest

import dthreading
import dthreading.queue
from dthreading.errors import GroupUnreachable
from dthreading.testing import local

WAIT_S = 30


@pytest.fixture(autouse=True)
def _quiet_names(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DTHREADING_NAMING", "auto")


def test_call_from_finalizer_in_group_thread_never_blocks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The collector may run a finalizer in the only thread that could answer its call."""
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


def test_put_from_finalizer_in_group_thread_arrives_before_any_session() -> None:
    with local.group() as group:
        items = dthreading.queue.SimpleQueue(name="items")
        group.request(lambda: items.put("first"))
        group.catch_up()
        assert items.get_nowait() == "first"


def test_finalizers_and_proxy_collection_are_safe_at_any_time() -> None:
    alive: weakref.WeakSet[Cycle] = weakref.WeakSet()

    class Cycle:
        def __init__(self) -> None:
            self.itself = self
            self.event = dthreading.Event()
            self.event.set()
            alive.add(self)

        def __del__(self) -> None:
            items.put("ended")

    def make_garbage() -> None:
        threshold = gc.get_threshold()
        gc.set_threshold(1)
        try:
            for _ in range(300):
                Cycle()
                items.put("made")
        finally:
            gc.set_threshold(*threshold)
        while alive:  # `collect` does nothing while another thread is collecting
            gc.collect()

    with local.group() as group:
        items = dthreading.queue.SimpleQueue(name="items")
        thread = threading.Thread(target=make_garbage, daemon=True)
        thread.start()
        thread.join(WAIT_S)
        assert not thread.is_alive(), "a call waits for a call that it has interrupted"
        said = [items.get(timeout=WAIT_S) for _ in range(600)]
        assert said.count("made") == said.count("ended") == 300
        assert not group.faults


def test_losing_client_without_session_does_nothing() -> None:
    with local.group() as group:
        lock = dthreading.Lock(name="lock")
        lock.locked()
        group.lose(group.own)
        group.lose(group.own)
        group.lose(group.client("unused"))
        assert not lock.locked()


def test_client_can_be_closed_after_its_group_has_stopped() -> None:
    with local.group() as group:
        client = group.client("late")
    closer = threading.Thread(target=client.close, daemon=True)
    closer.start()
    closer.join(WAIT_S)
    assert not closer.is_alive()
