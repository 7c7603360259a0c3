# SPDX-License-Identifier: Apache-2.0
"""Lets a worker of pytest-xdist receive its tests after gevent or eventlet has patched the standard library.

A native thread receives them, and sets an event for which the main thread waits. If that event is green, the wait
raises `LoopExit` under gevent, and never ends under eventlet. Before pytest-xdist 3.7, the event cannot be replaced, so
the run ends with a message instead.
"""

import _thread
import functools
import math
import sys
from collections.abc import Callable
from typing import Any, Final

import pytest

from dthreading._system.os_calls import monotonic

__all__ = ["replace_green_events"]

POLL_S: Final = 0.01
"""How often an event is checked. It is short, since a worker may wait before each test."""


class _PolledEvent:
    """An event that native and green threads can share. Other green threads run during a wait."""

    def __init__(self, sleep: Callable[[float], object]) -> None:
        self._sleep = sleep
        self._is_set = False

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True

    def clear(self) -> None:
        self._is_set = False

    def wait(self, timeout: float | None = None) -> bool:
        deadline = math.inf if timeout is None else monotonic() + timeout
        while not self._is_set and monotonic() < deadline:
            self._sleep(POLL_S)
        return self._is_set


def replace_green_events(config: pytest.Config) -> None:
    """Gives this worker a new queue of tests if threads are green. Call it before the worker collects its tests."""
    origin = getattr(_thread.start_new_thread, "__module__", None) or ""
    library, _, _ = origin.partition(".")
    if library not in {"gevent", "eventlet"}:
        return
    sleep = sys.modules[library].sleep  # saved now, since a fixture's mock may stay in place between tests
    plugin: Any
    for plugin in config.pluginmanager.get_plugins():
        # The classes cannot be imported, since a worker gets their source from the starting process.
        if type(plugin).__name__ != "WorkerInteractor":
            continue
        model = plugin.channel.gateway.execmodel  # it also makes the event for which the worker waits at its exit
        model.Event = functools.partial(_PolledEvent, sleep)
        queue_class: Any = type(getattr(plugin, "torun", None))
        if queue_class.__name__ == "TestQueue":
            model.RLock = _thread.RLock  # neither library patches it
            plugin.torun = queue_class(model)
        elif hasattr(plugin, "_get_next_item_index"):
            _explain_failed_wait(plugin, library, sleep)


def _explain_failed_wait(worker: Any, library: str, sleep: Callable[[float], object]) -> None:
    """Makes a worker of an old pytest-xdist end the run with a message, where it would otherwise crash or hang."""
    next_test = worker._get_next_item_index  # noqa: SLF001 - it has no hook for this wait

    def next_test_or_fail() -> object:
        # Under gevent, the worker's own wait works while other greenlets keep the event loop running.
        while library == "gevent" and not worker.torun.queue:
            is_loop_idle = sys.modules["gevent"].wait(timeout=POLL_S)
            if is_loop_idle:
                break
        if worker.torun.queue:
            return next_test()
        while not worker.torun.queue:  # the starting process would crash if it sent tests to a worker that has ended
            sleep(POLL_S)
        worker.session.shouldfail = (
            f"under {library}, the workers need pytest-xdist 3.7 or later: pip install 'pytest-xdist>=3.7'"
        )
        raise worker.session.Failed(worker.session.shouldfail)

    worker._get_next_item_index = next_test_or_fail  # noqa: SLF001
