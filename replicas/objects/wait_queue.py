# SPDX-License-Identifier: Apache-2.0
"""The FIFO wait queue that every kind of object uses, and its waiters.

It is an OrderedDict, because appending, popping the first and removing from the middle must all be O(1). (A plain dict
is not enough: `next(iter(d))` walks over every entry deleted before it.)
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from replicas.objects.base import Operation, Refused, Replicated

__all__ = ["WaitQueue", "Waiter"]


@dataclass(slots=True, eq=False)
class Waiter:
    """One parked call, identified by (session, call slot, number). It is in exactly one queue until it is answered."""

    owner: Replicated
    """The object that was called. A Condition's waiter is in its lock's queue for a while."""
    operation: Operation
    session: int
    call_slot: int
    number: int
    thread: int
    payload: Any
    """What the owner must remember of the call: plain values, changed by `amend` only."""
    queue: WaitQueue | None = None
    since: int = 0
    """The slot in which it parked; 0 if it was loaded from a snapshot, which omits this. For display only."""

    def answer(self, value: Any) -> None:
        """The call returns `value`. The waiter must have left its queue."""
        self.owner.machine.answer(self, value)

    def refuse(self, refusal: Refused) -> None:
        """The call raises `refusal`. The waiter must have left its queue."""
        self.owner.machine.refuse(self, refusal)

    def amend(self, payload: Any) -> None:
        """Replaces the payload. Snapshots store it with the session, so that is touched first."""
        self.owner.machine.touch_session(self.session)
        self.payload = payload

    def leave(self) -> None:
        """Removes it from its queue."""
        assert self.queue is not None
        self.queue.remove(self)


class WaitQueue:
    """First come, first served; O(1) whatever its length.

    Args:
        owner: its object, whose `queues` lists them in the order of creation.

    """

    __slots__ = ("_waiters", "owner")

    def __init__(self, owner: Replicated) -> None:
        self.owner = owner
        # None until somebody waits: most objects are never waited for, and an empty OrderedDict weighs half a KB.
        # Invariant: every waiter in it has this queue as its `queue`.
        self._waiters: OrderedDict[tuple[int, int], Waiter] | None = None
        owner.queues += (self,)

    def __len__(self) -> int:
        return len(self._waiters) if self._waiters is not None else 0

    def __bool__(self) -> bool:
        return bool(self._waiters)

    def __iter__(self) -> Iterator[Waiter]:
        return iter(self._waiters.values() if self._waiters is not None else ())

    def __reversed__(self) -> Iterator[Waiter]:
        return reversed(self._waiters.values() if self._waiters is not None else ())

    def find(self, session: int, call_slot: int, number: int) -> Waiter | None:
        """That call, if it is in this queue."""
        waiter = self._waiters.get((session, call_slot)) if self._waiters else None
        return waiter if waiter is not None and waiter.number == number else None

    def park(self, waiter: Waiter) -> None:
        """Appends the waiter."""
        assert waiter.queue is None, "a waiter stands in one queue"
        if self._waiters is None:
            self._waiters = OrderedDict()
        key = (waiter.session, waiter.call_slot)
        assert key not in self._waiters, "a call slot waits once"
        self._waiters[key] = waiter
        waiter.queue = self
        self.owner.usage.waiters += 1

    def unpark(self) -> Waiter | None:
        """Removes and returns the first waiter; None if there is none."""
        if not self._waiters:
            return None
        _, waiter = self._waiters.popitem(last=False)
        waiter.queue = None
        self.owner.usage.waiters -= 1
        return waiter

    def remove(self, waiter: Waiter) -> None:
        assert waiter.queue is self
        assert self._waiters is not None
        del self._waiters[waiter.session, waiter.call_slot]
        waiter.queue = None
        self.owner.usage.waiters -= 1

    def unpark_all(self) -> Iterator[Waiter]:
        """Yields all current waiters in order, removing each one first."""
        for _ in range(len(self)):
            waiter = self.unpark()
            assert waiter is not None
            yield waiter
