# SPDX-License-Identifier: Apache-2.0
"""Keeps the record of `grants` in agreement with the group during a release, wherever an interrupt comes.

A release first takes its grants off the record, and then makes its calls. If it raises, the grants of each call that is
not *spent* go back on record, so that a retry releases the same ones. A call is spent once it has been sent, or has
failed for good.
"""

from collections import deque
from collections.abc import Callable
from functools import partial

from dthreading._client.proxies.holding.grants import Grants, HeldGrant, Removed
from dthreading._client.session.calls import NO_SESSION

__all__ = ["Giving", "ReleasePart"]


class ReleasePart:
    """What one call of a release gives back. Its session is NO_SESSION if this process has taken none of it."""

    __slots__ = ("amount", "is_beyond_record", "is_spent", "removed", "session", "token")

    def __init__(self, session: int, token: int) -> None:
        self.session = session
        self.token = token
        self.amount = 0
        self.is_beyond_record = False
        """Whether `amount` includes more than was on record, so that the group may refuse the call."""
        self.removed: Removed = []
        self.is_spent = False

    @property
    def on_sent(self) -> Callable[[], object]:
        """The callback for the call's policy. It is a C function, which no interrupt can separate from the sending."""
        return partial(setattr, self, "is_spent", True)


class Giving:
    """A release of `n` permits, items or holds, by one call for each session in which some of them were taken.

        with Giving(record, holder, n) as parts:
            while parts:
                send(parts[0])  # with `parts[0].on_sent` or `settle` as its callback
                parts.popleft()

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
        self.removed: Removed = []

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
        """Divides the release into calls. Earlier sessions may raise LockLost, so they come last.

        What the record did not have joins the first call, so that a bounded semaphore refuses all or none.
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
        """The session and the token of the call that gives this grant back."""
        is_item_of_task = grant.ticket is not None and grant.deletion_marks is not None
        if not is_item_of_task:
            return grant.session, self.holder
        if is_all_on_record:
            return grant.session, grant.token  # the group knows a task's items by the token of their get
        return NO_SESSION, self.holder  # one call for all, so that the queue refuses all or none

    @property
    def has_begun(self) -> bool:
        """Whether any of its calls is spent."""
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
