# SPDX-License-Identifier: Apache-2.0
"""Dict, List, Set, Value, Array and Namespace for coroutines.

A handle of this module and a handle for threads refer to the same object in the group if they have the same name.

An operator that cannot be awaited, such as `d[key] = value`, `in` or `len`, is replaced by a method here. A write
cannot be undone, so one that is cancelled waits for its outcome. If the write has happened, the method returns, and
the task is cancelled at its next await.

Threads and coroutines share the code of the operations. A method of the implementation returns the steps of an
operation, and `AwaitedProxy.run_async` awaits them. The classes named `_Awaited...` add that to each kind of proxy.
"""


# ruff: noqa: ASYNC109 - `wait_for` has the arguments that it has for threads

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from typing import TYPE_CHECKING, Any, Never, NoReturn, SupportsIndex, overload

from dthreading._client.containers import mappings, operations
from dthreading._client.containers.async_calls import AwaitedProxy
from dthreading._client.containers.base import FIRST, MISSING, Container, iterator_over, slice_to_read
from dthreading._client.containers.mappings import DictBase, DictProxy, KeyedProxy, NamespaceBase
from dthreading._client.containers.sequences import IndexedProxy, ListBase, ListProxy
from dthreading._client.containers.sets import SetBase, SetProxy
from dthreading._client.containers.variables import ArrayBase, ArrayProxy, LockableProxy, ValueBase, ValueProxy, is_text
from dthreading._client.handles.async_handle import share_as
from dthreading._client.handles.durations import Duration
from dthreading._client.handles.handle import place
from dthreading._client.locks.async_public import Lock
from dthreading._client.naming.names import Name


class _AwaitedKeyed(AwaitedProxy, KeyedProxy): ...


class _AwaitedIndexed(AwaitedProxy, IndexedProxy): ...


class _AwaitedWithLock(AwaitedProxy, LockableProxy):
    def new_lock(self, named: Name) -> Lock:
        lock = Lock.__new__(Lock)  # the constructor would choose a name of its own
        share_as(lock, "RLock", named)  # the kind that threads use for the same container
        return lock


class _AwaitedDict(_AwaitedKeyed, DictProxy): ...


class _AwaitedSet(AwaitedProxy, SetProxy): ...


class _AwaitedList(_AwaitedIndexed, ListProxy): ...


class _AwaitedValue(_AwaitedWithLock, ValueProxy): ...


class _AwaitedArray(_AwaitedWithLock, _AwaitedIndexed, ArrayProxy): ...


async def _keys_of(impl: AwaitedProxy, where: slice) -> AsyncIterator[Any]:
    """Reads the keys in `where` at one moment, and yields them.

    `where` comes from `slice_to_read`, which looks at the caller of `__aiter__`. So `__aiter__` must call that itself.
    """
    for key in iterator_over(await impl.run_async(impl.keys(where)), where):
        yield key


async def _values_of(impl: _AwaitedIndexed, where: slice) -> AsyncIterator[Any]:
    """Does for elements what `_keys_of` does for keys. `impl.loop` raises if the loop's body has added elements."""
    for value in iterator_over(impl.loop(await impl.run_async(impl.values(where))), where):
        yield value


class AwaitedContainer(Container):
    """The base of the containers' handles for coroutines."""

    _dthreading_impl: AwaitedProxy

    def __repr__(self) -> str:
        cls = type(self)
        return f"<{cls.__module__}.{cls.__qualname__} {place(self)}>"  # without a round trip


class _Collection(AwaitedContainer):
    """A container with a size. The operators that cannot be awaited raise a TypeError that names their replacement."""

    async def size(self) -> int:
        """Return the number of entries or elements, as `len()` does for a container for threads."""
        return await self._dthreading_impl.run_async(operations.size())

    if not TYPE_CHECKING:  # so that type checkers report these operators too

        def __setitem__(self, key: object, value: object) -> NoReturn:
            self._dthreading_impl.refuse("an assignment", "await x.set(key, value)")

        def __delitem__(self, key: object) -> NoReturn:
            self._dthreading_impl.refuse("`del`", "await x.delete(key)")

        def __contains__(self, key: object) -> NoReturn:
            self._dthreading_impl.refuse("`in`", "await x.contains(key)")

        def __iter__(self) -> NoReturn:
            self._dthreading_impl.refuse("`for`", "async for")

        def __len__(self) -> NoReturn:  # noqa: PLE0303 - it raises
            self._dthreading_impl.refuse("len()", "await x.size()")

        def __bool__(self) -> NoReturn:  # noqa: PLE0304 - it raises
            self._dthreading_impl.refuse("a truth test", "await x.size()")


class _ByKey[K, V](AwaitedContainer):
    """The methods that Dict and Namespace have in common."""

    _dthreading_impl: _AwaitedKeyed

    @overload
    async def get(self, key: K) -> V | None: ...
    @overload
    async def get[T](self, key: K, default: T) -> V | T: ...
    async def get(self, key: K, default: object = None) -> object:
        """Return the value of `key`, or `default` if the key is missing."""
        return await self._dthreading_impl.run_async(self._dthreading_impl.lookup(key, default))

    async def set(self, key: K, value: V) -> None:
        """Set `key` to `value`."""
        impl = self._dthreading_impl
        await impl.run_async(impl.set(impl.encode_key(key), value))

    async def delete(self, key: K) -> None:
        """Remove `key` and its value.

        Raises:
            KeyError: The key is missing.

        """
        await self._dthreading_impl.run_async(self._dthreading_impl.delete(key))

    async def contains(self, key: K) -> bool:
        """Return True if `key` exists."""
        return await self._dthreading_impl.run_async(operations.exists(self._dthreading_impl.encode_key(key)))

    async def update(self, other: Any = (), /, **more: V) -> None:
        """Set several entries in one atomic step.

        Args:
            other: A mapping, or an iterable of `(key, value)` pairs.
            **more: Further entries, as keyword arguments.

        """
        await self._dthreading_impl.run_async(self._dthreading_impl.update(dict(other, **more)))

    async def copy(self) -> dict[K, V]:
        """Return a deep copy of all entries as a plain `dict`, whose changes are not shared."""
        return await self._dthreading_impl.run_async(self._dthreading_impl.copy())

    async def change(self, key: K, function: Callable[[V], V], default: V = MISSING) -> V:
        """Replace the value of `key` with `function(value)` atomically, and return the new value.

        Args:
            key: The key whose value is changed.
            function: A plain function that takes a copy of the current value, and returns the new value. It runs in
                this process, and is called again if another write comes first, so it should have no side effects. If it
                raises an exception, nothing is written.
            default: The value that `function` gets if the key is missing.

        Raises:
            KeyError: The key is missing, and no `default` was passed.

        """
        impl = self._dthreading_impl
        value: V = await impl.run_change(impl.encode_key(key), impl.change_key(key, function, default))
        return value

    async def wait_for(self, key: K, predicate: Callable[[V], object] | None = None, timeout: float | None = None) -> V:
        """Wait until `key` exists and its value satisfies `predicate`, and return that value.

        Args:
            key: The key to wait for.
            predicate: A plain function that takes the value, and returns a true value to end the wait. It runs in this
                process, at the start and after each change of the entry, and may miss a value that is replaced
                immediately. With None, the call waits only until the key exists.
            timeout: The maximum number of seconds to wait, or None to wait without a limit.

        Raises:
            TimeoutError: The timeout has passed.

        """
        impl = self._dthreading_impl
        value: V = await impl.run_async(impl.wait_for(impl.encode_key(key), predicate, timeout))
        return value


class Dict[K, V](DictBase[K, V], _Collection, _ByKey[K, V]):
    """A shared dictionary for coroutines, which works like `dthreading.Dict` with methods that you await.

    `await d[key]` reads a value, and `async for key in d:` loops over the keys. The arguments `content`, `name`,
    `private` and `more` have the same meaning as for `dthreading.Dict`.
    """

    __module__ = "dthreading.asyncio"
    _dthreading_proxy = _AwaitedDict
    _dthreading_impl: _AwaitedDict

    async def set(self, key: K, value: V, ttl: Duration | None = None) -> None:
        """Set `key` to `value`, optionally with a time to live.

        The entry expires after `ttl`, which is a number of seconds or a `timedelta`. If `ttl` is None, the entry does
        not expire, even if it had a time to live before.
        """
        impl = self._dthreading_impl
        await impl.run_async(impl.store(impl.encode_key(key), value, ttl))

    async def add(self, key: K, value: V, ttl: Duration | None = None) -> bool:
        """Set `key` to `value` only if the key is missing, and return True if the entry was added.

        If several callers add the same key at the same time, only one of them gets True. The new entry expires after
        `ttl` seconds, or never if `ttl` is None.
        """
        impl = self._dthreading_impl
        return await impl.run_async(impl.store(impl.encode_key(key), value, ttl, expected=operations.ABSENT))

    async def touch(self, key: K, ttl: Duration | None) -> bool:
        """Give the entry for `key` a new time to live, and return True, or return False if the key is missing.

        The entry expires `ttl` seconds from now, or never if `ttl` is None.
        """
        impl = self._dthreading_impl
        return await impl.run_async(impl.touch(impl.encode_key(key), ttl))

    async def increment(self, key: K, n: Any = 1, ttl: Duration | None = None) -> V:
        """Add the number `n` to the value of `key` atomically, and return the new value.

        A missing key counts as 0, and its new entry expires after `ttl` seconds, or never if `ttl` is None. An existing
        entry keeps its time to live.
        """
        impl = self._dthreading_impl
        total: V = await impl.run_async(impl.increment(impl.encode_key(key), n, ttl))
        return total

    async def __getitem__(self, key: K) -> V:
        impl = self._dthreading_impl
        value: V = await impl.run_async(impl.get(impl.encode_key(key)))
        if value is MISSING:
            value = impl.missing(self, key)
            if asyncio.iscoroutine(value):  # a subclass's `__missing__` may be a coroutine function
                value = await value
        elif mappings.watched_keys:
            # The key exists, so the warning of a transaction that keeps expecting a missing key no longer applies.
            mappings.unwatch_key(impl.target, impl.encode_key(key))
        return value

    def __aiter__(self) -> AsyncIterator[K]:
        return _keys_of(self._dthreading_impl, slice_to_read(FIRST))

    async def keys(self) -> list[K]:
        """Return a list of all keys."""
        return await self._dthreading_impl.run_async(self._dthreading_impl.keys())

    async def values(self) -> list[V]:
        """Return a list of all values."""
        return [value for _, value in await self._dthreading_impl.run_async(self._dthreading_impl.items())]

    async def items(self) -> list[tuple[K, V]]:
        """Return a list of all `(key, value)` pairs."""
        return list(await self._dthreading_impl.run_async(self._dthreading_impl.items()))

    @overload
    async def pop(self, key: K) -> V: ...
    @overload
    async def pop[T](self, key: K, default: T) -> V | T: ...
    async def pop(self, key: K, default: object = MISSING) -> object:
        """Remove `key` and return its value, or return `default` if the key is missing.

        If several callers pop the same key at the same time, only one of them gets the value.

        Raises:
            KeyError: The key is missing, and no `default` was passed.

        """
        return await self._dthreading_impl.run_async(self._dthreading_impl.pop(key, default))

    async def popitem(self) -> tuple[K, V]:
        """Remove and return the `(key, value)` pair that was inserted last.

        Raises:
            KeyError: The dictionary is empty.

        """
        return await self._dthreading_impl.run_async(self._dthreading_impl.popitem())

    async def setdefault(self, key: K, default: Any = None) -> V:
        """Return the value of `key`, after setting it to `default` if the key is missing.

        If several callers do this at the same time, only one of them sets the value, and all get that value.
        """
        value: V = await self._dthreading_impl.run_async(self._dthreading_impl.setdefault(key, default))
        return value

    async def clear(self) -> None:
        """Remove all entries."""
        await self._dthreading_impl.run_async(self._dthreading_impl.clear())


class Namespace(NamespaceBase, _ByKey[str, Any]):
    """A shared namespace for coroutines, which works like `dthreading.Namespace` with methods that you await.

    Read and write attributes with `await namespace.get(key)` and `await namespace.set(key, value)`, where `key` is the
    attribute's name. The arguments `name`, `private` and `attributes` have the same meaning as for
    `dthreading.Namespace`.
    """

    __module__ = "dthreading.asyncio"
    _dthreading_proxy = _AwaitedKeyed
    _dthreading_impl: _AwaitedKeyed

    def __setattr__(self, name: str, value: object) -> None:
        if not name.startswith("_"):
            self._dthreading_impl.refuse("an assignment", f"await x.set({name!r}, value)")
        super().__setattr__(name, value)


class Set[T](SetBase[T], _Collection):
    """A shared set for coroutines, which works like `dthreading.Set` with methods that you await.

    For an operation such as a union or a comparison, use the plain set that `await s.copy()` returns. The arguments
    `content`, `name`, `private`, `temporary` and `serializer` have the same meaning as for `dthreading.Set`.
    """

    __module__ = "dthreading.asyncio"
    _dthreading_proxy = _AwaitedSet
    _dthreading_impl: _AwaitedSet

    def __aiter__(self) -> AsyncIterator[T]:
        return _keys_of(self._dthreading_impl, slice_to_read(FIRST))

    async def contains(self, value: object) -> bool:
        """Return True if the set contains `value`."""
        return await self._dthreading_impl.run_async(operations.exists(self._dthreading_impl.lookup_key(value)))

    async def add(self, value: T) -> bool:
        """Add `value` to the set, and return True if it was not already present.

        If several callers add the same element at the same time, only one of them gets True.
        """
        return await self._dthreading_impl.run_async(self._dthreading_impl.add(value))

    async def discard(self, value: T) -> None:
        """Remove the element `value`, if it is present."""
        await self._dthreading_impl.run_async(operations.delete(self._dthreading_impl.lookup_key(value)))

    async def remove(self, value: T) -> None:
        """Remove the element `value`.

        Raises:
            KeyError: The set does not contain `value`.

        """
        await self._dthreading_impl.run_async(self._dthreading_impl.remove(value))

    async def pop(self) -> T:
        """Remove and return an arbitrary element.

        If several callers pop at the same time, each element goes to only one of them.

        Raises:
            KeyError: The set is empty.

        """
        element: T = await self._dthreading_impl.run_async(self._dthreading_impl.pop())
        return element

    async def clear(self) -> None:
        """Remove all elements."""
        await self._dthreading_impl.run_async(operations.cut())

    async def copy(self) -> set[T]:
        """Return a copy of all elements as a plain `set`, whose changes are not shared."""
        return await self._dthreading_impl.run_async(self._dthreading_impl.copy())

    async def update(self, *others: Iterable[T]) -> None:
        """Add the elements of each iterable in `others` to the set."""
        await self._dthreading_impl.run_async(self._dthreading_impl.update(others))

    async def difference_update(self, *others: Iterable[Any]) -> None:
        """Remove the elements of each iterable in `others` from the set."""
        await self._dthreading_impl.run_async(self._dthreading_impl.subtract(others))

    async def intersection_update(self, *others: Iterable[Any]) -> None:
        """Keep only the elements that are also in every iterable in `others`.

        This method fetches the whole set from the group.
        """
        await self._dthreading_impl.run_async(self._dthreading_impl.intersect(others))

    async def symmetric_difference_update(self, other: Iterable[T]) -> None:
        """Keep only the elements that are in either the set or the iterable `other`, but not in both.

        This method fetches the whole set from the group.
        """
        await self._dthreading_impl.run_async(self._dthreading_impl.toggle(other))


class _ByIndex[T](_Collection):
    """The methods that List and Array have in common."""

    _dthreading_impl: _AwaitedIndexed

    @overload
    async def __getitem__(self, where: SupportsIndex) -> T: ...
    @overload
    async def __getitem__(self, where: slice) -> list[T]: ...
    async def __getitem__(self, where: SupportsIndex | slice) -> object:
        return await self._dthreading_impl.run_async(self._dthreading_impl.at(where))

    def __aiter__(self) -> AsyncIterator[T]:
        return _values_of(self._dthreading_impl, slice_to_read(FIRST))

    async def set(self, where: SupportsIndex | slice, value: T | Iterable[T]) -> None:
        """Replace the element or the slice at `where` with `value`, as `items[where] = value` does for a list."""
        await self._dthreading_impl.run_async(self._dthreading_impl.assign(where, value))

    async def contains(self, value: object) -> bool:
        """Return True if an element equals `value`.

        This method fetches all elements from the group.
        """
        return value in await self._dthreading_impl.run_async(self._dthreading_impl.copy())

    async def index(self, value: object) -> int:
        """Return the index of the first element that equals `value`.

        This method fetches all elements from the group.

        Raises:
            ValueError: No such element was found.

        """
        return (await self._dthreading_impl.run_async(self._dthreading_impl.copy())).index(value)

    async def count(self, value: object) -> int:
        """Return the number of elements that equal `value`.

        This method fetches all elements from the group.
        """
        return (await self._dthreading_impl.run_async(self._dthreading_impl.copy())).count(value)

    async def copy(self) -> list[T]:
        """Return a deep copy of all elements as a plain `list`, whose changes are not shared."""
        return await self._dthreading_impl.run_async(self._dthreading_impl.copy())

    async def change(self, index: SupportsIndex, function: Callable[[T], T]) -> T:
        """Replace the element at `index` with `function(element)` atomically, and return the new element.

        `function` is a plain function that runs in this process. It is called again if another write comes first, so it
        should have no side effects.

        Raises:
            IndexError: `index` is out of range.

        """
        impl = self._dthreading_impl
        value: T = await impl.run_change(index, impl.change_at(index, function))
        return value


class List[T](ListBase[T], _ByIndex[T]):
    """A shared list for coroutines, which works like `dthreading.List` with methods that you await.

    `await items[index]` reads an element or a slice. The arguments `content`, `name`, `private`, `temporary` and
    `serializer` have the same meaning as for `dthreading.List`.
    """

    __module__ = "dthreading.asyncio"
    _dthreading_proxy = _AwaitedList
    _dthreading_impl: _AwaitedList

    async def append(self, value: T) -> None:
        """Add `value` to the end of the list."""
        await self._dthreading_impl.run_async(self._dthreading_impl.extend([value]))

    async def extend(self, values: Iterable[T]) -> None:
        """Add the elements of `values` to the end of the list, in one atomic step.

        No element of another caller can get between them.
        """
        await self._dthreading_impl.run_async(self._dthreading_impl.extend(values))

    async def insert(self, index: SupportsIndex, value: T) -> None:
        """Insert `value` before the element at `index`."""
        await self._dthreading_impl.run_async(self._dthreading_impl.insert(index, value))

    async def delete(self, where: SupportsIndex | slice) -> None:
        """Remove the element or the slice at `where`, as `del items[where]` does for a list."""
        await self._dthreading_impl.run_async(self._dthreading_impl.delete(where))

    async def pop(self, index: SupportsIndex = -1) -> T:
        """Remove and return the element at `index`, which is the last one by default.

        If several callers pop at the same time, each element goes to only one of them.

        Raises:
            IndexError: The list is empty, or `index` is out of range.

        """
        value: T = await self._dthreading_impl.run_async(self._dthreading_impl.pop(index))
        return value

    async def remove(self, value: T) -> None:
        """Remove the first element that equals `value`.

        Raises:
            ValueError: The list has no such element.

        """
        await self._dthreading_impl.run_async(self._dthreading_impl.remove(value))

    async def clear(self) -> None:
        """Remove all elements."""
        await self._dthreading_impl.run_async(self._dthreading_impl.clear())

    async def reverse(self) -> None:
        """Reverse the order of the elements in place.

        This method fetches all elements from the group, and writes them back.
        """
        await self._dthreading_impl.run_async(self._dthreading_impl.rewrite(list.reverse))

    async def sort(self, *, key: Callable[[T], Any] | None = None, reverse: bool = False) -> None:
        """Sort the elements in place.

        `key` and `reverse` have the same meaning as in `list.sort()`. This method fetches all elements from the group,
        and sorts them in this process.
        """
        await self._dthreading_impl.run_async(self._dthreading_impl.sort(key, reverse))

    async def wait_for(self, predicate: Callable[[list[T]], object], timeout: float | None = None) -> list[T]:
        """Wait until the list's content satisfies `predicate`, and return that content as a list.

        Args:
            predicate: A plain function that takes a list of all elements, and returns a true value to end the wait. It
                runs in this process, at the start and after each change, and may miss a state that is replaced
                immediately.
            timeout: The maximum number of seconds to wait, or None to wait without a limit.

        Raises:
            TimeoutError: The timeout has passed.

        """
        return await self._dthreading_impl.run_async(self._dthreading_impl.wait_for_all(predicate, timeout))


class _Synchronized(AwaitedContainer):
    """The base of Value and Array, which have a lock. `async with` holds it."""

    _dthreading_impl: _AwaitedWithLock

    def get_lock(self) -> Lock:
        """Return the lock that was passed as `lock`, or else the lock that the object has created.

        Raises:
            AttributeError: The object was created with `lock=False`.

        """
        lock: Lock = self._dthreading_impl.get_lock()
        return lock

    async def __aenter__(self) -> None:
        await self._dthreading_impl.get_lock().__aenter__()

    async def __aexit__(self, *error: object) -> None:
        await self._dthreading_impl.get_lock().__aexit__(*error)


class Value[T](ValueBase[T], _Synchronized):
    """A shared variable for coroutines, which works like `dthreading.Value` with methods that you await.

    `async with counter:` holds the lock that `counter.get_lock()` returns. The arguments `typecode`, `value`, `lock`,
    `name`, `private`, `temporary` and `serializer` have the same meaning as for `dthreading.Value`.
    """

    __module__ = "dthreading.asyncio"
    _dthreading_proxy = _AwaitedValue
    _dthreading_impl: _AwaitedValue

    @property
    def value(self) -> Coroutine[Any, Any, T]:
        """An awaitable for the current value, which you read with `await counter.value`."""
        return self._dthreading_impl.run_async(self._dthreading_impl.read())

    @value.setter
    def value(self, _: Never) -> None:
        self._dthreading_impl.refuse("an assignment", "await x.set(value)")

    async def get(self) -> T:
        """Return the current value."""
        value: T = await self._dthreading_impl.run_async(self._dthreading_impl.read())
        return value

    async def set(self, value: T) -> None:
        """Replace the current value with `value`."""
        await self._dthreading_impl.run_async(self._dthreading_impl.write(value))

    async def increment(self, n: Any = 1) -> T:
        """Add the number `n` to the value atomically, and return the new value.

        A `Value` that was never set counts as 0.
        """
        total: T = await self._dthreading_impl.run_async(self._dthreading_impl.increment_value(n))
        return total

    async def change(self, function: Callable[[T], T]) -> T:
        """Replace the value with `function(value)` atomically, and return the new value.

        `function` is a plain function that runs in this process. It is called again if another write comes first, so it
        should have no side effects.
        """
        impl = self._dthreading_impl
        value: T = await impl.run_change(None, impl.change_value(function))
        return value

    async def wait_for(self, predicate: Callable[[T], object] | None = None, timeout: float | None = None) -> T:
        """Wait until the value satisfies `predicate`, and return that value.

        Args:
            predicate: A plain function that takes the value, and returns a true value to end the wait. It runs in this
                process, at the start and after each change, and may miss a value that is replaced immediately. With
                None, the call waits only until there is a value.
            timeout: The maximum number of seconds to wait, or None to wait without a limit.

        Raises:
            TimeoutError: The timeout has passed.

        """
        impl = self._dthreading_impl
        value: T = await impl.run_async(impl.wait_for_value(predicate, timeout))
        return value


class Array[T](ArrayBase, _Synchronized, _ByIndex[T]):
    """A shared array for coroutines, which works like `dthreading.Array` with methods that you await.

    `await array[index]` reads an element or a slice, and `await array.value` reads the text of an array of characters.
    The arguments `typecode`, `size_or_content`, `lock`, `name`, `private`, `temporary` and `serializer` have the same
    meaning as for `dthreading.Array`.
    """

    __module__ = "dthreading.asyncio"
    _dthreading_proxy = _AwaitedArray
    _dthreading_impl: _AwaitedArray

    if not TYPE_CHECKING:  # or type checkers would accept any attribute

        def __getattr__(self, name: str) -> object:
            if is_text(self, name):
                return self._dthreading_impl.run_async(self._dthreading_impl.text(name))
            return self.__getattribute__(name)  # raises the usual AttributeError

        def __setattr__(self, name: str, value: object) -> None:
            if is_text(self, name):
                self._dthreading_impl.refuse("an assignment", "await x.set(slice(len(text)), text)")
            super().__setattr__(name, value)
