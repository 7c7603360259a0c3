# SPDX-License-Identifier: Apache-2.0
"""What this process has acquired and not released: the record that lets a release name the very hold it ends.

The record belongs to the lock, not to a proxy: a second `Lock(name="orders")` in the process releases what the first
acquired. A hold that was lost stays on record until its thread acquires again, so that each late release of it hears
`LockLost`: forgotten, the second one would pass for a release by somebody who never held the lock, and free the hold of
whoever has it by then.
"""

import os
import sys
import threading
from collections.abc import Iterator
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple

from dthreading.primitives.process_records import KeepableRecord, is_own, outliving

__all__ = ["Hold", "Holds", "generation", "is_in_fork", "is_inherited"]


class Hold(NamedTuple):
    """One grant. It is valid in the session that it was given to, and in no other."""

    fence: int
    session: int
    depth: int
    left: int = 0
    """Of an RLock: levels whose release got no answer. Their thread has left them, unless it tries again."""
    inner: int = 0
    """Of an RLock: levels below those, which nobody but this process need know of."""


class Holds(KeepableRecord):
    """The holds of one lock in this process, by thread."""

    __slots__ = ("_by_thread", "_pin", "anybody", "inherited", "unwound")

    def __init__(self, *, outlives_proxies: bool) -> None:
        super().__init__(outlives_proxies=outlives_proxies)
        self.inherited = False
        """The parent held it when this process was forked: what is not on record here may be the parent's."""
        self.unwound = False
        """It was the forking thread that held it, so this process may come to the parent's `finally: release()`."""
        self.anybody = 0
        """The number under which a private Lock's holder was noted, who may be any thread."""
        # One dictionary and nothing else, each operation of which is atomic: a signal handler or a sibling thread may
        # come in between any two lines.
        self._by_thread: dict[int, Hold] = {}
        self._pin: object = None

    def local_for(self, thread: int) -> Any:
        """The `KeptLock`, unless `thread` has a hold of the group to end first, lost or not."""
        return None if thread in self._by_thread else self.local

    def of(self, thread: int) -> Hold | None:
        """What `thread` holds, by our record. A local hold is the group's from here on."""
        if (local := self.local) is not None and local.fence and thread not in self._by_thread:
            local.close()
        return self._by_thread.get(thread)

    def of_anybody(self, thread: int) -> Hold | None:
        """What `thread` holds, else the latest hold of any thread: any of them may release a Lock."""
        own = self.of(thread)
        if own is not None:
            return own
        return max([hold for hold in list(self._by_thread.values()) if is_own(hold.session)], default=None)

    def has(self, session: int) -> bool:
        return any(hold.session == session for hold in list(self._by_thread.values()))

    def inner(self, fence: int) -> int:
        """The inner levels of the hold with that fence, whatever thread of this process has it."""
        return next((hold.inner for hold in list(self._by_thread.values()) if hold.fence == fence), 0)

    def note(self, thread: int, hold: Hold) -> None:
        """`thread` has been granted this."""
        self._by_thread[thread] = hold
        if self._outlives_proxies:
            outliving.add(self)

    def note_once(self, holds: Iterator[tuple[int, Hold]]) -> None:
        self._by_thread.update(holds)
        if self._by_thread and self._outlives_proxies:
            outliving.add(self)

    def stay_attached(self, pin: object) -> None:
        """Until nothing is held. Force needs an attachment, and a proxy that has only taken turns here has none."""
        self._pin = pin
        if not self._by_thread:
            self._pin = None

    def forget(self, hold: Hold) -> None:
        """It was given back, by whatever thread."""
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
        self.unwound = self.unwound or forker in self._by_thread or self.anybody in self._by_thread
        self.forget_all()

    def forget_all(self) -> None:
        self.stop_keeping()
        self._by_thread.clear()
        self._pin = None
        outliving.discard(self)


_forks: Final = [os.getpid()]
"""The process that has imported this module, and each that was forked from there to here."""


def generation() -> int:
    """The place of this process in that line."""
    return len(_forks)


def is_inherited(born: int) -> bool:
    """Whether what was made in that generation came here by a fork. The hooks of others may ask before ours has run:
    those of `logging` do.
    """
    return born != generation() or os.getpid() != _forks[-1]


_forking: Final = threading.local()
"""`call`: the frame that has called `fork` last in this thread, and where in it that is."""


def _note_fork() -> None:
    frame = sys._getframe().f_back  # noqa: SLF001 - there is no other way to know
    if frame is not None:
        _forking.call = _place(frame)


def _place(frame: FrameType) -> tuple[int, CodeType, int]:
    return id(frame), frame.f_code, frame.f_lasti  # by itself the address may be that of a later frame


def is_in_fork() -> bool:
    """Whether this thread is a hook of that fork, which has not returned yet."""
    frame, call = sys._getframe().f_back, getattr(_forking, "call", None)  # noqa: SLF001 - as above
    while frame is not None and _place(frame) != call:
        frame = frame.f_back
    return frame is not None


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_note_fork, after_in_child=lambda: _forks.append(os.getpid()))
