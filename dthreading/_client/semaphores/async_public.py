# SPDX-License-Identifier: Apache-2.0
"""The public Semaphore and BoundedSemaphore of `dthreading.asyncio`.

A private semaphore is asyncio's own until it moves to the group, and a shared one passes each call to `async_shared`.
`acquire` follows the same rules as that of a lock, which `locks.async_public` explains.
"""

# ruff: noqa: SLF001, ASYNC109 - asyncio's state is private; `acquire` takes a `timeout`, as for threads

import asyncio
from inspect import markcoroutinefunction
from typing import Any, Literal, overload

from dthreading._client.handles.arguments import ONE, as_permits, as_several, plain, warn_if_count
from dthreading._client.handles.async_handle import Shareable, implement, make_shared
from dthreading._client.handles.async_private import LocalState
from dthreading._client.handles.async_results import DONE, PendingResult
from dthreading._client.handles.handle import choose_name
from dthreading._client.locks.async_methods import (
    Acquirable,
    AsyncWithin,
    library_methods,
    semaphore_timeout,
)
from dthreading._client.locks.async_public import acquire_locally, acquire_with_timeout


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

    def after_cancelled_acquire(self, handle: Any) -> None:
        """If the waiter had been woken, asyncio has put its permit back. That permit may have to reduce the excess."""
        if self.excess:
            self.add(handle, 0)


class Semaphore(Shareable, Acquirable, asyncio.Semaphore):
    """A semaphore that works like `asyncio.Semaphore`, and can be shared by processes on many machines.

    If a process dies, the permits that it holds return to the semaphore, unless that is a signalling semaphore.
    `dthreading.Semaphore` explains both kinds.

    Args:
        value: The initial number of permits, which is 1 by default.
        name: The name under which processes share the object. See `dthreading.Lock` for objects without a name.
        private: If true, other processes get the object only if it is passed to them. See `dthreading.Lock`.
        temporary: If true, a named object lasts only for one run of its programs. See `dthreading.Lock`.
        owned: If false, the semaphore is a signalling semaphore, whose permits belong to no process. Pass False if one
            process acquires and another releases.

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
        """Acquire `n` permits, and return True, or return False if they do not become free in time.

        The call takes either all `n` permits or none. The errors are those of `dthreading.Semaphore.acquire()`.

        Args:
            blocking: If false, the call returns False instead of waiting for permits.
            timeout: The maximum number of seconds to wait for permits, or None to wait without a limit. With a negative
                timeout, the call does not wait.
            n: The number of permits. Asking for more than one moves a private semaphore to the group.

        """
        if n != 1 or not self._dthreading_impl.is_local:
            n = 1 if n == 1 else as_several(n)
            # asyncio's semaphore cannot wait for several permits together, so a private one moves to the group.
            return make_shared(self).acquire(blocking, timeout, n=n)
        if blocking is not True or timeout is not None:
            warn_if_count(blocking)
            return acquire_with_timeout(self, asyncio.Semaphore.acquire, semaphore_timeout(blocking, timeout))
        return acquire_locally(self, asyncio.Semaphore.acquire)

    def within(self, seconds: float | None = None, *, n: int = 1) -> AsyncWithin:
        """Return an asynchronous context manager that acquires `n` permits within `seconds`, or raises `Busy`.

        The permits are released when the block ends. If `seconds` is None, the wait has no limit, so
        `async with semaphore.within(n=3):` simply holds three permits. The result also works as a decorator.
        """
        return AsyncWithin(self, seconds, 1 if n == 1 else as_several(n))

    def release(self, n: int = 1) -> PendingResult:
        """Release `n` permits, which go to the waiters in the order in which they arrived.

        This method normally does not wait for the group. Await its result if you need to know that the call has taken
        effect.

        Raises:
            ValueError: The semaphore is a limit with a `name`, and this process holds fewer than `n` of its permits.
                See `dthreading.Semaphore`.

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
        """Return True if no permit is free.

        A shared semaphore can return False although `acquire()` would have to wait. For example, it does so if one
        permit is free while an earlier call is waiting for five. A private semaphore that has never left its process
        behaves like asyncio's own, and also returns True while tasks are waiting.

        On a shared object, this blocks the event loop for one round trip to the group.
        """
        if not self._dthreading_impl.is_local:
            return bool(self._dthreading_impl.locked())
        if not self._waiters:  # a shortcut, since every `acquire` calls this method
            return self._value == 0
        return super().locked()

    def resize(self, value: int) -> PendingResult:
        """Change the semaphore's total number of permits to `value`, for all processes.

        See `dthreading.Semaphore.resize()` for the rules. This method does not wait for the group. Await its result if
        you need to know that the call has taken effect.
        """
        impl = self._dthreading_impl
        if not impl.is_local:
            return impl.resize(value)
        former, impl.resized_to = impl.limit, as_permits(value)
        if isinstance(self, asyncio.BoundedSemaphore):
            self._bound_value = impl.limit  # what asyncio's `release` checks
        impl.add(self, impl.limit - former)
        return DONE


# On a kept semaphore, `async with` may bypass these methods, but not a subclass's or a mock's: see `KeptWithBlock`.
library_methods.update((Semaphore.acquire, Semaphore.release))


class BoundedSemaphore(Semaphore, asyncio.BoundedSemaphore):
    """A `Semaphore` that raises `ValueError` if it is released more often than it was acquired.

    A call of `release()` that would make more than `value` permits free changes nothing. The arguments `value`, `name`,
    `private`, `temporary` and `owned` have the same meaning as for `Semaphore`.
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
