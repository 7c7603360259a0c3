# SPDX-License-Identifier: Apache-2.0
"""Deadlines of calls, and what a caller does when its call times out or its session is lost.

Each decision depends only on the call's policy, on whether it may have been sent, and on the time.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING

from dthreading._client.session.endings import OnLost, loss

if TYPE_CHECKING:
    from dthreading._client.session.calls import PendingCall

__all__ = ["Deadline", "NextStep", "lost_error", "when_late", "when_lost"]


class NextStep(Enum):
    """What the caller does next."""

    WITHDRAW = "asks the group to end the call, and waits for the final answer"
    LEAVE = "returns as after a timeout, without a final answer, and has the call undone"
    STAY = "keeps waiting for the answer or the end of the session: the call may have happened, and cannot be undone"
    UNREACHABLE = "raises GroupUnreachable: no replica has answered for one lease"
    AGAIN = "retries in a new session"
    VAIN = "has timed out: returns False, or raises the error that the policy names"
    LOST = "raises what the policy specifies for a lost session"


class Deadline:
    """When a call stops waiting, by the client's clock. It is not restarted by a wake-up or by a retry in a new
    session, and `patience` is allowed once, for the whole round trip.
    """

    __slots__ = ("_due", "last", "timeout")

    def __init__(self, timeout: float, patience: float, now: float) -> None:
        self.timeout = timeout
        self.last = now + timeout + patience
        """After this, a call that may go without a final answer stops waiting for one."""
        self._due: float | None = None

    def at(self, call: PendingCall) -> float:
        """`timeout` after the call was first reported parked, but no later than `last`."""
        if self._due is None and call.parked_at is not None:
            self._due = min(call.parked_at + self.timeout, self.last)
        return self.last if self._due is None else self._due

    def left(self, call: PendingCall, now: float, starved_s: float = 0.0) -> float:
        """The seconds that the call may still wait. For a call that never parks, the deadline only detects a silent
        group. It is `starved_s` later while this process is starved. If it is missed by far, this process was
        suspended, and the count starts again.
        """
        if call.policy.parks:
            return self.at(call) - now
        left = self.last - now
        if left > 0:
            return left
        if left + starved_s > 0:
            return min(left + starved_s, self.timeout / 10)  # the starvation may end sooner
        if left > -self.timeout / 2 or starved_s:
            return left
        self.last = now + self.timeout
        return self.timeout


def when_late(call: PendingCall, *, over: bool) -> NextStep:
    """Decides for a call that has timed out. `over`: its session has expired by the clock too, perhaps unnoticed so
    far, as after a long suspension of this process.
    """
    policy = call.policy
    if over:
        return when_lost(call, late=True)
    if not policy.parks:
        may_have_happened = call.sent and policy.on_lost.during is not OnLost.RETRY and not policy.hands_out
        is_deferred = call.parked_at is not None  # the group has said so, and so it is not silent
        return NextStep.STAY if may_have_happened or is_deferred else NextStep.UNREACHABLE
    if policy.patience and call.sent and call.parked_at is None:
        return NextStep.LEAVE
    return NextStep.WITHDRAW


def when_lost(call: PendingCall, *, late: bool) -> NextStep:
    """Decides for a call whose session ended before it was answered. `late`: it has timed out as well."""
    if _on_lost(call) is not OnLost.RETRY:
        return NextStep.LOST
    if not late:
        return NextStep.AGAIN
    return NextStep.VAIN if call.policy.parks else NextStep.UNREACHABLE


def lost_error(call: PendingCall, what: str) -> Exception:
    """The exception for a call whose fate is LOST. `what` names the call."""
    why = call.session.why_over if call.session is not None else ""
    return loss(_on_lost(call), what, why or "its lease has ended")


def _on_lost(call: PendingCall) -> OnLost:
    ending = call.policy.on_lost.without_retry() if call.within else call.policy.on_lost
    return ending.during if call.sent else ending.before
