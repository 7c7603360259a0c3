# SPDX-License-Identifier: Apache-2.0
"""List: a shared sequence of values."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Iterator, MutableSequence
from typing import TYPE_CHECKING, Any, ClassVar, Generic, Self, SupportsIndex, TypeVar, overload

from dthreading._client.containers import nested, steps
from dthreading._client.containers.base import MISSING, Container, holds
from dthreading._client.containers.steps import WHOLE, Row, Steps
from dthreading._client.primitives.arguments import named_by_keyword
from dthreading.wire.limits import ENTRIES_MAX
from dthreading.wire.values import decode_item

__all__ = ["Indexed", "List", "ListBase", "SharedSequence"]

T = TypeVar("T")


def _index(index: Any) -> int:
    """An index or the bound of a slice as an int that is small enough to be sent."""
    return max(-ENTRIES_MAX - 1, min(int(operator.index(index)), ENTRIES_MAX))


def _contiguous(where: slice) -> slice | None:
    """The same slice with plain bounds; None if it has a step."""
    if where.step is not None and operator.index(where.step) != 1:
        return None
    return slice(*(None if bound is None else _index(bound) for bound in (where.start, where.stop)))


class Indexed(Container):
    """The operations by index, for threads and coroutines."""

    def _proxy_encode(self, values: Iterable[Any]) -> list[bytes]:
        return [nested.encode(value) for value in values]

    def _proxy_values(self, where: slice = WHOLE) -> Steps[Iterator[Any]]:
        contiguous = _contiguous(where)
        rows = (yield from steps.snapshot(contiguous or WHOLE)).rows
        return (nested.load(self, row) for row in (rows if contiguous else rows[where]))

    def _proxy_copy(self) -> Steps[list[Any]]:
        return [decode_item(row.value) for row in (yield from steps.snapshot()).rows]

    def _proxy_at(self, where: SupportsIndex | slice) -> Steps[Any]:
        if isinstance(where, slice):
            return list((yield from self._proxy_values(where)))
        value = yield from self._proxy_get(_index(where))
        if value is MISSING:
            raise IndexError("list index out of range")
        return value

    def _proxy_assign(self, where: SupportsIndex | slice, value: Any) -> Steps[None]:
        if not isinstance(where, slice):
            (body,) = self._proxy_encode([value])
            row = yield from steps.store(_index(where), body)
            if row is None:
                raise IndexError("list assignment index out of range")
            nested.note_stored(self, row, value)
        elif (contiguous := _contiguous(where)) is not None:
            yield from steps.splice(contiguous, self._proxy_encode(value))
        else:
            yield from steps.rewrite(operator.methodcaller("__setitem__", where, self._proxy_encode(value)))

    def _proxy_change_at(self, index: SupportsIndex, function: Callable[[Any], Any]) -> Steps[Any]:
        def missing() -> None:
            raise IndexError("list index out of range")

        return self._proxy_change(_index(index), function, missing)

    def _proxy_wait_for_all(self, predicate: Callable[[list[Any]], object], timeout: float | None) -> Steps[list[Any]]:
        def judge(rows: list[Row]) -> list[list[Any]]:
            values = [nested.load(self, row) for row in rows]
            return [values] if holds(predicate, values) else []

        return steps.wait_for(None, judge, timeout)


class SharedSequence(Indexed):
    """What List and Array have in common, for threads."""

    def __len__(self) -> int:
        return self._proxy_run(steps.size())

    def __iter__(self) -> Iterator[Any]:
        yield from self._proxy_run(self._proxy_values())

    def __reversed__(self) -> Iterator[Any]:
        yield from self._proxy_run(self._proxy_values(slice(None, None, -1)))

    def __contains__(self, value: object) -> bool:
        return value in self._proxy_run(self._proxy_copy())

    def index(self, value: Any, start: int = 0, stop: int = ENTRIES_MAX) -> int:
        """The index of the first element that equals `value`, searching from index `start` up to `stop`.

        Raises:
            ValueError: there is no such element.

        """
        return self._proxy_run(self._proxy_copy()).index(value, start, stop)

    def count(self, value: Any) -> int:
        """The number of elements that equal `value`."""
        return self._proxy_run(self._proxy_copy()).count(value)

    def _getvalue(self) -> list[Any]:
        """A plain copy, as from a proxy of `multiprocessing`."""
        return self._proxy_run(self._proxy_copy())

    def __deepcopy__(self, memo: object) -> list[Any]:
        return self._proxy_run(self._proxy_copy())

    def __str__(self) -> str:
        return str(self._proxy_run(self._proxy_copy()))


class ListBase(Indexed, Generic[T]):
    """The constructor of both classes named List, and the operations that change the length."""

    _proxy_kind: ClassVar = "List"

    @named_by_keyword
    def __init__(self, content: Iterable[T] = (), /, *, name: str | None = None, private: bool = False) -> None:
        strings = self._proxy_encode(content)
        self._proxy_init(name, private=private)
        self._proxy_set_initial(strings)

    def _proxy_extend(self, values: Iterable[Any]) -> Steps[None]:
        return steps.update(self._proxy_encode(values))

    def _proxy_insert(self, index: SupportsIndex, value: object) -> Steps[None]:
        return self._proxy_assign(slice(_index(index), _index(index)), [value])

    def _proxy_delete(self, where: SupportsIndex | slice) -> Steps[None]:
        if not isinstance(where, slice):
            if not (yield from steps.delete(_index(where))):
                raise IndexError("list assignment index out of range")
        elif (contiguous := _contiguous(where)) is not None:
            yield from steps.cut(contiguous)
        else:
            yield from steps.rewrite(operator.methodcaller("__delitem__", where))

    def _proxy_pop(self, index: SupportsIndex) -> Steps[Any]:
        row = yield from steps.pop(_index(index))
        if row is None:
            raise IndexError("pop from empty list" if _index(index) in {0, -1} else "pop index out of range")
        return self._proxy_popped(row)

    def _proxy_remove(self, value: object) -> Steps[None]:
        while True:
            rows = (yield from steps.snapshot()).rows
            index = next((at for at, row in enumerate(rows) if decode_item(row.value) == value), None)
            if index is None:
                raise ValueError("list.remove(x): x not in list")
            if (yield from steps.delete(index, rows[index].version)):
                return

    def _proxy_sort(self, key: Callable[[Any], Any] | None, reverse: bool) -> Steps[None]:
        def rank(body: bytes) -> Any:
            return decode_item(body) if key is None else key(decode_item(body))

        return steps.rewrite(lambda bodies: bodies.sort(key=rank, reverse=reverse))


class List(ListBase[T], SharedSequence, MutableSequence[T]):
    """A `list` for all processes that use the group. Each method is atomic, and a loop sees the List at one moment.

    Elements behave as the values of a `Dict` do. Slices and the results of `+` and `*` are plain lists.

    Args:
        content: the initial elements. They are used only if nothing was ever written under this name.
        name: as for `Lock`.
        private: as for `Lock`.

    Raises:
        TypeError: an element cannot be sent.

    """

    __module__ = "dthreading"
    __hash__: ClassVar[None] = None  # type: ignore[assignment]

    if TYPE_CHECKING:

        def __iter__(self) -> Iterator[T]: ...
        def __reversed__(self) -> Iterator[T]: ...

    @overload
    def __getitem__(self, where: SupportsIndex) -> T: ...
    @overload
    def __getitem__(self, where: slice) -> list[T]: ...
    def __getitem__(self, where: SupportsIndex | slice) -> Any:
        return self._proxy_run(self._proxy_at(where))

    @overload
    def __setitem__(self, where: SupportsIndex, value: T) -> None: ...
    @overload
    def __setitem__(self, where: slice, value: Iterable[T]) -> None: ...
    def __setitem__(self, where: SupportsIndex | slice, value: Any) -> None:
        self._proxy_run(self._proxy_assign(where, value))

    def __delitem__(self, where: SupportsIndex | slice) -> None:
        self._proxy_run(self._proxy_delete(where))

    def append(self, value: T) -> None:
        """Add `value` at the end."""
        self._proxy_run(self._proxy_extend([value]))

    def extend(self, values: Iterable[T]) -> None:
        """Add the elements of `values` at the end. No other element gets between them."""
        self._proxy_run(self._proxy_extend(values))

    def insert(self, index: SupportsIndex, value: T) -> None:
        """Insert `value` before the element at `index`."""
        self._proxy_run(self._proxy_insert(index, value))

    def pop(self, index: SupportsIndex = -1) -> T:
        """Remove and return the element at `index`. Only one caller gets it. Raises IndexError if there is none."""
        value: T = self._proxy_run(self._proxy_pop(index))
        return value

    def remove(self, value: T) -> None:
        """Remove the first element that equals `value`. Raises ValueError if there is none."""
        self._proxy_run(self._proxy_remove(value))

    def clear(self) -> None:
        """Remove all elements."""
        self._proxy_run(steps.cut())

    def reverse(self) -> None:
        """Reverse the order. It reads and writes the whole List."""
        self._proxy_run(steps.rewrite(list.reverse))

    def sort(self, *, key: Callable[[T], Any] | None = None, reverse: bool = False) -> None:
        """Sort the elements. `key` and `reverse` are as for `list.sort`. It reads and writes the whole List."""
        self._proxy_run(self._proxy_sort(key, reverse))

    def copy(self) -> list[T]:
        """A plain, deep copy, whose changes stay in this process."""
        return self._proxy_run(self._proxy_copy())

    def change(self, index: SupportsIndex, function: Callable[[T], T]) -> T:
        """Set the element at `index` to `function(element)` atomically, as `Dict.change` does, and return it.

        Raises:
            IndexError: the index is out of range.

        """
        value: T = self._proxy_run(self._proxy_change_at(index, function))
        return value

    def wait_for(self, predicate: Callable[[list[T]], object], timeout: float | None = None) -> list[T]:
        """Wait until the list of all elements satisfies `predicate`, as `Dict.wait_for` does, and return that list.

        Raises:
            TimeoutError: `timeout` seconds have passed.

        """
        return self._proxy_run(self._proxy_wait_for_all(predicate, timeout))

    def __eq__(self, other: object) -> bool:
        if other is self:
            return True
        return self._proxy_run(self._proxy_copy()) == list(other) if isinstance(other, list | List) else NotImplemented

    def __add__(self, other: object) -> list[T]:
        return [*self._proxy_run(self._proxy_copy()), *other] if isinstance(other, list | List) else NotImplemented

    def __mul__(self, times: SupportsIndex) -> list[T]:
        return self._proxy_run(self._proxy_copy()) * times

    __rmul__ = __mul__

    def __imul__(self, times: SupportsIndex) -> Self:
        self._proxy_run(steps.rewrite(operator.methodcaller("__imul__", operator.index(times))))
        return self
