# SPDX-License-Identifier: Apache-2.0
"""The public classes of `dthreading.asyncio`. They are named and shared by the same rules as for threads.

A private object is asyncio's own, bound to its loop, until it is pickled. The methods here add two things to asyncio's:
a task that waits during a move continues in the group, and `release`, `set` and the like return an awaitable, as they
do when shared. The client is imported with the first shared object, whose methods are in `async_proxies`.
"""

# ruff: noqa: SLF001, PLC0415 - proxies know each other; the client is imported lazily

from __future__ import annotations

import asyncio
import contextlib
import sys
import weakref
from typing import TYPE_CHECKING, Any, ClassVar, Final, Literal, TypeVar

from dthreading._client.naming import names
from dthreading._system.modules.lazy_import import loading
from dthreading.wire.messages import Lifetime

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Generator, Iterable

    from dthreading.asyncio.async_proxies import Side
    from dthreading.wire.values import Serializer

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

T = TypeVar("T")


class Moved(Exception):
    """Raised in the tasks that wait for a private object when it moves to the group."""


class _Done:
    """An awaitable that is already complete."""

    def __await__(self) -> Generator[Any, None, None]:
        yield from ()


_DONE: Final = _Done()


def _share(instance: _Shareable, named: names.Name | None = None) -> None:
    with loading():
        from dthreading.asyncio import migration
    migration.share(instance, named)


class _Shareable:
    """The base of all classes here."""

    _proxy_kind: ClassVar[str]
    """The kind's name on the wire."""
    _proxy_moved_error: ClassVar = Moved

    # When shared:
    _proxy: Any
    _proxy_public: ClassVar[Any] = None
    """The class that the user instantiated."""
    _proxy_methods: ClassVar[Any] = None
    """The class in `async_proxies` that has its methods."""

    # While private:
    _proxy_conditions: Iterable[Condition] = ()
    """The conditions over this lock."""

    if TYPE_CHECKING:

        @property
        def name(self) -> str:
            """The name under which the group knows it. A private one has none."""
            ...

    def _proxy_choose_name(self, name: str | None) -> names.Name | None:
        """The name of the object whose constructor calls this. None: it is private."""
        if self._proxy_public is not None:  # as in `type(lock)()`
            self.__class__ = self._proxy_public
        if name is not None:
            return names.name_given(self, name, 1)
        if "_proxy_kind" in vars(type(self)) and names.private_site(2, self._proxy_kind) is not None:
            return None
        named = names.name_for(self, type(self).__name__)
        return None if named.lifetime is Lifetime.PRIVATE else named

    def _proxy_init(self, named: names.Name | None, *arguments: Any, **options: Any) -> bool:
        """Shares the object if it has a name. Returns whether it is private, and so needs asyncio's constructor."""
        if named is None:
            self._proxy_arguments = arguments, options
            self._proxy_loop = asyncio._get_running_loop()
            return True
        self._proxy_share_as(self._proxy_kind, named, *arguments, **options)
        return False

    def _proxy_share_as(self, kind: str, named: names.Name, *arguments: Any, **options: Any) -> None:
        with loading():
            from dthreading.asyncio import async_proxies
        async_proxies.become(self, async_proxies.proxy_for(kind, named, *arguments, **options))

    def __reduce_ex__(self, protocol: Any) -> Any:
        _share(self)
        return self._proxy_methods.__reduce_ex__(self, protocol)


class Lock(_Shareable, asyncio.Lock):
    """`asyncio.Lock` for all processes that use the group.

    Args:
        name: the same name is the same lock everywhere, for coroutines and threads. Without it, a lock made at module
            level or in a class body is named after its place, and any other is private (and shared by pickling it).

    """

    __module__ = "dthreading.asyncio"
    _proxy_kind = "Lock"

    def __init__(self, *, name: str | None = None) -> None:
        if self._proxy_init(self._proxy_choose_name(name)):
            super().__init__()

    async def acquire(self) -> Literal[True]:
        """Wait until the lock is acquired."""
        try:
            await asyncio.Lock.acquire(self)
            if self._proxy_methods is None:
                return True
        except Moved:
            pass
        await self._proxy_methods.acquire(self)
        return True

    def release(self) -> Awaitable[None]:  # type: ignore[override]
        """Release the lock; any task of this process may. Returns at once, and can be awaited."""
        asyncio.Lock.release(self)
        return _DONE

    @property
    def fence(self) -> int | None:
        """The fencing token of this task's hold, else of this process's, as `dthreading.Lock.fence`."""
        _share(self)
        fence: int | None = self._proxy_methods.fence.fget(self)
        return fence


class ReadWriteLock(_Shareable):
    """`dthreading.ReadWriteLock` for tasks: `async with lock.reader:`, `async with lock.writer:`.

    asyncio has no such class, so even a private one lives in the group from the start.

    Args:
        name: as for `Lock`.

    """

    __module__ = "dthreading.asyncio"
    _proxy_kind = "ReadWriteLock"

    if TYPE_CHECKING:

        @property
        def reader(self) -> Side:
            """The side that many may hold at once."""
            ...

        @property
        def writer(self) -> Side:
            """The side that keeps everybody else out."""
            ...

    def __init__(self, *, name: str | None = None) -> None:
        self._proxy_share_as(self._proxy_kind, self._proxy_choose_name(name) or names.private_name(self._proxy_kind))


class Condition(_Shareable, asyncio.Condition):
    """`asyncio.Condition` for all processes that use the group.

    Args:
        lock: a Lock of this module; several conditions may share one. Without it, one of its own.
        name: as for `Lock`. A lock that has no name of its own becomes `<name>.lock`.

    """

    __module__ = "dthreading.asyncio"
    _proxy_kind = "Condition"

    def __init__(self, lock: asyncio.Lock | None = None, *, name: str | None = None) -> None:
        named = self._proxy_choose_name(name)
        if lock is None:
            lock = Lock.__new__(Lock)
            if named is not None:
                lock._proxy_share_as("RLock", named.of_lock())  # as for threads, which may share it
            elif lock._proxy_init(None):
                asyncio.Lock.__init__(lock)
        if not isinstance(lock, Lock):
            if named is not None:
                raise TypeError(
                    f"a shared Condition needs a Lock of dthreading.asyncio, not {lock!r}: its waiters stand on the"
                    " servers, which know nothing of a lock of one process"
                )
            super().__init__(lock)
        elif named is None and lock._proxy_public is None:
            super().__init__(lock)
            conditions = vars(lock).setdefault("_proxy_conditions", weakref.WeakSet())
            conditions.add(self)
        else:
            if named is not None and lock._proxy_public is None:
                _share(lock, named.of_lock())
            self._lock = lock
            self._proxy_share_as("Condition", named or names.private_name("Condition"), lock._proxy)

    if TYPE_CHECKING:

        def release(self) -> Awaitable[None]:  # type: ignore[override]
            """Release the underlying lock."""
            ...

    @property
    def fence(self) -> int | None:
        """The fence of the underlying lock."""
        return self._lock.fence

    async def wait(self) -> Literal[True]:
        """Release the lock, wait to be notified, and reacquire the lock, even if cancelled."""
        with contextlib.suppress(Moved):  # a spurious wake-up, since it may have missed a notification
            await asyncio.Condition.wait(self)
        return True

    def notify(self, n: int = 1) -> Awaitable[None]:  # type: ignore[override]
        """Wake up to `n` waiters. Returns at once, and can be awaited."""
        asyncio.Condition.notify(self, n)
        return _DONE

    def notify_all(self) -> Awaitable[None]:  # type: ignore[override]
        """Wake all waiters. Returns at once, and can be awaited."""
        asyncio.Condition.notify_all(self)
        return _DONE


class Semaphore(_Shareable, asyncio.Semaphore):
    """`asyncio.Semaphore` for all processes that use the group. Permits of a process that has died return.

    Args:
        value: how many permits there are at first.
        name: as for `Lock`.

    """

    __module__ = "dthreading.asyncio"
    _proxy_kind = "Semaphore"

    def __init__(self, value: int = 1, *, name: str | None = None) -> None:
        if self._proxy_init(self._proxy_choose_name(name), value):
            super().__init__(value)

    async def acquire(self) -> Literal[True]:
        """Wait for a permit."""
        try:
            await asyncio.Semaphore.acquire(self)
            if self._proxy_methods is None:
                return True
        except Moved:
            pass
        await self._proxy_methods.acquire(self)
        return True

    def release(self) -> Awaitable[None]:  # type: ignore[override]
        """Release a permit. Returns at once, and can be awaited."""
        super().release()
        return _DONE


class BoundedSemaphore(Semaphore, asyncio.BoundedSemaphore):
    """`asyncio.BoundedSemaphore`: a release too many is a ValueError, and changes nothing."""

    __module__ = "dthreading.asyncio"
    _proxy_kind = "BoundedSemaphore"

    def __init__(self, value: int = 1, *, name: str | None = None) -> None:  # so that errors name this class
        if self._proxy_init(self._proxy_choose_name(name), value):
            asyncio.BoundedSemaphore.__init__(self, value)


class Event(_Shareable, asyncio.Event):
    """`asyncio.Event` for all processes that use the group.

    Args:
        name: as for `Lock`.

    """

    __module__ = "dthreading.asyncio"
    _proxy_kind = "Event"

    def __init__(self, *, name: str | None = None) -> None:
        if self._proxy_init(self._proxy_choose_name(name)):
            super().__init__()

    async def wait(self) -> Literal[True]:
        """Wait until the flag is set."""
        try:
            return await asyncio.Event.wait(self)
        except Moved:
            pass
        await self._proxy_methods.wait(self)
        return True

    def set(self) -> Awaitable[None]:  # type: ignore[override]
        """Set the flag. Returns at once, and can be awaited."""
        asyncio.Event.set(self)
        return _DONE

    def clear(self) -> Awaitable[None]:  # type: ignore[override]
        """Clear the flag. Returns at once, and can be awaited."""
        asyncio.Event.clear(self)
        return _DONE


class Barrier(_Shareable, asyncio.Barrier):
    """`asyncio.Barrier` for all processes that use the group. The end of a process that waits at it breaks it.

    Args:
        parties: how many must arrive.
        name: as for `Lock`.

    """

    __module__ = "dthreading.asyncio"
    _proxy_kind = "Barrier"

    def __init__(self, parties: int, *, name: str | None = None) -> None:
        if self._proxy_init(self._proxy_choose_name(name), parties) or parties < 1:  # asyncio raises the ValueError
            super().__init__(parties)

    async def wait(self) -> int:
        """Wait for all parties. Returns the order of arrival, from 0 to parties - 1."""
        try:
            return await asyncio.Barrier.wait(self)
        except Moved:
            pass
        index: int = await self._proxy_methods.wait(self)
        return index


class Queue(_Shareable, asyncio.Queue[T]):
    """`asyncio.Queue` for all processes that use the group.

    Args:
        maxsize: at most so many items; 0 for no limit.
        name: as for `Lock`.
        redeliver: as for `dthreading.queue.Queue`.
        serializer: as for `dthreading.queue.Queue`.

    """

    __module__ = "dthreading.asyncio"
    _proxy_kind = "Queue"

    def __init__(
        self,
        maxsize: int = 0,
        *,
        name: str | None = None,
        redeliver: bool | None = None,
        serializer: Serializer | None = None,
    ) -> None:
        if self._proxy_init(self._proxy_choose_name(name), maxsize, redeliver=redeliver, serializer=serializer):
            super().__init__(maxsize)

    async def put(self, item: T) -> None:
        """Put an item in; wait while the queue is full."""
        try:
            await asyncio.Queue.put(self, item)
            return
        except (Moved, asyncio.QueueFull):
            if self._proxy_methods is None:
                raise
        await self._proxy_methods.put(self, item)

    async def get(self) -> T:
        """Grant the next item out; wait while there is none."""
        try:
            return await asyncio.Queue.get(self)
        except (Moved, asyncio.QueueEmpty):
            if self._proxy_methods is None:
                raise
        item: T = await self._proxy_methods.get(self)
        return item

    async def join(self) -> None:
        """Wait until `task_done` was called for every item that was put."""
        try:
            await asyncio.Queue.join(self)
            return
        except Moved:
            pass
        await self._proxy_methods.join(self)

    def task_done(self) -> Awaitable[None]:  # type: ignore[override]
        """Mark one fetched item as processed. Returns at once, and can be awaited."""
        asyncio.Queue.task_done(self)
        return _DONE

    if sys.version_info >= (3, 13):

        def shutdown(self, immediate: bool = False) -> Awaitable[None]:  # type: ignore[override]
            """Refuse further puts, and gets once the queue is empty. Returns at once, and can be awaited."""
            asyncio.Queue.shutdown(self, immediate)
            return _DONE


class LifoQueue(Queue[T], asyncio.LifoQueue[T]):
    """Last in, first out."""

    __module__ = "dthreading.asyncio"
    _proxy_kind = "LifoQueue"


class PriorityQueue(Queue[T], asyncio.PriorityQueue[Any]):
    """The smallest first. `key`, and how a shared one compares, are as for `dthreading.queue.PriorityQueue`."""

    __module__ = "dthreading.asyncio"
    _proxy_kind = "PriorityQueue"

    def __init__(
        self,
        maxsize: int = 0,
        *,
        name: str | None = None,
        redeliver: bool | None = None,
        serializer: Serializer | None = None,
        key: Callable[[T], Any] | None = None,
    ) -> None:
        named = self._proxy_choose_name(name)
        if named is None and key is not None:  # asyncio's has no `key`
            named = names.private_name("PriorityQueue")
        if self._proxy_init(named, maxsize, redeliver=redeliver, serializer=serializer, key=key):
            asyncio.Queue.__init__(self, maxsize)
