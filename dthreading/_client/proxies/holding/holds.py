# SPDX-License-Identifier: Apache-2.0
"""Records the Lock and RLock holds of this process, and counts forks, since a child does not inherit them.

The record lets a release name the exact hold that it ends. It belongs to the lock, not to a proxy: a second
`Lock(name="orders")` in the process releases what the first acquired. A lost hold stays on record until its thread
acquires again, so that every late release raises `LockLost`. Otherwise the second one would look like a release by a
non-holder, and free the new holder's lock.
"""

import _thread
import os
import sys
import threading
from collections.abc import Iterator
from types import CodeType, FrameType
from typing import Final, NamedTuple

from dthreading._client.proxies.holding import fencing
from dthreading._client.proxies.process_records import KeepableRecord, is_own, outliving

__all__ = ["ConditionWait", "Hold", "Holds", "KeptWaiter", "generation", "is_in_fork", "is_inherited"]


class Hold(NamedTuple):
    """One grant, valid only in its session."""

    fence: int
    session: int
    depth: int
    left: int = 0
    """Levels whose release failed or got no answer. The thread has left them, unless it retries."""
    inner: int = 0
    """RLock levels beyond `depth`, of which only this process knows."""


class KeptWaiter(NamedTuple):
    """An entry in the line of a kept lock or semaphore: see `kept_locks`."""

    thread: int
    wake: _thread.LockType
    """The lock that the thread sleeps on."""
    outer: int
    """How many outer levels of an RLock the thread holds."""


class ConditionWait:
    """A thread's `Condition.wait`, as a signal handler or finalizer that interrupts it needs to know it."""

    __slots__ = ("fence", "is_taken_over")

    def __init__(self, fence: int | None) -> None:
        self.fence = fence
        """That of the hold which the wait releases."""
        self.is_taken_over = False
        """Whether the handler has used the grant that ended the wait, so that the waiter has to acquire again."""


class Holds(KeepableRecord):
    """The holds of one lock in this process, by thread."""

    __slots__ = ("_by_thread", "_pin", "anybody", "condition_waits", "forker_held", "has_thread", "inherited")

    def __init__(self, *, outlives_proxies: bool) -> None:
        super().__init__(outlives_proxies=outlives_proxies)
        self.inherited = False
        """Whether the parent held the lock when it forked this process."""
        self.forker_held = False
        """Whether the forking thread held it, so that this process may reach the parent's `finally: release()`."""
        self.anybody = 0
        """The token under which the unknown holder of a private Lock was recorded when it moved."""
        self.condition_waits: dict[int, ConditionWait] = {}
        """By thread, the `Condition.wait` that it is in."""
        # One dictionary and nothing else, each operation of which is atomic: a signal handler or a sibling thread may
        # come in between any two lines.
        self._by_thread: dict[int, Hold] = {}
        self.has_thread = self._by_thread.__contains__
        """Whether a thread has a hold in the group, lost or not, which it must release before it uses a kept lock. A C
        function, for the cost of a pair in `benchmarks/latency/kept_locks.py`.
        """
        self._pin: object = None

    def of(self, thread: int) -> Hold | None:
        """What `thread` holds, by our record. A hold of a kept lock is first handed over to the group."""
        if (kept := self.kept) is not None and kept.fence and thread not in self._by_thread:
            kept.close()
        return self._by_thread.get(thread)

    def of_anybody(self, thread: int) -> Hold | None:
        """What `thread` holds, else the latest hold of any thread: any of them may release a Lock."""
        if own := self._by_thread.get(thread) or self.of(thread):
            return own
        return max([hold for hold in list(self._by_thread.values()) if is_own(hold.session)], default=None)

    def has(self, session: int) -> bool:
        return any(hold.session == session for hold in list(self._by_thread.values()))

    def fences(self, thread: int, session: int) -> bool:
        """See `fencing`."""
        hold = self._by_thread.get(thread)
        return hold is not None and hold.session == session and hold.left < hold.depth + hold.inner

    def inner(self, fence: int) -> int:
        """The inner levels of the hold with that fence, whatever thread of this process has it."""
        return next((hold.inner for hold in list(self._by_thread.values()) if hold.fence == fence), 0)

    def note(self, thread: int, hold: Hold) -> None:
        """Records a grant to `thread`."""
        self._by_thread[thread] = hold
        if self._outlives_proxies:
            outliving.add(self)
        fencing.note(self, thread, hold.session)
        self.stop_keeping_others(hold.session)

    def note_left(self, hold: Hold) -> None:
        """Notes that the release of a Lock has failed. The hold stays on record, but no longer fences its thread."""
        for thread, other in list(self._by_thread.items()):
            if other is hold:
                self._by_thread[thread] = hold._replace(left=1)

    def note_once(self, holds: Iterator[tuple[int, Hold]]) -> None:
        self._by_thread.update(holds)
        if self._by_thread and self._outlives_proxies:
            outliving.add(self)

    def stay_attached(self, pin: object) -> None:
        """Keeps the keeper's attachment until nothing is held. A forced release needs one, and a proxy that joined the
        line just as it closed has none.
        """
        self._pin = pin
        if not self._by_thread:
            self._pin = None

    def forget(self, hold: Hold) -> None:
        """Removes a hold, whichever thread it was granted to."""
        for thread, other in list(self._by_thread.items()):
            if other.fence == hold.fence and self._by_thread.get(thread) is other:
                self._by_thread.pop(thread, None)
        if not self._by_thread:
            self._pin = None
            outliving.discard(self)
            if self._by_thread and self._outlives_proxies:
                outliving.add(self)

    def leave_to_parent(self, forker: int) -> None:
        self.stop_keeping()
        self.inherited = self.inherited or bool(self._by_thread)
        self.forker_held = self.forker_held or forker in self._by_thread or self.anybody in self._by_thread
        self.forget_all()

    def forget_all(self) -> None:
        self.stop_keeping()
        self._by_thread.clear()
        self._pin = None
        outliving.discard(self)


_forks: Final = [os.getpid()]
"""The ids of the process that imported this module and of its forked descendants, down to this one."""


def generation() -> int:
    """A number that grows by one in each forked child."""
    return len(_forks)


def is_inherited(born: int) -> bool:
    """Whether an object made in that generation was inherited through a fork. Other fork hooks, such as those of
    `logging`, may ask before ours has run.
    """
    return born != generation() or os.getpid() != _forks[-1]


_forking: Final = threading.local()
"""`call`: the frame and offset of this thread's latest call of `fork`."""


def _note_fork() -> None:
    frame = sys._getframe().f_back  # noqa: SLF001 - there is no other way to know
    if frame is not None:
        _forking.call = _place(frame)


def _place(frame: FrameType) -> tuple[int, CodeType, int]:
    return id(frame), frame.f_code, frame.f_lasti  # the id alone may be reused by a later frame


def is_in_fork() -> bool:
    """Whether this thread runs a fork hook: its call of `fork` has not returned yet."""
    frame, call = sys._getframe().f_back, getattr(_forking, "call", None)  # noqa: SLF001 - as above
    while frame is not None and _place(frame) != call:
        frame = frame.f_back
    return frame is not None


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_note_fork, after_in_child=lambda: _forks.append(os.getpid()))
