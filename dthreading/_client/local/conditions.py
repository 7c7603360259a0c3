# SPDX-License-Identifier: Apache-2.0
"""Condition while local: a line of waiters beside a private lock.

A lock moves with all its conditions, and that move begins each pending wait in the group (see `lock_groups`). The
waiting thread then takes over that call.

A notification is never spent on a thread that has stopped waiting. An interrupt is passed on once the lock is held
again.
"""

import functools
import operator
import weakref
from collections import deque
from itertools import repeat
from typing import Any

from dthreading._client.calls import runtime
from dthreading._client.local.condition_waiters import ConditionWaiter, wake_all
from dthreading._client.local.lock_groups import LockGroup
from dthreading._client.primitives.arguments import timeout_in_seconds
from dthreading._client.primitives.conditions import ALL_WAITERS, ConditionProxy
from dthreading._client.process.interpreter import run_uninterrupted
from dthreading._client.proxies.holding.grants import HeldGrant
from dthreading._client.proxies.holding.interrupts import INTERRUPTS_MAX
from dthreading._client.proxies.local import Local, sharing
from dthreading._client.session.calls import READ
from dthreading.errors import DThreadingError
lazy from dthreading._client.local.ownable import LocalOwnable
lazy from dthreading._client.naming.names import Name, Site
lazy from dthreading._client.primitives.ownable import OwnableProxy
lazy from dthreading._client.proxies.proxy_handle import ProxyHandle

__all__ = ["LocalCondition"]


class LocalCondition(Local[ConditionProxy]):
    """A private Condition over the handle `lock`, which is local. It is not registered: a fork asks the lock."""

    counterpart: ConditionProxy | None = None
    """The proxy at which a move has queued its waiters."""

    def __init__(self, handle: ProxyHandle, chosen: Name | Site, lock: Any) -> None:
        super().__init__(handle, chosen)
        self.lock = lock
        self.waiters: deque[ConditionWaiter] = deque()
        """The threads that wait to be notified."""
        self._lock: LocalOwnable[Any] = lock._dthreading_impl
        self._group = self._lock.group = self._lock.group or LockGroup(self._lock)
        self._group.members.add(weakref.ref(self, self._group.members.discard))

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
        """Returns its counterpart, which the first call makes in the group, over the counterpart of the lock."""
        if self.counterpart is None:
            counterpart = self.counterpart = self.make_counterpart()
            counterpart.lock_proxy = lock
            counterpart.call(*counterpart.probe, READ)
        return self.counterpart

    def follow(self) -> ConditionProxy:
        """The proxy of a condition whose lock is closed."""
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
                if waiter.has_reacquired or not waiter.begun:  # there is no lock to reacquire
                    break
        if waiter.notified and waiter.has_reacquired:
            self.notify(1)  # this thread will not act on its notification, so pass it on
        raise waiter.interrupts[0]

    def notify(self, n: int) -> None:
        if self.named is not None:
            self.warn()
        line = self.waiters
        lock_group = self._group
        # The order matters: if the lock is still local after the line was seen empty, nobody waits in the group.
        if not line and self._lock.confirm_open() and lock_group.is_held():
            return
        with lock_group.mutex:
            if self._lock.confirm_open():
                if not lock_group.is_held():
                    raise RuntimeError("cannot notify on un-acquired lock")
                count = len(line)
                if n != ALL_WAITERS:
                    count = min(n, count)
                # The iterator is lazy, so no interrupt comes between removing a waiter and waking it.
                wake_all(map(operator.call, repeat(line.popleft, count)))
                return
        self.follow().notify(n)

    def _wait(self, waiter: ConditionWaiter) -> bool:
        """Performs a wait, or resumes it after an interrupt. Returns whether the waiter was notified.

        Each stage is recorded in `waiter`, so that a resumed wait skips what is done:

        1. Join the line and release the lock: `begun`.
        2. Sleep until the result is known, `notified`, or until the lock has moved.
        3. Acquire the lock again: `reacquired`. After a move, the group's `answer` brings both the result and the lock.
        """
        if not waiter.begun:
            self._join_line(waiter)
        if not waiter.begun:  # the lock has moved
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

    def _join_line(self, waiter: ConditionWaiter) -> None:
        """Appends the waiter to the line and releases the lock, in one step. Does nothing if the lock has moved."""
        lock_group = self._group
        with lock_group.mutex:
            if not self._lock.confirm_open():
                return
            if not lock_group.is_held():
                raise RuntimeError("cannot wait on un-acquired lock")
            join = functools.partial(self.waiters.append, waiter)
            run_uninterrupted((join, lock_group.release_fully), waiter.begun)

    def _sleep(self, waiter: ConditionWaiter) -> None:
        """Sleeps until the result of the wait, `waiter.notified`, is known, or until the lock has moved."""
        line = self.waiters
        while waiter.notified is None:
            if not waiter.interrupts:
                waiter.sleep()
            with self._group.mutex:
                # A waiter that was notified before the move has no call in the group, and finishes here.
                if waiter.call is not None and not self._lock.confirm_open():
                    return
                if waiter in line and waiter.time_left() == 0:
                    waiter.withdraw(line)
                if waiter not in line:  # a notifier has removed it, or it has just withdrawn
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
