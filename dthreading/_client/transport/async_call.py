# SPDX-License-Identifier: Apache-2.0
"""Runs one call of a coroutine, from its first attempt until its result is delivered or the call is undone.

The service thread completes a coroutine's call just as it completes a thread's. But instead of a lock on which a thread
sleeps, it releases an `AsyncCall`, which resolves a future in the task's event loop through a `LoopSleeper`. An event
loop never reads the socket itself. That would make a lone task's calls a quarter faster, but would need a second
implementation of reading.

The difficulty is that a task can be cancelled at any await, while the group goes on with its call. Suppose that a task
awaits `queue.get()`, and is cancelled just as the answer is on its way. Nobody would receive the item. So the task
*leaves* the call, and the group undoes it by putting the item back. A change that cannot be undone is awaited to its
end instead. If it has happened, the task gets its result, and `DeferredCancel` delivers the cancellation later.

The invariant is that each attempt is ended exactly once: by the task, by a callback, or by an undo. The attempt is the
only element of the list `AsyncCall._calls`, and whoever removes it from that list ends it.
"""

import asyncio
import contextlib
import sys
from typing import Final
lazy from collections.abc import Awaitable, Callable, Iterator

from dthreading._client.process.coroutines import is_from_anyio
from dthreading._client.process.deadlines import current_limit
from dthreading._client.session.calls import CoroutineWake
from dthreading._client.settings.config import other_groups
from dthreading._client.transport import life_cycle, long_waits, runtime
from dthreading._client.transport.block_changes import change_of
from dthreading._client.transport.deferred_cancel import deferred_tasks
from dthreading._client.transport.loop_wakeups import LoopSleeper
from dthreading._system.os_calls import NEVER, getpid
from dthreading.errors import DThreadingError
lazy from dthreading._client.session.calls import Answer, Deadline, PendingCall, Request

type _OnOutcome = Callable[[Answer | Exception], object]


BETWEEN_ATTEMPTS_S: Final = 0.01
"""How soon a task with a deadline looks again at a call that the service thread is ending or retrying."""


class UndoneAtExit(Exception):
    """Raised in a task whose call was undone while its loop was stopped. The task has to make the call again."""


class AsyncCall(CoroutineWake):
    """One call of a coroutine, retried in a new session if its policy allows.

    Either await `answer`, followed after a cancellation by `outcome` or `leave`; or call `run` with a callback.

    This object takes the place of the lock on which a calling thread would sleep. So the service thread calls its
    methods `locked` and `release` when the call is completed or parked.

    These fields say who gets the outcome of the current attempt:

    state      `_calls`   `_on_outcome`     receiver
    idle       empty      (unused)          nobody: the call has not begun, has ended, or is being undone
    awaited    one call   None              the task, which `_sleeper` wakes
    running    one call   from `run`        that callback
    left       one call   `_deliver_late`   `on_late_answer`, if there is an answer

    Args:
        request: the request.
        on_late_answer: gets an answer that arrives after the caller has left. Without it, such a call is undone.

    """

    __slots__ = (
        "_answers", "_calls", "_change", "_client", "_on_late_answer", "_on_outcome", "_process", "_request",
        "_sleeper", "ignored", "withdrawn_at",
    )  # fmt: skip

    def __init__(self, request: Request, on_late_answer: Callable[[Answer], object] | None = None) -> None:
        if (limit := current_limit()) is not None:
            life_cycle.check_in_time(limit, request.target, request.operation, request.policy)
        self._client = runtime.client(request.target.group)
        self._process = getpid()
        self._request = request
        self._change = change_of(request) if request.within or other_groups else None
        """For a change inside an `async with` block, the record that it is in flight: see `block_changes`."""
        self._on_late_answer = on_late_answer
        self._sleeper: LoopSleeper | None = None
        """Wakes the task that awaits the call, while there is one."""
        self._on_outcome: _OnOutcome | None = None
        """Is called with the outcome if no task awaits the call: after `run`, or after `leave`."""
        self.ignored: asyncio.CancelledError | None = None
        """The last cancellation that `outcome` has ignored and that anyio will not repeat."""
        self.withdrawn_at: float | None = None
        """When `answer` withdrew the current attempt, whose final answer it then awaits."""
        self._calls: list[PendingCall] = []
        """The current attempt, if any. Removal from a list is atomic, so only one thread gets to end the attempt."""
        self._answers: list[Answer] = []
        """The answer, once it is collected. The call itself no longer has it then, and an interrupt may yet come."""

    async def answer(self, deadline: Deadline | None = None) -> Answer:
        """Makes the call and awaits its answer. If this raises, the caller calls `leave`, or awaits `outcome`.

        `deadline` is the call's own timeout. A `dthreading.deadline` around the call is separate, and is read by
        `current_limit`.

        The loop makes one attempt in each turn, and repeats if that attempt has had no effect.
        """
        if deferred_tasks and asyncio.current_task() in deferred_tasks:
            await asyncio.sleep(0)  # raises the deferred cancellation before anything is sent
        policy = self._request.policy
        # These three need the group's report that the call is parked.
        tell = deadline is not None or policy.confirms_late or (current_limit() is not None and policy.parks)
        call = None  # a retry passes the previous attempt to `start_call`, and so inherits its due time
        while True:
            # Always suspend, even if the answer is there at once, so that tasks resume in the order of their answers.
            self._sleeper = LoopSleeper(self.leave)
            timer = self._watch_if_unnamed() if self._request.target.owner else None
            try:
                call = self._client.start_call(self._request, self, call, tell=tell, owner=self._calls)
                if self._change is not None:
                    self._change.begin(call)
                await self._sleep(self._sleeper, call, deadline)
                if not call.completed and not await self._await_completion(call, deadline):
                    assert deadline is not None
                    self.leave()
                    return self._client.time_out(call, deadline)
            except life_cycle.ReleaseOverdue:
                return self._leave_to_session()
            finally:
                self._sleeper = None
                if timer is not None:
                    timer.cancel()
            answer = self._collect(call, deadline) if self._calls else None
            if answer is not None and self._change is not None:
                self._change.end()
            try:
                # Only now, so that `leave` finds a call whose collection was interrupted. An interrupt could come after
                # a call of `pop`, and would lose the answer.
                del self._calls[-1]
            except IndexError:
                raise UndoneAtExit from None
            if answer is not None:
                return answer
            self.withdrawn_at = None

    async def _await_completion(self, call: PendingCall, deadline: Deadline | None) -> bool:
        """Sleeps again until the attempt is completed or undone. Returns False if its final answer is too late.

        A task is woken before its call is completed in three cases:

        - The group has reported that the call is parked, so that its timeout begins.
        - A semaphore's signal was granted, which the task has to confirm by withdrawing the call (see
          `CallPolicy.confirms_late`).
        - A time limit has come. `_sleep` then withdraws the call.
        """
        while not call.completed and self._calls:
            self._sleeper = LoopSleeper(self.leave)
            if call.has_late_grant:
                self._withdraw(call)
            if deadline is not None and self._seconds_for_final_answer() <= 0 and not call.completed:
                return False
            if not call.completed:  # it may have completed before the sleeper was set
                await self._sleep(self._sleeper, call, deadline)
        return True

    def _watch_if_unnamed(self) -> asyncio.TimerHandle | None:
        """Starts a timer that logs the holder if the wait for an unnamed lock becomes long. See `long_waits`."""
        request = self._request
        if request.policy.is_acquire and long_waits.is_unnamed(request.target) and not runtime.is_in_process():
            return long_waits.watch_awaited(self._calls, self._client.settings)
        return None

    def _collect(self, call: PendingCall, deadline: Deadline | None = None) -> Answer | None:
        """Returns the answer as `Client.collect` does, but can be called again after an interrupt."""
        if call.finished:
            return self._answers[-1] if self._answers else None
        return self._client.collect(call, deadline, self._answers.append)

    async def answer_within(self, seconds: float) -> Answer:
        """Awaits the answer to a call that may wait in the group, and times out after `seconds` as a thread's call
        does.
        """
        return await self.answer(self._client.deadline_of(self._request.policy, seconds))

    def _leave_to_session(self) -> Answer:
        """Stops waiting for a release that has outlasted a `dthreading.deadline`, and returns its expected answer.

        The release is not undone. The session goes on with it, and its real outcome is ignored.
        """
        (call,) = self._calls
        self._client.waits.confirm_at_exit(call)
        self._on_outcome = _ignore
        self.release()  # as in `leave`
        return life_cycle.answer_in_advance(call)

    def seconds_to_wait(self) -> float:
        """Returns how long the task may sleep before it checks its `dthreading.deadline` again.

        The result is `NEVER` without a deadline. Once the time is up, this raises as `Client.seconds_to_wait` does.
        """
        limit = current_limit()
        if limit is None:
            return NEVER
        for call in self._calls[:]:
            return self._client.seconds_to_wait(call, limit)
        return BETWEEN_ATTEMPTS_S

    def check_deadline(self) -> float:
        """Like `seconds_to_wait`, for a call that `run` has begun. When the time is up, any call but a release is
        undone.
        """
        try:
            return self.seconds_to_wait()
        except life_cycle.ReleaseOverdue:
            raise
        except DThreadingError as error:
            for call in self._calls[:]:
                self._client.fail(call, type(error)(*error.args))  # a copy, whose traceback forms no cycle
            raise

    def _withdraw(self, call: PendingCall) -> None:
        if self.withdrawn_at is None:
            self._client.withdraw(call)
            self.withdrawn_at = self._client.clock()

    def _seconds_for_final_answer(self) -> float:
        """Returns how much longer a withdrawn call waits for its final answer.

        The time counts from the withdrawal and not from the deadline, since the loop may have been blocked at the
        deadline.
        """
        if self.withdrawn_at is None or not self._request.policy.patience:
            return NEVER
        return self.withdrawn_at + self._client.settings.patience - self._client.clock()

    def _sleep(self, sleeper: LoopSleeper, call: PendingCall, deadline: Deadline | None) -> Awaitable[None]:
        """Waits until the call is parked or completed, or its deadline comes. An overdue call is withdrawn first."""
        if deadline is None and current_limit() is None:
            return self.woken(sleeper)
        seconds = NEVER
        if deadline is not None:
            seconds = deadline.plan_wait(call, self._client.clock())
            if seconds <= 0:
                self._withdraw(call)
            if self.withdrawn_at is not None:
                seconds = self._seconds_for_final_answer()
        return self.woken_within(sleeper, min(seconds, self.seconds_to_wait()))

    async def woken_within(self, sleeper: LoopSleeper, seconds: float) -> None:
        """Awaits the sleeper as `woken` does, but for `seconds` at most."""
        with self._waking(sleeper, seconds):
            await self.woken(sleeper)

    @contextlib.contextmanager
    def _waking(self, sleeper: LoopSleeper, seconds: float) -> Iterator[None]:
        """Wakes the sleeper if the block lasts for `seconds`, which may be `NEVER`."""
        if seconds == NEVER:
            yield
            return
        # Deadlock detection takes a task's wait for endless unless a timer refers to the task: see `task_waits`.
        timer = sleeper.future.get_loop().call_later(seconds, sleeper.wake_in_loop, asyncio.current_task())
        try:
            with self._client.waking(self, seconds):
                yield
        finally:
            timer.cancel()

    def woken(self, sleeper: LoopSleeper) -> Awaitable[None]:
        """Returns the awaitable that a task awaits before it returns or raises the call's outcome."""
        if self._change is None:
            return sleeper.future
        return self._change.wait(sleeper.future, asyncio.current_task())

    async def outcome(self, *, is_reported: bool = False) -> Answer | None:
        """Withdraws the call and awaits its final answer, ignoring cancellations.

        Returns None if the call has had no effect. `is_reported` says that the caller passes an OutcomeUnknown on.
        It may be repeated after an interrupt.
        """
        if not self._calls:
            return self._answers[-1] if self._answers else None
        (call,) = self._calls
        self._client.withdraw(call)
        with contextlib.ExitStack() as shields:
            while not call.completed:
                self._sleeper = LoopSleeper(self.leave)
                if call.completed:  # it may have completed before the sleeper was set
                    break
                try:
                    with self._waking(self._sleeper, self.seconds_to_wait()):
                        await (self.woken(self._sleeper) if is_reported else self._sleeper.future)
                except asyncio.CancelledError as cancelled:
                    if is_from_anyio(cancelled):
                        # anyio would cancel again in each turn of the loop, and so hide any other cancellation.
                        shields.enter_context(_anyio_shield())
                    else:
                        self.ignored = cancelled.with_traceback(None)
        self._sleeper = None
        call.grace_until = 0.0  # the caller gets the cancellation, and not the error of its deadline
        answer = self._collect(call) if call.sent else None
        self._calls.clear()
        return answer

    def leave(self) -> None:
        """Stops waiting for the call. The call is undone, unless `on_late_answer` takes its answer.

        Does nothing if the call has ended or was left before, or in a forked child. It may be repeated after an
        interrupt.
        """
        if self._change is not None:
            self._change.end()
        if not self._calls or self._on_outcome is not None or self._process != getpid():
            return
        if self._on_late_answer is None:
            for call in map(list.pop, (self._calls,)):  # no interrupt can come between the `pop` and the `try`
                try:
                    self._client.undo(call)
                except BaseException:
                    self._calls.append(call)
                    raise
            return
        if not self._request.policy.defers_interrupt:  # a Condition's wait must be sent, as it releases the lock
            self._client.withdraw(self._calls[0])
        self._on_outcome = self._deliver_late
        self.release()  # the call may be completed already, and then nobody else would deliver its answer

    def undo_if_loop_has_stopped(self) -> None:
        """Undoes the call of a task that cannot run. If its loop is resumed, `answer` raises UndoneAtExit."""
        sleeper = self._sleeper
        if sleeper is not None and not sleeper.future.get_loop().is_running():
            with contextlib.suppress(IndexError):  # another thread has just resumed the loop, and has the answer
                self.leave()
            sleeper.wake()

    def run(self, on_outcome: _OnOutcome, former: PendingCall | None = None) -> None:
        """Makes the call and returns at once. `on_outcome` is called with the outcome, in any thread.

        `former` is the previous attempt, if this is a retry.
        """
        self._on_outcome = on_outcome
        on_sent = self._request.policy.on_sent
        call = self._client.start_call(self._request, self, former)
        if on_sent is not None:  # from here on nothing undoes the call
            on_sent()
        if self._change is not None:
            self._change.begin(call)  # before the append, after which another thread may end it
        self._calls.append(call)
        if call.completed:  # the service thread may have called `release` before the append
            self.release()

    def _deliver_late(self, outcome: Answer | Exception) -> None:
        if self._on_late_answer is not None and not isinstance(outcome, Exception):
            with contextlib.suppress(Exception):  # the session has ended, and its holds with it
                self._on_late_answer(outcome)

    @property
    def has_callback(self) -> bool:
        return self._on_outcome is not None

    def locked(self) -> bool:
        """Returns whether the answer is to be delivered, which for a thread's call means that its lock is held.

        In a forked child it is not delivered, since the call is the parent's.
        """
        return self._process == getpid()

    def release(self) -> None:
        """Wakes the awaiting task, or passes the outcome to `_on_outcome` if that is set.

        In the second case the call may not be completed yet, and two threads may get here at once.
        """
        on_outcome = self._on_outcome
        sleeper = self._sleeper
        if on_outcome is None:
            if sleeper is not None:
                sleeper.wake()
            return
        for call in self._calls[:]:  # a copy, since another thread may empty the list
            if call.completed:
                try:
                    self._calls.remove(call)
                except ValueError:  # another thread has ended it
                    continue
                self._end(call, on_outcome)

    def _end(self, call: PendingCall, on_outcome: _OnOutcome) -> None:
        """Passes the outcome of a completed attempt to `on_outcome`, or retries the call in a new session."""
        outcome: Answer | Exception | None
        try:
            outcome = self._collect(call)
            if outcome is None and self._on_late_answer is None:  # no effect, and the call is still wanted
                self.run(on_outcome, call)
                return
        except Exception as error:  # noqa: BLE001 - passed to `on_outcome`
            outcome = error.with_traceback(None)
        self._on_outcome = None
        if self._change is not None:
            self._change.end()
        if outcome is not None:
            on_outcome(outcome)


def _ignore(_outcome: Answer | Exception) -> None:
    """Drops the outcome of a release whose caller has stopped waiting."""


@contextlib.contextmanager
def _anyio_shield() -> Iterator[None]:
    """Keeps anyio's cancel scopes from cancelling the running task during the block. `Task.cancel` still works."""
    anyio = sys.modules.get("anyio")
    if anyio is None:  # another package has a copy of it
        yield
        return
    scope = anyio.CancelScope(shield=True)
    scope.__enter__()
    try:
        yield
    finally:
        with contextlib.suppress(RuntimeError):  # the coroutine is being destroyed, outside of its task
            scope.__exit__(None, None, None)
