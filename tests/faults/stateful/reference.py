# SPDX-License-Identifier: Apache-2.0
"""The reference for comparisons: the standard library's own classes, over the deterministic scheduler's lock.

Their source comes from the running interpreter, class by class; only the lock and the clock in their module are
replaced. Where the order of waiters is unspecified (who gets a Lock next), it is FIFO here, which is one legal
order and the one that we promise.

A class's internal lock goes to the thread that is scheduled first. So threads released by a full barrier leave it
before a later abort enters; the standard library allows either order.

These differences are intended, and implemented here. A Condition's waiter leaves the queue the moment that it
times out (in the standard library it may still consume a notification without reporting it). Ctrl-C
during a wait follows our table of outcomes where the
standard library leaves it to chance: a thread interrupted just after being granted a lock, permit or item gives
it back to the next waiter (the standard library loses the notification); a put that had room completes before the
interrupt is raised; a Condition's wait always ends with the lock held; and Ctrl-C breaks a barrier, as a timeout
does, unless it was full. While our object is private, Ctrl-C behaves as in the standard library: an interrupted
put is not done, and a barrier is not broken.
"""

import _thread
import ast
import inspect
import queue
import threading
from functools import partial
from types import SimpleNamespace
from typing import Any

from tests.faults.stateful.scheduler import FreeLock, ScheduledLock, Scheduler, current


def _classes(module: Any, names: set[str]) -> Any:
    """Compile these classes of a module, to execute them in another namespace."""
    tree = ast.parse(inspect.getsource(module))
    body = [node for node in tree.body if isinstance(node, ast.ClassDef) and node.name in names]
    missing = names - {node.name for node in body}
    assert not missing, missing
    return compile(ast.Module(body, []), module.__file__, "exec")


_THREADING = _classes(threading, {"_RLock", "Condition", "Semaphore", "BoundedSemaphore", "Event", "Barrier"})
_QUEUE = _classes(queue, {"Queue", "LifoQueue", "PriorityQueue", "_PySimpleQueue"})


class _Leaving:
    """A mixin for Condition."""

    goes_on = False
    """Whether a notified and interrupted waiter completes its operation before raising; not for private objects."""

    def _goes_on(self, scheduler: Scheduler) -> bool:
        return self.goes_on and not scheduler.is_local

    def wait(self, timeout: float | None = None) -> bool:
        """Wait as the standard library does, except for one step before the lock is reacquired."""
        if not self._is_owned():
            raise RuntimeError("cannot wait on un-acquired lock")
        waiter = self._new_lock()
        waiter.acquire()
        self._waiters.append(waiter)
        saved = self._release_save()
        scheduler, passes_on = waiter._scheduler, False
        hands_on = scheduler.is_local or isinstance(self._lock, FreeLock)
        scheduler.raise_interrupt()  # a deferred interrupt is raised before waiting again
        try:
            # Even with a zero timeout, a thread that has just got the lock runs first, as the real scheduler allows.
            return waiter.acquire_within(None if timeout is None else max(0.0, timeout))
        except KeyboardInterrupt:
            if waiter not in self._waiters and self._goes_on(scheduler):
                scheduler.defer_interrupt()
                return True
            passes_on = waiter not in self._waiters and hands_on
            raise
        finally:
            notified = waiter not in self._waiters
            if not notified:
                self._waiters.remove(waiter)
            with scheduler.shield():
                self._acquire_restore(saved)
            if passes_on or (
                notified and hands_on and not self._goes_on(scheduler) and scheduler.has_pending_interrupt(current())
            ):
                self.notify()
            if not self._goes_on(scheduler):
                scheduler.raise_interrupt()


class _Breaking:
    """A mixin for Barrier."""

    def _wait(self, timeout: float | None) -> None:
        try:
            super()._wait(timeout)
        except KeyboardInterrupt:
            if self._state == 0 and not self._cond._lock._scheduler.is_local:
                self._break()
            raise


class _Putting:
    """A mixin for the queues."""

    scheduler: Scheduler

    def __init__(self, maxsize: int = 0) -> None:
        super().__init__(maxsize)
        self.not_full.goes_on = True

    def put(self, item: Any, block: bool = True, timeout: float | None = None) -> None:
        try:
            super().put(item, block, timeout)
        finally:
            self.scheduler.raise_interrupt()


def reference(scheduler: Scheduler) -> SimpleNamespace:
    """Return a namespace with the reference classes: Lock, RLock, Condition, ..., Queue, LifoQueue, PriorityQueue."""
    lock, inner = partial(ScheduledLock, scheduler), partial(FreeLock, scheduler)
    names: dict[str, Any] = {**vars(threading), "_allocate_lock": lock, "Lock": inner, "_time": scheduler.time}
    exec(_THREADING, names)
    names["RLock"] = rlock = _checking(names["_RLock"])
    names["Condition"] = type("Condition", (_Leaving, names["Condition"]), {"_new_lock": staticmethod(lock)})
    names["Barrier"] = type("Barrier", (_Breaking, names["Barrier"]), {})
    queues = {
        **vars(queue),
        "threading": SimpleNamespace(**{name: names[name] for name in ("Lock", "Condition", "Semaphore")}),
        "time": scheduler.time,
    }
    exec(_QUEUE, queues)
    for name in ("Queue", "LifoQueue", "PriorityQueue"):
        queues[name] = type(name, (_Putting, queues[name]), {"scheduler": scheduler})
    kinds = ("Condition", "Semaphore", "BoundedSemaphore", "Event", "Barrier")
    return SimpleNamespace(
        Lock=lock,
        RLock=rlock,
        **{name: names[name] for name in kinds},
        **{name: queues[name] for name in ("Queue", "LifoQueue", "PriorityQueue")},
        SimpleQueue=queues["_PySimpleQueue"],
    )


def _checking(rlock: Any) -> Any:
    """Make the pure Python RLock check its arguments even when it need not wait, as the usual C version does."""

    class RLock(rlock):
        def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
            if blocking is not True or timeout != -1:
                _thread.RLock().acquire(blocking, timeout)
            return bool(super().acquire(blocking, timeout))

        __enter__ = acquire

        def locked(self) -> bool:
            return bool(self._block.locked())

    return RLock
