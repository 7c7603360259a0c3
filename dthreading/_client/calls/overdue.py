# SPDX-License-Identifier: Apache-2.0
"""What a call does when its caller's `dthreading.deadline` has passed, in a thread or a coroutine.

the call                             what happens                         its caller gets
begins too late                      it is not made                       DeadlineExceeded
is unsent, or only takes or reads    it is undone, as after an interrupt  GroupUnreachable; DeadlineExceeded if parked
is a change that was sent            it is undone, if that is in time     OutcomeUnknown
is a parked change, such as a put    it is withdrawn                      DeadlineExceeded, or its result, or as above
is a Condition's wait                it is withdrawn                      the same, once it has the lock again
is a release                         it goes on without its caller        no error
"""

from typing import Final

from dthreading._client.process.deadlines import Limit
from dthreading._client.process.public_calls import describe, describe_call
from dthreading._client.session.calls import RESTORE, Answer, CallPolicy, PendingCall, Target
from dthreading._client.session.endings import ACTS, CHANGES, GATHERS, USES
from dthreading.errors import DeadlineExceeded, GroupUnreachable, OutcomeUnknown

__all__ = [
    "GRACE_S",
    "NO_ANSWER",
    "GoesOn",
    "answer_in_advance",
    "check_in_time",
    "error_after_withdrawal",
    "is_condition_wait",
    "is_release",
    "must_finish",
    "needs_final_answer",
    "needs_result",
    "still_waiting",
]

GRACE_S: Final = 0.1
"""How long a caller still waits for the answer to a release or a withdrawal. That is enough for a healthy group."""

NO_ANSWER: Final = "the group had not answered by the deadline"

_RELEASES_WITH_RESULT: Final = frozenset({"call", "add_part"})
"""The operations that may give something back, and whose caller needs the answer: a method of a class, such as
`Claim.release`, and the call that finds out whether a large item was put.
"""


class GoesOn(OutcomeUnknown):
    """Ends the wait for a release, which stays with the session until the group has answered it."""


def is_release(policy: CallPolicy) -> bool:
    """Whether the call gives something back, or lets others go on."""
    return policy.gives_back or policy.ends_block or (policy.early and not policy.parks) or policy.on_lost is ACTS


def must_finish(policy: CallPolicy, operation: str) -> bool:
    """Whether it is a step by which `threading.Condition` waits with an RLock, and has to return with that lock."""
    return policy is RESTORE or operation == "release_save"


def is_condition_wait(policy: CallPolicy) -> bool:
    """Whether the call releases a lock, and ends only when it holds that again."""
    return policy.interrupt_keeps and policy.on_lost is USES


def needs_final_answer(call: PendingCall) -> bool:
    """Whether only the group can end the call's wait, and say that it has had no effect."""
    if is_condition_wait(call.policy):
        return True
    return call.parked_at is not None and call.policy.on_lost in {CHANGES, GATHERS}


def needs_result(operation: str) -> bool:
    """Whether the caller of that release cannot go on without its answer, and so gets OutcomeUnknown."""
    return operation in _RELEASES_WITH_RESULT


def check_in_time(limit: Limit, target: Target, operation: str, policy: CallPolicy) -> None:
    """Raises DeadlineExceeded if it is too late to begin that call."""
    if limit.left() <= 0 and not (is_release(policy) or must_finish(policy, operation)):
        raise DeadlineExceeded(f"{describe(operation, target)} has not happened: the deadline had passed")


def still_waiting(call: PendingCall) -> DeadlineExceeded:
    """The error for a call that the group had told to wait."""
    return DeadlineExceeded(f"{describe_call(call)} was still waiting at the deadline")


def error_after_withdrawal(call: PendingCall) -> Exception | None:
    """The error for a completed call that was withdrawn at the deadline. None if its own outcome stands."""
    if is_condition_wait(call.policy) and call.has_unread_answer:
        is_notified, _fence = call.value
        return None if is_notified else still_waiting(call)
    if not call.has_timed_out:
        return None
    return still_waiting(call) if call.sent else GroupUnreachable(f"{describe_call(call)}: {NO_ANSWER}")


def answer_in_advance(call: PendingCall) -> Answer:
    """The answer to a release that goes on. Its value is the depth that an RLock has left.

    Raises:
        OutcomeUnknown: its caller needs the true answer.

    """
    if needs_result(call.operation):
        raise OutcomeUnknown(f"{describe_call(call)} is still being sent, and has no result: {NO_ANSWER}") from None
    return Answer(0, call.within)
