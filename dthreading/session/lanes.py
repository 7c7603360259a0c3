# SPDX-License-Identifier: Apache-2.0
"""The call slots of a session and their free list. The only home of the rule how a lane is lent out and comes back.

Nothing here takes a lock: a call made inside any other call of the same thread would find it taken for ever. Each step
is one operation of a container that is atomic in C, and an exception (Ctrl-C) may strike between any two of them.
"""

from __future__ import annotations

import itertools
from collections import deque

from dthreading.errors import LimitExceeded
from dthreading.session.calls import Lane, PendingCall
from dthreading.wire.limits import LANES_PER_SESSION_MAX
from dthreading.wire.messages import Reply

__all__ = ["Lanes"]


class Lanes:
    """All lanes of a session. The one that came back last is lent out first, so a quiet session uses few."""

    def __init__(self) -> None:
        self._all: dict[int, Lane] = {}
        self.free: deque[Lane] = deque()
        """Lanes that are nobody's: to give one back is to append it, which is one step."""
        self.unwaited: dict[PendingCall, bool] = {}
        """Calls whose end nobody waits for. Whoever takes one out has heard it, and gives its lane back."""
        self._numbers = itertools.count(0)
        self.repeated = False
        """Whether calls were said again on the present connection, so that an answer may come twice."""

    def borrow(self) -> Lane:
        """A lane that is nobody's; the caller owns it until it stands in `free` again.

        Raises:
            LimitExceeded: too many calls at one time.

        """
        try:
            return self.free.pop()
        except IndexError:
            index = next(self._numbers)
        if index >= LANES_PER_SESSION_MAX:
            raise LimitExceeded(f"LANES_PER_SESSION_MAX = {LANES_PER_SESSION_MAX} calls at one time are the most")
        lane = self._all[index] = Lane(index)
        return lane

    def take_back(self, lane: Lane) -> bool:
        """Borrows this very lane; False when somebody else has it."""
        try:
            self.free.remove(lane)
        except ValueError:
            return False
        return True

    def get(self, index: int) -> Lane | None:
        """The lane of that number, if there is one."""
        return self._all.get(index)

    def is_undoing(self, lane: Lane, reply: Reply) -> bool:
        """Whether an undo is on its way there. `reply` may say that it is done: then the lane is free."""
        if lane.undo is None:
            return False
        if lane.undo.undone_by(reply):
            lane.undo = None
            self.free.append(lane)
        return True

    def left_call(self, index: int) -> PendingCall | None:
        """The call there that nobody waits for, if there is one."""
        lane = self._all.get(index)
        call = None if lane is None else lane.pending
        return call if call is not None and call.unwaited else None

    def taken(self) -> tuple[tuple[int, int], ...]:
        """(lane, number) of each last answer that carried something which its caller has."""
        return tuple([(lane.index, lane.unacknowledged) for lane in self.all() if lane.unacknowledged])

    def in_flight(self) -> int:
        """How many answers are on their way to somebody, the one that an undo is done among them. That an early answer
        holds is nothing to hurry for: it comes with the next.
        """
        if len(self._all) == len(self.free):
            return 0
        return sum([lane.undo is not None or bool((call := lane.pending) and not call.is_copy) for lane in self.all()])

    def is_waiting(self) -> bool:
        """Whether any answer is to come: with a thousand workers that wait, the first of them says so."""
        return any(lane.undo is not None or lane.pending is not None for lane in self.all())

    def lent(self) -> int:
        """How many lanes are somebody's: never fewer than are in flight, and counted at once."""
        return len(self._all) - len(self.free)

    def all(self) -> list[Lane]:
        """Every lane there is now."""
        return list(self._all.values())

    def left(self) -> list[Lane]:
        """Whose caller waits no more, or not yet, and may have asked for something else on another lane since: what was
        undone first, and then the others in turn.
        """
        undone = [lane for lane in self.all() if lane.undo is not None]
        turns = {lane: call.turn for lane in self.all() if (call := lane.pending) and call.turn}
        return undone + sorted(turns, key=turns.__getitem__)
