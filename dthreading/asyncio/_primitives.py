# SPDX-License-Identifier: Apache-2.0
"""The public locks, semaphores, events, conditions and barriers of `dthreading.asyncio`.

They are named and shared by the same rules as those for threads. Each method has two branches. A private object is
asyncio's own, bound to its loop, until it is pickled and so *moves* to the group. A shared one passes the call to its
implementation (see `_handle`). Unlike in asyncio, `release`, `set` and the like return an awaitable in both cases.

A task that is waiting when its object moves gets `MovedWhileWaiting`, and repeats its call in the group. So does a task
that was woken before the move but runs after it, since the group knows nothing of what it has acquired.

A shared lock or permit belongs to the task that calls `acquire`, even if another task runs the coroutine, as under
`wait_for`. So `acquire` is a plain function that returns a coroutine, and is marked as a coroutine function.
"""

# ruff: noqa: SLF001, ASYNC109 - proxies know each other; `acquire` takes a `timeout`, as for threads

import asyncio
import contextlib
import sys
from collections.abc import Awaitable, Callable
from inspect import markcoroutinefunction
from typing import Any, Literal, overload

from dthreading._client.handles.arguments import ONE, as_permits, as_several, plain, warn_if_count
from dthreading._client.handles.async_private import LocalState
from dthreading._client.handles.async_results import DONE, MovedWhileWaiting, PendingResult
from dthreading._client.handles.handle import choose_name, is_private
from dthreading._client.locks.async_methods import (
    Acquirable,
    AsyncWithin,
    library_methods,
    lock_timeout,
    semaphore_timeout,
)
from dthreading._client.naming import diagnostics, names
from dthreading._client.process.coroutines import require_loop
from dthreading.asyncio._handle import Shareable, implement, make_shared, share_as
from dthreading.asyncio._queues import LifoQueue, PriorityQueue, Queue
from dthreading.errors import DeadlineExceeded
lazy from dthreading.asyncio.async_proxies import Side

__all__ = [
    "Barrier",
    "BoundedSemaphore",
    "Condition",
    "Event",
    "LifoQueue",
    "Lock",
    "PriorityQueue",
    "Queue",
    "ReadWriteLock",
    "Semaphore",
]


async def _acquire_locally(lock: Any, acquire: Callable[[Any], Awaitable[bool]]) -> bool:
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
        if isinstance(local, _LocalPermits) and local.excess and lock._dthreading_impl is local:
            local.add(lock, 0)  # if this waiter had been woken, asyncio has put its permit back
        raise
    await lock._dthreading_impl.acquire()
    return True


async def _acquire_with_timeout(lock: Any, acquire: Callable[[Any], Awaitable[bool]], seconds: float | None) -> bool:
    """As `_acquire_locally`, for at most `seconds`. Returns whether it succeeded."""
    if not lock._dthreading_impl.is_local:  # it has moved since the coroutine was made
        return await lock._dthreading_impl.acquire(timeout=seconds)  # type: ignore[no-any-return]
    if seconds == 0 and lock.locked():
        return False
    require_loop()
    try:
        async with asyncio.timeout(seconds):
            return await _acquire_locally(lock, acquire)
    except DeadlineExceeded:  # the object has moved to the group meanwhile
        raise
    except TimeoutError:
        return False


class Lock(Shareable, Acquirable, asyncio.Lock):
    """`asyncio.Lock` for all processes that use the group.

    Args:
        name: as for `dthreading.Lock`. Coroutines and threads that use the same name use the same lock.
        private: as for `dthreading.Lock`.
        temporary: as for `dthreading.Lock`.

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
        """Acquire the lock. Returns False if it could not be had at once, or in time.

        Args:
            blocking: if false, take the lock only if it is free.
            timeout: the most seconds to wait for other holders. A free lock is acquired however short it is.

        Raises:
            ValueError: the timeout is negative and not -1, which means no limit; or `blocking` is false too.
            GroupUnreachable: no replica answered for one lease, or for the timeout if that is longer. A call
                that waits without limit also waits through an outage.

        """
        if not self._dthreading_impl.is_local:
            return self._dthreading_impl.acquire(blocking, timeout)
        if blocking is not True or timeout is not None:
            return _acquire_with_timeout(self, asyncio.Lock.acquire, lock_timeout(blocking, timeout))
        return _acquire_locally(self, asyncio.Lock.acquire)

    def release(self) -> PendingResult:
        """Release the lock; any task of this process may. Returns at once, and can be awaited."""
        if not self._dthreading_impl.is_local:
            return self._dthreading_impl.release()
        asyncio.Lock.release(self)
        return DONE

    def locked(self) -> bool:
        """Whether it is held at this moment."""
        if not self._dthreading_impl.is_local:
            return bool(self._dthreading_impl.locked())
        return super().locked()

    @property
    def fence(self) -> int | None:
        """The fence of this task's hold, or else of this process's. See `dthreading.Lock.fence`."""
        return make_shared(self).fence  # type: ignore[no-any-return]  # only the group issues fences


class ReadWriteLock(Shareable):
    """`dthreading.ReadWriteLock` for tasks: `async with lock.reader:`, `async with lock.writer:`.

    Each side has the methods of a `Lock`, and belongs to the task that has acquired it. asyncio has no such class, so
    even a private one lives in the group from the start.

    Args:
        name: as for `Lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.

    """

    __module__ = "dthreading.asyncio"
    _dthreading_kind = "ReadWriteLock"

    def __init__(self, *, name: str | None = None, private: bool = False, temporary: bool = False) -> None:
        share_as(self, "ReadWriteLock", choose_name(self, name, private, temporary))

    @property
    def reader(self) -> Side:
        """The side that many may hold at once."""
        return self._dthreading_impl.side(self, writes=False)  # type: ignore[no-any-return]

    @property
    def writer(self) -> Side:
        """The side that keeps everybody else out."""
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
    """`asyncio.Condition` for all processes that use the group.

    Args:
        lock: a Lock of this module; several conditions may share one. Without it, one of its own.
        name: as for `Lock`. A lock that has no name of its own becomes `<name>.lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.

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
        """Acquire the underlying lock. `blocking`, `timeout` and the result are as for `Lock.acquire`."""
        if blocking is True and timeout is None:  # a subclass of Lock may have asyncio's signature
            return self._lock.acquire()
        return self._lock.acquire(blocking, timeout)

    def release(self) -> PendingResult:
        """Release the underlying lock."""
        return self._lock.release()

    def locked(self) -> bool:
        """Whether the underlying lock is held."""
        return self._lock.locked()

    @property
    def fence(self) -> int | None:
        """The fence of the underlying lock."""
        return self._lock.fence

    async def wait(self) -> Literal[True]:
        """Release the lock, wait to be notified, and reacquire the lock, even if cancelled."""
        if not self._dthreading_impl.is_local:
            await self._dthreading_impl.wait(self._lock._dthreading_impl)
            return True
        with contextlib.suppress(MovedWhileWaiting):  # a spurious wake-up, since it may have missed a notification
            await asyncio.Condition.wait(self)
        return True

    async def wait_for[T](self, predicate: Callable[[], T]) -> T:
        """Wait until `predicate()` is true. It outlasts a session as `dthreading.Condition.wait_for` does."""
        if self._dthreading_impl.is_local:
            return await super().wait_for(predicate)
        return await self._dthreading_impl.wait_for(self._lock._dthreading_impl, predicate, self.wait)  # type: ignore[no-any-return]

    def notify(self, n: int = 1) -> PendingResult:
        """Wake up to `n` waiters. Returns at once, and can be awaited."""
        if not self._dthreading_impl.is_local:
            return self._dthreading_impl.notify(self._lock._dthreading_impl, n)
        asyncio.Condition.notify(self, n)
        return DONE

    def notify_all(self) -> PendingResult:
        """Wake all waiters. Returns at once, and can be awaited."""
        if not self._dthreading_impl.is_local:
            # As in asyncio, a subclass's `notify` is called, which may return None. Only the group knows how many tasks
            # wait, so it is asked to wake any number.
            return self.notify(sys.maxsize) or DONE
        asyncio.Condition.notify_all(self)
        return DONE


class _LocalPermits(LocalState):
    """The state of a private semaphore, with the data that `resize` needs beyond asyncio's attributes."""

    resized_to: int | None = None
    excess = 0
    """How many more permits are held than a lowered limit allows. Releases reduce this before they free a permit."""

    @property
    def limit(self) -> int:
        return plain(self.arguments[0]) if self.resized_to is None else self.resized_to

    def add(self, semaphore: Any, n: int) -> None:
        """Adds `n` permits, which may be negative, offsets them against the excess, and wakes waiters."""
        free = semaphore._value - self.excess + n
        semaphore._value = max(0, free)
        self.excess = max(0, -free)
        for _ in range(min(semaphore._value, len(semaphore._waiters or ()))):
            semaphore._wake_up_next()


class Semaphore(Shareable, Acquirable, asyncio.Semaphore):
    """`asyncio.Semaphore` for all processes that use the group. Permits of a process that has died return.

    Args:
        value: how many permits there are at first.
        name: as for `Lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.
        owned: as for `dthreading.Semaphore`.

    """

    __module__ = "dthreading.asyncio"
    _dthreading_kind = "Semaphore"

    def __init__(
        self,
        value: int = ONE,
        *,
        name: str | None = None,
        private: bool = False,
        temporary: bool = False,
        owned: bool = True,
    ) -> None:
        if implement(self, choose_name(self, name, private, temporary, value), _LocalPermits, value, owned=owned):
            super().__init__(plain(value))

    @overload
    async def acquire(self) -> Literal[True]: ...
    @overload
    async def acquire(self, blocking: bool = True, timeout: float | None = None, *, n: int = 1) -> bool: ...
    @markcoroutinefunction
    def acquire(self, blocking: bool = True, timeout: float | None = None, *, n: int = 1) -> Any:
        """Acquire a permit, or `n` together. `blocking`, `timeout` and the result are as for `Lock.acquire`.

        `n` is as for `dthreading.Semaphore.acquire`. As there, a negative timeout means not to wait.
        """
        if n != 1 or not self._dthreading_impl.is_local:
            n = 1 if n == 1 else as_several(n)
            # asyncio's semaphore cannot wait for several permits together, so a private one moves to the group.
            return make_shared(self).acquire(blocking, timeout, n=n)
        if blocking is not True or timeout is not None:
            warn_if_count(blocking)
            return _acquire_with_timeout(self, asyncio.Semaphore.acquire, semaphore_timeout(blocking, timeout))
        return _acquire_locally(self, asyncio.Semaphore.acquire)

    def within(self, seconds: float | None = None, *, n: int = 1) -> AsyncWithin:
        """As `Lock.within`, for `n` permits together. Without `seconds` it waits without limit."""
        return AsyncWithin(self, seconds, 1 if n == 1 else as_several(n))

    def release(self, n: int = 1) -> PendingResult:
        """Release a permit, or `n`. Returns at once, and can be awaited.

        Raises:
            ValueError: it has a `name`, and this process does not hold the permits: see `dthreading.Semaphore`.

        """
        impl = self._dthreading_impl
        if not impl.is_local:
            return impl.release(n)
        if n == 1 and not impl.excess:
            super().release()
            return DONE
        n = as_several(n)
        if isinstance(self, asyncio.BoundedSemaphore) and self._value - impl.excess + n > impl.limit:
            raise ValueError("BoundedSemaphore released too many times")
        impl.add(self, n)
        return DONE

    def locked(self) -> bool:
        """Whether `acquire` would have to wait at this moment."""
        if not self._dthreading_impl.is_local:
            return bool(self._dthreading_impl.locked())
        if not self._waiters:  # a shortcut, since every `acquire` calls this method
            return self._value == 0
        return super().locked()

    def resize(self, value: int) -> PendingResult:
        """Set the number of permits to `value`, as `dthreading.Semaphore.resize` does. The result can be awaited."""
        impl = self._dthreading_impl
        if not impl.is_local:
            return impl.resize(value)
        former, impl.resized_to = impl.limit, as_permits(value)
        if isinstance(self, asyncio.BoundedSemaphore):
            self._bound_value = impl.limit  # what asyncio's `release` checks
        impl.add(self, impl.limit - former)
        return DONE


# On a kept object, `async with` may bypass these methods, but not a subclass's or a mock's: see `KeptWithBlock`.
library_methods.update((Lock.acquire, Lock.release, Semaphore.acquire, Semaphore.release))


class BoundedSemaphore(Semaphore, asyncio.BoundedSemaphore):
    """A `Semaphore` whose `release` raises ValueError, and changes nothing, if it would exceed `value` permits.

    `name`, `private` and `temporary` are as for `Lock`, and `owned` is as for `Semaphore`.
    """

    __module__ = "dthreading.asyncio"
    _dthreading_kind = "BoundedSemaphore"

    def __init__(
        self,
        value: int = ONE,
        *,
        name: str | None = None,
        private: bool = False,
        temporary: bool = False,
        owned: bool = True,
    ) -> None:
        # Defined again so that errors name this class.
        if implement(self, choose_name(self, name, private, temporary, value), _LocalPermits, value, owned=owned):
            asyncio.BoundedSemaphore.__init__(self, plain(value))


class Event(Shareable, asyncio.Event):
    """`asyncio.Event` for all processes that use the group.

    Args:
        name: as for `Lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.

    """

    __module__ = "dthreading.asyncio"
    _dthreading_kind = "Event"

    def __init__(self, *, name: str | None = None, private: bool = False, temporary: bool = False) -> None:
        if implement(self, choose_name(self, name, private, temporary), LocalState):
            super().__init__()

    async def wait(self) -> Literal[True]:
        """Wait until the flag is set."""
        try:
            if self._dthreading_impl.is_local:
                return await asyncio.Event.wait(self)
        except MovedWhileWaiting:
            pass
        await self._dthreading_impl.wait()
        return True

    def is_set(self) -> bool:
        """Whether the flag is set at this moment."""
        if not self._dthreading_impl.is_local:
            return bool(self._dthreading_impl.is_set())
        return super().is_set()

    def set(self) -> PendingResult:
        """Set the flag. Returns at once, and can be awaited."""
        if not self._dthreading_impl.is_local:
            return self._dthreading_impl.set()
        asyncio.Event.set(self)
        return DONE

    def clear(self) -> PendingResult:
        """Clear the flag. Returns at once, and can be awaited."""
        if not self._dthreading_impl.is_local:
            return self._dthreading_impl.clear()
        asyncio.Event.clear(self)
        return DONE


class Barrier(Shareable, asyncio.Barrier):
    """`asyncio.Barrier` for all processes that use the group. The end of a process that waits at it breaks it.

    Args:
        parties: how many must arrive.
        name: as for `Lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.

    """

    __module__ = "dthreading.asyncio"
    _dthreading_kind = "Barrier"

    def __init__(
        self, parties: int, *, name: str | None = None, private: bool = False, temporary: bool = False
    ) -> None:
        is_local = implement(self, choose_name(self, name, private, temporary), LocalState, parties)
        if is_local or parties < 1:  # too few parties get asyncio's own ValueError
            super().__init__(parties)

    async def wait(self) -> int:
        """Wait for all parties. Returns the order of arrival, from 0 to parties - 1."""
        try:
            if self._dthreading_impl.is_local:
                return await asyncio.Barrier.wait(self)
        except MovedWhileWaiting:
            pass
        index: int = await self._dthreading_impl.wait()
        return index

    async def reset(self) -> None:
        """Return the barrier to its initial state. Waiting parties get BrokenBarrierError."""
        if not self._dthreading_impl.is_local:
            await self._dthreading_impl.reset()
        else:
            await super().reset()

    async def abort(self) -> None:
        """Break the barrier. Waiting and later parties get BrokenBarrierError."""
        if not self._dthreading_impl.is_local:
            await self._dthreading_impl.abort()
        else:
            await super().abort()

    @property
    def parties(self) -> int:
        """How many must arrive."""
        return super().parties if self._dthreading_impl.is_local else int(self._dthreading_impl.parties)

    @property
    def n_waiting(self) -> int:
        """How many are waiting now."""
        return super().n_waiting if self._dthreading_impl.is_local else int(self._dthreading_impl.n_waiting)

    @property
    def broken(self) -> bool:
        """Whether it is broken."""
        return super().broken if self._dthreading_impl.is_local else bool(self._dthreading_impl.broken)
