# SPDX-License-Identifier: Apache-2.0
"""Records the locks, permits or items of one object that this process has taken, and has not given back.

A *grant* is something that the group has given to this process. It belongs to a *holder*, which is the token of a
thread or a task, and to the session in which it was taken. Ids of sessions increase with time.

Why grants are recorded
-----------------------
When a session ends, the group takes its grants back. They are then *lost*, but the program does not know that yet, and
will release them. Suppose that a thread takes a permit in session 7, which then ends. If its release simply added a
permit in session 8, the semaphore would have one too many for ever. So a lost grant stays on record until it is
released. The release names the grant's session, and the group raises LockLost if that has ended.

Interrupts
----------
The record must agree with the group even if Ctrl-C comes in the middle of a change. A signal handler can run at the
start of a function, after a call, and at the backward jump of a loop (see "Ctrl-C" in ARCHITECTURE.md). So the record
changes only in *single steps*: runs of statements without a call or a loop between them. The return of a Python
function does not end such a step.

A caller cannot tell from an exception whether its change was made. So it passes an `UndoLog`, which is filled in the
same step as the change. `releases.ReleaseGuard` uses one to put grants back on record if their release was never
sent.

The subclasses of `Grants` add the rules of their kinds: `LockHolds` for locks, `ThreadGrants` for the permits and items
of threads, and `TaskGrants` for asyncio's tasks. Under `testing.local`, several clients share a record, and `is_own`
picks the sessions of the caller's client.

Keeping
-------
A process that acquires a lock or semaphore many times in a row asks to *keep* it. Its threads or tasks then take turns
without calls to the group (see `locks.kept`). `UseCount` counts the grants that lead to that request. When the keeping
ends, the record takes over the holds that exist at that moment, which is the *handover*.
"""

import sys
from collections import OrderedDict
from collections.abc import Iterator, Reversible
from typing import Any, ClassVar, Final, NamedTuple

from dthreading._client.holds import records
from dthreading._client.holds.records import ItemOrigin, Record, is_own, nonempty_records
from dthreading._client.process.interpreter import InternalLock
from dthreading._client.process.threads import Ticket
from dthreading._client.session.calls import NO_SESSION, DeletionMarks

NO_FENCE: Final = 0
"""The `fence` of a permit or an item. Only locks have fences."""

OWN_TOKEN: Final = 0
"""A value of `side_token`, which says that the group knows the grant by the token of its holder."""

_LONG_AGO: Final = float("-inf")

values_of: Final = dict.values
"""Applied to an OrderedDict, it gives a view that `list` copies atomically, also without the GIL."""

type Key = tuple[int, int, int]
"""Identifies a grant by its session, token and fence. A grant with a ticket needs no fence to be unique."""


class HeldGrant(NamedTuple):
    """A grant on record: the result of one call of a task, or all that a thread has taken in one session.

    The record stores separately how many permits or items it stands for, its *amount*.

    Every grant has `holder` and `session`. The other fields keep their defaults, except for these:

    | record | grant of | further fields |
    |---|---|---|
    | `LockHolds` | a Lock or RLock | `fence`, `depth`, `unconfirmed`, `inner` |
    | `LockHolds` | a side of a ReadWriteLock | `fence`, `inner`, `writes`, `side_token` |
    | `ThreadGrants` | permits | none |
    | `ThreadGrants` | items | `deletion_marks` |
    | `TaskGrants` | a Lock | `ticket`, `fence`, `is_replaced` |
    | `TaskGrants` | permits | `ticket` |
    | `TaskGrants` | items | `ticket`, `deletion_marks` |
    """

    holder: int
    """The token of the thread or task."""
    ticket: Ticket | None
    """A task may have many calls in flight, so each has a ticket. A thread makes one at a time, and needs none."""
    session: int
    fence: int = NO_FENCE
    """For a lock, the number that identifies this hold in the group."""
    deletion_marks: DeletionMarks | ItemOrigin | None = None
    """For items: true once the queue that has delivered them is known to be deleted. See `Target.deletion_marks`."""
    is_replaced: bool = False
    """Whether somebody else has released this hold, and its task has acquired the lock again since."""

    # For the locks in `LockHolds`. A *level* is one of the nested acquires of a lock.
    depth: int = 1
    """The levels that the group has counted."""
    unconfirmed: int = 0
    """How many of those levels are being released, without an answer so far. They no longer fence changes."""
    inner: int = 0
    """Further levels, of which only this process knows."""
    writes: bool = False
    """Whether the hold is of the writer of a ReadWriteLock."""
    side_token: int = OWN_TOKEN
    """The token by which the group knows a task's side of a ReadWriteLock: see asyncio's `SharedSide`."""

    @property
    def token(self) -> int:
        """The token that the group sees as the holding thread."""
        return self.holder if self.ticket is None else self.ticket.token

    @property
    def key(self) -> Key:
        if self.ticket is None:
            return self.session, self.holder, self.fence
        return self.session, self.ticket.token, NO_FENCE


type UndoLog = list[tuple[HeldGrant, int]]
"""Grants, each with the amount that a call has added to the record, or removed from it.

The caller supplies the list, which is filled in the same step as the record changes. So after an interrupt the caller
knows exactly what to undo.
"""


class UseCount:
    """Counts the grants of one lock or semaphore, by which `locks.kept` decides whether to keep the object."""

    __slots__ = ("busy_until", "left", "needed", "since")

    def __init__(self) -> None:
        self.needed = records.USES
        """How many consecutive grants it takes until the process asks to keep the object."""
        self.left = 1
        """How many more grants it takes until keeping is next considered. The first grant only starts the count."""
        self.since = _LONG_AGO
        """When the current count began."""
        self.busy_until = _LONG_AGO
        """Until this time, `Grants.is_busy` is true even if the object is not kept."""

    def restart(self) -> None:
        """Requires the full number of grants again."""
        self.left = self.needed


class Grants(Record):
    """The grants of one object that this process has, oldest first.

    The methods form three groups. `add`, `subtract` and `update` are the only ones that change a grant, each in a
    single step. The second group finds and releases grants, and the third serves the keeping of a lock or semaphore.

    While the process keeps the object, its holders are in `kept`, and not in the tables. When the keeping ends,
    `take_handover` puts them into `_handed_over`, since its caller may not wait for the mutex. A subclass calls
    `_record_handover` before it relies on the tables, which moves them there. So code that concludes that nothing is
    held must find `_handed_over` empty first, and `_all` afterwards. In the other order it could miss a grant that
    moves in between.
    """

    __slots__ = (
        "_all", "_amounts", "_handed_over", "_pin", "_totals", "_updating", "by_holder", "forker", "kept", "uses",
    )  # fmt: skip

    FINAL_ERRORS: ClassVar[type[Exception]]
    """The errors of a release after which its grants stay off the record, whether or not it was sent."""

    def __init__(self, *, outlives_proxies: bool) -> None:
        super().__init__(outlives_proxies=outlives_proxies)
        self._all: OrderedDict[Key, HeldGrant] = OrderedDict()
        """Each grant, by its key."""
        self.by_holder: dict[int, OrderedDict[Key, HeldGrant]] = {}
        """The same grants, for each holder that has any."""
        self._amounts: dict[Key, int] = {}
        """The amount of each grant, which is at least 1."""
        self._totals: dict[int, int] = {}
        """The sum of the amounts, for each session that has any."""
        self._updating = InternalLock()
        """The mutex for these four tables. It is reentrant: a finalizer may acquire or release during an update."""
        self.forker: int | None = None
        """In a forked child, the holder that may reach the end of one of its parent's blocks.

        It releases only its own grants, and never those of another holder.
        """

        self.uses = UseCount()
        self.kept: Any = None
        """The `KeptPrimitive`, while this process keeps the object.

        Naming its class here would make an import cycle, so the proxies declare the type where they read it.
        """
        self._handed_over: list[HeldGrant] = []
        self._pin: object = None
        """Keeps the object attached while anything is held: see `stay_attached`."""

    # --- changing one grant. The body of each `with` is a single step, so it makes no call: not even `get` or `append`.

    def add(self, grant: HeldGrant, n: int, log: UndoLog | None = None, *, is_handed_over: bool = False) -> None:
        """Stores the grant in place of any with the same key, and adds `n`, which must be positive, to its amount.

        `log` gets the grant and `n` in the same step. If the grant `is_handed_over`, it leaves the front of
        `_handed_over` in that step too. Nothing happens if another call has moved it into the tables meanwhile.
        """
        key, holder, session = grant.key, grant.holder, grant.session
        amounts, totals, by_holder = self._amounts, self._totals, self.by_holder
        new_table: OrderedDict[Key, HeldGrant] = OrderedDict()
        with self._updating:
            if is_handed_over:
                if not self._handed_over or self._handed_over[0] is not grant:
                    return
                del self._handed_over[0]
            if holder not in by_holder:
                by_holder[holder] = new_table
            self._all[key] = by_holder[holder][key] = grant
            amounts[key] = amounts[key] + n if key in amounts else n
            totals[session] = totals[session] + n if session in totals else n
            if log is not None:
                log += [(grant, n)]
        if self._outlives_proxies:
            nonempty_records.add(self)

    def subtract(self, grant: HeldGrant, n: int, log: UndoLog | None = None) -> int:
        """Takes up to `n` off the grant's amount, and returns how much that was. A grant without any is removed.

        `log` gets the grant and that number in the same step, unless the grant is not on record.
        """
        key, holder, session = grant.key, grant.holder, grant.session
        amounts, totals, by_holder = self._amounts, self._totals, self.by_holder
        with self._updating:
            if key not in amounts:
                n = 0
            else:
                if n < amounts[key]:
                    amounts[key] -= n
                else:
                    n = amounts[key]
                    del amounts[key], self._all[key], by_holder[holder][key]
                    if not by_holder[holder]:
                        del by_holder[holder]
                if n < totals[session]:
                    totals[session] -= n
                else:
                    del totals[session]
                if log is not None:
                    log += [(grant, n)]
        if not self._all:
            self._on_empty()
        return n

    def update(self, grant: HeldGrant) -> bool:
        """Replaces the grant with the same key, if there is one. Returns whether there is."""
        key = grant.key
        with self._updating:
            if key not in self._amounts:
                return False
            self._all[key] = self.by_holder[grant.holder][key] = grant
        return True

    def forget(self, grant: HeldGrant) -> None:
        """Removes a grant, if it is on record."""
        self.subtract(grant, sys.maxsize)

    def _on_empty(self) -> None:
        """Lets the record end with its last proxy. Another thread may add a grant meanwhile, so this looks again."""
        nonempty_records.discard(self)
        if not (self._handed_over or self._all):
            self._pin = None
        elif self._outlives_proxies:
            nonempty_records.add(self)

    # --- finding and releasing grants: see `releases.ReleaseGuard`

    def _of(self, holder: int | None) -> Reversible[HeldGrant]:
        """Returns the grants of that holder, or all for None, as a view that is valid only until the record changes.

        The mutex keeps out other threads, but not a signal handler. `ThreadGrants` returns a copy for that reason, and
        `LockHolds` has methods of its own that copy. `TaskGrants` needs neither, since a signal handler is not a task.
        """
        if holder is None:
            return self._all.values()
        own = self.by_holder.get(holder)
        return () if own is None else own.values()

    def latest_of(self, holder: int | None, session: int = NO_SESSION) -> HeldGrant | None:
        """The latest grant of the holder, or for None of anybody. With `session`, only grants of that one count.

        The placeholder that a task's `Condition.wait` leaves for its lock has no session, and always counts.
        """
        with self._updating:
            for grant in reversed(self._of(holder)):
                if grant.session == NO_SESSION:
                    return grant
                if is_own(grant.session) if session == NO_SESSION else (grant.session == session):
                    return grant
            return None

    def next_to_release(self, holder: int, session: int = NO_SESSION) -> HeldGrant | None:
        """Returns the grant that a release by this holder gives back, if there is one.

        | the holder | releases |
        |---|---|
        | has grants | its oldest one in `session`, which defaults to that of its latest grant |
        | has none, and is the `forker` | nothing |
        | has none | anybody's oldest one in the earliest session, even if that is lost |
        """
        own = self.by_holder.get(holder)
        if own is not None and len(own) == 1 and not session:  # the usual case, which needs no search
            for grant in list(values_of(own)):
                if is_own(grant.session):
                    return grant
        with self._updating:
            if (latest := self.latest_of(holder)) is not None:
                candidates, session = self._of(holder), session or latest.session
            elif holder == self.forker:
                return None
            else:
                candidates, session = self._of(None), min(filter(is_own, list(self._totals)), default=NO_SESSION)
            for grant in candidates:  # not `next` of a generator, whose closing would swallow an interrupt
                if grant.session == session:
                    return grant
            return None

    def is_superseded(self, grant: HeldGrant, holder: int) -> bool:
        """Returns whether a new queue has delivered an item since this grant, which is from a deleted one.

        The holder has probably abandoned the old item then, and its `task_done` means the new one. If the grant is the
        holder's own, only its own items count.
        """
        latest = self.latest_of(holder if grant.holder == holder else None)
        return latest is not None and not latest.deletion_marks and latest.session >= grant.session

    def count(self, session: int, holder: int | None = None, enough: int = sys.maxsize) -> int:
        """The amount that the holder, or by default the process, has in that session.

        If that is above `enough`, the result may be any lower bound that is above it too.
        """
        if holder is None:
            return self._totals.get(session, 0)
        with self._updating:
            keys = self.by_holder.get(holder, ())
            if len(keys) > enough and list(self._totals) == [session]:
                return len(keys)  # each amount is at least 1
            return sum([self._amounts.get(key, 0) for key in list(keys) if key[0] == session])

    def fences(self, thread: int, session: int) -> bool:
        """Whether the thread was granted the object in that session, lost or not, and has not released it."""
        raise NotImplementedError

    def fence_of(self, thread: int) -> int:
        """Returns a number that identifies the thread's hold: see `caller_holds.Holdable`."""
        raise NotImplementedError

    def remove(self, holder: int, n: int, removed: UndoLog, session: int = NO_SESSION) -> int:
        """Takes `n` permits or items off the record, as `next_to_release` chooses, and logs them in `removed`.

        Returns how many of them were not on record.
        """
        while n and (grant := self.next_to_release(holder, session)) is not None:
            n -= self.subtract(grant, n, removed)
        return n

    def forget_lost(self, holder: int, session: int, n: int) -> None:
        """Removes `n` items of that session, the holder's own first."""
        with self._updating:
            for grant in (*self._of(holder), *self._of(None)):
                if n and grant.session == session:
                    n -= self.subtract(grant, n)

    def restore(self, removed: UndoLog) -> None:
        """Puts the logged grants back on record, in their former order, after a release that has had no effect."""
        with self._updating:
            for grant, amount in removed:
                self.add(grant, amount)
            for grants in (self._all, *self.by_holder.values()):
                for key in sorted(grants):  # tokens increase with time too
                    if key in grants:
                        grants.move_to_end(key)

    def count_release(self) -> None:
        """Called when a release has its outcome. `ThreadGrants` counts these calls."""

    # --- while the process keeps the object: see `locks.kept`

    def is_busy(self, now: float) -> bool:
        return self.kept is not None or now < self.uses.busy_until

    def count_use(self) -> bool:
        """Counts a grant by the group. Returns whether there have been enough to ask to keep the object."""
        if self._outlives_proxies:
            records.recent_records.append(self)
        self.uses.left -= 1
        return self.uses.left <= 0

    def stop_keeping(self) -> None:
        """Gives the object back to the group if it is kept, and discards the count of uses."""
        if (kept := self.kept) is not None:
            kept.close()
        self.kept = None
        self.uses.left, self.uses.since = 1, _LONG_AGO

    def take_handover(self, holds: Iterator[HeldGrant]) -> None:
        """Accepts the holds that threads or tasks have when the keeping ends, each with the amount 1. Never waits.

        Several threads may call this with the same iterator. The first one consumes it atomically, so a later one
        cannot record a hold that has been released meanwhile.
        """
        self._handed_over.extend(holds)
        if self._handed_over:
            nonempty_records.add(self)

    def stay_attached(self, pin: object) -> None:
        """Keeps the lock attached until nothing is held, by referring to the `Pin` of the proxy that has kept it.

        An operator can force a release only if the holder's session is attached to the lock. A thread may have acquired
        the kept lock through a second proxy, which has made no call and so is not attached. If the first proxy were
        then collected, the session would hold the lock without an attachment.
        """
        self._pin = pin  # set first, so that a concurrent `forget` either clears it or is seen below
        if not (self._handed_over or self._all):
            self._pin = None

    def _record_handover(self) -> None:
        """Moves the grants from `_handed_over` into the record."""
        while self._handed_over:
            for grant in self._handed_over[:1]:  # another thread may have emptied it
                self.add(grant, 1, is_handed_over=True)

    # --- the methods of every record: see `Record`

    def has(self, session: int) -> bool:
        return any(grant.session == session for grant in self._handed_over.copy()) or session in self._totals

    def takers(self, session: int) -> dict[int, int]:
        return {token: amount for (taken_in, token, _), amount in self._amounts.copy().items() if taken_in == session}

    def forget_all(self) -> None:
        self.stop_keeping()
        self._all, self.by_holder, self._amounts, self._totals, self._handed_over = OrderedDict(), {}, {}, {}, []
        self._pin = None
        nonempty_records.discard(self)

    def leave_to_parent(self, forker: int) -> None:
        self._updating._at_fork_reinit()  # type: ignore[attr-defined]  # noqa: SLF001 - as `threading` does
        self.stop_keeping()
        self._record_handover()
        self._note_fork(forker)
        self.forget_all()

    def _note_fork(self, forker: int) -> None:
        """Notes which releases in this forked child may be its parent's. The record still has the parent's grants."""
