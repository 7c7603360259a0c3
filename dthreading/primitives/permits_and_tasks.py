# SPDX-License-Identifier: Apache-2.0
"""What this process has taken and not given back where takes have no names: permits of a semaphore, tasks of a queue.

The end of a session gives back what was taken in it. Whoever gives the same back later, in the next session, would give
what others have by then, for ever one too many. So a release says in which session its permit was taken, as far as is
known here, and the group decides what that means: LockLost, unless nothing comes back by itself there.
"""

from __future__ import annotations

import _thread
import os
import sys
import threading
import weakref
from collections import deque
from typing import TYPE_CHECKING, Final

from dthreading.connection.thread_ids import thread_token
from dthreading.errors import LockLost
from dthreading.primitives.process_records import KeepableRecord, is_own, outliving, record_of
from dthreading.primitives.proxy import Proxy

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["PARENTS", "Giving", "Taken", "Taking"]

PARENTS: Final = 2**63 - 1
"""A session that there never is. What a forked child gives that its parent has taken is said to come from there: so the
group refuses it, unless things are counted and nothing comes back by itself."""


class _Counts(dict[int, int]):
    """By session. Unlike a plain dict, it can be referred to weakly."""


class _Own(threading.local):
    """What each thread has of its own; it ends with the thread. Others find it in `everybody`, by its number."""

    def __init__(self, everybody: weakref.WeakValueDictionary[int, _Counts]) -> None:
        self.counts = everybody[thread_token()] = _Counts()
        self.givings = 0


class Taken(KeepableRecord):
    """How many were taken in which session. Any thread may give back what another took, so this is a count, and may err
    where threads do that.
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
        """(thread, session) of each permit that was held when a keeping ended, until it is counted."""

    def note(self, session: int, n: int = 1) -> None:
        """The calling thread has taken `n` in that session."""
        with self._updating:
            self._count_handed()
            self._count(self._own.counts, session, n)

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
        """Whether the calling thread has something of the group, lost or not."""
        return bool(self._own.counts and self._counts)

    @property
    def givings(self) -> int:
        """How often the calling thread has begun to give something back to the group."""
        return self._own.givings

    def forget(self, session: int) -> None:
        """One that the calling thread was given in that session was lost before it could be used."""
        with self._updating:
            self._count_handed()
            for counts in (self._counts, self._own.counts):
                _lessen(counts, session, 1)
            self._let_go()

    def _let_go(self) -> None:
        if not self._counts:
            outliving.discard(self)
            if self._handed:
                outliving.add(self)

    def given_back(self, n: int) -> dict[int, int]:
        """How many of the next `n` were taken in which session: this thread's latest, then whoever's earliest, which
        are those that may be lost. 0 stands for what was not taken here. They are off the record then.
        """
        given: dict[int, int] = {}
        self._own.givings += 1
        with self._updating:
            self._count_handed()
            own = self._own.counts
            latest = [(session, own[session]) for session in sorted(own, reverse=True)]
            earliest = [(session, n) for session in sorted(self._counts)]
            for session, most in (*latest, *earliest):
                taken = min(n, most, self._counts.get(session, 0)) if n and is_own(session) else 0
                for counts in (self._counts, own):
                    _lessen(counts, session, taken)
                if taken:
                    given[session] = given.get(session, 0) + taken
                    n -= taken
            self._let_go()
        if n:
            given[0] = n
        return given

    def disown(self) -> None:
        """What the calling thread has taken may be anybody's: it has moved a private object to the group. That stays on
        its record, since a child of its own may come to release it.
        """
        self._is_disowned = True

    def has(self, session: int) -> bool:
        return session in self._counts or any(session == other for _, other in list(self._handed))

    def takers(self, session: int) -> dict[int, int]:
        if self._handed and self._updating.acquire(blocking=False):  # else whoever has it is about to count them
            try:
                self._count_handed()
            finally:
                self._updating.release()
        takers = {token: count for token, counts in list(self._everybody.items()) if (count := counts.get(session))}
        # They add up to more once a thread has given back what another took: then nobody knows whose the rest are.
        return takers if sum(takers.values()) <= self._counts.get(session, 0) and not self._is_disowned else {}

    def forget_all(self) -> None:
        self.stop_keeping()
        self._handed.clear()
        self._counts.clear()
        outliving.discard(self)

    @property
    def unwound(self) -> bool:
        """Whether this process may come to its parent's `finally: release()`: it goes on with the stack of a thread
        that had taken some. What `multiprocessing` starts has a stack of its own, and means what it gives.
        """
        return self._inherited and _parent_process() is _parents[-1]

    def leave_to_parent(self, forker: int) -> None:
        del forker  # what each thread has of its own tells more: see `_Own`
        self.stop_keeping()
        self._count_handed()
        self._inherited = self.unwound or not self._counts.keys().isdisjoint(self._own.counts)
        self._updating._at_fork_reinit()  # type: ignore[attr-defined]  # noqa: SLF001 - made for this
        self._everybody.clear()
        self._everybody[thread_token()] = self._own.counts  # it has a new number by now
        self.forget_all()


def _lessen(counts: dict[int, int], session: int, n: int) -> None:
    left = counts.pop(session, 0) - n
    if left > 0:
        counts[session] = left


class Taking(Proxy):
    """A proxy with such a record."""

    __slots__ = ("_proxy_taken",)

    _proxy_taken: Taken

    def _proxy_on_record(self) -> None:
        self._proxy_taken = record_of(Taken, self._proxy_target)

    def _proxy_giving(self, n: int) -> Giving:
        """`n` are about to be given back."""
        if not self._proxy_settled:
            self._proxy_settle()
        return Giving(self._proxy_taken, n)


class Giving:
    """Who gives back does so in here, part by part: no deeper in calls than who takes, or a recursion that ends between
    the two would leave something taken. What could not be said stays on record: whoever tries again means the same.
    """

    __slots__ = ("_taken", "parts")

    def __init__(self, taken: Taken, n: int) -> None:
        self._taken = taken
        given = taken.given_back(n)
        if len(given) > 1 and (unknown := given.pop(0, 0)):
            given[max(given)] += unknown  # in one piece: more than a bounded semaphore takes is refused, and none given
        self.parts = deque(sorted(given.items(), reverse=True))
        """(session, how many), 0 for those that were not taken here. What may be lost, and raises, comes last."""

    def __enter__(self) -> deque[tuple[int, int]]:
        return self.parts

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is LockLost:
            self.parts.popleft()
        for session, count in self.parts:
            if session:
                self._taken.note(session, count)


_parents: Final[list[object]] = []
"""What that was at each fork between this process and the one that imported this module."""


def _parent_process() -> object:
    """What `multiprocessing` takes for the parent of this process: another one once a child of it is at its work."""
    process = sys.modules.get("multiprocessing.process")
    return None if process is None else process.parent_process()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=lambda: _parents.append(_parent_process()))
