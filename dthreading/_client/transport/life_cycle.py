# SPDX-License-Identifier: Apache-2.0
"""The steps of a call, from its first attempt to its result, its error or its deadline.

Every way of calling follows these steps of `BaseClient`, both in the real client and in the one for tests:

1. `_submit` hands the call to the session.
2. `_wait` blocks until the call is completed, and withdraws it at its timeout. A coroutine awaits a wake-up instead.
3. `collect` turns the outcome into an answer, an exception, or another attempt.
4. `_cancel` undoes the call if any of these steps is interrupted, by KeyboardInterrupt above all.

`session.calls` defines the words *parked*, *withdrawn* and *undone*, and `PendingCall` there has the table of states.

An interrupt can come between any two steps. Suppose that the group has granted a lock, and Ctrl-C comes before
`acquire` returns. The program never enters its `with` block, so nobody would release the lock. The invariant is that a
call either returns its answer or passes through `_cancel`. That is why even the `return` statements are inside the
`try`.

No step takes a lock that another call of the same thread might hold, since a signal handler or `__del__` may make a
call inside another. No step creates a `Thread` object either.

A call has two kinds of time limit. A `Deadline`, named `deadline` in the code, belongs to one call, and follows from
its `timeout` argument or from how long it waits for a silent group. A `Limit`, named `limit`, is the program's
`with dthreading.deadline(...)` block, and applies to all calls inside that block.

When the caller's `dthreading.deadline` has passed, in a thread or a coroutine, the result depends on the call:

the call                             what happens                         its caller gets
begins too late                      it is not made                       DeadlineExceeded
is unsent, or only takes or reads    it is undone, as after an interrupt  GroupUnreachable; DeadlineExceeded if parked
is a change that was sent            it is undone, if that is in time     OutcomeUnknown
is a parked change, such as a put    it is withdrawn                      DeadlineExceeded, or its result, or as above
is a Condition's wait                it is withdrawn                      the same, once it has the lock again
is a release                         it goes on without its caller        no error
"""

import _thread
import functools
import sys
from typing import Final, Protocol
lazy from collections.abc import Callable, Sized

from dthreading._client.discovery.advice import advised_deletion
from dthreading._client.process import deadlines, nested_waits
from dthreading._client.process.deadlines import Limit, current_limit
from dthreading._client.process.stacks import describe, describe_call
from dthreading._client.session.calls import (
    ACTS,
    CHANGES,
    GATHERS,
    RESTORE,
    USES,
    Answer,
    CallPolicy,
    CallSession,
    Deadline,
    NextStep,
    PendingCall,
    Request,
    Target,
    give_up,
    lost_error,
    sequence_numbers,
    step_after_loss,
)
from dthreading._client.session.replies import unbound_attachment_id
from dthreading._client.settings.config import other_groups
from dthreading._client.transport import block_changes
from dthreading._system.os_calls import NEVER
from dthreading._system.unpatched import BrokenBarrierError
from dthreading.errors import (
    AmbiguousName,
    DeadlineExceeded,
    DThreadingError,
    GroupUnreachable,
    LockLost,
    ObjectGone,
    ObjectMismatch,
    OutcomeUnknown,
    ShutDown,
    TasksLost,
    from_wire,
)
from dthreading.wire import refusal_texts
from dthreading.wire.identifiers import TEMPORARY
from dthreading.wire.kinds.queue_rules import CURE, FAILED_SUFFIX, KEEP_RESULTS
from dthreading.wire.messages import Lifetime, Status
lazy from dthreading._client.settings.config import Settings

# --- Explaining the group's refusals

_OTHER_MISMATCHES: Final = (refusal_texts.VALUE_IN_USE, refusal_texts.OTHER_LOCK, refusal_texts.FAILED_ITEMS_NAME)
"""The mismatches that deleting the object does not cure."""

_BREAKS: Final = "a party timed out, failed or lost its process, or abort() or reset() was called"
"""The causes of a broken barrier. The group does not say which one it was, or when."""

_JOB_FEATURES: Final = {
    "block_job": "current_job()",
    "fail_item": "fail()",
    "finish_block": "a result",
    "job_result": "result()",
    "job_status": "status()",
    "retry_item": "retry_failed(id=...)",
}
"""For each operation that a group of release 0.15.0 lacks, the feature that the program has used."""

_LOST_TASKS_ADVICE: Final = (
    "A sentinel that stops a worker needs its task_done() too. To get the item of a dead worker back, take it with"
    " task(), or make the queue with redeliver=True"
)


def explained(refusal: Exception, target: Target, operation: str) -> Exception:
    """Returns the error to raise for a refused call: `refusal` itself, or a copy with a more helpful message.

    The group's messages are stored in its state, and may come from an earlier release. So the object's name and any
    advice are added here. Refusals with the same error code are told apart by the templates in `refusal_texts`.
    """
    if type(refusal) is ObjectGone and refusal_texts.DELETED.matches(refusal):
        return ObjectGone(f"{target} was deleted")
    if type(refusal) is ObjectGone and refusal_texts.DELETED_DURING_WAIT.matches(refusal):
        return refusal
    if type(refusal) is ObjectGone and target.name not in str(refusal):
        return ObjectGone(f"{target}: {refusal}")
    if lost_session_in(refusal):
        return LockLost(f"{target}: {refusal}")
    if type(refusal) is ObjectMismatch and _is_cured_by_deletion(refusal, target):
        advice = f"If an earlier run made it and its data is not needed, `{advised_deletion(target)}` clears it"
        return ObjectMismatch(f"{refusal}. {advice}")
    if type(refusal) is AmbiguousName and not str(refusal):  # a waiting put gets only the code of its error
        return AmbiguousName(f"the unnamed {target} is also used by another program. {CURE}")
    if type(refusal) is TypeError and (job_feature := _missing_job_feature(refusal, target, operation)):
        return TypeError(f"{target}: {job_feature} needs dthreading 0.16.0 or later: upgrade all replicas of the group")
    if type(refusal) is TasksLost:
        return TasksLost(f"{refusal}. {_LOST_TASKS_ADVICE}", refusal.count)
    if type(refusal) in {ShutDown, BrokenBarrierError} and not refusal.args:
        return _explain_unusable(refusal, target, operation)
    return refusal


def _missing_job_feature(refusal: Exception, target: Target, operation: str) -> str | None:
    """Returns the feature of jobs that the group has refused because its version is too old, if any."""
    constructor = refusal_texts.OTHER_PARAMETERS.fields_in(refusal)
    if constructor and constructor["kind"].endswith("Queue") and len(target.arguments) > KEEP_RESULTS:
        return "keep_results"
    is_missing = refusal_texts.NO_OPERATION.matches(refusal) or refusal_texts.UNKNOWN_OPERATION.matches(refusal)
    return _JOB_FEATURES.get(operation) if is_missing else None


def lost_session_in(refusal: Exception) -> int:
    """Returns the id of the lost session that a refused return of permits or tasks names, or 0 for any other error."""
    fields = refusal_texts.TAKEN_BY_SESSION.fields_in(refusal) if type(refusal) is LockLost else None
    return int(fields["session"]) if fields else 0


def _is_cured_by_deletion(mismatch: Exception, target: Target) -> bool:
    """Returns whether an object that an earlier run has left under the target's name may be the cause."""
    has_given_name = target.lifetime == Lifetime.NAMED or bool(target.flags & TEMPORARY)
    return has_given_name and not any(template.matches(mismatch) for template in _OTHER_MISMATCHES)


def _explain_unusable(refusal: Exception, target: Target, operation: str) -> Exception:
    """Says how long a queue stays shut down, or a barrier broken: an earlier run of the program may be the cause."""
    error_class = type(refusal)
    if operation == "retry_failed":  # `dthreading delete` would discard the failed items
        failed = target.name + FAILED_SUFFIX
        return error_class(f"{target} was shut down, so its failed items stay in {failed!r}")
    if error_class is BrokenBarrierError and target.lifetime == Lifetime.NAMED:
        return error_class(
            f"{target} was broken: {_BREAKS}. A broken barrier stays so, also for later runs, until reset() or"
            f" `{advised_deletion(target)}`; with temporary=True each run starts afresh"
        )
    state = "shut down" if error_class is ShutDown else f"broken ({_BREAKS})"
    if target.lifetime == Lifetime.NAMED:
        return error_class(
            f"{target} was {state}. If an earlier run did that, `{advised_deletion(target)}`"
            " clears it; with temporary=True each run starts afresh"
        )
    if target.flags & TEMPORARY:
        return error_class(
            f"{target} was {state} in this run, which lasts while any process uses it. Servers may keep a run for their"
            " --linger after that, as they do after a kill"
        )
    return refusal


# --- The caller's `dthreading.deadline`

GRACE_S: Final = 0.1
"""How long a caller still waits for the answer to a release or a withdrawal. That is enough for a healthy group."""

NO_ANSWER: Final = "the group had not answered by the deadline"

_RELEASES_WITH_RESULT: Final = frozenset({"call", "add_part"})
"""The operations that may give something back, and whose caller needs the answer: a method of a class, such as
`Claim.release`, and the call that finds out whether a large item was put.
"""


class ReleaseOverdue(OutcomeUnknown):
    """Ends a caller's wait for a release at its deadline.

    The session keeps the release until the group has answered.
    """


def is_release_call(policy: CallPolicy) -> bool:
    """Returns whether calls with this policy give something back, or let others continue.

    The four conditions stand for `task_done` and the release of permits, the `__exit__` of a user's class, a lock's
    release or a `notify`, and the end of a barrier's action.
    """
    return policy.gives_back or policy.ends_block or (policy.early and not policy.parks) or policy.on_lost is ACTS


def must_finish(policy: CallPolicy, operation: str) -> bool:
    """Whether the call ignores deadlines: `threading.Condition` makes it to wait, and must get its RLock back."""
    return policy is RESTORE or operation == "release_save"


def is_condition_wait(policy: CallPolicy) -> bool:
    """Returns whether the call releases a lock, and ends only when it holds that again."""
    return policy.defers_interrupt and policy.on_lost is USES


def needs_final_answer(call: PendingCall) -> bool:
    """Returns whether only the group can end the call's wait, and say that it has had no effect.

    That holds for a Condition's wait, for a parked change such as a put, and for a party that is parked at a barrier.
    """
    if is_condition_wait(call.policy):
        return True
    return call.parked_at is not None and call.policy.on_lost in {CHANGES, GATHERS}


def needs_result(operation: str) -> bool:
    """Returns whether the caller of such a release needs its answer, and so gets OutcomeUnknown at a deadline."""
    return operation in _RELEASES_WITH_RESULT


def check_in_time(limit: Limit, target: Target, operation: str, policy: CallPolicy) -> None:
    """Raises DeadlineExceeded if it is too late to begin that call."""
    if limit.left() <= 0 and not (is_release_call(policy) or must_finish(policy, operation)):
        raise DeadlineExceeded(f"{describe(operation, target)} has not happened: the deadline had passed")


def still_waiting(call: PendingCall) -> DeadlineExceeded:
    """Returns the error for a call that was still waiting in the group at the deadline."""
    return DeadlineExceeded(f"{describe_call(call)} was still waiting at the deadline")


def error_after_withdrawal(call: PendingCall) -> Exception | None:
    """Returns the error for a completed call that was withdrawn at the deadline, or None if its own outcome stands."""
    if is_condition_wait(call.policy) and call.has_unread_answer:
        is_notified, _fence = call.value
        return None if is_notified else still_waiting(call)
    if not call.has_timed_out:
        return None
    return still_waiting(call) if call.sent else GroupUnreachable(f"{describe_call(call)}: {NO_ANSWER}")


def answer_in_advance(call: PendingCall) -> Answer:
    """Returns the answer that an overdue release is expected to get. Its value, 0, is the depth that an RLock has left.

    Raises:
        OutcomeUnknown: its caller needs the true answer.

    """
    if needs_result(call.operation):
        raise OutcomeUnknown(f"{describe_call(call)} is still being sent, and has no result: {NO_ANSWER}") from None
    return Answer(0, call.within)


# --- The steps of a call

CLOSED: Final = "this client was closed"
"""The message of the `GroupUnreachable` that a closed client raises."""

AGAIN: Final = DThreadingError("to be asked again")
"""A sentinel in the place of a call's error: the call has had no effect, and is to be made again."""

START_POLL_S: Final = 0.01
"""How often a call with a `dthreading.deadline` checks whether the embedded group has started."""

SLEEP_S_MAX: Final = 3600.0
"""The longest sleep until a `dthreading.deadline`, which may be too far away for a lock or a timer."""

_LATE: Final = DThreadingError("timed out")
"""A sentinel like `AGAIN`: the call has timed out, and its caller gets `_TIMED_OUT` instead of an exception."""

_TIMED_OUT: Final = Answer(value=False, session=0)
"""The answer to a call that timed out without an answer of its object."""

# These spare each call some bytecodes: see benchmarks/cost/opcodes.py.
_OK: Final = int(Status.OK)
_ERROR: Final = int(Status.ERROR)
_get_ident: Final = _thread.get_ident
_allocate_lock: Final = _thread.allocate_lock
_answer: Final = functools.partial(tuple.__new__, Answer)
"""Builds an `Answer` from a tuple, without the cost of a NamedTuple's Python-level constructor."""


class ServingThread(Protocol):
    """Tells whether a call begins in the thread that has to answer it. `ServiceThread` documents the members."""

    @property
    def ident(self) -> int: ...
    @property
    def starting(self) -> Sized: ...
    def is_served_here(self) -> bool: ...


class SessionWaits(Protocol):
    """The steps of a call that may have to wait for the service thread. `CallerWaits` documents them."""

    def holds(self, session: CallSession) -> bool: ...
    def received(self, call: PendingCall, *, may_wait: bool = True) -> bool: ...
    def confirm_at_exit(self, call: PendingCall) -> None: ...


class SessionService(Protocol):
    """The requests that callers make of the service thread. `Service` documents the members."""

    @property
    def thread(self) -> ServingThread: ...
    def withdraw(self, call: PendingCall) -> None: ...
    def interrupted(self, call: PendingCall) -> None: ...
    def abandon(self, call: PendingCall) -> None: ...
    def stop_waiting(self, call: PendingCall) -> None: ...
    def fail(self, call: PendingCall, error: Exception) -> None: ...


def new_wake() -> _thread.LockType:
    """Returns a locked lock, on which a caller sleeps until its call is parked or completed."""
    wake = _allocate_lock()
    wake.acquire()
    return wake


class BaseClient:
    """The part of a client that does not depend on how it reaches its group.

    A subclass sets the attributes below, and implements the methods that raise NotImplementedError.
    """

    settings: Settings
    closed: bool
    _service: SessionService
    waits: SessionWaits
    _clock: Callable[[], float]

    @property
    def clock(self) -> Callable[[], float]:
        """The clock of the session's lease, and of deadlines."""
        return self._clock

    def call(
        self,
        target: Target,
        operation: str,
        arguments: tuple[object, ...],
        policy: CallPolicy,
        timeout: float | None = None,
        *,
        others: tuple[Target, ...] = (),
        on_answer: Callable[[Answer], object] | None = None,
        within: int = 0,
        on_queued: Callable[[], object] | None = None,
    ) -> Answer:
        """Performs one operation, once. Returns its answer, or raises its error.

        Args:
            target: the object, which is attached on first use in each session.
            operation: the operation's name on the wire.
            arguments: plain values. A `Target` among them is sent as its id, and must be listed in `others` too.
            policy: one of the constants of `dthreading._client.session.calls`.
            timeout: how long the call may wait in the replicated state, or None for no limit.
            others: targets among the arguments.
            on_answer: gets the answer: on success, and before an interrupt is raised if `policy.defers_interrupt`. So
                it may be called twice.
            within: the session that granted what this call depends on, if any. The call is made in no other.
            on_queued: called once the call is queued, so that later calls come behind it.

        Returns:
            The replica's answer. After a timeout, the object's final answer to the withdrawn call (False, or an error);
            or Answer(False, 0) if none came and `policy.patience` allows that.

        """
        thread = self._service.thread
        # The test in parentheses is only a shortcut: it saves ordinary threads the call of `is_served_here`.
        if (thread.ident == _get_ident() or thread.starting) and thread.is_served_here():
            stand_in = self._call_from_service(Request(target, operation, arguments, policy, others, within))
            if isinstance(stand_in, Answer):
                return stand_in
            if stand_in is not self:
                return stand_in.call(
                    target, operation, arguments, policy, timeout,
                    others=others, on_answer=on_answer, within=within, on_queued=on_queued,
                )  # fmt: skip
        if timeout is None and policy.parks:
            deadline = None
        else:
            deadline = self._deadline(policy, timeout)
        # `tell` asks the group to report that the call is parked. A timeout counts from that report, and the outcome at
        # a `dthreading.deadline` depends on it.
        tell = timeout is not None
        if (limit := current_limit()) is not None:
            check_in_time(limit, target, operation, policy)
            tell = policy.parks
        # Each iteration is one attempt. This is the client's hottest path, so it is not split into functions.
        while not self.closed:
            wake = _allocate_lock()  # `new_wake`, inlined
            wake.acquire()
            call = PendingCall(target, operation, arguments, policy, others, tell, wake, within)
            if (within or other_groups) and policy.on_lost is CHANGES:
                block_changes.note_blocking(call)
            # A signal handler that interrupts this wait may wait for a lock itself, and must not queue behind the call
            # that it blocks. It then calls `give_way`, which undoes this attempt, and the loop makes another.
            give_way = functools.partial(self._service.fail, call, AGAIN) if policy.gives_way else None
            try:
                if give_way is not None:
                    nested_waits.begin_wait(give_way)
                self._submit(call)
                if on_queued is not None:
                    on_queued()
                is_completed = self._wait(call, deadline)
                if give_way is not None and not nested_waits.end_wait(give_way):
                    self._service.abandon(call)  # it gave way, but may have been sent after that; undo it and retry
                elif not is_completed:
                    return _TIMED_OUT
                elif (answer := self.collect(call, deadline, on_answer)) is not None:
                    return answer  # inside the try, so that an interrupt here still undoes the call
            except ReleaseOverdue:
                return self._leave_to_session(call, on_answer)
            except BaseException:
                self._cancel(call, on_answer, waits=policy.defers_interrupt)
                if give_way is not None:
                    nested_waits.end_wait(give_way)
                raise
        raise GroupUnreachable(CLOSED)

    # --- `call` in two halves, so that a thread can have many calls in flight

    def begin(
        self,
        target: Target,
        operation: str,
        arguments: tuple[object, ...],
        policy: CallPolicy,
        others: tuple[Target, ...] = (),
    ) -> PendingCall:
        """Begins a call without waiting for it. The result must be passed to `end` or `leave`.

        The calls that one thread begins reach the group in order, once their objects are attached.
        """
        if self.closed:
            raise GroupUnreachable(CLOSED)
        call = PendingCall(target, operation, arguments, policy, others, tell=True, wake=new_wake())
        call.sequence = next(sequence_numbers)
        try:
            self._submit(call)
            return call  # inside the try, so that an interrupt here still undoes the call
        except BaseException:
            self.leave(call)
            raise

    def end(
        self, call: PendingCall, timeout: float | None = None, on_answer: Callable[[Answer], object] | None = None
    ) -> Answer:
        """Waits for the answer to a call, as the method `call` does.

        Args:
            call: from `begin`, in this thread or another.
            timeout: how long it may wait, from now on.
            on_answer: gets the answer: on success, and before an interrupt is raised if `policy.defers_interrupt`.

        """
        deadline = None
        try:
            if timeout is not None:
                call.mark_parked(self._clock())  # `Deadline` counts the timeout from this time
                deadline = self._deadline(call.policy, timeout)
            if not self._wait(call, deadline):
                return _TIMED_OUT
            if (answer := self.collect(call, deadline, on_answer)) is not None:
                return answer
        except BaseException:
            self._cancel(call, on_answer, waits=call.policy.defers_interrupt)
            raise
        # The call has had no effect. Unlike `call`, this method makes no further attempt.
        raise GroupUnreachable(f"{describe_call(call)}: its session has ended, or its object was not attached")

    def deadline_of(self, policy: CallPolicy, timeout: float) -> Deadline | None:
        """Returns the deadline of a coroutine's call that begins now, and may be parked for `timeout` seconds."""
        return self._deadline(policy, timeout)

    def time_out(self, call: PendingCall, deadline: Deadline) -> Answer:
        """Returns or raises the outcome of a coroutine's withdrawn call whose final answer has not come.

        The caller has to `undo` the call.
        """
        if deadline.lacks_answer(call):
            raise self._unreachable(describe_call(call))
        return _TIMED_OUT

    def withdraw(self, call: PendingCall) -> None:
        """Ends the call's wait. It is completed by the final answer."""
        self._service.withdraw(call)

    def fail(self, call: PendingCall, error: Exception) -> None:
        """Undoes the call, and completes it with `error`."""
        self._service.fail(call, error)

    def leave(self, call: PendingCall) -> None:
        """Abandons a call, unless its answer was collected: whatever it was or will be granted is given back."""
        if not call.finished:
            self.undo(call)

    def undo(self, call: PendingCall) -> None:
        """Abandons a call whose answer has not reached the caller, even if an interrupt came as `collect` ended."""
        self._cancel(call, on_answer=None, waits=False)

    # --- the four steps

    def _submit(self, call: PendingCall) -> None:
        """Hands `call` to the session, which sends it as soon as it can."""
        raise NotImplementedError

    def _wait(self, call: PendingCall, deadline: Deadline | None) -> bool:
        """Waits until `call` is completed, and withdraws it at the deadline.

        Returns False if the call was abandoned without a final answer, as its policy allows.
        """
        raise NotImplementedError

    def collect(
        self, call: PendingCall, deadline: Deadline | None = None, on_answer: Callable[[Answer], object] | None = None
    ) -> Answer | None:
        """Returns the answer to a completed call, or raises its error, and frees its call slot.

        Args:
            call: the call.
            deadline: the one that `_wait` had.
            on_answer: called with the object's answer while the call can still be undone.

        Returns:
            None if the call has had no effect: its session has ended and it may be made again, `withdraw` has
            overtaken it, or its attachment id was not bound.

        """
        session = call.session
        if call.withdrawn:
            self._raise_instead_of_timeout(call, deadline, on_answer)
        # The usual case: the object itself has answered with a value, and the call was not lost with its session.
        if call.status == _OK and not call.lost and not call.expired and session is not None and call.call_slot:
            answer = _answer((call.value, session.id))
            if not call.policy.consumes_item or self._receive(call, answer):
                if on_answer is not None:
                    on_answer(answer)
                session.finish(call)
                return answer
        # This is also reached if `_receive` has found the session ended, and has marked the call as lost.
        failure = self._collect_failure(call, deadline)
        if failure is _LATE:
            return _TIMED_OUT
        if failure is AGAIN:
            return None
        try:
            raise failure
        finally:
            del failure  # it would form a cycle with its traceback, which refers to this frame

    def _raise_instead_of_timeout(
        self, call: PendingCall, deadline: Deadline | None, on_answer: Callable[[Answer], object] | None
    ) -> None:
        """Raises an error if a call was withdrawn without effect because of a deadline or a silent group.

        Returning False or raising `Empty` would wrongly tell the caller that the lock was taken or the queue empty.
        """
        error = None
        if call.grace_until:
            error = error_after_withdrawal(call)
        elif deadline is not None and deadline.lacks_answer(call) and call.has_timed_out:
            error = self._unreachable(describe_call(call))
        if error is None:
            return
        if call.session is not None and call.call_slot is not None:
            if on_answer is not None and call.policy.defers_interrupt and call.has_unread_answer:
                on_answer(Answer(call.value, call.session.id))  # a Condition's wait has its lock again
            call.session.finish(call)
        try:
            raise error
        finally:
            del error  # as in `collect`

    def _receive(self, call: PendingCall, answer: Answer) -> bool:
        """Acknowledges the item in an answer. Returns False if the session has ended, which put the item back."""
        if call.policy.receiver is not None:
            call.is_received = True
            call.policy.receiver(answer)
        return self.waits.received(call)

    def _cancel(self, call: PendingCall, on_answer: Callable[[Answer], object] | None, *, waits: bool) -> None:
        """Undoes a call whose caller gets an exception.

        The exception may have come at any step, so the call may be in any state. The first of these cases applies:

        1. The call has been sent, and its policy has `on_sent`, as for `task_done`. The caller would never learn
           whether an undo came in time, so it could not keep its record right. The call therefore goes on without it,
           and `on_sent` tells the record that it has happened.
        2. The policy's *receiver* has the answer. That is a function by which the code above this method, such as a
           queue's `get`, learns of an answer even if the call raises. The item may be acknowledged already, so that
           code puts it back, and the call is only finished here.
        3. `waits` is false, which is the usual case. The call is abandoned: it is not sent if it has not been, and the
           group takes back whatever it has granted.
        4. `waits` is true, as for a Condition's wait, which must hold its lock again before it raises. The call is
           withdrawn, and `on_answer` gets its final answer. Further interrupts are dropped until that answer has come.
        """
        self._service.interrupted(call)
        if call.policy.on_sent is not None and call.is_going_ahead:
            call.policy.on_sent()
            self._service.stop_waiting(call)
            return
        if call.is_received:  # it may be too late for an undo, so the receiver puts the item back
            if not call.finished and call.session is not None and self.waits.received(call, may_wait=False):
                call.session.finish(call)
            return
        if not waits:
            # A failed call has left nothing to undo, except one that gave way: it may have been sent after that.
            if not call.has_failed or call.error is AGAIN:
                try:
                    self._receive_if_final(call)
                finally:
                    self._service.abandon(call)
            return
        while not call.completed:
            try:
                self._service.withdraw(call)
                with deadlines.deadline(None):
                    self._wait(call, deadline=None)
            except GroupUnreachable:
                if sys.is_finalizing():  # the time for calls at shutdown is used up, so no answer will be read
                    return
            except BaseException:  # noqa: BLE001, S112 - the caller raises the first interrupt
                continue
        if call.has_unread_answer:
            call.grace_until = 0.0  # the caller gets the interrupt, and not the error of its deadline
            self.collect(call, on_answer=on_answer)

    def _receive_if_final(self, call: PendingCall) -> None:
        """Gives the receiver an answer that no undo can take back, since its session has ended during a pause.

        For example, a thread is granted a semaphore's permit, its process is paused for longer than the lease, and then
        Ctrl-C comes. An undo needs the call's session. So the receiver gets the grant, and its owner sends a release
        instead (see `PermitCall.to_return`). This concerns only policies with `outlasts`, whose answers may still be
        used after their session has ended.
        """
        policy = call.policy
        if policy.outlasts is None or policy.receiver is None or call.session is None or call.abandoned:
            return
        if not self.waits.holds(call.session) and call.has_unread_answer:  # the answer may arrive during `holds`
            call.is_received = True  # the group may still have the session, and must not undo the call as well
            policy.receiver(Answer(call.value, call.session.id))

    # --- the caller's `dthreading.deadline`: see the table in the module's docstring

    def seconds_to_wait(self, call: PendingCall, limit: Limit) -> float:
        """Returns how long the caller may sleep before it checks its deadline `limit` again. The result may be `NEVER`.

        A waiting caller calls this before each sleep. The first call that finds the deadline passed also acts on it,
        and sets `call.grace_until` to the time at which the caller gives up the answer:

        - A release gets `GRACE_S` more, unless an earlier release under this limit has waited for that long in vain.
        - A call that `needs_final_answer` is withdrawn, and gets `GRACE_S` for that answer. A Condition's wait gets as
          long as it takes.
        - Any other call gets no more time.

        `grace_until` is 0 before that, so `collect` also reads from it whether the deadline has caused a withdrawal.

        Raises:
            ReleaseOverdue: the time is up for a release, which must not be undone.
            DThreadingError: the time is up for another call, which the caller has to undo.

        """
        if must_finish(call.policy, call.operation):
            return NEVER
        if self.is_starting():
            limit.restart()
            return START_POLL_S
        left = limit.left()
        if left > 0 or call.completed:
            return min(max(left, 0.0), SLEEP_S_MAX, limit.check_every_s)
        is_release, now = is_release_call(call.policy), deadlines.now()
        if not call.grace_until:
            call.grace_until = now
            if is_release and not limit.has_used_grace:
                call.grace_until += GRACE_S
            elif not is_release and needs_final_answer(call):
                call.grace_until += NEVER if is_condition_wait(call.policy) else GRACE_S
                self._service.withdraw(call)
        if now < call.grace_until:
            return call.grace_until - now
        if is_release:
            limit.has_used_grace = True
            raise ReleaseOverdue(f"{describe_call(call)} is still being sent: {NO_ANSWER}")
        raise self._give_up_overdue(call)

    def _give_up_overdue(self, call: PendingCall) -> DThreadingError:
        """Keeps the call from being sent, and returns its error."""
        try:
            give_up(call, describe_call(call), NO_ANSWER)
        except OutcomeUnknown as error:
            if call.session is not None:
                call.session.send_undo(call)  # the service thread could let the caller's next change overtake it
            return error
        if call.parked_at is not None:
            return still_waiting(call)
        return GroupUnreachable(self._with_cause(f"{describe_call(call)}: {NO_ANSWER}"))

    def _leave_to_session(self, call: PendingCall, on_answer: Callable[[Answer], object] | None) -> Answer:
        """Leaves a thread's release to the session, and returns the answer that it is going to get."""
        self._service.interrupted(call)
        call.sequence = call.sequence or next(sequence_numbers)  # a resend keeps it ahead of the thread's later calls
        self._service.stop_waiting(call)
        self.waits.confirm_at_exit(call)
        answer = answer_in_advance(call)
        if on_answer is not None:
            on_answer(answer)
        return answer

    # --- calls that do not succeed

    def _collect_failure(self, call: PendingCall, deadline: Deadline | None) -> Exception:
        """Ends a call that did not succeed, and returns the exception to raise, or else `AGAIN` or `_LATE`.

        The call slot is freed if the call was answered or has expired. A call has *expired* if it was withdrawn before
        the group applied it. Its outcome then comes from this process and not from its object: it is the error whose
        code is in `policy.expired`, such as `Empty` for a get, or False if the policy has none.
        """
        if call.lost:
            return self._lost(call, deadline)
        if call.error is not None:
            return call.error
        failure = None
        if call.status == _ERROR:
            failure = AGAIN if unbound_attachment_id(call.status, call.value) else from_wire(*call.value)
        if call.session is not None and call.call_slot is not None:
            call.session.finish(call)
        if failure is AGAIN:  # the session has dropped the attachment id, so the next attempt gets a new one
            return AGAIN
        if call.expired and deadline is None:  # withdrawn, but not because of the caller's timeout
            if call.sent:
                return AGAIN
            return failure or self._unreachable(describe_call(call))
        if failure is None:
            return _LATE
        # The group raises a plain RuntimeError, as `threading` does, if the caller does not hold the lock.
        if type(failure) is RuntimeError and _uses_recorded_hold(call):
            return LockLost(f"{describe_call(call)}: an operator or another process has released the lock ({failure})")
        if call.expired:  # a call that the group never applied says nothing about its object
            return failure
        if (lost := lost_session_in(failure)) and (why := self.why_ended(lost)):
            failure = LockLost(f"{failure} ({why})")
        return explained(failure, call.target, call.operation)

    def _lost(self, call: PendingCall, deadline: Deadline | None) -> Exception:
        """Returns the result of `_collect_failure` for a call whose session has ended."""
        assert call.session is not None or not call.sent
        is_late = deadline is not None and deadline.plan_wait(call, self._clock()) <= 0
        next_step = step_after_loss(
            call, late=is_late, lacks_answer=deadline is not None and deadline.lacks_answer(call)
        )
        if next_step is NextStep.LOST:
            return lost_error(call, describe_call(call))
        if self.closed:
            return GroupUnreachable(CLOSED)
        if next_step is NextStep.AGAIN:
            return AGAIN
        if next_step is NextStep.UNREACHABLE:
            return self._unreachable(describe_call(call))
        # What remains is `NextStep.TIMED_OUT`.
        if call.policy.expired:
            return from_wire(call.policy.expired, "")
        return _LATE

    # --- what else depends on how the group is reached

    def note_entries(self, session: int, *, has_entries: bool) -> None:
        """Notes whether the objects of classes keep anything for that session, which a pause must not cost it."""

    def answer_s(self) -> float:
        """Returns how long a call that never parks waits for the group."""
        return self.settings.lease

    def is_starting(self) -> bool:
        """Returns whether this process is still waiting for the embedded group to start."""
        return False

    def _with_cause(self, message: str) -> str:
        """Adds to an error's message why there is no connection, if that is known."""
        return message

    def why_ended(self, session: int, /) -> str:
        """Returns why the session with that id has ended, or "" if that is no longer known."""
        raise NotImplementedError

    def _deadline(self, policy: CallPolicy, timeout: float | None) -> Deadline | None:
        """Returns the deadline of a call that has a timeout, or that never parks."""
        raise NotImplementedError

    def _unreachable(self, what: str) -> GroupUnreachable:
        """Returns the error for a group that has not answered. `what` describes the call."""
        raise NotImplementedError

    def _call_from_service(self, request: Request) -> Answer | BaseClient:
        """Handles a call that a finalizer or a log handler makes in the service thread, where nobody reads its answer.

        Returns an answer if the call was sent without waiting, and otherwise the client that can make the call.
        """
        raise NotImplementedError


def _uses_recorded_hold(call: PendingCall) -> bool:
    """Returns whether the call depends on a lock that this process believes it holds."""
    if call.policy.on_lost is not USES:
        return False
    if call.target.kind == "Condition":
        fence = call.arguments[-1]
        return fence is not None
    return bool(call.within)
