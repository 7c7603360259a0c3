# SPDX-License-Identifier: Apache-2.0
"""Records who holds a lock: a thread's Lock or RLock, or a thread's or task's side of a ReadWriteLock.

The grant of a lock (see `grants`) is called a *hold*. Its *fence* is a number from the group, by which a release names
the exact hold that it ends. The record belongs to the lock, not to a proxy: a second `Lock(name="orders")` in the
process releases what the first acquired.

A lost hold of a Lock stays on record until its thread acquires again, so that every late release raises `LockLost`.
Otherwise a repeated release would look like one by a non-holder, which a Lock allows, and would free the new holder's
lock.
"""

import _thread
from collections.abc import Iterator
from typing import Final, NamedTuple

from dthreading._client.holds import caller_holds
from dthreading._client.holds.grants import NO_FENCE, Grants, HeldGrant, Key, values_of
from dthreading._client.holds.records import is_own, nonempty_records
from dthreading._client.session.calls import NO_SESSION

_NOTHING: Final[dict[Key, HeldGrant]] = {}


class KeptWaiter(NamedTuple):
    """A thread or task that holds or waits for a lock or semaphore which this process keeps: see `locks.kept`."""

    thread: int
    wake: _thread.LockType
    """The lock that the thread sleeps on."""
    outer: int
    """How many outer levels of an RLock the thread holds."""
    cell: int = 0
    """The byte of shared memory that shows the embedded group that this thread holds or waits."""


class KeptHandover(NamedTuple):
    """The holds that pass to the group when this process stops keeping a lock or semaphore."""

    holders: list[KeptWaiter]
    holder_or_permits: int
    """The argument for `give_back`: the thread that holds a lock, or the number of permits that are held."""
    holds: Iterator[HeldGrant]
    """The holds for the record's `take_handover`."""


class ConditionWait:
    """A `Condition.wait` in progress, recorded for a signal handler or finalizer that interrupts it."""

    __slots__ = ("fence", "is_taken_over")

    def __init__(self, fence: int | None) -> None:
        self.fence = fence
        """The fence of the hold that the wait releases."""
        self.is_taken_over = False
        """Whether the handler has used the grant that ended the wait, so that the waiter has to acquire again."""


class LockHolds(Grants):
    """The holds of one lock. A holder has one at most, or of a ReadWriteLock one for each side, in the same session.

    A signal handler may wait for the lock at any moment, and its holder needs the record to release it. So these
    methods read copies, and hold the record's mutex only for the single step of a change.
    """

    __slots__ = ("anybody", "condition_waits", "forker_held", "inherited")

    def __init__(self, *, outlives_proxies: bool) -> None:
        super().__init__(outlives_proxies=outlives_proxies)
        self.inherited = False
        """Whether the parent process held the lock when it forked this one."""
        self.forker_held = False
        """Whether the forking thread held the lock, so that this process may reach its `finally: release()`."""
        self.anybody = 0
        """The token that stands for the unknown holder of a private Lock that was shared while held; otherwise 0."""
        self.condition_waits: dict[int, ConditionWait] = {}
        """For each thread that waits at a Condition over this lock, that wait."""

    def every_hold(self) -> list[HeldGrant]:
        """Returns the holds of all holders."""
        return list(values_of(self._all))

    def all_of(self, holder: int) -> list[HeldGrant]:
        """Returns the holder's holds, in the order in which they were recorded."""
        return list(values_of(self.by_holder.get(holder, _NOTHING)))

    def of(self, holder: int) -> HeldGrant | None:
        """Returns the holder's latest hold, if any. A kept lock is first given back, so that its hold is on record."""
        kept = self.kept
        if kept is not None and kept.is_agreed and holder not in self.by_holder:
            kept.close()
        own = list(values_of(self.by_holder.get(holder, _NOTHING)))  # `all_of`, inlined for each release
        return own[-1] if own else None

    def of_anybody(self, thread: int) -> HeldGrant | None:
        """Returns the hold of `thread`, or else the latest hold of any thread, since any of them may release a Lock."""
        return self.of(thread) or max(
            (hold for hold in self.every_hold() if is_own(hold.session)), key=lambda hold: hold.fence, default=None
        )

    def fences(self, thread: int, session: int) -> bool:
        """Whether the holder has a hold in that session, and has not begun to release all its levels."""
        for hold in self.all_of(thread):  # `any` would slow down each change under a lock
            if hold.session == session and hold.unconfirmed < hold.depth + hold.inner:
                return True
        return False

    is_held_by = fences  # the name in asyncio's `HoldRecord`

    def session_of(self, holder: int) -> int:
        """Returns the session of the holder's holds, or NO_SESSION if it has none."""
        own = self.all_of(holder)
        return own[0].session if own else NO_SESSION

    def fence_of(self, thread: int) -> int:
        """The fence of the holder's oldest hold: a writer that has added the reader keeps its fence."""
        return min((hold.fence for hold in self.all_of(thread)), default=NO_FENCE)

    def note(self, hold: HeldGrant) -> None:
        """Records a new or changed hold, and ends the keeping of any lock that would endanger it. May be repeated."""
        if hold.holder not in self.by_holder:
            self.add(hold, 1)
        elif not self.update(hold):
            for former in self.all_of(hold.holder):
                if former.writes == hold.writes:  # it was lost, or somebody else has released it
                    self.forget(former)
            self.add(hold, 1)
        elif self._outlives_proxies:  # an interrupt may have kept `add` from doing this
            nonempty_records.add(self)
        caller_holds.note(self, hold.holder, hold.session)
        self.stop_keeping_others(hold.session)

    def add_level(self, hold: HeldGrant) -> bool:
        """Re-enters a hold without a call, and returns True for `acquire`. If it raises, the hold is as before."""
        try:
            self.note(hold._replace(inner=hold.inner + 1))
            granted = True
            return granted  # noqa: RET504 - an interrupt at `return True` would be outside the `try`
        except BaseException:
            self.update(hold)
            raise

    def note_failed_release(self, hold: HeldGrant) -> None:
        """Notes that the release of a Lock has failed. If the hold is on record, it no longer fences its thread."""
        self.update(hold._replace(unconfirmed=1))

    def take_handover(self, holds: Iterator[HeldGrant]) -> None:
        super().take_handover(holds)
        self._record_handover()  # at once, since nobody holds the mutex for long

    def _note_fork(self, forker: int) -> None:
        if self._all:
            self.inherited = True
        if forker in self.by_holder or self.anybody in self.by_holder:
            self.forker_held = True
