# SPDX-License-Identifier: Apache-2.0
"""What becomes of a call that is not answered in time, or not in its session: decisions, which its caller carries out.

The answers follow from the call's policy, from whether it may have left this process, and from the clock; nothing else.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING

from dthreading.session.endings import OnLost, loss

if TYPE_CHECKING:
    from dthreading.session.calls import PendingCall

__all__ = ["Deadline", "Fate", "lost_by", "when_late", "when_lost"]


class Fate(Enum):
    """What its caller does."""

    WITHDRAW = "asks the group to end it, and waits for the verdict"
    LEAVE = "goes on without a verdict, as if it had waited in vain, and leaves an undo behind"
    STAY = "waits on, for the answer or the end of its session: it may have happened, and could not be undone"
    UNREACHABLE = "raises GroupUnreachable: nobody has answered for one lease"
    AGAIN = "asks it again in a new session"
    VAIN = "has waited in vain: False, or the error that its policy has for that"
    LOST = "raises what its policy says of the loss of a session"


class Deadline:
    """When a call stops waiting, in the time of the client's clock. It never restarts, whatever wakes the waiter, and
    whichever session the call is asked in; and `patience` is had once, for the way there and back.
    """

    __slots__ = ("_due", "last", "timeout")

    def __init__(self, timeout: float, patience: float, now: float) -> None:
        self.timeout = timeout
        self.last = now + timeout + patience
        """Whoever can go without a verdict waits for none after that."""
        self._due: float | None = None

    def at(self, call: PendingCall) -> float:
        """`timeout` after it was first heard to be parked; until then the way there is allowed `patience` more."""
        if self._due is None and call.parked_at is not None:
            self._due = min(call.parked_at + self.timeout, self.last)
        return self.last if self._due is None else self._due

    def left(self, call: PendingCall, now: float) -> float:
        """For how long it may still wait. One that waits for nothing is given up when nobody answers; whoever comes far
        too late to see that has stood still himself, and counts from now on.
        """
        left = self.at(call) - now
        if call.policy.parks or left > -self.timeout / 2:
            return left
        self.last = now + self.timeout
        return self.timeout


def when_late(call: PendingCall, *, over: bool) -> Fate:
    """Its time is up, and it has no answer. `over`: nor has it a session, by the clock, though nobody may have noticed
    yet, as after a long sleep of this process.
    """
    policy = call.policy
    if over:
        return when_lost(call, late=True)
    if not policy.parks:
        may_have_happened = call.sent and policy.on_lost.during is not OnLost.RETRY and not policy.hands_out
        return Fate.STAY if may_have_happened else Fate.UNREACHABLE
    if policy.patience and call.sent and call.parked_at is None:
        return Fate.LEAVE
    return Fate.WITHDRAW


def when_lost(call: PendingCall, *, late: bool) -> Fate:
    """Its session has ended before it was answered. `late`: its time is up as well."""
    if _on_lost(call) is not OnLost.RETRY:
        return Fate.LOST
    if not late:
        return Fate.AGAIN
    return Fate.VAIN if call.policy.parks else Fate.UNREACHABLE


def lost_by(call: PendingCall) -> Exception:
    """What is raised of a call whose fate is LOST."""
    why = call.session.why_over if call.session is not None else ""
    return loss(_on_lost(call), f"{call.operation} of {call.target}", why or "its lease has ended")


def _on_lost(call: PendingCall) -> OnLost:
    return call.policy.on_lost.during if call.sent else call.policy.on_lost.before
