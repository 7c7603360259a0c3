# SPDX-License-Identifier: Apache-2.0
"""The record of what this process has taken of one object, and has not given back: locks, permits or items.

A *grant* belongs to a *holder*, which is the token of a thread or a task, and to the session in which it was taken.
When a session ends, the group takes its grants back. They are then *lost*, and stay on record until they are released.
Releasing a lost permit in the next session would leave one too many for ever, so a release names the session of its
grant, and the group raises LockLost if that has ended. Ids of sessions increase with time.

The record must agree with the group after an interrupt too. So it changes only in *single steps*:
statements without a call or a loop between them, which no signal handler can separate (see "Ctrl-C" in
ARCHITECTURE.md). The return of a Python function does not end such a step.

`Holds`, `Taken` and asyncio's `TaskGrants` add the rules of their kinds. Under `testing.local`, several clients share a
record, and `is_own` picks the sessions of the caller's client.
"""

import sys
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator, Reversible
from functools import partial
from typing import ClassVar, Final, NamedTuple

from dthreading._client.process.interpreter import InternalLock
from dthreading._client.process.thread_ids import Ticket
from dthreading._client.proxies.process_records import ItemOrigin, KeepableRecord, is_own, outliving
from dthreading._client.session.calls import NO_SESSION, DeletionMarks

__all__ = [
    "EVERYTHING",
    "GRANTS_MAX",
    "NO_FENCE",
    "OWN_TOKEN",
    "Giving",
    "Grants",
    "HeldGrant",
    "Key",
    "Noted",
    "ReleasePart",
    "Removed",
]

GRANTS_MAX: Final = 16_384
"""The most grants for one object, except in `Holds`. The oldest is dropped: many programs never call `task_done`."""

EVERYTHING: Final = -sys.maxsize
"""The change of an amount that removes its grant."""

NO_FENCE: Final = 0
"""The fence of a permit or an item."""

OWN_TOKEN: Final = 0
"""In the place of a token: the group knows the grant by its holder's own."""

type Key = tuple[int, int, int]
"""The session, the token and the fence of a grant. One with a ticket needs no fence to be unique."""


class HeldGrant(NamedTuple):
    """What one call of a task has taken, or all that a thread has taken in one session. The record has its amount."""

    holder: int
    ticket: Ticket | None
    """A task may have many calls in flight, so each has a ticket. A thread makes one at a time, and needs none."""
    session: int
    fence: int = NO_FENCE
    deletion_marks: DeletionMarks | ItemOrigin | None = None
    """For items, those of the queue that has delivered them: see `Target.deletion_marks`."""
    is_replaced: bool = False
    """Somebody else has released this hold, and its task has acquired the lock again since."""

    # For the locks in `Holds`. A *level* is one of the nested acquires of a lock.
    depth: int = 1
    """The levels that the group has counted."""
    left: int = 0
    """How many of those the thread has begun to release, without a confirmation. They no longer fence its changes."""
    inner: int = 0
    """Further levels, of which only this process knows."""
    writes: bool = False
    """Whether it is the writer of a ReadWriteLock."""
    side_token: int = OWN_TOKEN
    """The token by which the group knows a task's side of a ReadWriteLock: see asyncio's `SharedSide`."""

    @property
    def token(self) -> int:
        """What the group sees as the holding thread."""
        return self.holder if self.ticket is None else self.ticket.token

    @property
    def key(self) -> Key:
        if self.ticket is None:
            return self.session, self.holder, self.fence
        return self.session, self.ticket.token, NO_FENCE


type Noted = list[tuple[HeldGrant, int]]
"""Grants, each with the amount of it that a call has put on the record.

The caller supplies the list, which is filled in the same step. So after an interrupt it knows exactly what to undo.
"""

type Removed = list[tuple[HeldGrant, int]]
"""As `Noted`, for what a release has taken off the record."""


class Grants(KeepableRecord):
    """The grants of one object, oldest first. `process_records` documents the methods that it overrides."""

    __slots__ = ("_all", "_amounts", "_handed", "_pin", "_totals", "_updating", "by_holder", "forker")

    FINAL_ERRORS: ClassVar[type[Exception]]
    """The errors of a release after which its grants stay off the record, whether or not it was sent."""

    def __init__(self, *, outlives_proxies: bool) -> None:
        super().__init__(outlives_proxies=outlives_proxies)
        self.forker: int | None = None
        """A holder that releases only its own grants, since it may be at the end of a block of the parent process."""
        self._all: OrderedDict[Key, HeldGrant] = OrderedDict()
        self.by_holder: dict[int, OrderedDict[Key, HeldGrant]] = {}  # the same grants; a holder with none has no entry
        self._amounts: dict[Key, int] = {}
        self._totals: dict[int, int] = {}  # by session
        self._handed: list[HeldGrant] = []
        """Holds that a kept object has handed over, until `_count_handed` records them. Each has the amount 1."""
        self._pin: object = None
        """See `stay_attached`."""
        self._updating = InternalLock()  # reentrant: a finalizer may acquire or release during an update

    def _change(self, grant: HeldGrant, n: int, log: Noted | Removed | None = None, *, is_handed: bool = False) -> None:
        """Stores the grant, and adds `n`, which may be negative, to its amount. If none is left, removes it.

        Args:
            grant: it replaces the one with the same key, if any.
            n: the change of its amount.
            log: gets the grant and `abs(n)` in the same step.
            is_handed: it comes from the front of `_handed`. Nothing happens if another call has counted it meanwhile.

        """
        key, holder, session = grant.key, grant.holder, grant.session
        amounts, totals, by_holder = self._amounts, self._totals, self.by_holder
        spare: OrderedDict[Key, HeldGrant] = OrderedDict()
        entry = None if log is None else [(grant, abs(n))]
        with self._updating:  # the body is the single step
            if is_handed:
                if not self._handed or self._handed[0] is not grant:
                    return
                del self._handed[0]
            before = amounts[key] if key in amounts else 0
            if before + n > 0:
                if holder not in by_holder:
                    by_holder[holder] = spare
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
        """Applies the limit, and keeps the record of a named object alive for as long as it has grants."""
        if not self._all:
            outliving.discard(self)
            if not (self._handed or self._all):  # in this order, since a grant passes from the one to the other
                self._pin = None
        elif len(self._all) > GRANTS_MAX:
            with self._updating:
                self.forget(next(iter(self._of(None))))
        if (self._handed or self._all) and self._outlives_proxies:  # also if another thread has added one meanwhile
            outliving.add(self)

    def _of(self, holder: int | None) -> Reversible[HeldGrant]:
        """The grants of that holder, or for None all."""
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

    def note_once(self, holds: Iterator[HeldGrant]) -> None:
        self._handed.extend(holds)  # they are counted later, since a thread that holds `_updating` may be waiting
        if self._handed:
            outliving.add(self)

    def stay_attached(self, pin: object) -> None:
        """Keeps the lock attached until nothing is held, by referring to the `Pin` of the proxy that has kept it.

        An operator's forced release needs the holder to be attached. A thread that acquired through another proxy just
        as keeping ended has made no call, so its own proxy is not attached.
        """
        self._pin = pin  # set first, so that a concurrent `forget` either clears it or is seen below
        if not (self._handed or self._all):
            self._pin = None

    def _count_handed(self) -> None:
        """Moves the grants from `_handed` into the record."""
        while self._handed:
            for grant in self._handed[:1]:
                self._change(grant, 1, is_handed=True)
            self._after_change()

    def latest(self, holder: int, session: int = NO_SESSION) -> HeldGrant | None:
        """The holder's latest grant, or that of any holder if it has none. For a lock, this is its hold.

        If `session` is given, grants of other sessions are skipped. A placeholder, which has none, always matches.
        """
        with self._updating:
            for grant in reversed(self._of(holder if holder in self.by_holder else None)):
                if grant.session in {NO_SESSION, session} or (session == NO_SESSION and is_own(grant.session)):
                    return grant
            return None

    def is_source_deleted(self, holder: int) -> bool:
        """Whether the `latest` items are from a queue that is known to be deleted."""
        latest = self.latest(holder)
        return latest is not None and bool(latest.deletion_marks)

    def next_to_release(self, holder: int, session: int = NO_SESSION) -> HeldGrant | None:
        """The grant that a release by this holder means, if there is one.

        That is the holder's oldest grant in `session`, which defaults to its latest session. A holder without grants
        releases the oldest of any other, even a lost one, whatever `session` is. Only the `forker` does not.
        """
        with self._updating:
            grants = self._of(holder)
            for grant in reversed(grants):
                if is_own(grant.session):
                    session = session or grant.session
                    break
            else:
                grants = () if holder == self.forker else self._of(None)
                session = min(filter(is_own, list(self._totals)), default=NO_SESSION)
            for grant in grants:
                if grant.session == session:
                    return grant
            return None

    def count(self, session: int, holder: int | None = None, enough: int = GRANTS_MAX) -> int:
        """The amount that the holder, or by default the process, has in that session.

        If that is above `enough`, the result may be any lower bound that is above it too.
        """
        if holder is None:
            return self._totals.get(session, 0)
        with self._updating:
            keys = self.by_holder.get(holder, ())
            if len(keys) > enough and list(self._totals) == [session]:
                return len(keys)
            return sum([self._amounts.get(key, 0) for key in list(keys) if key[0] == session])

    def remove(self, holder: int, n: int, removed: Removed, session: int = NO_SESSION) -> None:
        """Takes up to `n` off the record, by `next_to_release`. `removed` gets what `restore` would put back."""
        with self._updating:
            while n and (grant := self.next_to_release(holder, session)) is not None:
                n -= self.remove_from(grant, n, removed)

    def remove_from(self, grant: HeldGrant, n: int, removed: Removed) -> int:
        """As `remove`, for one grant. Returns the amount."""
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

    def restore(self, removed: Removed) -> None:
        """Puts back what a release has removed that has had no effect."""
        with self._updating:
            for grant, amount in removed:
                self._change(grant, amount)
            for grants in (self._all, *self.by_holder.values()):
                for key in sorted(grants):  # tokens increase with time too
                    if key in grants:
                        grants.move_to_end(key)
            self._after_change()

    def count_release(self) -> None:
        """Called when a release has its outcome."""

    def has(self, session: int) -> bool:
        return any(grant.session == session for grant in self._handed.copy()) or session in self._totals

    def takers(self, session: int) -> dict[int, int]:
        return {token: amount for (taken_in, token, _), amount in self._amounts.copy().items() if taken_in == session}

    def forget_all(self) -> None:
        self.stop_keeping()
        self._all, self.by_holder, self._amounts, self._totals, self._handed = OrderedDict(), {}, {}, {}, []
        self._pin = None
        outliving.discard(self)

    def leave_to_parent(self, forker: int) -> None:
        self._updating._at_fork_reinit()  # type: ignore[attr-defined]  # noqa: SLF001 - as `threading` does
        self.stop_keeping()
        self._count_handed()
        self._note_fork(forker)
        self.forget_all()

    def _note_fork(self, forker: int) -> None:
        """Notes which releases in this forked child may be its parent's. The record still has the parent's grants."""


class ReleasePart:
    """What one call of a release gives back. Its session is NO_SESSION if this process has taken none of it."""

    __slots__ = ("amount", "is_beyond_record", "removed", "sent_marks", "session", "token")

    def __init__(self, session: int, token: int) -> None:
        self.session = session
        self.token = token
        self.amount = 0
        self.is_beyond_record = False
        """Whether `amount` includes more than was on record, so that the group may refuse the call."""
        self.removed: Removed = []
        self.sent_marks: list[bool] = []
        """Not empty if its grants stay off the record: the call has gone ahead, or has failed for good."""

    @property
    def on_sent(self) -> Callable[[], object]:
        """The callback for the call's policy. It is a C function, which no interrupt can separate from the sending."""
        return partial(self.sent_marks.append, True)


class Giving:
    """A release of `n` permits, items or holds, by one call for each session in which some of them were taken.

    The `with` statement takes them off the record. Its body sends the first of `parts`, pops it, and repeats. After an
    error or an interrupt the parts that were not sent go back on record, so that a retry releases the same grants.

    This is a context manager, and not a function that makes the calls, so that a release needs no deeper stack than an
    acquire. A RecursionError in the release alone would leak a permit.

    Args:
        session: as for `Grants.next_to_release`.
        grant: the grant to release, in place of those that the record would choose.

    """

    __slots__ = ("_every_part", "_grant", "_n", "_record", "_session", "holder", "parts", "removed")

    parts: deque[ReleasePart]
    """The calls still to be made. Earlier sessions may raise LockLost, so they come last."""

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
        self.removed: Removed = []

    def __enter__(self) -> deque[ReleasePart]:
        try:
            if self._grant is None:
                self._record.remove(self.holder, self._n, self.removed, self._session)
            else:
                self._record.remove_from(self._grant, self._n, self.removed)
            self._every_part = self._split()
            self.parts = deque(self._every_part)
            return self.parts  # inside the `try`, since an interrupt here would skip `__exit__`
        except BaseException:
            self._record.restore(self.removed)
            raise

    def _split(self) -> list[ReleasePart]:
        """Groups the removed grants by session, the latest first. A *surplus* is what the record did not have."""
        parts: dict[tuple[int, int], ReleasePart] = {}  # by session and token
        surplus = self._n
        for _grant, amount in self.removed:
            surplus -= amount
        for grant, amount in self.removed:
            if grant.ticket is None or grant.deletion_marks is None:  # anything but the items of a task
                key = grant.session, self.holder
            elif surplus:  # one call, so that the group refuses all or none
                key = NO_SESSION, self.holder
            else:  # the group knows a task's items by the token of their get
                key = grant.session, grant.token
            if key not in parts:
                parts[key] = ReleasePart(*key)
            parts[key].amount += amount
            parts[key].removed.append((grant, amount))
        in_order = list(parts.values())
        if len(in_order) > 1:
            in_order.sort(key=lambda part: (-part.session, part.token))
        if surplus:  # it joins another part, so that a bounded semaphore refuses all or none
            in_order = in_order or [ReleasePart(NO_SESSION, self.holder)]
            in_order[0].amount += surplus
            in_order[0].is_beyond_record = True
        return in_order

    @property
    def has_begun(self) -> bool:
        """Whether any of its calls has gone ahead."""
        return any(part.sent_marks for part in self._every_part)

    def settle(self, _answer: object = None) -> None:
        """Notes that the first part is gone for good, in a single step. It may be called again."""
        sent_marks = self.parts[0].sent_marks
        self._record.count_release()
        sent_marks += (True,)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None or not self.parts:
            return
        if issubclass(kind, self._record.FINAL_ERRORS):
            self.settle()
        elif issubclass(kind, ValueError) and self.parts[0].is_beyond_record:  # the group has refused it
            self.parts[0].sent_marks.clear()
        if unsent := [entry for part in self.parts if not part.sent_marks for entry in part.removed]:
            self._record.restore(unsent)
