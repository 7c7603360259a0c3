# SPDX-License-Identifier: Apache-2.0
"""The call slots of a session and their free list. The only place of the rule how a call slot is lent out and comes
back.

Nothing here takes a lock: a call made inside any other call of the same thread would find it taken for ever. Each step
is one operation of a container that is atomic in C, and an exception (Ctrl-C) may strike between any two of them.
"""

from __future__ import annotations

import itertools
from collections import deque

from dthreading.errors import LimitExceeded
from dthreading.session.calls import CallSlot, PendingCall
from dthreading.wire.limits import LANES_PER_SESSION_MAX
from dthreading.wire.messages import Reply

__all__ = ["CallSlots"]


class CallSlots:
    """All call slots of a session. The one that came back last is lent out first, so a quiet session uses few."""

    def __init__(self) -> None:
        self._all: dict[int, CallSlot] = {}
        self.get = self._all.get
        """The call slot of that number, if there is one."""
        self.free: deque[CallSlot] = deque()
        """Call slots that are nobody's: to give one back is to append it, which is one step."""
        self.unwaited: dict[PendingCall, bool] = {}
        """Calls whose end nobody waits for. Whoever takes one out has heard it, and gives its call slot back."""
        self._numbers = itertools.count(0)
        self.repeated = False
        """Whether calls were said again on the present connection, so that an answer may come twice."""

    def borrow(self) -> CallSlot:
        """A call slot that is nobody's; the caller owns it until it stands in `free` again.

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
        """Borrows this very call slot; False when somebody else has it."""
        try:
            self.free.remove(call_slot)
        except ValueError:
            return False
        return True

    def hear_of_undo(self, call_slot: CallSlot, reply: Reply) -> None:
        """`reply` may say that the undo there is done: then the call slot is free."""
        if call_slot.undo is not None and call_slot.undo.undone_by(reply):
            call_slot.undo = None
            self.free.append(call_slot)

    def taken(self) -> tuple[tuple[int, int], ...]:
        """(call slot, number) of each last answer that carried something which its caller has."""
        return tuple(
            [(call_slot.index, call_slot.unacknowledged) for call_slot in self.all() if call_slot.unacknowledged]
        )

    def in_flight(self) -> int:
        """How many answers are on their way to somebody, the one that an undo is done among them; counted up to two,
        which is a crowd. That an early answer holds is nothing to hurry for: it comes with the next.
        """
        count = 0
        for call_slot in self.all() if self.lent() else ():
            call = call_slot.call
            if call_slot.undo is not None or (call is not None and not call.settled):
                count += 1
                if count == 2:
                    break
        return count

    def is_waiting(self) -> bool:
        """Whether any answer is to come: with a thousand workers that wait, the first of them says so."""
        return any(call_slot.undo is not None or call_slot.pending is not None for call_slot in self.all())

    def lent(self) -> int:
        """How many call slots are somebody's: never fewer than are in flight, and counted at once."""
        return len(self._all) - len(self.free)

    def all(self) -> list[CallSlot]:
        """Every call slot there is now."""
        return list(self._all.values())

    def left(self) -> list[CallSlot]:
        """Whose caller waits no more, or not yet, and may have asked for something else on another call slot since:
        what was undone first, and then the others in turn.
        """
        undone = [call_slot for call_slot in self.all() if call_slot.undo is not None]
        turns = {call_slot: call.turn for call_slot in self.all() if (call := call_slot.pending) and call.turn}
        return undone + sorted(turns, key=turns.__getitem__)
