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
same step as the change. `ReleaseGuard` uses one to put grants back on record if their release was never sent.

The subclasses of `Grants` add the rules of their kinds: `LockHolds` for locks, `ThreadGrants` for the permits and items
of threads, and `TaskGrants` for asyncio's tasks. Under `testing.local`, several clients share a record, and `is_own`
picks the sessions of the caller's client.

Keeping
-------
A process that acquires a lock or semaphore many times in a row asks to *keep* it. Its threads or tasks then take turns
without calls to the group (see `locks.kept`). The record counts the grants that lead to that request. When the keeping
ends, it takes over the holds that exist at that moment, which is the *handover*.
"""

import sys
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator, Reversible
from functools import partial
from typing import Any, ClassVar, Final, NamedTuple

from dthreading._client.holds import records
from dthreading._client.holds.records import ItemOrigin, Record, is_own, nonempty_records
from dthreading._client.process.interpreter import InternalLock
from dthreading._client.process.threads import Ticket
from dthreading._client.session.calls import NO_SESSION, DeletionMarks

GRANTS_MAX: Final = 16_384
"""The most grants on record for one object, except in `LockHolds`.

Beyond that the oldest is dropped, since many programs get items and never call `task_done`.
"""

EVERYTHING: Final = -sys.maxsize
"""An argument for `Grants._change` that removes a grant, whatever its amount."""

NO_FENCE: Final = 0
"""The `fence` of a permit or an item. Only locks have fences."""

OWN_TOKEN: Final = 0
"""A value of `side_token`, which says that the group knows the grant by the token of its holder."""

_LONG_AGO: Final = float("-inf")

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


class Grants(Record):
    """The grants of one object that this process has, oldest first.

    Four tables describe them, and `_change` updates all in a single step:

    - `_all` has each grant by its key.
    - `by_holder` has the same grants for each holder that has any.
    - `_amounts` has the amount of each grant.
    - `_totals` has the sum of the amounts in each session.

    While the process keeps a lock or semaphore (see `locks.kept`), its holders are in `kept`, and not in these tables.
    When the keeping ends, `take_handover` puts them into `_handed_over`, since its caller may not wait for the mutex. A
    subclass calls `_record_handover` before it relies on the tables, which moves them there. So code that concludes
    that nothing is held must find `_handed_over` empty first, and `_all` afterwards. In the other order it could miss a
    grant that moves in between.
    """

    __slots__ = (
        "_all", "_amounts", "_handed_over", "_pin", "_totals", "_updating", "busy_until", "by_holder", "counted_since",
        "forker", "kept", "uses_left", "uses_needed",
    )  # fmt: skip

    FINAL_ERRORS: ClassVar[type[Exception]]
    """The errors of a release after which its grants stay off the record, whether or not it was sent."""

    def __init__(self, *, outlives_proxies: bool) -> None:
        super().__init__(outlives_proxies=outlives_proxies)
        self.forker: int | None = None
        """In a forked child, the holder that may reach the end of one of its parent's blocks.

        It releases only its own grants, and never those of another holder.
        """
        self._all: OrderedDict[Key, HeldGrant] = OrderedDict()
        self.by_holder: dict[int, OrderedDict[Key, HeldGrant]] = {}
        self._amounts: dict[Key, int] = {}
        self._totals: dict[int, int] = {}
        self._handed_over: list[HeldGrant] = []
        self._pin: object = None
        """Keeps the object attached while anything is held: see `stay_attached`."""
        self._updating = InternalLock()  # reentrant: a finalizer may acquire or release during an update

        self.kept: Any = None
        """The `KeptPrimitive`, while this process keeps the object.

        Naming its class here would make an import cycle, so the proxies declare the type where they read it.
        """
        self.uses_needed = records.USES
        """How many consecutive grants it takes until the process asks to keep the object."""
        self.uses_left = 1
        """How many more grants it takes until keeping is next considered. The first grant only starts the count."""
        self.counted_since = _LONG_AGO
        """When the current count of grants began."""
        self.busy_until = _LONG_AGO
        """Until this time, `is_busy` is true even if the object is not kept."""

    # --- changes

    def _change(self, grant: HeldGrant, n: int, log: UndoLog | None = None, *, is_handed_over: bool = False) -> None:
        """Stores the grant, and adds `n`, which may be negative, to its amount. If none is left, removes it.

        Args:
            grant: it replaces the one with the same key, if any.
            n: the change of its amount.
            log: gets the grant and `abs(n)` in the same step.
            is_handed_over: whether the grant comes from the front of `_handed_over`. If another call has moved it into
                the tables meanwhile, nothing happens.

        """
        key, holder, session = grant.key, grant.holder, grant.session
        amounts, totals, by_holder = self._amounts, self._totals, self.by_holder
        # The body of the `with` is a single step, so it makes no call: not even `get`, `append` or a constructor.
        new_table: OrderedDict[Key, HeldGrant] = OrderedDict()
        entry = None if log is None else [(grant, abs(n))]
        with self._updating:
            if is_handed_over:
                if not self._handed_over or self._handed_over[0] is not grant:
                    return
                del self._handed_over[0]
            before = amounts[key] if key in amounts else 0
            if before + n > 0:
                if holder not in by_holder:
                    by_holder[holder] = new_table
                amounts[key] = before + n
                self._all[key] = by_holder[holder][key] = grant
                totals[session] = totals[session] + n if session in totals else n
            elif before:
                del amounts[key], self._all[key], by_holder[holder][key]
                if not by_holder[holder]:
                    del by_holder[holder]
                totals[session] -= before
                if not totals[session]:
                    del totals[session]
            if entry:
                log += entry  # type: ignore[operator]

    def _after_change(self) -> None:
        """Applies GRANTS_MAX, and keeps the record of a named object alive for as long as it has grants.

        The caller need not hold the mutex, so another thread may add a grant meanwhile. The later tests of `_all`
        therefore do not rely on the first one.
        """
        if not self._all:
            nonempty_records.discard(self)
            if not (self._handed_over or self._all):
                self._pin = None
        elif len(self._all) > GRANTS_MAX:
            with self._updating:
                self.forget(next(iter(self._of(None))))
        if self._outlives_proxies and (self._handed_over or self._all):  # also if another thread has just added one
            nonempty_records.add(self)

    def _of(self, holder: int | None) -> Reversible[HeldGrant]:
        """Returns the grants of that holder, or all for None, as a view that is valid only until the record changes.

        The mutex keeps out other threads, but not a signal handler. `ThreadGrants` returns a copy for that reason, and
        `LockHolds` has methods of its own that copy. `TaskGrants` needs neither, since a signal handler is not a task.
        """
        if holder is None:
            return self._all.values()
        own = self.by_holder.get(holder)
        return () if own is None else own.values()

    def update(self, grant: HeldGrant) -> bool:
        """Replaces the grant with the same key in a single step, if there is one. Returns whether there is."""
        key = grant.key
        with self._updating:
            if key not in self._amounts:
                return False
            self._all[key] = self.by_holder[grant.holder][key] = grant
        return True

    def forget(self, grant: HeldGrant) -> None:
        """Removes a grant, if it is on record."""
        self._change(grant, EVERYTHING)
        self._after_change()

    # --- while the process keeps the object: see `locks.kept`

    def is_busy(self, now: float) -> bool:
        return self.kept is not None or now < self.busy_until

    def count_use(self) -> bool:
        """Counts a grant by the group. Returns whether there have been enough to ask to keep the object."""
        if self._outlives_proxies:
            records.recent_records.append(self)
        self.uses_left -= 1
        return self.uses_left <= 0

    def reset_use_count(self) -> None:
        """Restarts the count of uses."""
        self.uses_left = self.uses_needed

    def stop_keeping(self) -> None:
        """Gives the object back to the group if it is kept, and discards the count of uses."""
        if (kept := self.kept) is not None:
            kept.close()
        self.kept = None
        self.uses_left = 1
        self.counted_since = _LONG_AGO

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
                self._change(grant, 1, is_handed_over=True)
            self._after_change()

    # --- finding a grant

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

    def _oldest_of(self, holder: int | None, session: int) -> HeldGrant | None:
        """The oldest grant in that session of the holder, or for None of anybody. The caller holds `_updating`."""
        for grant in self._of(holder):
            if grant.session == session:
                return grant
        return None

    def own_or_anybody(self, holder: int) -> int | None:
        """Returns whose grants this holder would release: its own if it has any, and otherwise anybody's (None)."""
        return holder if holder in self.by_holder else None

    def is_source_deleted(self, holder: int) -> bool:
        """Whether the latest items that this holder may finish are from a queue that is known to be deleted."""
        latest = self.latest_of(self.own_or_anybody(holder))
        return latest is not None and bool(latest.deletion_marks)

    def next_to_release(self, holder: int, session: int = NO_SESSION) -> HeldGrant | None:
        """Returns the grant that a release by this holder gives back, if there is one.

        | the holder | releases |
        |---|---|
        | has grants | its oldest one in `session`, which defaults to that of its latest grant |
        | has none, and is the `forker` | nothing |
        | has none | anybody's oldest one in the earliest session, even if that is lost |
        """
        with self._updating:
            if (own := self.latest_of(holder)) is not None:
                return self._oldest_of(holder, session or own.session)
            if holder == self.forker:
                return None
            return self._oldest_of(None, min(filter(is_own, list(self._totals)), default=NO_SESSION))

    def count(self, session: int, holder: int | None = None, enough: int = GRANTS_MAX) -> int:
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
        """Returns a number that identifies the thread's hold: see `fencing.Holdable`."""
        raise NotImplementedError

    # --- releases: see `ReleaseGuard`

    def remove(self, holder: int, n: int, removed: UndoLog, session: int = NO_SESSION) -> None:
        """Takes up to `n` permits or items off the record, as `next_to_release` chooses, and logs them in `removed`."""
        with self._updating:
            while n and (grant := self.next_to_release(holder, session)) is not None:
                n -= self.remove_from(grant, n, removed)

    def remove_from(self, grant: HeldGrant, n: int, removed: UndoLog) -> int:
        """Takes up to `n` permits or items of one grant off the record, logs them, and returns how many."""
        with self._updating:
            amount = min(n, self._amounts.get(grant.key, 0))
            self._change(grant, -amount, removed)
            self._after_change()
        return amount

    def forget_lost(self, holder: int, session: int, n: int) -> None:
        """Removes `n` items of that ended session, the holder's own first."""
        with self._updating:
            for grant in (*self._of(holder), *self._of(None)):
                if n and grant.session == session:
                    n -= self.remove_from(grant, n, [])

    def restore(self, removed: UndoLog) -> None:
        """Puts the logged grants back on record, in their former order, after a release that has had no effect."""
        with self._updating:
            for grant, amount in removed:
                self._change(grant, amount)
            for grants in (self._all, *self.by_holder.values()):
                for key in sorted(grants):  # tokens increase with time too
                    if key in grants:
                        grants.move_to_end(key)
            self._after_change()

    def count_release(self) -> None:
        """Called when a release has its outcome. `ThreadGrants` counts these calls."""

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


# --- releasing


class ReleasePart:
    """One call of a release, which gives back `amount` permits or items of one session.

    `session` is NO_SESSION if this process has taken none of them.
    """

    __slots__ = ("amount", "is_beyond_record", "is_spent", "removed", "session", "token")

    def __init__(self, session: int, token: int) -> None:
        self.session = session
        self.token = token
        self.amount = 0
        self.is_beyond_record = False
        """Whether `amount` includes more than was on record, so that the group may refuse the call."""
        self.removed: UndoLog = []
        """The grants that were taken off the record for this call."""
        self.is_spent = False
        """Whether the call has been sent, or has failed for good, so that its grants must stay off the record."""

    @property
    def on_sent(self) -> Callable[[], object]:
        """The callback for the call's policy. It is a C function, which no interrupt can separate from the sending."""
        return partial(setattr, self, "is_spent", True)


class ReleaseGuard:
    """Keeps the record in agreement with the group while `n` permits, items or holds are released.

    On entry it takes the grants off the record, and plans one call for each session in which some of them were taken.
    The body makes those calls:

        with ReleaseGuard(record, holder, n) as parts:
            while parts:
                send(parts[0])  # with `parts[0].on_sent` or `settle` as its callback
                parts.popleft()

    A call is *spent* once it has been sent, or has failed for good. If the body raises, the grants of each call that is
    not spent go back on record, so that a retry releases the same ones.

    This is a context manager, and not a function that makes the calls, so that a release needs no deeper stack than an
    acquire. A RecursionError in the release alone would leak a permit.

    Args:
        session: as for `Grants.next_to_release`.
        grant: the grant to release, in place of those that the record would choose.

    """

    __slots__ = ("_every_part", "_grant", "_n", "_record", "_session", "holder", "parts", "removed")

    parts: deque[ReleasePart]
    """The calls still to be made."""

    def __init__(
        self,
        record: Grants,
        holder: int,
        n: int,
        session: int = NO_SESSION,
        *,
        grant: HeldGrant | None = None,
    ) -> None:
        self._record = record
        self.holder = holder
        self._n = n
        self._session = session
        self._grant = grant
        self._every_part: list[ReleasePart] = []
        self.removed: UndoLog = []

    def __enter__(self) -> deque[ReleasePart]:
        try:
            if self._grant is None:
                self._record.remove(self.holder, self._n, self.removed, self._session)
            else:
                self._record.remove_from(self._grant, self._n, self.removed)
            self._every_part = self._plan_calls()
            self.parts = deque(self._every_part)
            return self.parts  # inside the `try`, since an interrupt here would skip `__exit__`
        except BaseException:
            self._record.restore(self.removed)
            raise

    def _plan_calls(self) -> list[ReleasePart]:
        """Divides the release into calls. Those of earlier sessions may raise LockLost, so they come last.

        Any amount that was not on record joins the first call, so that a bounded semaphore refuses all or none.
        """
        unrecorded = self._n
        for _grant, amount in self.removed:
            unrecorded -= amount
        by_address: dict[tuple[int, int], ReleasePart] = {}
        for grant, amount in self.removed:
            address = self._address_of(grant, is_all_on_record=not unrecorded)
            part = by_address.get(address) or by_address.setdefault(address, ReleasePart(*address))
            part.amount += amount
            part.removed.append((grant, amount))
        parts = list(by_address.values())
        if len(parts) > 1:
            parts.sort(key=lambda part: (-part.session, part.token))
        if unrecorded:
            parts = parts or [ReleasePart(NO_SESSION, self.holder)]
            parts[0].amount += unrecorded
            parts[0].is_beyond_record = True
        return parts

    def _address_of(self, grant: HeldGrant, *, is_all_on_record: bool) -> tuple[int, int]:
        """Returns the session and the token of the call that gives this grant back.

        Grants with the same result share one call. `is_all_on_record` is false if the release is of more than the
        record had. Only the items of tasks have both a ticket and deletion marks: see the table in `HeldGrant`.
        """
        is_item_of_task = grant.ticket is not None and grant.deletion_marks is not None
        if not is_item_of_task:
            return grant.session, self.holder
        if is_all_on_record:
            return grant.session, grant.token  # the group knows a task's items by the token of their get
        return NO_SESSION, self.holder  # one call for all, so that the queue refuses all or none

    @property
    def has_begun(self) -> bool:
        """Whether any call of the release is spent."""
        return any(part.is_spent for part in self._every_part)

    def settle(self, _answer: object = None) -> None:
        """Notes that the present call is spent, and counts it in the record, in a single step. It may be repeated."""
        part = self.parts[0]
        self._record.count_release()
        part.is_spent = True

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None or not self.parts:
            return
        if issubclass(kind, self._record.FINAL_ERRORS):
            self.settle()
        elif issubclass(kind, ValueError) and self.parts[0].is_beyond_record:  # it was sent, but the group has refused
            self.parts[0].is_spent = False
        if unspent := [entry for part in self.parts if not part.is_spent for entry in part.removed]:
            self._record.restore(unspent)
