# SPDX-License-Identifier: Apache-2.0
"""The progress of one thread's wait for a private Condition.

An interrupt may come between any two lines of a wait, and the lock must be held again when it is raised. So each step
is recorded atomically with its effect, and the wait resumes from there.
"""

import _thread
import functools
import operator
from collections import deque
from typing import Final
lazy from collections.abc import Iterable, Sequence

from dthreading._client.process.interpreter import exhaust, run_uninterrupted
from dthreading._system.os_calls import monotonic
lazy from dthreading._client.calls.client import Client
lazy from dthreading._client.session.calls import Answer, PendingCall

__all__ = ["ConditionWaiter", "wake_all"]


class ConditionWaiter:
    """A thread that waits in a condition's line, for `seconds` or, if that is None, without a limit.

    `begun`, `withdrawn` and `reacquired` are lists rather than flags: `list.extend` can call a C function and store its
    result without a signal handler running in between.
    """

    # Defaults are class attributes, so most waits never allocate them.
    notified: bool | None = None
    """The result of the wait; None until it is known."""
    withdrawn: Sequence[None] = ()
    """Non-empty once it has left the line without being notified."""
    call: tuple[Client, PendingCall] | None = None
    """The client and the call with which the wait continues if the lock moves to the group."""
    answer: Answer | None = None
    """The answer to that call."""
    interrupts: tuple[BaseException, ...] = ()
    """The interrupts so far. The first one is raised once the lock is held again."""

    def __init__(self, seconds: float | None) -> None:
        self.asleep = _thread.allocate_lock()
        """Releasing this wakes the thread."""
        self.asleep.acquire()
        self.until = None if seconds is None else monotonic() + seconds
        self.ident = _thread.get_ident()
        self.begun: list[tuple[int, int] | None] = []
        """The results of joining the line and of `LockGroup.release_fully`; empty until both are done."""
        self.reacquired: list[bool] = []
        """One element for each level of the lock that it has reacquired."""

    @property
    def depth(self) -> int:
        """How many levels of the lock it held. Only valid once `begun` is filled."""
        state = self.begun[-1]
        if state is None:  # a Lock
            return 1
        depth, _ = state
        return depth

    @property
    def has_reacquired(self) -> bool:
        """Whether it holds the lock again, at its former depth."""
        return bool(self.begun) and len(self.reacquired) >= self.depth

    def time_left(self) -> float | None:
        """The seconds until its timeout; None if it has none. After an interrupt it waits no longer."""
        if self.interrupts:
            return 0.0
        if self.until is None:
            return None
        return max(0.0, self.until - monotonic())

    def withdraw(self, line: deque[ConditionWaiter]) -> None:
        """Leaves the line without a notification, and records that in the same step."""
        withdrawn: list[None] = []
        self.withdrawn = withdrawn
        run_uninterrupted((functools.partial(line.remove, self),), withdrawn)

    def sleep(self) -> None:
        """Sleeps until it may have been notified, or its time is up."""
        time_left = self.time_left()
        if time_left is None:
            self.asleep.acquire()
        else:
            self.asleep.acquire(True, time_left)


_asleep: Final = operator.attrgetter("asleep")
_is_locked: Final = operator.methodcaller("locked")
_release: Final = operator.methodcaller("release")


def wake_all(waiters: Iterable[ConditionWaiter]) -> None:
    """Wakes the waiters, skipping those that were woken and have not run yet."""
    # Only C functions run, so no interrupt can leave some of them asleep.
    exhaust(map(_release, filter(_is_locked, map(_asleep, waiters))))
