# SPDX-License-Identifier: Apache-2.0
"""Makes the errors for a lost lock or permit, each of which says how the hold has ended."""

from dthreading._client.session.calls import (
    Target,
)
from dthreading._client.transport import runtime
from dthreading.errors import GroupUnreachable, LockLost, OutcomeUnknown
from dthreading.wire.kinds.primitives import is_leadership


class LockLostDuringRelease(LockLost, OutcomeUnknown):
    """A task's permit was lost while its release was in flight."""


class LockLostBeforeRelease(LockLost, GroupUnreachable):
    """A task's permit was lost before its release could be sent."""


def as_lost_permit(target: Target, session: int, error: Exception) -> Exception:
    """Makes the error of an unanswered release a LockLost too, if the end of `session` has freed the permits."""
    is_unanswered = isinstance(error, OutcomeUnknown | GroupUnreachable)
    if not is_unanswered or runtime.client(target.group).holds_are_valid(session):
        return error
    error_class = LockLostDuringRelease if isinstance(error, OutcomeUnknown) else LockLostBeforeRelease
    return error_class(str(_session_ended_error(target, session, fence=0)))


def ending_of(session: int, group: str) -> str:
    """Returns a clause for a message, which says why a session of this process has ended."""
    why = runtime.client(group).why_ended(session) or "its lease ran out, or the group ended it"
    return f"session {session} has ended ({why})"


def check_valid(target: Target, session: int, fence: int = 0) -> None:
    """Raises LockLost if the session of a hold has ended. A semaphore's permit has no `fence`."""
    if not runtime.client(target.group).holds_are_valid(session):
        raise _session_ended_error(target, session, fence)


def _hold(target: Target, fence: int) -> str:
    """Names a hold in a message. A leader knows its election's fence, and has never seen that of the lock."""
    return "the term" if is_leadership(target.kind, target.name) else f"the hold with fence {fence}"


def _session_ended_error(target: Target, session: int, fence: int) -> LockLost:
    hold = _hold(target, fence) if fence else "its permit"
    return LockLost(f"{target}: {ending_of(session, target.group)}, and {hold} with it; somebody else may hold it now")


def refused_release_error(target: Target, session: int, fence: int, error: Exception | None = None) -> LockLost:
    """Returns the error for a hold whose release the group has refused.

    `error` is the RuntimeError for a lock that is not held, if the group has answered with one. The message quotes it.
    """
    if not runtime.client(target.group).holds_are_valid(session):
        return _session_ended_error(target, session, fence)
    message = f"{target}: {_who_released(target, fence)}"
    if error is not None:
        message += f" ({error})"
    return LockLost(message)


def _who_released(target: Target, fence: int) -> str:
    """Returns a clause for a message, which says who has ended a hold whose session is still alive."""
    if target.kind == "Lock":
        was_forced = runtime.client(target.group).was_forced(fence)
    else:
        was_forced = True  # another process can release only a Lock, so it was an operator
    if was_forced is None:  # a connection was lost, so the notice of a forced release may have been missed
        return f"an operator or another process has released {_hold(target, fence)}"
    if was_forced:
        return f"an operator has taken {_hold(target, fence)} with `dthreading release --force`"
    return (
        f"another process has released {_hold(target, fence)}, so nothing was released now. If one process is to"
        " acquire and another to release, use dthreading.objects.ready.Claim"
    )
