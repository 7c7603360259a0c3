# SPDX-License-Identifier: Apache-2.0
"""Counts what this process has taken anonymously and not given back: permits of a semaphore, tasks of a queue.

The end of a session gives back what was taken in it. To give the same back again in the next session would leave one
permit too many for ever. So a release names the session in which its permit was taken, as far as that is known, and the
group decides: it raises LockLost, unless the object is a counter, to which nothing returns by itself.
"""

from __future__ import annotations

import _thread
import os
import sys
import threading
import weakref
from collections import deque
from itertools import repeat
from typing import TYPE_CHECKING, Final

from dthreading._client.process.thread_ids import thread_token
from dthreading._client.proxies.holding import fencing
from dthreading._client.proxies.process_records import KeepableRecord, is_own, outliving, record_of
from dthreading._client.proxies.proxy import Proxy
from dthreading.errors import LockLost

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["PARENTS", "Giving", "Taken", "Taking"]

PARENTS: Final = 2**63 - 1
"""An id that no session has. A forked child names it when it releases what its parent took, so the group refuses the
release unless the object is a counter.
"""


class _Counts(dict[int, int]):
    """Counts by session. Unlike a plain dict, it can be referred to weakly."""


class _Own(threading.local):
    """One thread's counts, which end with the thread. Other threads find them in `everybody`, by its number."""

    def __init__(self, everybody: weakref.WeakValueDictionary[int, _Counts]) -> None:
        self.counts = everybody[thread_token()] = _Counts()
        self.release_count = 0
        self.failed = _Counts()
        """How many of `counts` are back on record after a failed release. They do not fence the thread."""


class Taken(KeepableRecord):
    """How many were taken in which session. A thread may give back what another took, and then the counts by thread are
    inexact.
    """

    __slots__ = ("_counts", "_everybody", "_handed", "_inherited", "_is_disowned", "_own", "_updating")

    def __init__(self, *, outlives_proxies: bool) -> None:
        super().__init__(outlives_proxies=outlives_proxies)
        self._counts: dict[int, int] = {}
        self._everybody: weakref.WeakValueDictionary[int, _Counts] = weakref.WeakValueDictionary()
        self._own = _Own(self._everybody)
        self._inherited = self._is_disowned = False
        self._updating = _thread.RLock()  # also for a finalizer that takes or gives in the middle of it
        self._handed: deque[tuple[int, int]] = deque()
        """(thread, session) of each permit that was held when keeping ended, and is not counted yet."""

    def note(self, session: int, n: int = 1) -> None:
        """The calling thread has taken `n` in that session."""
        with self._updating:
            self._count_handed()
            self._count(self._own.counts, session, n)
        if self.excludes:
            fencing.note(self, thread_token(), session)
            self.stop_keeping_others(session)

    def note_failed(self, session: int, n: int) -> None:
        """Puts `n` back on record, because their release has failed."""
        self.note(session, n)
        self._own.failed[session] = self._own.failed.get(session, 0) + n

    def fences(self, thread: int, session: int) -> bool:
        """See `fencing`. Only the thread's latest permits count: another process may have released the earlier ones,
        as a consumer does for its producer.
        """
        del thread  # it is the calling one, whose counts are its own
        with self._updating:
            self._count_handed()
            own = self._own
            is_latest = session == max(filter(is_own, list(own.counts)), default=0)
            is_held = own.counts.get(session, 0) > own.failed.get(session, 0) and session in self._counts
            return is_latest and is_held and not self._is_disowned

    def note_once(self, holds: Iterator[tuple[int, int]]) -> None:
        self._handed.extend(holds)
        if self._handed:
            outliving.add(self)

    def _count_handed(self) -> None:
        while self._handed:
            thread, session = self._handed.popleft()
            self._count(self._everybody.get(thread, _Counts()), session, 1)

    def _count(self, own: _Counts, session: int, n: int) -> None:
        if not self._counts:
            self._is_disowned = False
        for counts in (self._counts, own):
            counts[session] = counts.get(session, 0) + n
        if self._outlives_proxies:
            outliving.add(self)

    def has_own(self) -> bool:
        """Whether the calling thread has anything on record, lost or not."""
        return bool(self._own.counts and self._counts)

    def counts(self) -> tuple[int, int]:
        """How many the calling thread has on record, at most, and how many the process has."""
        with self._updating:
            here = sum([count for session, count in list(self._counts.items()) if is_own(session)])
            return min(sum(self._own.counts.values()), here), here

    @property
    def release_count(self) -> int:
        """A number that grows whenever the group answers a release of the calling thread."""
        return self._own.release_count

    def note_answered(self, _: object = None) -> None:
        """Increases `release_count`."""
        self._own.release_count += 1

    def forget(self, session: int) -> None:
        """Uncounts one that the calling thread was granted in that session, and lost before it could use it."""
        with self._updating:
            self._count_handed()
            for counts in (self._counts, self._own.counts):
                _decrement(counts, session, 1)
            self._update_outliving()

    def _update_outliving(self) -> None:
        if not self._counts:
            outliving.discard(self)
            if self._handed:
                outliving.add(self)

    def given_back(self, n: int) -> dict[int, int]:
        """Removes `n` from the record, and returns how many came from each session. This thread's latest go first, then
        anybody's earliest, which may be lost. Session 0 stands for those that were not taken in this process.
        """
        given: dict[int, int] = {}
        with self._updating:
            self._count_handed()
            own = self._own.counts
            for session, most in (*sorted(own.items(), reverse=True), *zip(sorted(self._counts), repeat(n))):
                if n and is_own(session) and (taken := min(n, most, self._counts.get(session, 0))):
                    _decrement(self._counts, session, taken)
                    _decrement(own, session, taken)
                    if self._own.failed.get(session, 0) > own.get(session, 0):  # this retries a failed release
                        _decrement(self._own.failed, session, taken)
                    given[session] = given.get(session, 0) + taken
                    n -= taken
            self._update_outliving()
        if n:
            given[0] = n
        return given

    def disown(self) -> None:
        """Marks the owners as unknown: the calling thread took these for all threads, to move a private object to the
        group. They stay on its record, since a child that it forks may release them.
        """
        self._is_disowned = True

    def has(self, session: int) -> bool:
        return session in self._counts or any(session == other for _, other in list(self._handed))

    def takers(self, session: int) -> dict[int, int]:
        if self._handed and self._updating.acquire(blocking=False):  # else the mutex's holder is about to count them
            try:
                self._count_handed()
            finally:
                self._updating.release()
        takers = {token: count for token, counts in list(self._everybody.items()) if (count := counts.get(session))}
        # Once a thread has given back what another took, the sum is too large and the owners are unknown.
        return takers if sum(takers.values()) <= self._counts.get(session, 0) and not self._is_disowned else {}

    def forget_all(self) -> None:
        self.stop_keeping()
        self._handed.clear()
        for counts in (self._counts, self._own.counts, self._own.failed):
            counts.clear()
        outliving.discard(self)

    @property
    def forker_held(self) -> bool:
        """Whether this process may reach its parent's `finally: release()`, because it was forked by a thread that had
        taken some. A child of `multiprocessing` never returns into that stack, so its releases are deliberate.
        """
        return self._inherited and _parent_process() is _parents[-1]

    def leave_to_parent(self, forker: int) -> None:
        del forker  # the thread's own counts say more: see `_Own`
        self.stop_keeping()
        self._count_handed()
        self._inherited = self.forker_held or not self._counts.keys().isdisjoint(self._own.counts)
        self._updating._at_fork_reinit()  # type: ignore[attr-defined]  # noqa: SLF001 - made for this
        self._everybody.clear()
        self._everybody[thread_token()] = self._own.counts  # it has a new number by now
        self.forget_all()


def _decrement(counts: dict[int, int], session: int, n: int) -> None:
    left = counts.pop(session, 0) - n
    if left > 0:
        counts[session] = left


class Taking(Proxy):
    """A proxy with a `Taken` record: a semaphore or a queue."""

    __slots__ = ("_proxy_taken",)

    _proxy_taken: Taken

    def _proxy_find_record(self) -> None:
        self._proxy_taken = record_of(Taken, self._proxy_target)


class Giving:
    """Wraps a release, which is sent part by part. After an error the remaining parts go back on record, so a retry
    means the same ones; a part that raised LockLost does not. It is a context manager so that a release needs no deeper
    stack than an acquire: a RecursionError in between would leak a permit.
    """

    __slots__ = ("_on_record", "_taken", "is_all_on_record", "parts")

    def __init__(self, taken: Taken, n: int) -> None:
        self._taken = taken
        self._on_record = taken.given_back(n)
        given = self._on_record.copy()
        self.is_all_on_record = 0 not in given
        if len(given) > 1 and (unknown := given.pop(0, 0)):
            given[max(given)] += unknown  # one call, so that a bounded semaphore refuses all or none
        self.parts = deque(sorted(given.items(), reverse=True))
        """(session, count); session 0 for those not taken here. Those that may be lost, and so raise, come last."""

    def __enter__(self) -> deque[tuple[int, int]]:
        return self.parts

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is LockLost:
            self.parts.popleft()
        for session, _count in self.parts:
            if session:
                self._taken.note_failed(session, self._on_record[session])


_parents: Final[list[object]] = []
"""`_parent_process()` at each fork between the process that imported this module and this one."""


def _parent_process() -> object:
    """The parent process according to `multiprocessing`. It changes when a child of that package starts work."""
    process = sys.modules.get("multiprocessing.process")
    return None if process is None else process.parent_process()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=lambda: _parents.append(_parent_process()))
