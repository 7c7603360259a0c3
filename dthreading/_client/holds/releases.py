# SPDX-License-Identifier: Apache-2.0
"""Takes permits, items or a task's lock off the record for a release, and puts them back if the release is not sent.

Suppose that a thread has one unfinished item, and Ctrl-C interrupts its `task_done()`. If the call was sent and the
item stayed on record, a later `task_done()` would report an item that the thread does not have. If the call was not
sent and the item left the record, the group would wait for that item for ever.

The invariant is that a grant leaves the record for good exactly when its call is *spent*: when the call has been sent,
or has failed in a way that no retry could mend.
"""

from collections import deque
from collections.abc import Callable
from functools import partial

from dthreading._client.holds.grants import Grants, HeldGrant, UndoLog
from dthreading._client.session.calls import NO_SESSION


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

    If the body raises, the grants of each call that is not spent go back on record, so that a retry releases the same
    ones.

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
                unrecorded = self._record.remove(self.holder, self._n, self.removed, self._session)
            else:
                unrecorded = self._n - self._record.subtract(self._grant, self._n, self.removed)
            self._every_part = self._plan_calls(unrecorded)
            self.parts = deque(self._every_part)
            return self.parts  # inside the `try`, since an interrupt here would skip `__exit__`
        except BaseException:
            self._record.restore(self.removed)
            raise

    def _plan_calls(self, unrecorded: int) -> list[ReleasePart]:
        """Divides the release into calls. Those of earlier sessions may raise LockLost, so they come last.

        `unrecorded` is the amount that was not on record. It joins the first call, so that a bounded semaphore or a
        queue refuses all or none.
        """
        by_address: dict[tuple[int, int], ReleasePart] = {}
        for grant, amount in self.removed:
            if grant.deletion_marks and not unrecorded and not self._record.is_superseded(grant, self.holder):
                continue  # its queue was deleted, so a call would finish items of a new queue of that name
            if grant.ticket is None or grant.deletion_marks is None:  # anything but the items of a task
                address = grant.session, self.holder
            elif unrecorded:
                address = NO_SESSION, self.holder
            else:
                address = grant.session, grant.ticket.token  # the group knows those by the token of their get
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
