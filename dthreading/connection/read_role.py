# SPDX-License-Identifier: Apache-2.0
"""The token that lets one thread at a time read from a connection. Who gets it when is decided in `reader`."""

from __future__ import annotations

import select
import threading
from collections import deque
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading.session import PendingCall

__all__ = ["ReadRole"]


class ReadRole:
    """The right to read from one connection; `reader` decides who has it. The service thread creates it, and has it
    first.
    """

    __slots__ = ("awaited", "idle", "is_mine", "lock", "ours", "reader", "turns")

    def __init__(self) -> None:
        self.lock = threading.RLock()
        """Never acquired twice by one thread. It is an RLock because that knows its owner, which a nested call
        needs.
        """
        self.is_mine: Callable[[], bool] = self.lock._is_owned  # type: ignore[attr-defined]  # noqa: SLF001 - as Condition
        """Whether the calling thread has the role, in an outer call."""
        self.lock.acquire()
        self.ours = True
        """The service thread has it."""
        self.awaited = False
        """A coroutine has made a call since the last answer. Coroutines never read for themselves."""
        self.reader: PendingCall | None = None
        """The call whose caller has it."""
        self.turns = 0
        """Counts how often callers have taken it, so that the service thread can detect progress."""
        self.idle: deque[select.poll] = deque()
        """Spare poll objects for callers. One is removed while in use, since a call may be nested in another's poll."""

    def take(self) -> bool:
        """Takes the role for the service thread. False: a caller has it."""
        self.ours = self.ours or self.lock.acquire(blocking=False)
        return self.ours

    def leave(self) -> None:
        """Releases the service thread's role to callers."""
        self.ours = False
        self.lock.release()
