# SPDX-License-Identifier: Apache-2.0
"""The *read role*: the right to read from one connection. The module `reader` decides which thread has it."""

import threading
from collections import deque
lazy from collections.abc import Callable

lazy from dthreading._client.session.calls import PendingCall
lazy from dthreading._system.poller import Poller

__all__ = ["ReadRole"]


class ReadRole:
    """Which thread has the role. The service thread, which creates this, has it first."""

    __slots__ = ("acquisitions", "awaited", "is_mine", "lock", "reader", "spare_polls", "with_service")

    def __init__(self) -> None:
        self.lock = threading.RLock()
        """Held by the thread that has the role. It is never reentered, but only an RLock knows its owner."""
        self.is_mine: Callable[[], bool] = self.lock._is_owned  # type: ignore[attr-defined]  # noqa: SLF001 - see below
        """Whether the calling thread has the role already, as when a signal handler has interrupted its read.

        An RLock has no public test of ownership. `threading.Condition` uses the same private method.
        """
        self.lock.acquire()
        self.with_service = True
        """Whether the service thread has the role."""
        self.awaited = False
        """A coroutine has made a call since the last answer. Coroutines never read for themselves."""
        self.reader: PendingCall | None = None
        """The call whose thread has the role, if any."""
        self.acquisitions = 0
        """Counts how often callers have taken the role, so that the service thread can detect progress."""
        self.spare_polls: deque[Poller] = deque()
        """Poll objects for callers. One is removed while in use, since a call may be nested in another's poll."""

    def take(self) -> bool:
        """Takes the role for the service thread. Returns False if a caller has it."""
        if not self.with_service:
            self.with_service = self.lock.acquire(blocking=False)
        return self.with_service

    def leave(self) -> None:
        """Leaves the role to callers. Only the service thread may call this, while it has the role."""
        self.with_service = False
        self.lock.release()
