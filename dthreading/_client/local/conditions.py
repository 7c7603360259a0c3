# SPDX-License-Identifier: Apache-2.0
"""Condition while local: a line of waiters beside a private lock.

A lock moves with all its conditions, and that move begins each pending wait in the group (see `lock_groups`). The
waiting thread then takes over that call.

A notification is never spent on a thread that has stopped waiting. An interrupt is passed on once the lock is held
again.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import functools
import operator
from itertools import repeat
from typing import TYPE_CHECKING, Any, Final

from dthreading._client.calls import runtime
from dthreading._client.local.condition_waiters import ConditionWaiter, wake_all
from dthreading._client.local.lock_groups import GroupedCondition, follow_lock
from dthreading._client.local.locks import is_local
from dthreading._client.primitives.arguments import timeout_in_seconds
from dthreading._client.primitives.conditions import Condition
from dthreading._client.primitives.with_statement import INTERRUPTS_MAX
from dthreading._client.process.interpreter import Forwarded, run_uninterrupted
from dthreading._client.proxies.holding.holds import Hold
from dthreading._client.proxies.local import has_warning
from dthreading.errors import DThreadingError

__all__ = ["LocalCondition"]

_ALL_WAITERS: Final = -1
"""The count that `notify_all` passes to `_notify_waiters`."""


class LocalCondition(GroupedCondition, shared=Condition):
    """A private Condition."""

    if not TYPE_CHECKING:
        # The lock's own methods, with no Python frame in between.
        __enter__ = Forwarded(operator.attrgetter("_lock.__enter__"))

    def _at_fork_reinit(self) -> None:
        Condition._at_fork_reinit(self)
        self._local.clear()

    def _proxy_peek(self, operation: str) -> Any:
        if operation == "waiters" and is_local(self._lock):
            return len(self._local)
        return Condition._proxy_peek(self, operation)

    # --- waiting and waking

    def wait(self, timeout: float | None = None) -> bool:
        waiter = ConditionWaiter(timeout_in_seconds(timeout))
        if has_warning(self):
            self._proxy_warn()
        # After an interrupt the wait is resumed with no time left, so that it only reacquires the lock.
        for _ in range(INTERRUPTS_MAX):
            try:
                return _wait(self, waiter)
            except DThreadingError:
                raise
            except BaseException as error:  # noqa: BLE001 - it is raised once the lock is held again
                waiter.interrupts += (error,)
                if waiter.has_reacquired or not waiter.begun:  # there is no lock to reacquire
                    break
        if waiter.notified and waiter.has_reacquired:
            self.notify()  # this thread will not act on its notification, so pass it on
        raise waiter.interrupts[0]

    def _notify_waiters(self, n: int) -> None:
        if has_warning(self):
            self._proxy_warn()
        lock = self._lock
        line = self._local
        lock_group = lock._local
        # The order matters: if the lock is still local after the line was seen empty, nobody waits in the group.
        if not line and is_local(lock) and lock_group.is_held():
            return
        with lock_group.mutex:
            if is_local(lock):
                if not lock_group.is_held():
                    raise RuntimeError("cannot notify on un-acquired lock")
                count = len(line)
                if n != _ALL_WAITERS:
                    count = min(n, count)
                # The iterator is lazy, so no interrupt comes between removing a waiter and waking it.
                wake_all(map(operator.call, repeat(line.popleft, count)))
                return
        follow_lock(self)._notify_waiters(n)


# --- Calls that may be under way during a move. Functions, since the object's class may have changed by then.


def _wait(condition: LocalCondition, waiter: ConditionWaiter) -> bool:
    """Performs a wait, or resumes it after an interrupt. Returns whether the waiter was notified.

    Each stage is recorded in `waiter`, so that a resumed wait skips what is done:

    1. Join the line and release the lock: `begun`.
    2. Sleep until the result is known, `notified`, or until the lock has moved.
    3. Acquire the lock again: `reacquired`. After a move, the group's `answer` brings both the result and the lock.
    """
    if not waiter.begun:
        _join_line(condition, waiter)
    if not waiter.begun:  # the lock has moved
        return bool(follow_lock(condition).wait(waiter.time_left()))
    if waiter.answer is None:
        _sleep(condition, waiter)
    # `_sleep` leaves `notified` unset only after a move. An answer means that `_finish_in_group` has run before.
    has_moved = waiter.answer is not None or waiter.notified is None
    if has_moved:
        _finish_in_group(condition, waiter)
    else:
        # `extend` records each level as it is acquired, so a resumed wait acquires only the missing ones.
        missing = waiter.depth - len(waiter.reacquired)
        waiter.reacquired.extend(map(condition._lock.acquire, repeat(True, missing)))
    if waiter.interrupts:
        raise waiter.interrupts[0]
    return bool(waiter.notified)


def _join_line(condition: LocalCondition, waiter: ConditionWaiter) -> None:
    """Appends the waiter to the line and releases the lock, in one step. Does nothing if the lock has moved."""
    lock = condition._lock
    lock_group = lock._local
    with lock_group.mutex:
        if not is_local(lock):
            return
        if not lock_group.is_held():
            raise RuntimeError("cannot wait on un-acquired lock")
        join = functools.partial(condition._local.append, waiter)
        run_uninterrupted((join, lock_group.release_fully), waiter.begun)


def _sleep(condition: LocalCondition, waiter: ConditionWaiter) -> None:
    """Sleeps until the result of the wait, `waiter.notified`, is known, or until the lock has moved."""
    lock = condition._lock
    line = condition._local
    while waiter.notified is None:
        if not waiter.interrupts:
            waiter.sleep()
        with lock._local.mutex:
            # A waiter that was notified before the move has no call in the group, and finishes here.
            if waiter.call is not None and not is_local(lock):
                return
            if waiter in line and waiter.time_left() == 0:
                waiter.withdraw(line)
            if waiter not in line:  # a notifier has removed it, or it has just withdrawn
                waiter.notified = not waiter.withdrawn


def _finish_in_group(condition: LocalCondition, waiter: ConditionWaiter) -> None:
    """Finishes a wait in the group, where the move has begun it under this thread's token."""
    assert waiter.call is not None
    client, call = waiter.call
    if waiter.answer is None:
        # The answer is stored by a callback, since an interrupt could lose a return value.
        client.end(call, waiter.time_left(), functools.partial(setattr, waiter, "answer"))
    assert waiter.answer is not None
    (notified, fence), session = waiter.answer
    condition._lock._proxy_holds.note(runtime.thread_token(), Hold(fence, session, waiter.depth))
    waiter.notified = notified
    waiter.reacquired = [True] * waiter.depth  # the group has granted all levels at once
