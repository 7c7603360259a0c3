# SPDX-License-Identifier: Apache-2.0
"""The table of what each kind of operation returns or raises when its session ends. Each `CallPolicy` names its row.

A session that ends after the answer has arrived does not affect that call, only later calls that depend on its grant.
"""

from enum import Enum
from typing import Final, NamedTuple

from dthreading.errors import LockLost, OutcomeUnknown, from_wire

__all__ = ["ACTS", "CHANGES", "GATHERS", "RESTORED", "TAKES", "USES", "Ending", "OnLost", "loss"]

RESTORED: Final = "the group was restored"
"""Why a session has ended that was opened before a restore."""


class OnLost(Enum):
    """What a caller does when the session of its call has ended. The values only serve as descriptions."""

    RETRY = "retries in a new session: the call has left no effect in the old one"
    LOCK_LOST = "raises LockLost: what was held is gone"
    UNKNOWN = "raises OutcomeUnknown: it happened once or not at all"
    BROKEN = "raises BrokenBarrierError: the end of a session breaks the barriers that it takes part in"


class Ending(NamedTuple):
    """One row of the table: the outcome of a call, by the moment at which its session ends."""

    before: OnLost
    """The call had not left this process, or depends on a grant of an ended session, such as an RLock's outer hold."""
    during: OnLost
    """The call may have reached the group."""

    def without_retry(self) -> Ending:
        """The row for a call that depends on a hold, and so cannot be made in another session."""
        before, during = self
        if before is OnLost.RETRY:
            before = OnLost.LOCK_LOST
        if during is OnLost.RETRY:
            during = OnLost.LOCK_LOST
        return Ending(before, during)


TAKES: Final = Ending(before=OnLost.RETRY, during=OnLost.RETRY)
"""Calls that take or read something: acquire, get, Event.wait, join, and all reads."""
USES: Final = Ending(before=OnLost.LOCK_LOST, during=OnLost.LOCK_LOST)
"""Calls that use a held lock: release, notify, Condition.wait, and acquire of an RLock by its holder."""
CHANGES: Final = Ending(before=OnLost.RETRY, during=OnLost.UNKNOWN)
"""Calls whose effect outlasts their session: put, Semaphore.release, Event.set and clear, task_done, Barrier.reset
and abort, and the methods of users' classes.
"""
GATHERS: Final = Ending(before=OnLost.RETRY, during=OnLost.BROKEN)
"""Barrier.wait, while the parties gather."""
ACTS: Final = Ending(before=OnLost.BROKEN, during=OnLost.BROKEN)
"""The call by which Barrier.wait reports the end of the barrier's action."""


def loss(how: OnLost, what: str, why: str) -> Exception:
    """The exception for the operation `what`, whose session ended for the reason `why`.

    `how` must not be RETRY, since a call that is retried raises nothing.
    """
    assert how is not OnLost.RETRY
    match how:
        case OnLost.LOCK_LOST:
            return LockLost(f"{what}: the session is lost: {why}")
        case OnLost.BROKEN:
            return from_wire("broken", "")  # a BrokenBarrierError
        case OnLost.UNKNOWN:
            return OutcomeUnknown(f"{what} may have happened, once, or not at all: session lost: {why}")
