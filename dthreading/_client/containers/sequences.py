# SPDX-License-Identifier: Apache-2.0
"""List: a shared sequence of values."""

from __future__ import annotations

import _thread
import operator
from collections.abc import Callable, Iterable, Iterator, MutableSequence
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Any, ClassVar, Final, Generic, Self, SupportsIndex, TypeVar, overload
from weakref import WeakValueDictionary

from dthreading._client.containers import copies, nested, steps, turns
from dthreading._client.containers.base import MISSING, Container, holds
from dthreading._client.containers.steps import WHOLE, Row, Steps
from dthreading._client.primitives.arguments import named_by_keyword
from dthreading.wire.limits import ENTRIES_MAX
from dthreading.wire.values import Serializer, decode_items

__all__ = ["Indexed", "List", "ListBase", "SharedSequence"]

T = TypeVar("T")


def _index(index: Any) -> int:
    """An index or the bound of a slice as an int that is small enough to be sent."""
    return max(-ENTRIES_MAX - 1, min(int(operator.index(index)), ENTRIES_MAX))


def _contiguous(where: slice) -> slice | None:
    """The same slice with plain bounds; None if it has a step."""
    if where.step is not None and operator.index(where.step) != 1:
        return None
    return _bounded(slice(where.start, where.stop))


def _bounded(where: slice) -> slice:
    return slice(*(None if bound is None else _index(bound) for bound in (where.start, where.stop, where.step)))


def listed(values: Iterable[T]) -> list[T]:
    """The values as a list. An endless or too long iterable is refused."""
    steps.check_size(len(found := list(islice(values, ENTRIES_MAX + 1))))
    return found


class _Loop:
    """Stands for the loops of one thread or task over one List."""

    additions = 0


_loops: Final[WeakValueDictionary[tuple[object, str, str], _Loop]] = WeakValueDictionary()


class Indexed(Container):
    """The operations by index, for threads and coroutines."""

    def _proxy_encode(self, values: Iterable[Any]) -> list[bytes]:
        return [self._proxy_encode_value(value) for value in listed(values)]

    def _proxy_caller(self) -> object:
        return _thread.get_ident()

    def _proxy_loop_key(self) -> tuple[object, str, str]:
        return self._proxy_caller(), self._proxy_target.namespace, self._proxy_target.name

    def _proxy_loop(self, values: Iterator[Any]) -> Iterator[Any]:
        """Yields the values. At their end it warns if the caller has added others, which a list would yield too."""
        loop = _loops.setdefault(self._proxy_loop_key(), _Loop())
        additions = loop.additions
        yield from values
        if loop.additions != additions:
            copies.warn(
                f"a loop over {self._proxy_target} has ended without the elements that were added during it. Loop by"
                " index to reach them, or over a copy() to leave them out"
            )

    def _proxy_note_addition(self) -> None:
        if _loops and (loop := _loops.get(self._proxy_loop_key())) is not None:
            loop.additions += 1

    def _proxy_values(self, where: slice = WHOLE) -> Steps[Iterator[Any]]:
        contiguous = _contiguous(where)
        rows = yield from self._proxy_rows(contiguous or WHOLE)
        return (nested.load(self, row) for row in (rows if contiguous else rows[where]))

    def _proxy_copy(self) -> Steps[list[Any]]:
        return decode_items([row.value for row in (yield from self._proxy_rows())], self._proxy_serializer)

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
            nested.stored(self, row, value)
            return
        bodies = self._proxy_encode(value := listed(value))
        if (contiguous := _contiguous(where)) is not None and contiguous != WHOLE:
            yield from self._proxy_replacing(contiguous, steps.splice(contiguous, bodies))
            return
        assign = operator.methodcaller("__setitem__", where, bodies)
        work = turns.rewrite(assign) if contiguous is None else steps.splice(WHOLE, bodies)
        new = [Row(b"", body, 0, 0) for body in bodies]
        rows = yield from self._proxy_rearranging(work, lambda before, _: before.__setitem__(where, new))
        for row, one in zip(rows[: len(bodies)] if contiguous else rows[where], value, strict=False):
            nested.stored(self, row, one)

    # --- The values that this process holds must learn what a write of many elements has done to them.

    def _proxy_replacing(self, where: slice, work: Steps[object]) -> Steps[None]:
        """Does `work`, which removes or replaces a slice without a step."""
        is_held = where != WHOLE and nested.has_values(self)
        keys = [row.key for row in (yield from steps.snapshot(where, with_values=False)).rows] if is_held else []
        yield from work
        if where == WHOLE:
            nested.release(self)
        elif keys and not (yield from steps.exists(keys[0])) and not (yield from steps.exists(keys[-1])):
            nested.release(self, keys)  # otherwise another writer has moved the slice

    def _proxy_rearranging(
        self, work: Steps[object], arrange: Callable[[list[Row], list[Row]], object]
    ) -> Steps[list[Row]]:
        """Does `work`. `arrange` gets the rows before and after it, and changes them so that they correspond.

        Returns the new rows; none if no values are held, or if another writer has interfered.
        """
        before = (yield from self._proxy_rows()) if nested.has_values(self) else []
        yield from work
        if not before:
            return []
        after, keys = (yield from self._proxy_rows()), {row.key for row in before}
        with suppress(ValueError):  # an extended slice of another length
            arrange(before, after)
        if [row.value for row in before] != [row.value for row in after[: len(before)]]:
            return []
        nested.move(self, zip(before, after, strict=False))
        nested.release(self, keys - {row.key for row in before})
        return after

    def _proxy_change_at(self, index: SupportsIndex, function: Callable[[Any], Any]) -> Steps[Any]:
        def missing() -> None:
            raise IndexError("list index out of range")

        return self._proxy_change(_index(index), function, missing)

    def _proxy_wait_for_all(self, predicate: Callable[[list[Any]], object], timeout: float | None) -> Steps[list[Any]]:
        def judge(rows: list[Row]) -> list[list[Any]]:
            values = [nested.load(self, row) for row in rows]
            return [values] if holds(predicate, values) else []

        nested.write_inserted(self)
        return (yield from steps.wait_for(None, judge, timeout))


class SharedSequence(Indexed):
    """What List and Array have in common, for threads."""

    def __len__(self) -> int:
        return self._proxy_run(steps.size())

    def __iter__(self) -> Iterator[Any]:
        yield from self._proxy_loop(self._proxy_run(self._proxy_values()))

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

    def __str__(self) -> str:
        return str(self._proxy_run(self._proxy_copy()))


class ListBase(Indexed, Generic[T]):
    """The constructor of both classes named List, and the operations that change the length."""

    _proxy_kind: ClassVar = "List"

    @named_by_keyword
    def __init__(
        self,
        content: Iterable[T] = (),
        /,
        *,
        name: str | None = None,
        private: bool = False,
        temporary: bool = False,
        serializer: Serializer | None = None,
    ) -> None:
        self._proxy_set_serializer(serializer)
        strings = self._proxy_encode(content)
        self._proxy_init(name, private=private, temporary=temporary)
        self._proxy_set_initial(strings)

    def _proxy_extend(self, values: Iterable[Any]) -> Steps[None]:
        if bodies := self._proxy_encode(values):
            yield from steps.update(bodies)
            self._proxy_note_addition()

    def _proxy_insert(self, index: SupportsIndex, value: object) -> Steps[None]:
        yield from steps.splice(slice(_index(index), _index(index)), self._proxy_encode([value]))
        self._proxy_note_addition()

    def _proxy_delete(self, where: SupportsIndex | slice) -> Steps[None]:
        if not isinstance(where, slice):
            if (key := (yield from steps.delete(_index(where)))) is None:
                raise IndexError("list assignment index out of range")
            nested.release(self, [key])
        elif (contiguous := _contiguous(where)) is not None:
            yield from self._proxy_replacing(contiguous, steps.cut(contiguous))
        else:
            if (where := _bounded(where)).step == 0:
                raise ValueError("slice step cannot be zero")
            yield from self._proxy_rearranging(turns.thin(where), lambda before, _: before.__delitem__(where))

    def _proxy_rewrite(self, function: Callable[[list[Any]], object]) -> Steps[None]:
        """Lets `function` move, repeat or remove elements, without looking at them."""
        yield from self._proxy_rearranging(turns.rewrite(function), lambda before, _: function(before))

    def _proxy_pop(self, index: SupportsIndex) -> Steps[Any]:
        row = yield from self._proxy_pop_row(_index(index))
        if row is None:
            raise IndexError("pop from empty list" if _index(index) in {0, -1} else "pop index out of range")
        return self._proxy_popped(row)

    def _proxy_remove(self, value: object) -> Steps[None]:
        nested.write_inserted(self)
        nested.release(self, [(yield from turns.remove_first(lambda row: self._proxy_decode(row.value) == value))])

    def _proxy_sort(self, key: Callable[[Any], Any] | None, reverse: bool) -> Steps[None]:
        def rank(body: bytes) -> Any:
            return self._proxy_decode(body) if key is None else key(self._proxy_decode(body))

        def arrange(*both: list[Row]) -> None:  # equal elements keep their order
            for rows in both:
                rows.sort(key=operator.attrgetter("value"))

        yield from self._proxy_rearranging(
            turns.rewrite(lambda bodies: bodies.sort(key=rank, reverse=reverse)), arrange
        )


class List(ListBase[T], SharedSequence, MutableSequence[T]):
    """A `list` for all processes that use the group. Each method is atomic, and a loop sees the List at one moment.

    Elements behave as the values of a `Dict` do. Slices and the results of `+` and `*` are plain lists.

    Args:
        content: the initial elements. They are used only if nothing was ever written under this name.
        name: as for `Lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.
        serializer: encodes the elements, as for `queue.Queue`. The List then loads no pickle.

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
        self._proxy_run(self._proxy_clear())

    def reverse(self) -> None:
        """Reverse the order. It reads and writes the whole List."""
        self._proxy_run(self._proxy_rewrite(list.reverse))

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
        def repeat(elements: list[Any]) -> None:
            steps.check_size(len(elements) * operator.index(times))
            elements *= times

        self._proxy_run(self._proxy_rewrite(repeat))
        return self
