# SPDX-License-Identifier: Apache-2.0
"""Notices that a worker's call is about to reach the memory limit of the replica's control group.

The kernel would kill the worker at that limit, and Kubernetes and systemd may then end the replica too. No value of
`RLIMIT_DATA` can prevent that, since it also counts memory that is only reserved. So the resident memory of the replica
and its workers is polled while one has work. That is a race, which a very fast method can win.
"""

import asyncio
import os
from collections.abc import Callable, Iterable
from typing import Final, Protocol

from replicas.daemon.process.log_output import log
from replicas.daemon.process.memory_limit import killing_limit_mb, may_end_calls, used_mb

__all__ = ["MemoryWatch"]

MARGIN_MB: Final = 24
"""How far below the limit a call is ended. It covers the time until the kill, and the kernel's own memory."""

FILLING_MB_PER_S: Final = 4000
"""How fast a method may fill memory. The next check comes before it can have filled what is left."""

CHECK_S_MIN: Final = 0.003
"""The shortest pause between two checks, so that they leave the replica time for its work."""

CHECK_S_MAX: Final = 0.5
"""The longest pause between two checks."""

LIMIT_S: Final = 0.02
"""How long the limit is used before it is read again, since an operator may set or change it at any time."""

IDLE_S: Final = 1.0
"""How long the checks go on without a running call, since the worker may not have read its next one yet."""


class WorkerActivity(Protocol):
    """What a worker is doing at one moment."""

    @property
    def is_starting(self) -> bool: ...
    @property
    def is_running(self) -> bool: ...


class MemoryWatch:
    """Watches the worker `pid` from each `start` until it is idle. Calls `on_full` if its call has to be ended.

    `all_watches` returns the watches of the replica's workers, which share the limit.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        pid: int,
        activity: Callable[[], WorkerActivity],
        on_full: Callable[[], None],
        all_watches: Callable[[], Iterable[MemoryWatch]],
    ) -> None:
        self._loop = loop
        self._pid = pid
        self._activity = activity
        self._on_full = on_full
        self._all_watches = all_watches
        self._limit_mb: int | None = None
        self._limit_due_s = 0.0
        self._is_closed = False
        self._timer: asyncio.TimerHandle | None = None
        self._until_s = 0.0
        self._initial_mb = 0
        """The worker's memory when it was last idle for `IDLE_S`, or had just started."""

    def start(self) -> None:
        """To be called when the worker gets work, or is found running."""
        self._read_limit_if_due()
        if self._limit_mb is None:
            return
        self._until_s = self._loop.time() + IDLE_S
        if self._timer is None:
            self._initial_mb = used_mb(self._pid)
            self._timer = self._loop.call_later(CHECK_S_MIN, self._check)

    def _read_limit_if_due(self) -> None:
        if not self._is_closed and self._loop.time() >= self._limit_due_s:
            self._limit_due_s = self._loop.time() + LIMIT_S
            self._limit_mb = killing_limit_mb()

    def close(self) -> None:
        self._is_closed = True
        self._limit_mb = None
        if self._timer is not None:
            self._timer.cancel()

    def worker_mb(self) -> int:
        return used_mb(self._pid)

    def growth_mb(self) -> int:
        """How much the worker has grown during its present work; 0 unless a call is running."""
        return self.worker_mb() - self._initial_mb if self._activity().is_running else 0

    def _check(self) -> None:
        self._timer = None
        self._read_limit_if_due()
        worker_mb = self.worker_mb()
        others = [watch for watch in self._all_watches() if watch is not self]
        total_mb = worker_mb + used_mb(os.getpid()) + sum(other.worker_mb() for other in others)
        activity = self._activity()
        if activity.is_starting:
            self._initial_mb = worker_mb
        if activity.is_starting or activity.is_running:
            self._until_s = self._loop.time() + IDLE_S
        growth_mb = worker_mb - self._initial_mb
        # A worker that hardly grows may go on within the margin, as it must in a small or nearly full container.
        needed_mb = total_mb + min(growth_mb, MARGIN_MB)
        is_full = activity.is_running and growth_mb > 0 and self._exceeds_limit(needed_mb)
        if is_full and all(other.growth_mb() <= growth_mb for other in others):
            self._end_call_or_warn()
        elif self._limit_mb is not None and self._loop.time() < self._until_s:
            filling_s = (self._limit_mb - total_mb - MARGIN_MB) / FILLING_MB_PER_S
            self._timer = self._loop.call_later(min(max(filling_s, CHECK_S_MIN), CHECK_S_MAX), self._check)

    def _end_call_or_warn(self) -> None:
        if may_end_calls():
            self._on_full()
            return
        log.warning("a method has nearly filled the memory limit of %s MiB, and may be killed", self._limit_mb)
        self.close()  # one warning for each worker is enough

    def _exceeds_limit(self, needed_mb: int) -> bool:
        if self._limit_mb is not None and needed_mb > self._limit_mb:
            self._limit_mb = killing_limit_mb()  # an operator may have raised it
        return self._limit_mb is not None and needed_mb > self._limit_mb
