# SPDX-License-Identifier: Apache-2.0
"""A condition that can be closed, which evicts its waiters.

A local object keeps its state under one lock, and a `Monitor` is a condition over that lock. Once a move has closed it,
every caller and waiter gets `Moved`, and continues in the group with the time that is left.
"""

# ruff: noqa: B007 - `for taken in ...: break` is atomic (see `interpreter`)

import _thread
import itertools
import operator
import threading as _threading
from collections import deque
from typing import TYPE_CHECKING, Any
lazy from collections.abc import Callable, Iterable

from dthreading._client.process.interpreter import Forwarded, exhaust
from dthreading._system.os_calls import monotonic
lazy from dthreading._client.calls.client import Client
lazy from dthreading._client.session.calls import PendingCall

__all__ = ["ErrorFactory", "Monitor", "Moved", "Sleeper"]

type ErrorFactory = Callable[[], Exception]
"""Makes the exception that each caller and waiter of a closed object raises, such as `Moved`."""


class Sleeper:
    """A thread that waits in a monitor."""

    is_evicted = False
    """Whether it was woken because the monitor closed."""
    has_left = False
    """Whether it has stopped waiting."""
    call: tuple[Client, PendingCall] | None = None
    """The client and the call that a move has begun for this thread."""

    def __init__(self) -> None:
        self.ident = _thread.get_ident()

    def leave(self) -> None:
        """Abandons the call that was begun for this thread, and prevents a later one."""
        self.has_left = True
        pending = self.call
        self.call = None
        if pending is not None:
            client, call = pending
            client.leave(call)


class Moved(Exception):
    """The object went to the group while a call of it was under way.

    Retry after the `except` block: inside it, this exception would be chained to every error of the retry.
    """

    remaining: float | None = None
    """What is left of the timeout, if the call has waited."""
    sleeper: Sleeper | None = None
    """The waiting thread, if the call has waited."""

    def left(self, timeout: float | None) -> float | None:
        """What is left of `timeout`."""
        if self.remaining is None:
            return timeout
        return self.remaining


class Monitor(_threading.Condition):
    """A condition that can be closed.

    It is in one of three states:

    - Open: `is_closed` is false, and it works as a `threading.Condition`.
    - Closed for a move: callers get `Moved`. If the move fails, `reopen` returns to the state before.
    - Closed for good: `_make_final_error` is set, and callers get that error. A move may still close it with `Moved`.

    Each lock in `_waiters` is also a key of `_sleepers`.

    Args:
        lock: the mutex that all monitors of the object share.
        notify_suffices: whether a notification itself ends the wait, as for an event, so that a thread notified before
            the close returns normally. Otherwise it checks the state again, in the group.

    """

    _waiters: deque[_thread.LockType]
    """Inherited from `threading.Condition`: the lock on which each waiter sleeps, until it is notified."""

    def __init__(self, lock: Any = None, *, notify_suffices: bool = False) -> None:
        self.lock = _thread.allocate_lock() if lock is None else lock
        """A Lock or an RLock."""
        super().__init__(self.lock)
        self.acquirer = map(self.lock.acquire, itertools.repeat(True))
        """Each step acquires the lock. Unlike a call, `for` assigns the result before a signal handler can run."""
        self._exit_lock = self.lock.__exit__
        self._notify_suffices = notify_suffices
        self._sleepers: dict[_thread.LockType, Sleeper] = {}
        """The threads in `wait`, by the locks on which they sleep. Unlike in `_waiters`, they stay when notified."""
        self._make_error: ErrorFactory = Moved
        """Makes the exception for callers while it is closed, and for evicted waiters."""
        self._make_final_error: ErrorFactory | None = None
        """The `_make_error` of a close that `reopen` does not undo, as for a queue that has stayed with the parent."""
        self.evicted: list[Sleeper] = []
        """The threads that were waiting when it closed, in order."""
        self.is_closed = False

    @property
    def waiting(self) -> int:
        """How many threads are in `wait`, with those that are notified and have yet to run. The lock must be held."""
        return len(self._sleepers)

    @property
    def woken(self) -> int:
        """How many threads are notified and have yet to run. The lock must be held."""
        return len(self._sleepers) - len(self._waiters)

    @property
    def has_waiters(self) -> bool:
        """Whether a thread is waiting and has not been notified."""
        return bool(self._waiters)

    def close(self, make_error: ErrorFactory) -> None:
        """Wakes all waiters, which raise `make_error()`, as do all later callers. The lock must be held."""
        evicted = [self._sleepers[waiter] for waiter in self._waiters]
        marks = map(setattr, evicted, itertools.repeat("is_evicted"), itertools.repeat(True))
        evictions = itertools.chain(marks, self.wakeups())
        if make_error is not Moved:  # from here on, it is a single step
            self._make_final_error = make_error
        self._make_error = make_error
        self.is_closed = True
        self.evicted = evicted
        exhaust(evictions)

    def wakeups(self) -> Iterable[None]:
        """`exhaust` of the result wakes all waiters, in one step with the assignments before it. The lock must be held.

        An interrupt can come at the start of `notify_all`, or in its middle, and would leave some of them asleep.
        """
        if not self._waiters:
            return ()
        while_any_waits = itertools.takewhile(bool, itertools.repeat(self._waiters))
        return map(operator.methodcaller("release"), map(deque.popleft, while_any_waits))

    def reopen(self) -> None:
        """Undoes a close with `Moved`, so that the evicted waiters retry here. A close with another error is final."""
        if self._make_final_error is None:
            self.is_closed = False
        else:
            self._make_error = self._make_final_error
        for sleeper in self.evicted:
            sleeper.leave()

    def raise_if_closed(self) -> None:
        """Raises the exception for which it was closed, if it is."""
        if self.is_closed:
            raise self._closed_error()

    def __enter__(self) -> bool:
        taken = False
        try:
            for taken in self.acquirer:
                break
            if not self.is_closed:
                return taken
        except BaseException:
            if taken:
                self.lock.release()
            raise
        self.lock.release()
        raise self._closed_error()

    if not TYPE_CHECKING:
        # The lock's own method: a Python function could be interrupted before it has released the lock.
        __exit__ = Forwarded(operator.attrgetter("_exit_lock"))

    def wait(self, timeout: float | None = None, *, unless: Callable[[], bool] | None = None) -> bool:
        """As `threading.Condition.wait`, but an interrupt or a timeout never swallows a notification.

        `unless` is called after the thread is listed as a waiter, and before it sleeps. If it returns true, all waiters
        wake. This lets a caller detect a change that a signal handler has made since the caller last checked the state.

        If the monitor closes, this raises with the lock held. A `Moved` then has the time that is left.
        """
        self.raise_if_closed()
        started_at = 0.0 if timeout is None else monotonic()
        waiter = _thread.allocate_lock()
        waiter.acquire()
        sleeper = Sleeper()
        is_locked = True
        try:
            self._sleepers[waiter] = sleeper
            self._waiters.append(waiter)
            if unless is not None and unless():
                self.notify_all()
            is_locked = False  # set first, since an interrupt can come after the release but not before it
            self.lock.release()
            if timeout is None:
                waiter.acquire()
            elif not timeout <= 0:  # `acquire` refuses NaN
                waiter.acquire(True, timeout)
            is_locked = self._reacquire()
            notified = self._remove(waiter)
        except BaseException:
            sleeper.leave()
            if not is_locked:
                self.lock.acquire()
            if self._remove(waiter):
                self.notify()  # passes on the notification that this thread cannot use
            raise
        needs_recheck = self.is_closed and not self._notify_suffices
        if sleeper.is_evicted or needs_recheck:
            remaining = None
            if timeout is not None:
                remaining = max(0.0, timeout - (monotonic() - started_at))
            raise self._closed_error(sleeper, remaining)
        return notified

    def _closed_error(self, sleeper: Sleeper | None = None, remaining: float | None = None) -> Exception:
        error = self._make_error()  # still `Moved` if a failed move has reopened it, since the caller has to retry
        if isinstance(error, Moved):
            error.sleeper = sleeper
            error.remaining = remaining
        return error

    def _reacquire(self) -> bool:
        """Acquires the lock, and returns True before an interrupt can come."""
        for taken in self.acquirer:
            break
        return taken

    def _remove(self, waiter: _thread.LockType) -> bool:
        """Takes a waiter off the lists. Returns whether it was notified, perhaps only just now."""
        self._sleepers.pop(waiter, None)
        if waiter not in self._waiters:
            return True
        self._waiters.remove(waiter)
        return False

    def notify(self, n: int = 1) -> None:
        """As `threading.Condition.notify`, but no interrupt comes between removing a waiter and waking it."""
        waiters = self._waiters
        while waiters and n > 0:
            waiter = waiters[0]
            del waiters[0]  # not `popleft()`: a signal handler can run after any call
            n -= 1
            waiter.release()
