# SPDX-License-Identifier: Apache-2.0
"""The call slots of a session: their free list, and which of their items are still to be acknowledged.

Nothing here takes a lock: a call nested in another call of the same thread would deadlock on it. Each step is one
container operation that is atomic in C, and KeyboardInterrupt may be raised between any two steps.
"""

from __future__ import annotations

import itertools
from collections import deque

from dthreading._client.session.calls import CallSlot, PendingCall
from dthreading.errors import LimitExceeded
from dthreading.wire.limits import LANES_PER_SESSION_MAX

__all__ = ["CallSlots"]


class CallSlots:
    """All call slots of a session. The free list is a stack, so a quiet session uses few."""

    def __init__(self) -> None:
        self._all: dict[int, CallSlot] = {}
        self.get = self._all.get
        """The call slot with a given index, or None."""
        self.free: deque[CallSlot] = deque()
        """Call slots that are not in use. Returning one is a single `append`."""
        self.unwaited: dict[PendingCall, bool] = {}
        """Calls that no caller waits for. The thread that pops one handles its answer and frees its call slot."""
        self._numbers = itertools.count(0)
        self._to_acknowledge: dict[CallSlot, None] = {}
        """An ordered set: call slots that have delivered an item since the last keepalive."""

    def borrow(self) -> CallSlot:
        """Returns a free call slot, which the caller owns until it is appended to `free`.

        Raises:
            LimitExceeded: too many calls at one time.

        """
        try:
            return self.free.pop()
        except IndexError:
            index = next(self._numbers)
        if index >= LANES_PER_SESSION_MAX:
            raise LimitExceeded(f"LANES_PER_SESSION_MAX = {LANES_PER_SESSION_MAX} calls at one time are the most")
        call_slot = self._all[index] = CallSlot(index)
        return call_slot

    def take_back(self, call_slot: CallSlot) -> bool:
        """Borrows this particular call slot. False if it is in use."""
        try:
            self.free.remove(call_slot)
        except ValueError:
            return False
        return True

    def delivered(self, call_slot: CallSlot, number: int) -> None:
        """Notes that the caller has the item of answer `number`; 0: it had none. For the call slot's owner."""
        call_slot.unacknowledged = number
        if number:
            self._to_acknowledge[call_slot] = None

    def acknowledgements(self) -> tuple[tuple[int, int], ...]:
        """Takes the (call slot, number) of the items to acknowledge. Reusing a call slot acknowledges its last item."""
        answers: list[tuple[int, int]] = []
        for call_slot in list(self._to_acknowledge):
            del self._to_acknowledge[call_slot]  # before it is read: a later item adds it again
            number = call_slot.unacknowledged
            if number and number == call_slot.number:
                answers.append((call_slot.index, number))
        return tuple(answers)

    def taken(self) -> tuple[tuple[int, int], ...]:
        """(call slot, number) of each last answer that delivered an item to its caller."""
        return tuple(
            [(call_slot.index, call_slot.unacknowledged) for call_slot in self.all() if call_slot.unacknowledged]
        )

    def in_flight(self) -> int:
        """Counts outstanding answers, including those to undos, and stops at two. The log's confirmation of an early
        answer is not counted: it is not urgent, and comes with the next answer.
        """
        count = 0
        for call_slot in self.all() if self.lent() else ():
            call = call_slot.call
            if call_slot.undo is not None or (call is not None and not call.completed):
                count += 1
                if count == 2:
                    break
        return count

    def is_waiting(self) -> bool:
        """Whether any answer is outstanding. Stops at the first, since a thousand workers may be waiting."""
        return any(call_slot.undo is not None or call_slot.pending is not None for call_slot in self.all())

    def lent(self) -> int:
        """The number of call slots in use: an upper bound of `in_flight` that takes constant time."""
        return len(self._all) - len(self.free)

    def all(self) -> list[CallSlot]:
        """A snapshot of all call slots."""
        return list(self._all.values())

    def in_resend_order(self) -> list[CallSlot]:
        """The call slots whose caller is not blocked, and may since have made a later call on another one: undos first,
        then the others in the order of `PendingCall.sequence`.
        """
        undone = [call_slot for call_slot in self.all() if call_slot.undo is not None]
        order = {call_slot: call.sequence for call_slot in self.all() if (call := call_slot.pending) and call.sequence}
        return undone + sorted(order, key=order.__getitem__)
