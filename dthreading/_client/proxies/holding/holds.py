# SPDX-License-Identifier: Apache-2.0
"""Records the Lock and RLock holds of this process.

The record lets a release name the exact hold that it ends. It belongs to the lock, not to a proxy: a second
`Lock(name="orders")` in the process releases what the first acquired. A lost hold stays on record until its thread
acquires again, so that every late release raises `LockLost`. Otherwise a repeated release would look like one by a
non-holder, which a Lock allows, and would free the new holder's lock.
"""

import _thread
from collections.abc import Iterator
from typing import NamedTuple

from dthreading._client.proxies.holding import fencing
from dthreading._client.proxies.process_records import KeepableRecord, is_own, outliving

__all__ = ["ConditionWait", "Hold", "Holds", "KeptHandover", "KeptWaiter"]


class Hold(NamedTuple):
    """One grant, valid only in its session."""

    fence: int
    session: int
    depth: int
    """How many nested acquires, or *levels*, the group has counted. Always 1 for a Lock."""
    left: int = 0
    """How many levels the thread has tried to release without success. They no longer fence its changes."""
    inner: int = 0
    """RLock levels beyond `depth`, of which only this process knows."""


class KeptWaiter(NamedTuple):
    """A thread that holds or waits for a lock or semaphore which this process keeps: see `kept_locks`."""

    thread: int
    wake: _thread.LockType
    """The lock that the thread sleeps on."""
    outer: int
    """How many outer levels of an RLock the thread holds."""
    cell: int = 0
    """Which of the lock's cells shows the embedded group that this thread is in the line."""


class KeptHandover(NamedTuple):
    """The holds that pass to the group when this process stops keeping a lock or semaphore."""

    holders: list[KeptWaiter]
    holder_or_permits: int
    """The argument for `give_back`: the thread that holds a lock, or the number of permits that are held."""
    holds: Iterator[object]
    """The holds for the record's `note_once`."""


class ConditionWait:
    """A `Condition.wait` in progress, recorded for a signal handler or finalizer that interrupts it."""

    __slots__ = ("fence", "is_taken_over")

    def __init__(self, fence: int | None) -> None:
        self.fence = fence
        """The fence of the hold that the wait releases."""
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
        """The token that stands for the unknown holder of a private Lock that was shared while held; otherwise 0."""
        self.condition_waits: dict[int, ConditionWait] = {}
        """By thread, the `Condition.wait` that it is in."""
        # A signal handler or another thread may run between any two lines. So all holds are in one dictionary, whose
        # operations are atomic, and loops run over copies.
        self._by_thread: dict[int, Hold] = {}
        self.has_thread = self._by_thread.__contains__
        """Whether a thread has a hold on record, lost or not. It must release that before it uses a kept lock.

        This is the dictionary's own method, since a Python method would slow down every acquire of a kept lock.
        """
        self._pin: object = None
        """See `stay_attached`."""

    def of(self, thread: int) -> Hold | None:
        """What `thread` holds, by our record. A hold of a kept lock is first handed over to the group."""
        kept = self.kept
        if kept is not None and kept.is_agreed and thread not in self._by_thread:
            kept.close()
        return self._by_thread.get(thread)

    def of_anybody(self, thread: int) -> Hold | None:
        """What `thread` holds, else the latest hold of any thread: any of them may release a Lock."""
        own = self._by_thread.get(thread)  # saves a call in the common case
        if own is None:
            own = self.of(thread)
        if own is not None:
            return own
        holds = [hold for hold in list(self._by_thread.values()) if is_own(hold.session)]
        return max(holds, default=None)  # the largest fence

    def has(self, session: int) -> bool:
        return any(hold.session == session for hold in list(self._by_thread.values()))

    def fences(self, thread: int, session: int) -> bool:
        """Whether the thread has a hold in that session, and has not left all its levels."""
        hold = self._by_thread.get(thread)
        return hold is not None and hold.session == session and hold.left < hold.depth + hold.inner

    def fence_of(self, thread: int) -> int:
        hold = self._by_thread.get(thread)
        return 0 if hold is None else hold.fence

    def inner_levels_of(self, fence: int) -> int:
        """The inner levels of the hold with that fence, whatever thread of this process has it."""
        for hold in list(self._by_thread.values()):
            if hold.fence == fence:
                return hold.inner
        return 0

    def note(self, thread: int, hold: Hold) -> None:
        """Records a new or changed hold of `thread`, and ends the keeping of any lock that would endanger it."""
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
        """Keeps the lock attached until nothing is held, by referring to the `Pin` of the proxy that has kept it.

        An operator's forced release needs the holder to be attached. A thread that acquired through another proxy just
        as keeping ended has made no call, so its own proxy is not attached.
        """
        self._pin = pin  # set first, so that a concurrent `forget` either clears it or is seen below
        if not self._by_thread:
            self._pin = None

    def forget(self, hold: Hold) -> None:
        """Removes a hold, whichever thread it was granted to."""
        for thread, other in list(self._by_thread.items()):
            # The second test spares a hold that has replaced `other` since the copy was made.
            if other.fence == hold.fence and self._by_thread.get(thread) is other:
                self._by_thread.pop(thread, None)
        if not self._by_thread:
            self._pin = None
            outliving.discard(self)
            if self._by_thread and self._outlives_proxies:  # another thread has noted a hold meanwhile
                outliving.add(self)

    def leave_to_parent(self, forker: int) -> None:
        self.stop_keeping()
        if self._by_thread:
            self.inherited = True
        if forker in self._by_thread or self.anybody in self._by_thread:
            self.forker_held = True
        self.forget_all()

    def forget_all(self) -> None:
        self.stop_keeping()
        self._by_thread.clear()
        self._pin = None
        outliving.discard(self)
