# SPDX-License-Identifier: Apache-2.0
"""Fails the main thread's endless waits while a test's mock or ban on sockets prevents the first connection.

A *patch* is such a mock or ban; the dialer reports it as `BlockedByPatch`. A wait is *endless* if no timeout ends it.

Only the main thread's endless waits would hang. The main thread is the one that ends a patch, so other threads can wait
for that. A call with a timeout ends as it does in any outage, which may be just what the test is about. The exception
is a patch that can never end (`_has_stale_fake_os`), for which no call need wait.
"""

import os
import sys
from collections.abc import Callable
from functools import cache, partial
from typing import Final
lazy from asyncio import Task

from dthreading._client.session.calls import PendingCall
from dthreading._client.transport import long_waits
from dthreading._client.transport.deadlock_reports import timed_futures_of
from dthreading._client.transport.dialer import Dialer
from dthreading._system.os_calls import NEVER, BlockedByPatch
from dthreading.errors import GroupUnreachable
lazy from dthreading._client.process.task_waits import may_time_out  # `event_loops` loads it before any use

BLOCKED_S: Final = 4.0
"""How long the main thread waits for a patch to end."""

TASK_BLOCKED_S: Final = 10.0
"""How long a task in the main thread waits for a patch to end. Other tasks run meanwhile, and may well end it."""


def awaiting_task(call: PendingCall) -> Task[object] | None:
    """Returns the task that will await the call, if any. Call this in the thread that makes the call."""
    if not call.is_from_coroutine or call.caller_goes_on or long_waits.running_loop() is None:
        return None
    task: Task[object] | None = sys.modules["asyncio"].current_task()
    return task


class _WatchedCall:
    def __init__(self, call: PendingCall, task: Task[object] | None, now: float) -> None:
        self.call = call
        self.task = task
        self.restart(now)

    def restart(self, now: float) -> None:
        self.fail_at = now + (TASK_BLOCKED_S if self.call.is_from_coroutine else BLOCKED_S)


class BlockedCallWatch:
    """Watches the main thread's calls until the first connection. All methods belong to the service thread."""

    def __init__(self, dialer: Dialer, fail: Callable[[PendingCall, Exception], None]) -> None:
        self._dialer = dialer
        self._fail = fail
        self._watched: list[_WatchedCall] = []

    def add(self, call: PendingCall, task: Task[object] | None, now: float) -> None:
        self._watched.append(_WatchedCall(call, task, now))

    def check(self, now: float) -> float | None:
        """Fails the endless calls that a patch has blocked for too long without a break.

        This is a periodic task of the service, and ends at the first connection. The dialer's attempts wake it.
        """
        if self._dialer.cluster:  # the group's id, which is empty until a replica has answered
            self._watched.clear()
            return None
        self._watched = [each for each in self._watched if not each.call.completed and not each.call.abandoned]
        cause = self._dialer.last_error
        timed_futures = cache(partial(timed_futures_of, lambda: None))  # a loop may have very many timers
        for watched in self._watched:
            if not isinstance(cause, BlockedByPatch):
                watched.restart(now)
            elif now >= watched.fail_at and self._dialer.current is None:  # an attempt under way may still succeed
                if _has_stale_fake_os() or _is_endless(watched, timed_futures):
                    self._fail(watched.call, GroupUnreachable(f"a mock or a network ban blocks this process: {cause}"))
                else:
                    watched.restart(now)
        return NEVER


def _has_stale_fake_os() -> bool:
    """Whether the client was imported while a test had replaced `os`, as pyfakefs does, and has outlived that."""
    return os is not sys.modules["os"]


def _is_endless(watched: _WatchedCall, timed_futures: Callable[[object], set[int]]) -> bool:
    """Returns whether no timeout will end the wait for the call. Deadlock detection asks the same question.

    A coroutine's timeout is not part of its call, as with `asyncio.timeout`. So `timed_futures` takes an event loop,
    and returns the ids of the futures that its timers may cancel.
    """
    if not watched.call.is_from_coroutine:
        return any(wait.call is watched.call for wait in long_waits.endless_waits.copy().values())
    if watched.task is None:  # a callback gets the outcome
        return True
    return not may_time_out(watched.task, timed_futures(watched.task.get_loop()))
