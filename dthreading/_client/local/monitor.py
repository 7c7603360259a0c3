# SPDX-License-Identifier: Apache-2.0
"""The base of local objects other than locks: the standard library's own, around a `Monitor` that can be closed.

Each keeps its state under one lock and waits on conditions over it. A `Monitor` is such a condition. Once it is closed,
every caller and waiter gets `Moved`, and continues in the group with the time that is left.

A thread that waits for an event or at a barrier must not miss a brief `set` or a reset while it changes over. So the
move begins that thread's call in the group, before anybody else can reach the object there.
"""

# ruff: noqa: B007, SLF001 - `for taken in ...: break` is atomic (see `interpreter`); the underscore is for users

from __future__ import annotations

import _thread
import functools
import itertools
import operator
import threading as _threading
import time
import weakref
from typing import TYPE_CHECKING, Any, Final

from dthreading._client.calls import runtime
from dthreading._client.process.interpreter import Forwarded
from dthreading._client.process.thread_ids import token_of
from dthreading._client.proxies.local import (
    Local,
    forget,
    has_warning,
    local_objects,
    moving,
    moving_counterpart,
    share,
    share_timeout_s,
    sharing,
)
from dthreading._client.session.calls import WAIT_EVENT
from dthreading._system.os_calls import monotonic
from dthreading.errors import GroupUnreachable

if TYPE_CHECKING:
    from collections import deque
    from collections.abc import Callable

    from dthreading._client.session.calls import CallPolicy

__all__ = ["Monitor", "Monitored", "Moved", "Sleeper", "attach", "moved_to"]


BUSY_S: Final = 5.0
"""No call holds an object's mutex for longer than this, however busy the machine is."""

POLL_S: Final = 1e-4
"""How often a move checks whether that mutex is free."""


class Sleeper:
    """A thread that waits in a monitor."""

    evicted = False
    gone = False
    call: tuple[Any, Any] | None = None
    """The client and the call that a move has begun for this thread."""

    def __init__(self) -> None:
        self.ident = _thread.get_ident()

    def leave(self) -> None:
        """Abandons the call that was begun for this thread, and prevents a later one."""
        self.gone = True
        begun, self.call = self.call, None
        if begun is not None:
            client, call = begun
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
        return timeout if self.remaining is None else self.remaining


class Monitor(_threading.Condition):
    """A condition that can be closed.

    Args:
        lock: the mutex that all monitors of the object share.
        notify_suffices: whether a notification itself ends the wait, as for an event, so that a thread notified before
            the close returns normally. Otherwise it checks the state again, in the group.

    """

    _waiters: deque[Any]

    def __init__(self, lock: Any = None, *, notify_suffices: bool = False) -> None:
        self.lock = _thread.allocate_lock() if lock is None else lock
        super().__init__(self.lock)
        self._taker = map(self.lock.acquire, itertools.repeat(True))
        self._exit_lock = self.lock.__exit__
        self._notify_suffices = notify_suffices
        self._sleepers: dict[Any, Sleeper] = {}
        self._closed_for_good: Callable[[], Exception] | None = None
        """The value of `closed` apart from any move, as for a queue that has stayed with the parent process."""
        self.evicted: list[Sleeper] = []
        """The threads that were waiting when it closed, in order."""
        self.closed: Callable[[], Exception] | None = None
        """Once closed, makes the exception that callers get."""

    @property
    def waiting(self) -> int:
        """How many threads are in `wait`, with those that are notified and have yet to run. The lock must be held."""
        return len(self._sleepers)

    def close(self, why: Callable[[], Exception]) -> None:
        """Closes the monitor and wakes all waiters. The lock must be held."""
        if why is not Moved:
            self._closed_for_good = why
        self.closed = why
        self.evicted = [self._sleepers[waiter] for waiter in self._waiters]
        try:
            self._evict()
        except BaseException:  # an interrupt must not leave some of them asleep
            self._evict()
            raise

    def _evict(self) -> None:
        for sleeper in self.evicted:
            sleeper.evicted = True
        self.notify_all()

    def open(self) -> None:
        """Reopens after a failed move. The evicted waiters retry here."""
        self.closed = self._closed_for_good
        for sleeper in self.evicted:
            sleeper.leave()

    def check(self) -> None:
        """Raises if the monitor is closed."""
        if self.closed is not None:
            raise self._closed_error()

    def __enter__(self) -> bool:
        taken = False
        try:
            for taken in self._taker:
                break
            if self.closed is None:
                return taken
        except BaseException:
            if taken:
                self.lock.release()
            raise
        self.lock.release()
        raise self._closed_error()

    if not TYPE_CHECKING:
        __exit__ = Forwarded(operator.attrgetter("_exit_lock"))

    def wait(self, timeout: float | None = None, *, unless: Callable[[], bool] | None = None) -> bool:
        """As `threading.Condition.wait`, but an interrupt or a timeout never swallows a notification.

        `unless` is called once no notification can be missed any more. If it returns true, all waiters wake.
        """
        self.check()
        begun = 0.0 if timeout is None else monotonic()
        waiter = _thread.allocate_lock()
        waiter.acquire()
        sleeper, is_locked = Sleeper(), True
        try:
            self._sleepers[waiter] = sleeper
            self._waiters.append(waiter)
            if unless is not None and unless():
                self.notify_all()
            is_locked = False
            self.lock.release()
            if timeout is None:
                waiter.acquire()
            elif timeout > 0:
                waiter.acquire(True, timeout)
            is_locked = self._reacquire()
            notified = self._remove(waiter)
        except BaseException:
            sleeper.leave()
            if not is_locked:
                self.lock.acquire()
            if self._remove(waiter):
                self.notify()
            raise
        if sleeper.evicted or (self.closed is not None and not self._notify_suffices):
            raise self._closed_error(sleeper, None if timeout is None else max(0.0, timeout - (monotonic() - begun)))
        return notified

    def _closed_error(self, sleeper: Sleeper | None = None, remaining: float | None = None) -> Exception:
        error = (self.closed or Moved)()
        if isinstance(error, Moved):
            error.sleeper, error.remaining = sleeper, remaining
        return error

    def _reacquire(self) -> bool:
        """Acquires the lock, and returns True before an interrupt can come."""
        for taken in self._taker:
            break
        return taken

    def _remove(self, waiter: Any) -> bool:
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
            del waiters[0]
            n -= 1
            waiter.release()


class Monitored(Local):
    """A local object whose state is guarded by monitors. Subclasses say which, and how the state moves to the group."""

    __slots__ = ()

    def _local_open(self, local: Any) -> None:
        """Installs the local state; the last step of the constructor."""
        self._local = local
        if has_warning(self):
            self._local_close()  # so that the first use takes the slow path, which warns
        local_objects.add(weakref.ref(self, forget))

    def _local_monitors(self) -> tuple[Monitor, ...]:
        """All its monitors, which share one lock."""
        return (self._local._cond,)

    def _local_is_new(self) -> bool:
        """Whether it is in its initial state, so that nothing has to be sent to the group. The lock must be held."""
        raise NotImplementedError

    def _local_fill(self) -> None:
        """Sends the local state to the group. The monitors are closed."""
        raise NotImplementedError

    def _local_close(self, *, if_new: bool = False) -> bool:
        """Closes all monitors; with `if_new`, only if the object is in its initial state. Returns whether it did."""
        monitors = self._local_monitors()
        _wait_for_others(monitors[0].lock)
        with monitors[0].lock:
            if if_new and not self._local_is_new():
                return False
            for monitor in monitors:
                monitor.close(Moved)
        return True

    def _local_enqueue_waiters(self, arguments: tuple[Any, ...], policy: CallPolicy) -> None:
        """Begins `wait` in the group for each evicted waiter, under that thread's token."""
        client = runtime.client()
        for sleeper in self._local._cond.evicted:
            if not sleeper.gone:
                call = client.begin(self._proxy_target, "wait", (*arguments, token_of(sleeper.ident)), policy)
                sleeper.call = client, call
                client.is_parked(call)
            if sleeper.gone:  # perhaps just now
                sleeper.leave()

    def _local_reopen(self) -> None:
        for monitor in self._local_monitors():
            monitor.open()

    def _local_move(self) -> None:
        if has_warning(self):
            self._local_first_use()
        try:
            counterpart = self._local_counterpart()
            attach(counterpart)
            self._local_become(counterpart)
            moving[id(self)] = counterpart
            self._local_close()
            self._local_fill()
            self.__class__ = self._local_shared
        except BaseException:
            if isinstance(self, Local):
                self._local_reopen()
                self._local_abort_move()
            raise
        finally:
            moving.pop(id(self), None)

    def _local_before_fork(self, reference: weakref.ref[Any], seed: str) -> bool:  # noqa: ARG002 - used by locks
        """An object in its initial state has nothing to send; the fork attaches it together with all others."""
        self._local_make_target()
        if not self._local_close(if_new=True):
            return False
        self.__class__ = self._local_shared
        forget(reference)
        return True

    def _local_is_elsewhere(self) -> bool:
        """Whether its state is in the process that forked this one, so that the first use has to share it."""
        return False

    def _local_first_use(self) -> None:
        """Reopens the monitors at the first use, and issues the pending warning."""
        self._local_reopen()
        self._proxy_warn()


def _wait_for_others(lock: Any) -> None:
    """Waits until the lock is free. Gives up after BUSY_S, since a signal handler may be sharing an object whose lock
    its own thread holds.
    """
    until = monotonic() + BUSY_S
    while isinstance(lock, _thread.LockType) and lock.locked():
        if monotonic() > until:
            raise RuntimeError("it cannot be shared in the middle of one of its own calls")
        time.sleep(POLL_S)


def attach(counterpart: Any) -> None:
    if not counterpart._proxy_call(*counterpart._proxy_probe, WAIT_EVENT, share_timeout_s()).session:
        raise GroupUnreachable(f"{counterpart._proxy_target} cannot be shared: the group does not answer")


def moved_to(proxy: Any) -> Any:
    """The object on which to retry a call that got `Moved`."""
    if not isinstance(proxy, Monitored):
        return proxy
    with sharing:
        if isinstance(proxy, Monitored):
            if proxy._local_is_elsewhere():
                share(proxy)
            elif has_warning(proxy):
                proxy._local_first_use()
            elif (
                moving_counterpart(proxy) is not None
            ):  # by a finalizer or signal handler, while this very thread moves it
                return _SharedMethods(proxy)
        return proxy


class _SharedMethods:
    """Gives the shared class's methods to an object that does not have that class yet."""

    def __init__(self, proxy: Monitored) -> None:
        self._proxy = proxy

    def __getattr__(self, name: str) -> Any:
        return functools.partial(getattr(self._proxy._local_shared, name), self._proxy)
