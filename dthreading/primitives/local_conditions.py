# SPDX-License-Identifier: Apache-2.0
"""Condition while local: a line of waiters beside a private lock, with which it moves (`local_lock_group`).

A notification is never spent on a thread that has stopped waiting. An interrupt is raised once the lock is held again.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import functools
import operator
import weakref
from collections import deque
from itertools import repeat
from typing import TYPE_CHECKING, Any

from dthreading.connection import runtime
from dthreading.errors import DThreadingError
from dthreading.primitives.conditions import Condition
from dthreading.primitives.holds import Hold
from dthreading.primitives.interpreter import Forwarded, in_one_step
from dthreading.primitives.local import Local, has_complaint, share, sharing
from dthreading.primitives.local_lock_group import GROUPED, LockGroup, Waiter, follow_lock, wake_all
from dthreading.primitives.local_locks import LocalOwnable, is_local
from dthreading.primitives.locks import RLock
from dthreading.primitives.proxy import timeout_in_seconds
from dthreading.primitives.with_statement import STRIKES_MAX

__all__ = ["LocalCondition"]


class LocalCondition(Condition, Local, shared=Condition):
    """A private Condition."""

    _local: deque[Waiter]
    """The threads that wait to be notified."""

    def _local_begin(self) -> None:
        self._local = deque()

    def _local_over(self, lock: Any) -> None:
        """The last step of the constructor: binds the condition to `lock`, or to a new RLock."""
        if lock is None:
            self._lock = lock = _own_lock(self)
            self._local_join(lock)
            return
        self._lock = lock
        with sharing:
            if isinstance(lock, LocalOwnable) and is_local(lock):
                self._local_join(lock)
            else:
                follow_lock(self)

    def _local_join(self, lock: Any) -> None:
        if not isinstance(getattr(lock, "_local", None), LockGroup):
            lock._local = LockGroup(lock)
            lock.__class__ = GROUPED[lock._local_shared]
        members = lock._local.members
        members.add(weakref.ref(self, members.discard))

    if not TYPE_CHECKING:
        # The lock's own methods, with no Python frame in between.
        __enter__ = Forwarded(operator.attrgetter("_lock.__enter__"))
        __exit__ = Forwarded(operator.attrgetter("_lock.__exit__"))

    def _at_fork_reinit(self) -> None:
        Condition._at_fork_reinit(self)
        self._local.clear()

    def _peek(self, operation: str, *arguments: Any) -> Any:
        is_here = operation == "waiters" and is_local(self._lock)
        return len(self._local) if is_here else Condition._peek(self, operation, *arguments)

    # --- waiting and waking

    def wait(self, timeout: float | None = None) -> bool:
        waiter = Waiter(timeout_in_seconds(timeout))
        if has_complaint(self):
            self._proxy_complain()
        for _ in range(STRIKES_MAX):
            try:
                return _wait(self, waiter)
            except DThreadingError:
                raise
            except BaseException as error:  # noqa: BLE001 - it is raised once the lock is held again
                waiter.interrupts += (error,)
                if waiter.is_back or not waiter.begun:
                    break
        if waiter.notified and waiter.is_back:
            self.notify()  # it goes to somebody else
        raise waiter.interrupts[0]

    def _notify(self, n: int) -> None:
        if has_complaint(self):
            self._proxy_complain()
        lock, line = self._lock, self._local
        lock_group = lock._local
        # The order matters: if the lock is still local after the line was seen empty, nobody waits in the group.
        if not line and is_local(lock) and lock_group.is_held():
            return
        with lock_group.mutex:
            if is_local(lock):
                if not lock_group.is_held():
                    raise RuntimeError("cannot notify on un-acquired lock")
                woken = len(line) if n == -1 else min(n, len(line))
                wake_all(map(operator.call, repeat(line.popleft, woken)))
                return
        follow_lock(self)._notify(n)

    # --- it moves with its lock

    def _proxy_settle(self) -> None:
        Local._proxy_settle(self)

    def _local_move(self) -> None:
        share(self._lock)
        follow_lock(self)

    def _local_before_fork(self, reference: weakref.ref[Any], seed: str) -> bool:  # noqa: ARG002 - used by locks
        return True

    def _local_inherited(self, why: object) -> None: ...


# --- Calls that may be under way during a move. Functions, since the object's class may have changed by then.


def _wait(condition: LocalCondition, waiter: Waiter) -> bool:
    """Performs the wait, or resumes it after an interrupt."""
    lock, line = condition._lock, condition._local
    lock_group = lock._local
    mutex = lock_group.mutex
    if not waiter.begun:
        with mutex:
            if is_local(lock):
                if not lock_group.is_held():
                    raise RuntimeError("cannot wait on un-acquired lock")
                in_one_step((functools.partial(line.append, waiter), lock_group.let_go), waiter.begun)
        if not waiter.begun:
            return bool(follow_lock(condition).wait(waiter.left()))
    moved = waiter.answer is not None
    while waiter.notified is None and not moved:
        if not waiter.interrupts:
            waiter.sleep()
        with mutex:
            moved = waiter.call is not None and not is_local(lock)
            if not moved and waiter in line and waiter.left() == 0:
                gone: list[None] = []
                waiter.gone = gone
                in_one_step((functools.partial(line.remove, waiter),), gone)
            if not moved and waiter not in line:
                waiter.notified = not waiter.gone
    if moved:
        _follow(condition, waiter)
    else:
        waiter.taken.extend(map(lock.acquire, repeat(True, waiter.depth - len(waiter.taken))))
    if waiter.interrupts:
        raise waiter.interrupts[0]
    return bool(waiter.notified)


def _follow(condition: LocalCondition, waiter: Waiter) -> None:
    """Finishes a wait in the group, where the move has begun it under this thread's token."""
    assert waiter.call is not None
    client, call = waiter.call
    if waiter.answer is None:
        client.end(call, waiter.left(), functools.partial(setattr, waiter, "answer"))
    assert waiter.answer is not None
    (notified, fence), session = waiter.answer
    condition._lock._proxy_holds.note(runtime.thread_token(), Hold(fence, session, waiter.depth))
    waiter.notified = notified
    waiter.taken = [True] * waiter.depth


def _own_lock(condition: LocalCondition) -> Any:
    """Makes the condition's own RLock, named after the place where the condition was made."""
    lock: Any = RLock.__new__(RLock)
    lock.__class__ = GROUPED[RLock]
    lock._proxy_settled = False
    lock._local_site = condition._local_site
    if condition._local_site is None:
        lock._proxy_named = condition._proxy_named.of_lock()
    lock._local_begin()
    lock._local = LockGroup(lock)
    return lock
