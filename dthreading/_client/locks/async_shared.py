# SPDX-License-Identifier: Apache-2.0
"""The shared implementations of Lock, ReadWriteLock and Condition for coroutines.

They make the same calls to the group as `shared` does for threads, but await the answers. In this module, a parameter
`task` is the *token* of a task, the number by which the client identifies it. A *hold* is an acquired lock, and the
*record* says which task has which hold: a `TaskGrants` for a Lock, and the threads' `LockHolds` for a ReadWriteLock.
Each call of a task also has a *ticket*, with a token of its own, since a task may have several calls in flight.
`holds.async_grants` has more on tokens. A lock is *kept* while the group has lent it to this process (see `kept`).

A hold belongs to the task that calls `acquire`, even if another task runs the coroutine, as under `wait_for`. So
`acquire` is a plain function, which notes the calling task and then returns a coroutine. `release` is a plain function
too, as in asyncio. It sends its call, and returns an awaitable for the answer.

The record must agree with the group even after an interrupt such as Ctrl-C (see `async_with`). Suppose that the group
grants the lock, and an interrupt comes before `acquire` has returned. The program will never release a lock that it has
not got, so other processes would wait until this one ends. Two rules prevent that:

- A hold that the caller does not get is released again. `release` finds holds only in the record, so the `except`
  clause first repeats the step that records the hold, and then releases it.
- A hold whose release was not sent goes back on record, so that the release can be repeated.
"""

import asyncio
import contextlib
import functools
from collections.abc import Awaitable, Callable, Coroutine
from inspect import markcoroutinefunction
from typing import Any, SupportsIndex

from dthreading._client.handles.async_proxy import AsyncProxy
from dthreading._client.handles.async_results import DONE, PendingResult
from dthreading._client.handles.handle import Handle
from dthreading._client.holds import fencing
from dthreading._client.holds.async_grants import (
    NO_SESSION,
    HoldingTask,
    HoldRecord,
    TaskGrants,
    acting_as,
    holders_around_caller,
    is_acting,
    new_ticket,
    note_acquiring,
    note_released,
    releaser,
    task_token,
)
from dthreading._client.holds.grants import OWN_TOKEN, HeldGrant
from dthreading._client.holds.losses import check_valid
from dthreading._client.holds.releases import ReleaseGuard
from dthreading._client.holds.repeated_waits import may_repeat, redelivering, thread_has_item
from dthreading._client.locks.async_kept import AsyncKeptLock, AsyncKeptPrimitive
from dthreading._client.locks.async_methods import Acquirable, lock_timeout
from dthreading._client.locks.async_with import AsyncWithBlock, KeptWithBlock, replacing_hold
from dthreading._client.locks.shared import ReadWriteLockProxy
from dthreading._client.process import pending_writes
from dthreading._client.process.threads import Ticket, task_of
from dthreading._client.session import calls
from dthreading._client.session.calls import Answer, CallPolicy, Request, Target, was_parked_at
from dthreading._client.transport import event_loops, runtime
from dthreading._client.transport.event_loops import SentCall
from dthreading.errors import DThreadingError, LockLost


def release_unused(record: HoldRecord, task: int, release: Callable[[], object]) -> None:
    """Calls `release` for a task whose acquire was interrupted after the grant.

    Errors are suppressed, since the caller has to get the interrupt.
    """
    with contextlib.suppress(DThreadingError):
        acting_as(record, HoldingTask(task), release)


def begin_release(record: HoldRecord) -> HoldingTask:
    """Prepares a release, and returns the task for which it is made.

    Pending changes of containers are written first, while the hold still protects them.
    """
    pending_writes.write(record.group)
    return releaser(record)


def _is_only_logged(error: BaseException) -> bool:
    """Whether the error of a release must be logged instead of raised, since it would replace a cancellation.

    Suppose that a cancelled task releases a lost lock in a `finally` clause. LockLost would take the place of the
    CancelledError, and a task that catches LockLost would never end.

    The result is False inside `acting_as`, through which the end of `async with` releases. That caller decides for
    itself what to do with the error.
    """
    return event_loops.replaces_cancellation(error, error.__context__) and not is_acting()


def _logged_release(target: Target, error: BaseException) -> SentCall:
    """Logs the error of a release, and returns an awaitable that is already complete."""
    sent = SentCall(Request(target, "release", (), calls.RELEASE), None)
    sent.log_beside_cancellation(error)
    return sent


class SharedAcquirable(AsyncWithBlock):
    """The base of the shared Lock and of the sides of a ReadWriteLock, with the steps of `acquire`."""

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> Coroutine[Any, Any, bool]:
        """Notes which task is calling, and returns the coroutine that acquires for it."""
        seconds = lock_timeout(blocking, timeout)
        task = task_token()
        if not self.proxy.is_resolved and seconds != 0 and not self.proxy.try_resolve():
            return self._acquire_later(task, SharedAcquirable.acquire, seconds)
        note_acquiring(self.record, task)
        return self._acquire_for(task, seconds)

    def _acquire_for(self, task: int, seconds: float | None) -> Coroutine[Any, Any, bool]:
        """Returns the coroutine that acquires for that task. A Lock overrides this, since it may be kept."""
        return self.ask_to_acquire(task, new_ticket(), seconds)

    async def ask_to_acquire(self, task: int, ticket: Ticket, seconds: float | None) -> bool:
        """Asks the group, and records the grant as that of `task`. Returns whether it came within `seconds`."""
        raise NotImplementedError

    async def _call_and_record(
        self, task: int, request: Request, seconds: float | None, record: Callable[[Answer], bool]
    ) -> bool:
        """Makes the call, and returns `record(answer)`. If that is interrupted, a granted hold is released again.

        `record` must be safe to repeat. Until `await_call` has returned, that function undoes the call itself.
        """
        answer = await event_loops.await_call(request, seconds=seconds)
        try:
            return record(answer)
        except BaseException:
            if record(answer):
                self.give_back(task)
            raise

    def give_back(self, task: int) -> None:
        """Releases the task's latest hold."""
        release_unused(self.record, task, self.release)

    def release(self) -> PendingResult:
        raise NotImplementedError


class SharedLock(SharedAcquirable, KeptWithBlock):
    """A shared Lock.

    The lock that a Condition makes for itself is an RLock in the group, so that threads can share it. Tasks never
    reenter it, since each acquire has a token of its own.
    """

    def _acquire_for(self, task: int, seconds: float | None) -> Coroutine[Any, Any, bool]:
        kept: AsyncKeptPrimitive | None = self.grants.kept_for(task)
        if kept is not None and self._may_use(kept):
            return kept.acquire(task, seconds, self._ask_after_keeping, self.give_back)
        return self.ask_to_acquire(task, new_ticket(), seconds)

    def _ask_after_keeping(self, task: int, seconds: float | None) -> Coroutine[Any, Any, bool]:
        """Asks the group for a task that has waited in vain at the kept lock."""
        return self.ask_to_acquire(task, Ticket(task_of(task)), seconds)

    async def ask_to_acquire(self, task: int, ticket: Ticket, seconds: float | None) -> bool:
        waits = seconds != 0
        request = self.request("acquire", calls.ACQUIRE if waits else calls.TRY_ACQUIRE, waits, ticket.token)
        return await self._call_and_record(task, request, seconds, functools.partial(self._note_hold, task, ticket))

    def _note_hold(self, task: int, ticket: Ticket, answer: Answer) -> bool:
        """Records the hold if the answer is a grant, and returns whether it is. May be repeated after an interrupt."""
        if answer.value is False:
            return False
        if self.target.kind == "Lock":
            fence = answer.value
        else:
            fence, _depth = answer.value
        grants = self.grants
        if grants.session_of(task) != NO_SESSION and (former := grants.hold_for(task)) is not None:
            # The task has acquired the lock again, so somebody else must have released its former hold. That hold stays
            # on record, since otherwise the end of its block would release another task's hold.
            grants.note(former._replace(is_replaced=True))
        grants.note(HeldGrant(task, ticket, answer.session, fence))
        AsyncKeptLock.count_grant(grants, self.proxy.pin)
        return True

    def release(self) -> PendingResult:
        """Releases the task's own hold, or else that of any other task. Returns an awaitable for the answer."""
        grants = self.grants
        task, session = holder = begin_release(grants)
        if self._release_kept(grants, holder):
            return DONE
        hold = grants.hold_for(task, session)
        if hold is None:
            raise RuntimeError(
                f"Lock is not acquired by this process. (`locked()` is also true while another process holds"
                f" {self.target.name!r}: release it only after `acquire` has returned True.) If one process"
                " acquires and another releases, write BoundedSemaphore(1, owned=False)"
            )
        try:
            with ReleaseGuard(grants, task, 1, grant=hold) as parts:
                if hold.session == NO_SESSION:  # a destroyed `SharedCondition.wait` left this placeholder
                    return event_loops.SentCall(self.request("release", calls.RELEASE), None)
                check_valid(self.proxy.target, hold.session, hold.fence)
                return self.send_release(hold, calls.RELEASE._replace(on_sent=parts[0].on_sent))
        except DThreadingError as error:
            if not _is_only_logged(error):
                raise
            return _logged_release(self.target, error)
        finally:
            note_released(grants, hold.holder)

    def send_release(self, hold: HeldGrant, policy: CallPolicy = calls.RELEASE) -> SentCall:
        """Sends the release of a hold, in the session that was granted it."""
        target = self.target
        arguments = (hold.fence,) if target.kind == "Lock" else (hold.fence, hold.token)
        return event_loops.send_call(Request(target, "release", arguments, policy, within=hold.session), self)

    def locked(self) -> bool:
        locked = self.kept_locked()
        return bool(self.read("locked")) if locked is None else locked

    def is_kept_and_held(self) -> bool:
        """Whether the process keeps the lock, and the calling task holds it."""
        kept: AsyncKeptPrimitive | None = self.grants.kept
        return kept is not None and kept.holder(task_token()) is not None and kept.is_open()

    @property
    def fence(self) -> int | None:
        self.grants.uses.restart()  # prevents keeping, since only grants by the group have new fences
        hold = self.grants.hold_for(task_token())
        if hold is None:
            return None
        check_valid(self.proxy.target, hold.session, hold.fence)
        return hold.fence


class SharedSide(SharedAcquirable):
    """The reader or the writer of a shared ReadWriteLock. `writes` says which.

    Its holds are recorded by the proxy for threads, which treats each task as a thread.
    """

    proxy: ReadWriteLockProxy

    def __init__(self, twin: Handle, *, writes: bool) -> None:
        super().__init__(twin)
        self.writes = writes

    @property
    def record(self) -> HoldRecord:
        if not self.proxy.is_resolved:
            self.proxy.resolve()
        return self.proxy.holds

    async def ask_to_acquire(self, task: int, ticket: Ticket, seconds: float | None) -> bool:
        """Acquires this side for the task, and chooses the token under which the group is asked.

        A waiting writer keeps new readers out. That could deadlock: a task reads, starts a second task that reads too,
        and waits for it. If a writer arrives in between, the second task waits for the writer, which waits for the
        first.

        The group lets a token pass a waiting writer if that token reads already. So a task uses its own token as a
        rule, but may *borrow* that of the reader which has started it.
        """
        writes = self.writes
        sides = self.proxy.holds_of(task)
        request = self.proxy.begin_acquire(task, writes, waits=seconds != 0)
        if request is None:  # the task has this side already, and has gained a level
            return True
        if sides:  # a writer adds the reader
            return await self._ask(task, request, sides[0].side_token, seconds)
        # Other tasks may still read with this task's token. With that token, this call would pass a writer that waits
        # for them, so it then uses the token of its ticket.
        is_lent = any(hold.side_token == task for hold in self.proxy.holds.every_hold())
        token = ticket.token if is_lent else OWN_TOKEN
        # A task that was started under a reader tries its own token, then the reader's, and only then waits.
        if not writes and self._reader_around() is not None:
            attempt = request._replace(policy=calls.TRY_ACQUIRE)
            if await self._ask(task, attempt, token):  # so that reports name this task, and not the lender
                return True
            if (outer := self._reader_around()) is not None:
                attempt = request._replace(policy=calls.TRY_REENTER, within=outer.session)
                if await self._ask(task, attempt, outer.side_token):
                    return True
        return await self._ask(task, request, token, seconds)

    def _reader_around(self) -> HeldGrant | None:
        """Returns the hold of a task that only reads, and under whose hold the caller was started, if there is one.

        The hold's `side_token` is filled in. Only tasks of this event loop count, since they cannot become writers
        before the caller's next call is under way.
        """
        for holder in holders_around_caller(self.record):
            sides, task = self.proxy.holds_of(holder), task_of(holder)
            is_of_this_loop = task is not None and task.get_loop() is event_loops.running_loop()
            if sides and is_of_this_loop and not any(hold.writes for hold in sides):
                return sides[0]._replace(side_token=sides[0].side_token or holder)
        return None

    def _ask(self, task: int, request: Request, token: int, seconds: float | None = None) -> Coroutine[Any, Any, bool]:
        """Makes the call with that token, which may be OWN_TOKEN, and records a grant as the task's."""
        request = request._replace(arguments=(request.policy.parks, token or task, self.writes))
        record = functools.partial(self.proxy.note_answer, task, self.writes, token=token)
        return self._call_and_record(task, fencing.prepare(request), seconds, record)

    def state_of(self, holder: HoldingTask) -> object:
        return self.proxy.holds_of(holder.task)

    def release(self) -> SentCall:
        record = self.record
        task = begin_release(record).task
        hold = self.proxy.side_of(task, self.writes)
        if hold is None:
            raise RuntimeError("cannot release un-acquired lock")
        sent_marks: list[bool] = []
        try:
            self.proxy.forget_level(hold)
            self.proxy.check_valid(hold)
            on_sent = functools.partial(sent_marks.append, True)  # as `ReleasePart.on_sent`
            policy = calls.RELEASE._replace(on_sent=on_sent)
            request = Request(self.target, "release", (hold.fence,), policy, within=hold.session)
            if hold.inner:  # an outer level keeps the hold, so nothing is sent
                return event_loops.SentCall(request, None)
            return event_loops.send_call(request, self)
        except BaseException as error:
            if not sent_marks and not isinstance(error, DThreadingError):
                self.proxy.holds.note(hold)
            if not _is_only_logged(error):
                raise
            return _logged_release(self.target, error)
        finally:
            note_released(record, task)

    def locked(self) -> bool:
        readers, writers = self.read("state")
        return bool(writers if self.writes else readers)

    @property
    def fence(self) -> int | None:
        return self.proxy.fence_of(task_token(), self.writes)


class Side(Acquirable):
    """The read lock or the write lock of a `ReadWriteLock`. Only the task that has acquired it may release it."""

    __module__ = "dthreading.asyncio.async_proxies"  # the module that exports it, which its repr shows

    _dthreading_impl: SharedSide

    def __init__(self, lock: Handle, *, writes: bool) -> None:
        self._lock = lock
        self._dthreading_impl = SharedSide(lock._dthreading_impl.twin, writes=writes)

    @property
    def name(self) -> str:
        """The name of the `ReadWriteLock` to which this lock belongs."""
        return self._dthreading_impl.name

    @markcoroutinefunction
    def acquire(self, blocking: bool = True, timeout: float | None = None) -> Coroutine[Any, Any, bool]:
        """Acquire the read or write lock, and return True, or return False if it does not become available in time.

        `blocking` and `timeout` have the same meaning as in `Lock.acquire()`.

        Raises:
            RuntimeError: The task tries to acquire `writer` while it holds only `reader`.

        """
        return self._dthreading_impl.acquire(blocking, timeout)

    def release(self) -> SentCall:
        """Decrease the recursion level by one, and release the read or write lock if the level reaches zero.

        This method does not wait for the group. Await its result if you need to know that the call has taken effect.
        """
        return self._dthreading_impl.release()

    def locked(self) -> bool:
        """Return True if this read or write lock is held in any process."""
        return self._dthreading_impl.locked()

    @property
    def fence(self) -> int | None:
        """The fencing token of the calling task, or None if that task does not hold this read or write lock."""
        return self._dthreading_impl.fence

    def __reduce_ex__(self, protocol: SupportsIndex) -> tuple[object, ...]:
        role = "writer" if self._dthreading_impl.writes else "reader"
        return getattr, (self._lock, role)

    def __repr__(self) -> str:
        return f"<{self.__module__}.Side object at {id(self):#x} name={self.name!r}>"


class SharedReadWriteLock(AsyncProxy):
    """A shared ReadWriteLock. Its sides do all the work."""

    side = Side


class SharedCondition(AsyncProxy):
    """A shared Condition.

    `wait` is a single call, in which the group releases the lock, waits for a notification and grants the lock again
    with a new fence. However `wait` ends, it leaves a hold on record for the release at the end of `async with`.

    The handle keeps its lock in `_lock`, as asyncio does, and passes that lock's implementation to each method.
    """

    async def wait(self, lock: SharedLock) -> bool:
        """Releases the lock, waits for a notification, and returns or raises with the lock held again."""
        hold = self._require_held(lock, "cannot wait on un-acquired lock")
        grants = lock.grants
        arguments = (lock.target, hold.token, hold.fence)
        request = Request(self.target, "wait", arguments, calls.WAIT_CONDITION, (lock.target,), hold.session)
        async_call = event_loops.AsyncCall(
            fencing.prepare(request), functools.partial(self._release_abandoned, lock, hold)
        )
        try:
            try:
                grants.forget(hold)
                _notified, fence = (await async_call.answer()).value
                grants.note(hold._replace(fence=fence))
            except asyncio.CancelledError:
                await self._reacquire(lock, hold, async_call)
                raise
        except KeyboardInterrupt, SystemExit, Exception:  # an interrupt may also come during the cleanup above
            await self._reacquire(lock, hold, async_call)
            raise
        except GeneratorExit:
            # The coroutine is being destroyed. `_release_abandoned` will release the lock, so the release that
            # follows gets a placeholder. Without one, it could end another task's hold.
            grants.note(HeldGrant(task_token(), hold.ticket, NO_SESSION))
            raise
        finally:
            async_call.leave()
        return True

    async def _reacquire(self, lock: SharedLock, hold: HeldGrant, async_call: event_loops.AsyncCall) -> None:
        """Finishes a wait that is about to raise. As in asyncio, the task first gets the lock back, unless lost."""
        with contextlib.suppress(Exception):  # the hold is lost, which its release will report
            answer = await async_call.outcome()
            if answer is not None:
                hold = self._finish_cancelled_wait(lock, hold, answer)
        lock.grants.note(hold)

    async def wait_for[T](
        self, lock: SharedLock, predicate: Callable[[], T], wait: Callable[[], Awaitable[object]]
    ) -> T:
        """Wait until `predicate()` is true. `wait` is the handle's method, which a subclass may override."""
        while not (result := predicate()):
            client = runtime.client(self.target.group)
            hold = lock.grants.hold_for(task_token())
            try:
                await wait()
            except LockLost as loss:
                if hold is None or not was_parked_at(self.target, loss):
                    raise
                if not await self._replace_lost_hold(lock, hold, client, loss):
                    raise
        return result

    async def _replace_lost_hold(
        self, lock: SharedLock, lost: HeldGrant, client: runtime.Client, loss: LockLost
    ) -> bool:
        """Acquires the lock for a task whose parked wait has ended with `loss`. Returns whether the task may go on.

        Otherwise, and after a cancellation, the lost hold stays on record.
        """
        grants = lock.grants
        if _has_item(grants.group, lost):  # another worker may have that job by now
            return False
        is_acquired = False
        with replacing_hold(lock, HoldingTask(lost.holder, lost.session)):
            try:
                grants.forget(lost)  # so that `may_repeat` sees only the other holds
                if may_repeat(client, self.target, loss):
                    is_acquired = await lock.ask_to_acquire(lost.holder, lost.ticket or new_ticket(), None)
            except DThreadingError as error:
                raise loss from error
            except GeneratorExit:
                lost = HeldGrant(task_token(), lost.ticket, NO_SESSION)  # a placeholder, as in `wait`
                raise
            finally:
                if not is_acquired:
                    grants.note(lost)
        return is_acquired

    def _finish_cancelled_wait(self, lock: SharedLock, hold: HeldGrant, answer: Answer) -> HeldGrant:
        """Passes a cancelled wait's notification on to the next waiter. Returns the hold that it has reacquired."""
        notified, fence = answer.value
        hold = hold._replace(fence=fence)
        if notified:
            self._notify_under(lock, hold, 1)
        return hold

    def _release_abandoned(self, lock: SharedLock, hold: HeldGrant, answer: Answer) -> None:
        """Releases the lock for a waiter whose event loop has closed."""
        lock.send_release(self._finish_cancelled_wait(lock, hold, answer))

    def notify(self, lock: SharedLock, n: int = 1) -> PendingResult:
        """Wakes up to `n` waiters. The caller must hold the lock."""
        target = self.target
        if target.known and lock.is_kept_and_held() and target.group == lock.target.group:
            return DONE  # the group lets a process keep the lock only while nobody waits
        return self._notify_under(lock, self._require_held(lock, "cannot notify on un-acquired lock"), max(0, n))

    def _notify_under(self, lock: SharedLock, hold: HeldGrant, n: int) -> SentCall:
        """Sends `notify`, naming the hold by which the group checks that the caller has the lock."""
        arguments = (lock.target, hold.token, n, hold.fence)
        return event_loops.send_call(
            Request(self.target, "notify", arguments, calls.RELEASE, (lock.target,), hold.session), self
        )

    def _require_held(self, lock: SharedLock, message: str) -> HeldGrant:
        """Returns the hold of the lock. Raises RuntimeError with `message` if there is none, LockLost if it is lost."""
        self.target.check_same_group(lock.target, "a Condition")
        hold = lock.grants.hold_for(task_token())
        if hold is None:
            raise RuntimeError(message)
        check_valid(lock.target, hold.session, hold.fence)
        return hold


def _has_item(group: str, hold: HeldGrant) -> bool:
    """Whether the task of that hold, or its thread, has an item that returns to its queue when the session ends."""
    of_tasks = [record for record in redelivering(group) if isinstance(record, TaskGrants)]
    if any(record.is_held_by(hold.holder, hold.session) for record in of_tasks):
        return True
    return thread_has_item(group, hold.session)
