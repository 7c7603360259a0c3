# SPDX-License-Identifier: Apache-2.0
"""The table of what each kind of operation returns or raises when its session ends. Each `CallPolicy` names its row.

`before`: the session ended before the call left this process, or the call depends on a grant of a session that has
ended (the outer hold of an RLock, the turn to run a barrier's action). `during`: the call may have been in flight. A
session that ends after the answer is the `before` case of the next call that uses the answer.
"""

from enum import Enum
from typing import Final, NamedTuple

from dthreading.errors import LockLost, OutcomeUnknown, from_wire

__all__ = ["ACTS", "CHANGES", "GATHERS", "TAKES", "USES", "Ending", "OnLost", "loss"]


class OnLost(Enum):
    """What the caller gets."""

    RETRY = "asked again in a new session: nothing that it took has survived the old one"
    LOCK_LOST = "raises LockLost: what was held is gone"
    UNKNOWN = "raises OutcomeUnknown: it happened once or not at all"
    BROKEN = "raises BrokenBarrierError: the end of a session breaks the barriers that it has to do with"


class Ending(NamedTuple):
    """One row of the table."""

    before: OnLost
    during: OnLost

    def without_retry(self) -> "Ending":
        """The row for a call that depends on a hold, and so cannot be made in another session."""
        return Ending(*(OnLost.LOCK_LOST if how is OnLost.RETRY else how for how in self))


TAKES: Final = Ending(before=OnLost.RETRY, during=OnLost.RETRY)
"""acquire, get, Event.wait, join, and whatever only reads."""
USES: Final = Ending(before=OnLost.LOCK_LOST, during=OnLost.LOCK_LOST)
"""release of a lock, notify, Condition.wait, and acquire of an RLock by the thread that holds it."""
CHANGES: Final = Ending(before=OnLost.RETRY, during=OnLost.UNKNOWN)
"""put, Semaphore.release, Event.set and clear, task_done, Barrier.reset and abort, methods of a user's own class."""
GATHERS: Final = Ending(before=OnLost.RETRY, during=OnLost.BROKEN)
"""Barrier.wait."""
ACTS: Final = Ending(before=OnLost.BROKEN, during=OnLost.BROKEN)
"""The end of a barrier's action, which Barrier.wait reports."""


def loss(how: OnLost, what: str, why: str) -> Exception:
    """The exception for the operation `what`, whose session ended for the reason `why`."""
    assert how is not OnLost.RETRY
    match how:
        case OnLost.LOCK_LOST:
            return LockLost(f"{what}: the session is lost: {why}")
        case OnLost.BROKEN:
            return from_wire("broken", "")
    return OutcomeUnknown(f"{what} may have happened, once, or not at all: session lost: {why}")
