# SPDX-License-Identifier: Apache-2.0
"""The private Condition, which works inside one process, and moves to the group with its lock and its waiters.

A private Condition is a queue of waiting threads beside a private lock (see `private`). It keeps three promises.

**A notification is never spent on a thread that has stopped waiting.** A waiter whose time has run out leaves the queue
under the same mutex that `notify` takes, and one that is interrupted passes its notification on.

**An interrupt, such as Ctrl-C, is raised only once the lock is held again.** It may come between any two lines of a
wait. So each step is recorded in a `ConditionWaiter` atomically with its effect, and the wait resumes from there.

**No notification is lost when the lock moves.** Suppose that a thread waits, the process forks, and the child notifies
at once. If the thread first had to wake up and repeat its wait in the group, the notification could come before that
wait. So the move itself queues each waiter in the group, in order and under the waiter's own token, before the lock
moves. It acquires the *counterpart*, which is the lock in the group, for the waiter, and begins a `wait` there, which
releases it again. Nobody else knows the counterpart yet, so this never blocks. The waiting threads then take over these
calls, with the time that they have left.

During a move no local wait begins or ends, and nobody notifies, since all of that takes the mutex of the lock's
`LockConditions`.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

import _thread
import functools
import operator
import weakref
from collections import deque
from itertools import repeat, takewhile
from typing import Any, Final
lazy from collections.abc import Callable, Iterable, Sequence

from dthreading._client.handles.arguments import timeout_in_seconds
from dthreading._client.handles.private import BUSY_S, Local, attach, sharing
from dthreading._client.holds.grants import HeldGrant
from dthreading._client.holds.interrupts import INTERRUPTS_MAX
from dthreading._client.locks.private import LocalOwnable, LocalRLock
from dthreading._client.locks.shared_condition import ALL_WAITERS, ConditionProxy
from dthreading._client.process.interpreter import InternalLock, exhaust, run_uninterrupted
from dthreading._client.process.threads import token_of
from dthreading._client.session.calls import READ, RESTORE, TRY_ACQUIRE, WAIT_CONDITION
from dthreading._client.transport import runtime
from dthreading._system.os_calls import monotonic
from dthreading.errors import DThreadingError
from dthreading.wire.messages import Lifetime
lazy from dthreading._client.handles.proxy_handle import ProxyHandle
lazy from dthreading._client.locks.shared import OwnableProxy
lazy from dthreading._client.naming.names import Name, Site
lazy from dthreading._client.session.calls import Answer, PendingCall
lazy from dthreading._client.transport.client import Client


class ConditionWaiter:
    """The progress of one thread's wait, which lasts for `seconds` or, if that is None, has no limit.

    `join_results`, `withdrawn` and `reacquired` are lists rather than flags: `list.extend` can call a C function and
    store its result without a signal handler running in between.
    """

    # Defaults are class attributes, so most waits never allocate them.
    notified: bool | None = None
    """The result of the wait; None until it is known."""
    withdrawn: Sequence[None] = ()
    """Non-empty once the thread has left the wait queue without being notified."""
    call: tuple[Client, PendingCall] | None = None
    """The client and the call with which the wait continues if the lock moves to the group."""
    answer: Answer | None = None
    """The answer to that call."""
    interrupts: tuple[BaseException, ...] = ()
    """The interrupts so far. The first one is raised once the lock is held again."""

    def __init__(self, seconds: float | None) -> None:
        self.asleep = _thread.allocate_lock()
        """The lock on which the thread sleeps. Releasing it wakes the thread."""
        self.asleep.acquire()
        self.until = None if seconds is None else monotonic() + seconds
        self.ident = _thread.get_ident()
        self.join_results: list[tuple[int, int] | None] = []
        """The results of joining the wait queue and of `release_fully`. It is empty until both are done."""
        self.reacquired: list[bool] = []
        """One element for each level of the lock that the thread has reacquired."""

    @property
    def depth(self) -> int:
        """How many levels of the lock the thread held. Only valid once `join_results` is filled."""
        state = self.join_results[-1]
        if state is None:  # a Lock
            return 1
        depth, _ = state
        return depth

    @property
    def has_reacquired(self) -> bool:
        """Whether the thread holds the lock again, at its former depth."""
        return bool(self.join_results) and len(self.reacquired) >= self.depth

    def time_left(self) -> float | None:
        """Returns the seconds until the timeout, or None without one. After an interrupt, no time is left."""
        if self.interrupts:
            return 0.0
        if self.until is None:
            return None
        return max(0.0, self.until - monotonic())

    def withdraw(self, wait_queue: deque[ConditionWaiter]) -> None:
        """Leaves the wait queue without a notification, and records that in the same step."""
        withdrawn: list[None] = []
        self.withdrawn = withdrawn
        run_uninterrupted((functools.partial(wait_queue.remove, self),), withdrawn)

    def sleep(self) -> None:
        """Sleeps until the thread may have been notified, or its time is up."""
        time_left = self.time_left()
        if time_left is None:
            self.asleep.acquire()
        else:
            self.asleep.acquire(True, time_left)


_asleep: Final = operator.attrgetter("asleep")
_is_locked: Final = operator.methodcaller("locked")
_release: Final = operator.methodcaller("release")


def wake_all(waiters: Iterable[ConditionWaiter]) -> None:
    """Wakes the waiters, skipping those that were woken and have not run yet."""
    # Only C functions run, so no interrupt can leave some of them asleep.
    exhaust(map(_release, filter(_is_locked, map(_asleep, waiters))))


class LockConditions:
    """All conditions over one private lock, and the mutex that guards their waiters. They move together."""

    __slots__ = ("is_held", "members", "mutex", "release_fully")

    is_held: Callable[[], bool]
    """Whether the lock is held: an RLock by the calling thread, a Lock by anybody, as in the standard library."""
    release_fully: Callable[[], tuple[int, int] | None]
    """Releases the lock, whatever its depth. An RLock returns that depth and its owner."""

    def __init__(self, lock: LocalOwnable[Any]) -> None:
        local = lock.lock
        if isinstance(lock, LocalRLock):
            self.is_held = local._is_owned
            self.release_fully = local._release_save
        else:
            self.is_held = local.locked
            self.release_fully = local.release
        self.mutex: Any = InternalLock()  # typeshed omits its private methods
        """Guards the wait queues. It is reentrant, since a signal handler may notify in the middle of a notify."""
        self.members: set[weakref.ref[Any]] = set()  # each refers to a `LocalCondition`

    def local_conditions(self) -> list[Any]:
        """Returns the conditions that have not moved."""
        conditions = [reference() for reference in list(self.members)]
        return [condition for condition in conditions if condition is not None and condition.moved is None]

    def idle(self) -> Any:
        """Returns the mutex, for a move. Raises if a signal handler shares a lock that its own thread is using."""
        if self.mutex._is_owned() or not self._becomes_free():
            raise RuntimeError("the object cannot be shared while one of its own methods is running")
        return self.mutex

    def _becomes_free(self) -> bool:
        """Whether the mutex can be acquired within BUSY_S. It is released again at once."""
        acquire = functools.partial(self.mutex.acquire, True, BUSY_S)
        # No interrupt can come between the two calls. After a timeout, `takewhile` stops before the release.
        results = takewhile(bool, map(operator.call, (acquire, self.mutex.release)))
        return bool(list(results))

    def move(self, lock: LocalOwnable[Any]) -> None:
        """Moves the lock, which its conditions then follow. If it fails to move, the waiters stay local."""
        calls: list[PendingCall] = []
        with self.idle():
            try:
                self._enqueue_waiters(lock, calls)
                lock.move_alone()
            finally:
                if lock.confirm_open():
                    self._abort_move(lock, calls)
                else:
                    for condition in self.local_conditions():
                        condition.follow()

    def _enqueue_waiters(self, lock: LocalOwnable[Any], calls: list[PendingCall]) -> None:
        """Queues every local waiter in the group as well, in the same order. `calls` gets each call as it is begun.

        The waiters also stay in their local wait queues, so that they can go on waiting there if the move fails.
        """
        waiting = [(condition, waiter) for condition in self.local_conditions() for waiter in condition.waiters]
        if not waiting:
            return
        if lock.full_name().lifetime != Lifetime.PRIVATE:  # others may hold it, and the move would wait for them
            raise RuntimeError("a thread waits for a private condition over this lock, so it cannot get a name now")
        counterpart = lock.counterpart = lock.make_counterpart()
        attach(counterpart)
        client, target = runtime.client(), counterpart.target

        for condition, waiter in waiting:
            token = token_of(waiter.ident)
            if isinstance(lock, LocalRLock):
                acquire = functools.partial(client.begin, target, "acquire_restore", (token, waiter.depth), RESTORE)
            else:
                acquire = functools.partial(client.begin, target, "acquire", (False, token), TRY_ACQUIRE)
            waits_at = condition.attach(counterpart).target
            wait = functools.partial(client.begin, waits_at, "wait", (target, token, None), WAIT_CONDITION, (target,))
            run_uninterrupted((acquire, wait), calls)

        for (_, waiter), acquiring, waiting_call in zip(waiting, calls[::2], calls[1::2], strict=True):
            client.end(acquiring)
            if not client.is_parked(waiting_call):
                client.end(waiting_call)  # raises the error with which the group has refused the wait
            waiter.call = client, waiting_call
        # Wake them now, so that nothing is left to do after the move. Until then they block on the mutex.
        wake_all([waiter for _, waiter in waiting])

    def _abort_move(self, lock: LocalOwnable[Any], calls: list[PendingCall]) -> None:
        """Undoes `_enqueue_waiters` after a failed move, so that the waiters go on waiting locally."""
        for condition in self.local_conditions():
            for waiter in condition.waiters:
                waiter.call = None
            condition.counterpart = None
            condition.abort_move()
        lock.counterpart = None
        lock.abort_move()
        for call in calls:
            runtime.client().leave(call)

    def before_fork(self, seed: str) -> bool:
        """Prepares the conditions to move at their first use. Returns False if a waiter needs the move now."""
        conditions = self.local_conditions()
        for condition in conditions:
            condition.set_seed(seed)
        return not any(condition.waiters for condition in conditions)

    def inherited(self) -> None:
        """In a forked child, resets the mutex and drops the waiters of the threads that the child does not have."""
        self.mutex._at_fork_reinit()
        for condition in self.local_conditions():
            own = [waiter for waiter in condition.waiters if waiter.ident == _thread.get_ident()]
            condition.waiters.clear()
            condition.waiters.extend(own)


class LocalCondition(Local[ConditionProxy]):
    """A private Condition over `lock`, the handle of a private lock.

    Unlike other local objects, it is not registered for forks. A fork reaches it through its lock.
    """

    counterpart: ConditionProxy | None = None
    """The proxy at which a move has queued its waiters."""

    def __init__(self, handle: ProxyHandle, chosen: Name | Site, lock: Any) -> None:
        super().__init__(handle, chosen)
        self.lock = lock
        self.waiters: deque[ConditionWaiter] = deque()
        """The threads that wait to be notified."""
        self._lock: LocalOwnable[Any] = lock._dthreading_impl
        self._conditions = self._lock.conditions = self._lock.conditions or LockConditions(self._lock)
        self._conditions.members.add(weakref.ref(self, self._conditions.members.discard))

    def count_waiters(self) -> int | None:
        return len(self.waiters) if self._lock.confirm_open() else self.follow().count_waiters()

    def at_fork_reinit(self) -> None:
        self.waiters.clear()

    # --- the move

    def moved_together(self) -> list[Local[Any]]:
        return self._lock.moved_together() if self._lock.moved is None else [self]

    def move(self) -> None:
        self._lock.share(reason=None)
        self.follow()

    def before_fork(self, seed: str) -> bool:  # noqa: ARG002 - the lock passes it on
        return True

    def attach(self, lock: OwnableProxy) -> ConditionProxy:
        """Returns the counterpart. The first call creates it in the group, over the counterpart of the lock."""
        if self.counterpart is None:
            counterpart = self.counterpart = self.make_counterpart()
            counterpart.lock_proxy = lock
            counterpart.call(*counterpart.probe, READ)
        return self.counterpart

    def follow(self) -> ConditionProxy:
        """Returns the proxy of a condition whose lock has closed, and finishes the move if necessary."""
        if self.moved is None:
            with sharing:
                self.finish_move(self.moved or self.counterpart or self.make_counterpart())  # type: ignore[redundant-expr]
        assert self.moved is not None
        return self.moved

    # --- waiting and waking

    def wait(self, timeout: float | None = None) -> bool:
        waiter = ConditionWaiter(timeout_in_seconds(timeout))
        if self.named is not None:
            self.warn()
        # After an interrupt the wait is resumed with no time left, so that it only reacquires the lock.
        for _ in range(INTERRUPTS_MAX):
            try:
                return self._wait(waiter)
            except DThreadingError:
                raise
            except BaseException as error:  # noqa: BLE001 - it is raised once the lock is held again
                waiter.interrupts += (error,)
                if waiter.has_reacquired or not waiter.join_results:  # there is no lock to reacquire
                    break
        if waiter.notified and waiter.has_reacquired:
            self.notify(1)  # this thread will not act on its notification, so pass it on
        raise waiter.interrupts[0]

    def notify(self, n: int) -> None:
        if self.named is not None:
            self.warn()
        wait_queue = self.waiters
        conditions = self._conditions
        # The order matters: if the lock is still local after the wait queue was seen empty, nobody waits in the group.
        if not wait_queue and self._lock.confirm_open() and conditions.is_held():
            return
        with conditions.mutex:
            if self._lock.confirm_open():
                if not conditions.is_held():
                    raise RuntimeError("cannot notify on un-acquired lock")
                count = len(wait_queue)
                if n != ALL_WAITERS:
                    count = min(n, count)
                # The iterator is lazy, so no interrupt comes between removing a waiter and waking it.
                wake_all(map(operator.call, repeat(wait_queue.popleft, count)))
                return
        self.follow().notify(n)

    def _wait(self, waiter: ConditionWaiter) -> bool:
        """Performs a wait, or resumes it after an interrupt. Returns whether the waiter was notified.

        Each stage is recorded in `waiter`, so that a resumed wait skips what is done:

        1. Join the wait queue and release the lock: `join_results`.
        2. Sleep until the result is known, `notified`, or until the lock has moved.
        3. Acquire the lock again: `reacquired`. After a move, the group's `answer` brings both the result and the lock.
        """
        if not waiter.join_results:
            self._join_waiters(waiter)
        if not waiter.join_results:  # the lock has moved
            return bool(self.follow().wait(waiter.time_left()))
        if waiter.answer is None:
            self._sleep(waiter)
        # `_sleep` leaves `notified` unset only after a move. An answer means that `_finish_in_group` has run before.
        has_moved = waiter.answer is not None or waiter.notified is None
        if has_moved:
            self._finish_in_group(waiter)
        else:
            # `extend` records each level as it is acquired, so a resumed wait acquires only the missing ones.
            missing = waiter.depth - len(waiter.reacquired)
            waiter.reacquired.extend(map(self._lock.acquire, repeat(True, missing)))
        if waiter.interrupts:
            raise waiter.interrupts[0]
        return bool(waiter.notified)

    def _join_waiters(self, waiter: ConditionWaiter) -> None:
        """Joins the wait queue and releases the lock, in one step. Does nothing if the lock has moved."""
        conditions = self._conditions
        with conditions.mutex:
            if not self._lock.confirm_open():
                return
            if not conditions.is_held():
                raise RuntimeError("cannot wait on un-acquired lock")
            join = functools.partial(self.waiters.append, waiter)
            run_uninterrupted((join, conditions.release_fully), waiter.join_results)

    def _sleep(self, waiter: ConditionWaiter) -> None:
        """Sleeps until the result of the wait, `waiter.notified`, is known, or until the lock has moved."""
        wait_queue = self.waiters
        while waiter.notified is None:
            if not waiter.interrupts:
                waiter.sleep()
            with self._conditions.mutex:
                # A waiter that was notified before the move has no call in the group, and finishes here.
                if waiter.call is not None and not self._lock.confirm_open():
                    return
                if waiter in wait_queue and waiter.time_left() == 0:
                    waiter.withdraw(wait_queue)
                if waiter not in wait_queue:  # a notifier has removed it, or it has just withdrawn
                    waiter.notified = not waiter.withdrawn

    def _finish_in_group(self, waiter: ConditionWaiter) -> None:
        """Finishes a wait in the group, where the move has begun it under this thread's token."""
        assert waiter.call is not None
        client, call = waiter.call
        if waiter.answer is None:
            # The answer is stored by a callback, since an interrupt could lose a return value.
            client.end(call, waiter.time_left(), functools.partial(setattr, waiter, "answer"))
        assert waiter.answer is not None
        (notified, fence), session = waiter.answer
        self._lock.follow().holds.note(HeldGrant(runtime.thread_token(), None, session, fence, depth=waiter.depth))
        waiter.notified = notified
        waiter.reacquired = [True] * waiter.depth  # the group has granted all levels at once
