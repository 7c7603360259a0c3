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
            return acquire_with_timeout(self, asyncio.Semaphore.acquire, semaphore_timeout(blocking, timeout))
        return acquire_locally(self, asyncio.Semaphore.acquire)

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


# On a kept semaphore, `async with` may bypass these methods, but not a subclass's or a mock's: see `KeptWithBlock`.
library_methods.update((Semaphore.acquire, Semaphore.release))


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
