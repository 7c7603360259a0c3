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
    """The right to read from one connection. Made in the service thread, which has it."""

    __slots__ = ("awaited", "idle", "is_mine", "lock", "ours", "reader", "turns")

    def __init__(self) -> None:
        self.lock = threading.RLock()
        """Never taken twice by one thread. An RLock since it knows its owner: a call inside another's turn asks it."""
        self.is_mine: Callable[[], bool] = self.lock._is_owned  # type: ignore[attr-defined]  # noqa: SLF001 - as Condition
        """Whether the calling thread has it, in a call that this one is inside of."""
        self.lock.acquire()
        self.ours = True
        """The service thread has it."""
        self.awaited = False
        """A coroutine has called since the last answer, and those never read for themselves."""
        self.reader: PendingCall | None = None
        """Whose caller has it."""
        self.turns = 0
        """Counts callers' turns, so that one who looks sees whether there is progress."""
        self.idle: deque[select.poll] = deque()
        """For callers to sleep in; each is taken out for that, since a call may be made inside the sleep of another."""

    def take(self) -> bool:
        """The service thread takes it; False: a caller has it."""
        self.ours = self.ours or self.lock.acquire(blocking=False)
        return self.ours

    def leave(self) -> None:
        """The service thread leaves it to callers."""
        self.ours = False
        self.lock.release()
