# SPDX-License-Identifier: Apache-2.0
"""The public Lock, ReadWriteLock and Condition of `dthreading.asyncio`.

They are named and shared by the same rules as those for threads. Each method has two branches. A private object is
asyncio's own, bound to its loop, until it is pickled and so *moves* to the group. A shared one passes the call to its
implementation in `async_shared`. Unlike in asyncio, `release` and `notify` return an awaitable in both cases.

A task that is waiting when its object moves gets `MovedWhileWaiting`, and repeats its call in the group. So does a task
that was woken before the move but runs after it, since the group knows nothing of what it has acquired.

A shared lock belongs to the task that calls `acquire`, even if another task runs the coroutine, as under `wait_for`. So
`acquire` is a plain function that returns a coroutine, and is marked as a coroutine function.
"""

# ruff: noqa: ASYNC109 - proxies know each other; `acquire` takes a `timeout`, as for threads

import asyncio
import contextlib
import sys
from collections.abc import Awaitable, Callable
from inspect import markcoroutinefunction
from typing import Any, Literal, overload

from dthreading._client.handles.async_handle import Shareable, implement, make_shared, share_as
from dthreading._client.handles.async_private import LocalState
from dthreading._client.handles.async_results import DONE, MovedWhileWaiting, PendingResult
from dthreading._client.handles.handle import choose_name, is_private
from dthreading._client.locks.async_methods import (
    Acquirable,
    library_methods,
    lock_timeout,
)
from dthreading._client.naming import diagnostics, names
from dthreading._client.process.coroutines import require_loop
from dthreading.errors import DeadlineExceeded
lazy from dthreading._client.locks.async_shared import Side


async def acquire_locally(lock: Any, acquire: Callable[[Any], Awaitable[bool]]) -> bool:
    """Awaits `acquire(lock)`, the method of asyncio. If the lock or semaphore moves, it is acquired in the group."""
    local = lock._dthreading_impl
    try:
        if local.is_local:
            await acquire(lock)
            if lock._dthreading_impl is local:  # otherwise it has moved, and the group does not know of this grant
                return True
    except MovedWhileWaiting:
        pass
    except asyncio.CancelledError:
        if lock._dthreading_impl is local:
            local.after_cancelled_acquire(lock)
        raise
    await lock._dthreading_impl.acquire()
    return True


async def acquire_with_timeout(lock: Any, acquire: Callable[[Any], Awaitable[bool]], seconds: float | None) -> bool:
    """As `acquire_locally`, for at most `seconds`. Returns whether it succeeded."""
    if not lock._dthreading_impl.is_local:  # it has moved since the coroutine was made
        return await lock._dthreading_impl.acquire(timeout=seconds)  # type: ignore[no-any-return]
    if seconds == 0 and lock.locked():
        return False
    require_loop()
    try:
        async with asyncio.timeout(seconds):
            return await acquire_locally(lock, acquire)
    except DeadlineExceeded:  # the object has moved to the group meanwhile
        raise
    except TimeoutError:
        return False


class Lock(Shareable, Acquirable, asyncio.Lock):
    """A lock that works like `asyncio.Lock`, and can be shared by processes on many machines.

    Args:
        name: The name under which processes share the lock. A `dthreading.Lock` with the same name is the same lock, so
            coroutines and threads can exclude each other. See `dthreading.Lock` for objects without a name.
        private: If true, other processes get the object only if it is passed to them. See `dthreading.Lock`.
        temporary: If true, a named object lasts only for one run of its programs. See `dthreading.Lock`.

    """

    __module__ = "dthreading.asyncio"
    _dthreading_kind = "Lock"

    def __init__(self, *, name: str | None = None, private: bool = False, temporary: bool = False) -> None:
        if implement(self, choose_name(self, name, private, temporary), LocalState):
            super().__init__()

    @overload
    async def acquire(self) -> Literal[True]: ...
    @overload
    async def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool: ...
    @markcoroutinefunction
    def acquire(self, blocking: bool = True, timeout: float | None = None) -> Any:
        """Acquire the lock, and return True, or return False if the lock does not become free in time.

        Args:
            blocking: If false, the call returns False instead of waiting for another holder.
            timeout: The maximum number of seconds to wait for other holders. None and -1 mean no limit. The timeout
                does not include the round trip to the group, so even a short one gets a free lock.

        Raises:
            ValueError: `timeout` is negative and not -1, or a timeout is combined with `blocking=False`.
            GroupUnreachable: No server answered for one lease, or for `timeout` seconds if that is longer. A call
                without a time limit keeps waiting through an outage instead.

        """
        if not self._dthreading_impl.is_local:
            return self._dthreading_impl.acquire(blocking, timeout)
        if blocking is not True or timeout is not None:
            return acquire_with_timeout(self, asyncio.Lock.acquire, lock_timeout(blocking, timeout))
        return acquire_locally(self, asyncio.Lock.acquire)

    def release(self) -> PendingResult:
        """Release the lock, so that the next waiter can acquire it.

        Any task of the process that holds the lock may release it. This method does not wait for the group. Await its
        result if you need to know that the call has taken effect.

        Raises:
            RuntimeError: The lock is not locked, or it has a `name` and this process does not hold it.

        """
        if not self._dthreading_impl.is_local:
            return self._dthreading_impl.release()
        asyncio.Lock.release(self)
        return DONE

    def locked(self) -> bool:
        """Return True if the lock is held in any process.

        On a shared object, this blocks the event loop for one round trip to the group.
        """
        if not self._dthreading_impl.is_local:
            return bool(self._dthreading_impl.locked())
        return super().locked()

    @property
    def fence(self) -> int | None:
        """The lock's fencing token, a number that is larger for each new holder, or None if this process does not hold
        the lock.

        A task that does not hold the lock itself gets the fence of its process's hold. Reading the fence moves a
        private lock to the group. See `dthreading.Lock.fence` for how to use a fence.
        """
        return make_shared(self).fence  # type: ignore[no-any-return]  # only the group issues fences


# On a kept lock, `async with` may bypass these methods, but not a subclass's or a mock's: see `KeptWithBlock`.
library_methods.update((Lock.acquire, Lock.release))


class ReadWriteLock(Shareable):
    """A lock for coroutines that admits either many readers or one writer, and can be shared by processes.

    Write `async with lock.reader:` to read, and `async with lock.writer:` to write. Both have the methods of a `Lock`,
    and only the task that has acquired one may release it. The rules are those of `dthreading.ReadWriteLock`.

    asyncio has no such class, so even a private `ReadWriteLock` is stored in the group, and each call takes a round
    trip.

    Args:
        name: The name under which processes share the object. See `dthreading.Lock` for objects without a name.
        private: If true, other processes get the object only if it is passed to them. See `dthreading.Lock`.
        temporary: If true, a named object lasts only for one run of its programs. See `dthreading.Lock`.

    """

    __module__ = "dthreading.asyncio"
    _dthreading_kind = "ReadWriteLock"

    def __init__(self, *, name: str | None = None, private: bool = False, temporary: bool = False) -> None:
        share_as(self, "ReadWriteLock", choose_name(self, name, private, temporary))

    @property
    def reader(self) -> Side:
        """The read lock, which many tasks can hold at the same time while no other task holds `writer`."""
        return self._dthreading_impl.side(self, writes=False)  # type: ignore[no-any-return]

    @property
    def writer(self) -> Side:
        """The write lock, which one task holds at a time, and which excludes all other readers and writers."""
        return self._dthreading_impl.side(self, writes=True)  # type: ignore[no-any-return]


def _make_condition_lock(condition_name: names.Name | None) -> Lock:
    """Makes the lock of a Condition that was given none. It is private if the condition has no name."""
    lock = Lock.__new__(Lock)  # the constructor would choose a name of its own
    if condition_name is None:
        lock._dthreading_impl = LocalState(None, (), {})
        asyncio.Lock.__init__(lock)
    else:
        share_as(lock, "RLock", condition_name.of_lock())  # threads that share the condition expect an RLock
    return lock


class Condition(Shareable, Acquirable, asyncio.Condition):
    """A condition variable that works like `asyncio.Condition`, and can be shared by processes on many machines.

    Args:
        lock: The underlying lock. For a shared condition, it must be a `Lock` of `dthreading.asyncio`. Several
            conditions may use the same lock. By default, the condition creates one.
        name: The name under which processes share the condition. If the underlying lock has no name, it gets the name
            `<name>.lock`. See `dthreading.Lock` for objects without a name.
        private: If true, other processes get the object only if it is passed to them. See `dthreading.Lock`.
        temporary: If true, a named object lasts only for one run of its programs. See `dthreading.Lock`.

    Raises:
        TypeError: The condition is shared, and `lock` is not a `Lock` of `dthreading.asyncio`.

    """

    __module__ = "dthreading.asyncio"
    _dthreading_kind = "Condition"

    def __init__(
        self,
        lock: asyncio.Lock | None = None,
        *,
        name: str | None = None,
        private: bool = False,
        temporary: bool = False,
    ) -> None:
        lock_name = getattr(getattr(lock, "_dthreading_impl", None), "chosen", None)
        if isinstance(lock_name, names.Name) and lock_name.is_declared_private:
            names.check_name_over_private_lock(name)
            private = True
        chosen = choose_name(self, name, private, temporary)
        named = chosen if isinstance(chosen, names.Name) and not is_private(chosen) else None
        if lock is None:
            lock = _make_condition_lock(named)

        if isinstance(lock, Lock) and (named is not None or not lock._dthreading_impl.is_local):
            # If either the condition or its lock is shared, both must be.
            shared = make_shared(lock, named and named.of_lock(), diagnostics.SHARED_LOCK)
            self._lock = lock
            share_as(self, "Condition", chosen, shared.twin)
            return
        if named is not None:  # the lock may be asyncio's own, which can never be shared
            raise TypeError(
                f"a shared Condition needs a Lock of dthreading.asyncio, not {lock!r}: the servers manage its waiters,"
                " and cannot release a lock that exists in only one process"
            )
        self._dthreading_impl = LocalState(chosen, (), {})
        super().__init__(lock)
        if isinstance(lock, Lock):
            lock._dthreading_impl.add_condition(self)

    @overload
    async def acquire(self) -> Literal[True]: ...
    @overload
    async def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool: ...
    @markcoroutinefunction
    def acquire(self, blocking: bool = True, timeout: float | None = None) -> Any:
        """Acquire the underlying lock, and return True, or return False if it does not become free in time.

        `blocking` and `timeout` have the same meaning as in `Lock.acquire()`.
        """
        if blocking is True and timeout is None:  # a subclass of Lock may have asyncio's signature
            return self._lock.acquire()
        return self._lock.acquire(blocking, timeout)

    def release(self) -> PendingResult:
        """Release the underlying lock.

        This method does not wait for the group. Await its result if you need to know that the call has taken effect.
        """
        return self._lock.release()

    def locked(self) -> bool:
        """Return True if the underlying lock is held in any process."""
        return self._lock.locked()

    @property
    def fence(self) -> int | None:
        """The fencing token of the underlying lock, or None if this process does not hold it. See `Lock.fence`."""
        return self._lock.fence

    async def wait(self) -> Literal[True]:
        """Release the underlying lock, wait for a notification, acquire the lock again, and return True.

        If the task is cancelled, it acquires the lock again before it raises `CancelledError`.

        Raises:
            RuntimeError: The caller does not hold the lock.
            LockLost: The process's session ended during the wait. Use `wait_for()` to go on waiting in that case.

        """
        if not self._dthreading_impl.is_local:
            await self._dthreading_impl.wait(self._lock._dthreading_impl)
            return True
        with contextlib.suppress(MovedWhileWaiting):  # a spurious wake-up, since it may have missed a notification
            await asyncio.Condition.wait(self)
        return True

    async def wait_for[T](self, predicate: Callable[[], T]) -> T:
        """Wait until `predicate()` returns a true value, and return that value.

        If the process loses its session during the wait, this method acquires the lock in a new session, and calls
        `predicate` again, as `dthreading.Condition.wait_for()` does.
        """
        if self._dthreading_impl.is_local:
            return await super().wait_for(predicate)
        return await self._dthreading_impl.wait_for(self._lock._dthreading_impl, predicate, self.wait)  # type: ignore[no-any-return]

    def notify(self, n: int = 1) -> PendingResult:
        """Wake up to `n` of the tasks that wait on the condition, in any process.

        The caller must hold the lock. This method does not wait for the group. Await its result if you need to know
        that the call has taken effect.
        """
        if not self._dthreading_impl.is_local:
            return self._dthreading_impl.notify(self._lock._dthreading_impl, n)
        asyncio.Condition.notify(self, n)
        return DONE

    def notify_all(self) -> PendingResult:
        """Wake all tasks that wait on the condition, in any process.

        The caller must hold the lock. This method does not wait for the group. Await its result if you need to know
        that the call has taken effect.
        """
        if not self._dthreading_impl.is_local:
            # As in asyncio, a subclass's `notify` is called, which may return None. Only the group knows how many tasks
            # wait, so it is asked to wake any number.
            return self.notify(sys.maxsize) or DONE
        asyncio.Condition.notify_all(self)
        return DONE
