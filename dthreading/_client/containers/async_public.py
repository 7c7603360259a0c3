# SPDX-License-Identifier: Apache-2.0
"""Dict, List, Set, Value, Array and Namespace for coroutines: the objects that threads reach under the same names.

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
    for key in iterator_over(await impl.run_async(impl.keys(where)), where):
        yield key


async def _values_of(impl: _AwaitedIndexed, where: slice) -> AsyncIterator[Any]:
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
        """The number of entries."""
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
        """Remove `key`. Raises KeyError if it is missing."""
        await self._dthreading_impl.run_async(self._dthreading_impl.delete(key))

    async def contains(self, key: K) -> bool:
        """Whether `key` exists."""
        return await self._dthreading_impl.run_async(operations.exists(self._dthreading_impl.encode_key(key)))

    async def update(self, other: Any = (), /, **more: V) -> None:
        """Set the keys of the mapping or pairs `other`, and the keywords `more`, in one atomic step."""
        await self._dthreading_impl.run_async(self._dthreading_impl.update(dict(other, **more)))

    async def copy(self) -> dict[K, V]:
        """A plain, deep copy."""
        return await self._dthreading_impl.run_async(self._dthreading_impl.copy())

    async def change(self, key: K, function: Callable[[V], V], default: V = MISSING) -> V:
        """Set `key` to `function(value)` atomically, as `dthreading.Dict.change` does, and return the new value.

        `function` is a plain function, not a coroutine function. It gets `default` if the key is missing.
        """
        impl = self._dthreading_impl
        value: V = await impl.run_change(impl.encode_key(key), impl.change_key(key, function, default))
        return value

    async def wait_for(self, key: K, predicate: Callable[[V], object] | None = None, timeout: float | None = None) -> V:
        """Wait until `key` exists and its value satisfies `predicate`, a plain function, and return that value.

        See `dthreading.Dict.wait_for`. Raises TimeoutError after `timeout` seconds.
        """
        impl = self._dthreading_impl
        value: V = await impl.run_async(impl.wait_for(impl.encode_key(key), predicate, timeout))
        return value


class Dict[K, V](DictBase[K, V], _Collection, _ByKey[K, V]):
    """`dthreading.Dict` for coroutines. `await d[key]` reads a value, and `async for` gives the keys.

    `content`, `name`, `private` and `more` are as for `dthreading.Dict`.
    """

    __module__ = "dthreading.asyncio"
    _dthreading_proxy = _AwaitedDict
    _dthreading_impl: _AwaitedDict

    async def set(self, key: K, value: V, ttl: Duration | None = None) -> None:
        """Set `key` to `value`. The entry expires after `ttl` seconds; with None it stays."""
        impl = self._dthreading_impl
        await impl.run_async(impl.store(impl.encode_key(key), value, ttl))

    async def add(self, key: K, value: V, ttl: Duration | None = None) -> bool:
        """Set `key` to `value` for `ttl` seconds if it is missing, and return whether it was."""
        impl = self._dthreading_impl
        return await impl.run_async(impl.store(impl.encode_key(key), value, ttl, expected=operations.ABSENT))

    async def touch(self, key: K, ttl: Duration | None) -> bool:
        """Let `key` expire `ttl` seconds from now, or never if that is None. Return whether it exists."""
        impl = self._dthreading_impl
        return await impl.run_async(impl.touch(impl.encode_key(key), ttl))

    async def increment(self, key: K, n: Any = 1, ttl: Duration | None = None) -> V:
        """Add the number `n` to the value of `key`, and return the sum. A new key expires after `ttl` seconds."""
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
            mappings.unwatch_key(impl.target, impl.encode_key(key))
        return value

    def __aiter__(self) -> AsyncIterator[K]:
        return _keys_of(self._dthreading_impl, slice_to_read(FIRST))

    async def keys(self) -> list[K]:
        """A list of all keys."""
        return await self._dthreading_impl.run_async(self._dthreading_impl.keys())

    async def values(self) -> list[V]:
        """A list of all values."""
        return [value for _, value in await self._dthreading_impl.run_async(self._dthreading_impl.items())]

    async def items(self) -> list[tuple[K, V]]:
        """A list of all (key, value) pairs."""
        return list(await self._dthreading_impl.run_async(self._dthreading_impl.items()))

    @overload
    async def pop(self, key: K) -> V: ...
    @overload
    async def pop[T](self, key: K, default: T) -> V | T: ...
    async def pop(self, key: K, default: object = MISSING) -> object:
        """Remove `key` and return its value, or else `default`. Raises KeyError if there is neither."""
        return await self._dthreading_impl.run_async(self._dthreading_impl.pop(key, default))

    async def popitem(self) -> tuple[K, V]:
        """Remove and return the pair that was inserted last. Raises KeyError if there is none."""
        return await self._dthreading_impl.run_async(self._dthreading_impl.popitem())

    async def setdefault(self, key: K, default: Any = None) -> V:
        """Return the value of `key`, after setting it to `default` if it is missing."""
        value: V = await self._dthreading_impl.run_async(self._dthreading_impl.setdefault(key, default))
        return value

    async def clear(self) -> None:
        """Remove all entries."""
        await self._dthreading_impl.run_async(self._dthreading_impl.clear())


class Namespace(NamespaceBase, _ByKey[str, Any]):
    """`dthreading.Namespace` for coroutines. The `key` that its methods take is the name of an attribute.

    `name`, `private` and `attributes` are as for `dthreading.Namespace`.
    """

    __module__ = "dthreading.asyncio"
    _dthreading_proxy = _AwaitedKeyed
    _dthreading_impl: _AwaitedKeyed

    def __setattr__(self, name: str, value: object) -> None:
        if not name.startswith("_"):
            self._dthreading_impl.refuse("an assignment", f"await x.set({name!r}, value)")
        super().__setattr__(name, value)


class Set[T](SetBase[T], _Collection):
    """`dthreading.Set` for coroutines. For a union, a comparison and the like, use a `copy`.

    `content`, `name`, `private`, `temporary` and `serializer` are as for `dthreading.Set`.
    """

    __module__ = "dthreading.asyncio"
    _dthreading_proxy = _AwaitedSet
    _dthreading_impl: _AwaitedSet

    def __aiter__(self) -> AsyncIterator[T]:
        return _keys_of(self._dthreading_impl, slice_to_read(FIRST))

    async def contains(self, value: object) -> bool:
        """Whether `value` is an element."""
        return await self._dthreading_impl.run_async(operations.exists(self._dthreading_impl.lookup_key(value)))

    async def add(self, value: T) -> bool:
        """Add the element `value`, and return whether it was new."""
        return await self._dthreading_impl.run_async(self._dthreading_impl.add(value))

    async def discard(self, value: T) -> None:
        """Remove the element `value`, if it is present."""
        await self._dthreading_impl.run_async(operations.delete(self._dthreading_impl.lookup_key(value)))

    async def remove(self, value: T) -> None:
        """Remove the element `value`. Raises KeyError if it is missing."""
        await self._dthreading_impl.run_async(self._dthreading_impl.remove(value))

    async def pop(self) -> T:
        """Remove and return an element. Raises KeyError if there is none."""
        element: T = await self._dthreading_impl.run_async(self._dthreading_impl.pop())
        return element

    async def clear(self) -> None:
        """Remove all elements."""
        await self._dthreading_impl.run_async(operations.cut())

    async def copy(self) -> set[T]:
        """A plain copy."""
        return await self._dthreading_impl.run_async(self._dthreading_impl.copy())

    async def update(self, *others: Iterable[T]) -> None:
        """Add the elements of all `others`."""
        await self._dthreading_impl.run_async(self._dthreading_impl.update(others))

    async def difference_update(self, *others: Iterable[Any]) -> None:
        """Remove the elements of all `others`."""
        await self._dthreading_impl.run_async(self._dthreading_impl.subtract(others))

    async def intersection_update(self, *others: Iterable[Any]) -> None:
        """Keep only the elements that are in all `others`."""
        await self._dthreading_impl.run_async(self._dthreading_impl.intersect(others))

    async def symmetric_difference_update(self, other: Iterable[T]) -> None:
        """Remove the elements of `other` that are present, and add the rest."""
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
        """Assign `value` to `where`, which is an index or a slice."""
        await self._dthreading_impl.run_async(self._dthreading_impl.assign(where, value))

    async def contains(self, value: object) -> bool:
        """Whether an element equals `value`."""
        return value in await self._dthreading_impl.run_async(self._dthreading_impl.copy())

    async def index(self, value: object) -> int:
        """The index of the first element that equals `value`. Raises ValueError if there is none."""
        return (await self._dthreading_impl.run_async(self._dthreading_impl.copy())).index(value)

    async def count(self, value: object) -> int:
        """The number of elements that equal `value`."""
        return (await self._dthreading_impl.run_async(self._dthreading_impl.copy())).count(value)

    async def copy(self) -> list[T]:
        """A plain, deep copy."""
        return await self._dthreading_impl.run_async(self._dthreading_impl.copy())

    async def change(self, index: SupportsIndex, function: Callable[[T], T]) -> T:
        """Set the element at `index` to `function(element)` atomically, and return the new element.

        `function` is a plain function, not a coroutine function. See `dthreading.Dict.change`.
        """
        impl = self._dthreading_impl
        value: T = await impl.run_change(index, impl.change_at(index, function))
        return value


class List[T](ListBase[T], _ByIndex[T]):
    """`dthreading.List` for coroutines. `await x[index]` reads an element or a slice.

    `content`, `name`, `private`, `temporary` and `serializer` are as for `dthreading.List`.
    """

    __module__ = "dthreading.asyncio"
    _dthreading_proxy = _AwaitedList
    _dthreading_impl: _AwaitedList

    async def append(self, value: T) -> None:
        """Add `value` at the end."""
        await self._dthreading_impl.run_async(self._dthreading_impl.extend([value]))

    async def extend(self, values: Iterable[T]) -> None:
        """Add the elements of `values` at the end. No other element gets between them."""
        await self._dthreading_impl.run_async(self._dthreading_impl.extend(values))

    async def insert(self, index: SupportsIndex, value: T) -> None:
        """Insert `value` before the element at `index`."""
        await self._dthreading_impl.run_async(self._dthreading_impl.insert(index, value))

    async def delete(self, where: SupportsIndex | slice) -> None:
        """Remove the element or elements at `where`, which is an index or a slice."""
        await self._dthreading_impl.run_async(self._dthreading_impl.delete(where))

    async def pop(self, index: SupportsIndex = -1) -> T:
        """Remove and return the element at `index`, by default the last. Raises IndexError if there is none."""
        value: T = await self._dthreading_impl.run_async(self._dthreading_impl.pop(index))
        return value

    async def remove(self, value: T) -> None:
        """Remove the first element that equals `value`. Raises ValueError if there is none."""
        await self._dthreading_impl.run_async(self._dthreading_impl.remove(value))

    async def clear(self) -> None:
        """Remove all elements."""
        await self._dthreading_impl.run_async(self._dthreading_impl.clear())

    async def reverse(self) -> None:
        """Reverse the order."""
        await self._dthreading_impl.run_async(self._dthreading_impl.rewrite(list.reverse))

    async def sort(self, *, key: Callable[[T], Any] | None = None, reverse: bool = False) -> None:
        """Sort the elements. `key` and `reverse` are as for `list.sort`."""
        await self._dthreading_impl.run_async(self._dthreading_impl.sort(key, reverse))

    async def wait_for(self, predicate: Callable[[list[T]], object], timeout: float | None = None) -> list[T]:
        """Wait until the list of all elements satisfies `predicate`, a plain function, and return that list.

        See `dthreading.List.wait_for`. Raises TimeoutError after `timeout` seconds.
        """
        return await self._dthreading_impl.run_async(self._dthreading_impl.wait_for_all(predicate, timeout))


class _Synchronized(AwaitedContainer):
    """The base of Value and Array, which have a lock. `async with` holds it."""

    _dthreading_impl: _AwaitedWithLock

    def get_lock(self) -> Lock:
        """The lock that it was made with, or else its own. Raises AttributeError after `lock=False`."""
        lock: Lock = self._dthreading_impl.get_lock()
        return lock

    async def __aenter__(self) -> None:
        await self._dthreading_impl.get_lock().__aenter__()

    async def __aexit__(self, *error: object) -> None:
        await self._dthreading_impl.get_lock().__aexit__(*error)


class Value[T](ValueBase[T], _Synchronized):
    """`dthreading.Value` for coroutines. `async with` holds its lock.

    `typecode`, `value`, `lock`, `name`, `private`, `temporary` and `serializer` are as for `dthreading.Value`.
    """

    __module__ = "dthreading.asyncio"
    _dthreading_proxy = _AwaitedValue
    _dthreading_impl: _AwaitedValue

    @property
    def value(self) -> Coroutine[Any, Any, T]:
        """The current value, to be awaited."""
        return self._dthreading_impl.run_async(self._dthreading_impl.read())

    @value.setter
    def value(self, _: Never) -> None:
        self._dthreading_impl.refuse("an assignment", "await x.set(value)")

    async def get(self) -> T:
        """The current value."""
        value: T = await self._dthreading_impl.run_async(self._dthreading_impl.read())
        return value

    async def set(self, value: T) -> None:
        """Replace the current value with `value`."""
        await self._dthreading_impl.run_async(self._dthreading_impl.write(value))

    async def increment(self, n: Any = 1) -> T:
        """Add the number `n` atomically, and return the sum."""
        total: T = await self._dthreading_impl.run_async(self._dthreading_impl.increment_value(n))
        return total

    async def change(self, function: Callable[[T], T]) -> T:
        """Set it to `function(value)` atomically, and return the new value.

        `function` is a plain function, not a coroutine function. See `dthreading.Dict.change`.
        """
        impl = self._dthreading_impl
        value: T = await impl.run_change(None, impl.change_value(function))
        return value

    async def wait_for(self, predicate: Callable[[T], object] | None = None, timeout: float | None = None) -> T:
        """Wait until it has a value that satisfies `predicate`, a plain function, and return that value.

        See `dthreading.Value.wait_for`. Raises TimeoutError after `timeout` seconds.
        """
        impl = self._dthreading_impl
        value: T = await impl.run_async(impl.wait_for_value(predicate, timeout))
        return value


class Array[T](ArrayBase, _Synchronized, _ByIndex[T]):
    """`dthreading.Array` for coroutines. `await x[index]` reads an element or a slice, and `await x.value` its text.

    `typecode`, `size_or_content`, `lock`, `name`, `private`, `temporary` and `serializer` are as for
    `dthreading.Array`.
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
