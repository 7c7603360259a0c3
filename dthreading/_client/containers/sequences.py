# SPDX-License-Identifier: Apache-2.0
"""List: a shared sequence of values.

Operations are generators of calls (see `steps`), and a *body* is an encoded element. The functions named `arrange` tell
`Indexed._rearranging` where elements have moved, so that those which the program holds still write through.
"""

import operator
from collections.abc import Callable, Iterable, Iterator, MutableSequence
from typing import TYPE_CHECKING, Any, ClassVar, Self, SupportsIndex, overload

from dthreading._client.containers import steps, turns
from dthreading._client.containers.base import Container
from dthreading._client.containers.first_element import FIRST, LAST, checked, slice_to_read
from dthreading._client.containers.indexed import Indexed, bounded_index, bounded_slice, without_step
from dthreading._client.containers.nested_values import nested
from dthreading._client.containers.steps import Row, Steps
from dthreading._client.primitives.arguments import named_by_keyword
from dthreading._client.proxies.handle import choose_name
from dthreading.wire.limits import ENTRIES_MAX
from dthreading.wire.values import Serializer

__all__ = ["List", "ListBase", "ListProxy", "SharedSequence"]


def _forwards(impl: Indexed, where: slice) -> Iterator[Any]:
    yield from impl.loop(impl.run(impl.values(where)))


def _backwards(impl: Indexed, where: slice) -> Iterator[Any]:
    yield from impl.run(impl.values(slice(None, None, -1) if where is steps.WHOLE else where))


class SharedSequence(Container):
    """What List and Array have in common, for threads."""

    _dthreading_impl: Indexed

    def __len__(self) -> int:
        return self._dthreading_impl.run(steps.size())

    def __iter__(self) -> Iterator[Any]:
        where = slice_to_read(FIRST)
        return checked(_forwards(self._dthreading_impl, where), where)

    def __reversed__(self) -> Iterator[Any]:
        where = slice_to_read(LAST)
        return checked(_backwards(self._dthreading_impl, where), where)

    def __contains__(self, value: object) -> bool:
        return value in self._dthreading_impl.run(self._dthreading_impl.copy())

    def index(self, value: Any, start: int = 0, stop: int = ENTRIES_MAX) -> int:
        """The index of the first element that equals `value`, searching from index `start` up to `stop`.

        Raises:
            ValueError: there is no such element.

        """
        return self._dthreading_impl.run(self._dthreading_impl.copy()).index(value, start, stop)

    def count(self, value: Any) -> int:
        """The number of elements that equal `value`."""
        return self._dthreading_impl.run(self._dthreading_impl.copy()).count(value)

    def __str__(self) -> str:
        return str(self._dthreading_impl.run(self._dthreading_impl.copy()))


class ListProxy(Indexed):
    """The operations of a List that an Array lacks."""

    def extend(self, values: Iterable[object]) -> Steps[None]:
        if bodies := self.encode(values):
            yield from steps.update(bodies)
            self.note_addition()

    def insert(self, index: SupportsIndex, value: object) -> Steps[None]:
        yield from steps.splice(slice(bounded_index(index), bounded_index(index)), self.encode([value]))
        self.note_addition()

    def _assign_slice(self, where: slice, values: list[object]) -> Steps[None]:
        size = (yield from steps.size()) if self._is_looping() else None
        yield from super()._assign_slice(where, values)
        if size is not None and len(values) > len(range(size)[where]):
            self.note_addition()

    def delete(self, where: SupportsIndex | slice) -> Steps[None]:
        if isinstance(where, slice):
            yield from self._delete_slice(where)
            return
        key = yield from steps.delete(bounded_index(where))
        if key is None:
            raise IndexError("list assignment index out of range")
        nested.release(self, [key])

    def _delete_slice(self, where: slice) -> Steps[None]:
        contiguous = without_step(where)
        if contiguous is not None:
            yield from self._replacing(contiguous, steps.cut(contiguous))
            return
        where = bounded_slice(where)
        if where.step == 0:
            raise ValueError("slice step cannot be zero")

        def arrange(before: list[Row], _after: list[Row]) -> None:
            del before[where]

        yield from self._rearranging(steps.cut_extended(where), arrange)

    def rewrite(self, function: Callable[[list[Any]], object]) -> Steps[None]:
        """Lets `function` move, repeat or remove the elements of a list in place.

        It must not look at them: it gets the encoded values for the write, and rows to find where each has gone.
        """
        yield from self._rearranging(turns.rewrite(function), lambda before, _: function(before))

    def pop(self, index: SupportsIndex) -> Steps[Any]:
        row = yield from self.pop_row(bounded_index(index))
        if row is None:
            if bounded_index(index) in {0, -1}:  # only an empty list lacks these
                raise IndexError("pop from empty list")
            raise IndexError("pop index out of range")
        return self.load_removed(row)

    def remove(self, value: object) -> Steps[None]:
        nested.write_all_inserted(self)
        key = yield from turns.remove_first(lambda row: self.decode(row.value) == value)
        nested.release(self, [key])

    def sort(self, key: Callable[[Any], Any] | None, reverse: bool) -> Steps[None]:
        def sort(bodies: list[bytes]) -> None:
            ranks = self.decode_values(bodies)
            if key is not None:
                ranks = [key(value) for value in ranks]
            order = sorted(range(len(bodies)), key=ranks.__getitem__, reverse=reverse)
            bodies[:] = map(bodies.__getitem__, order)

        def arrange(before: list[Row], after: list[Row]) -> None:
            # The sort was stable, so sorting both lists by their bytes puts each element at the same index in both.
            before.sort(key=operator.attrgetter("value"))
            after.sort(key=operator.attrgetter("value"))

        yield from self._rearranging(turns.rewrite(sort), arrange)


class ListBase[T](Container):
    """The constructor that the Lists of threads and of asyncio share."""

    _dthreading_kind = "List"
    _dthreading_proxy = ListProxy
    _dthreading_impl: ListProxy
    _dthreading_invariant: list[T]  # never set; without it, a type checker lets a transaction write any type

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
        impl = self._dthreading_impl = self._dthreading_proxy(type(self))
        impl.set_serializer(serializer)
        strings = impl.encode(content)
        impl.begin(choose_name(self, name, private, temporary))
        impl.set_initial(strings)


class List[T](ListBase[T], SharedSequence, MutableSequence[T]):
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
    _dthreading_impl: ListProxy
    __hash__: ClassVar[None] = None  # type: ignore[assignment]

    if TYPE_CHECKING:

        def __iter__(self) -> Iterator[T]: ...
        def __reversed__(self) -> Iterator[T]: ...

    @overload
    def __getitem__(self, where: SupportsIndex) -> T: ...
    @overload
    def __getitem__(self, where: slice) -> list[T]: ...
    def __getitem__(self, where: SupportsIndex | slice) -> object:
        return self._dthreading_impl.run(self._dthreading_impl.at(where))

    @overload
    def __setitem__(self, where: SupportsIndex, value: T) -> None: ...
    @overload
    def __setitem__(self, where: slice, value: Iterable[T]) -> None: ...
    def __setitem__(self, where: SupportsIndex | slice, value: object) -> None:
        self._dthreading_impl.run(self._dthreading_impl.assign(where, value))

    def __delitem__(self, where: SupportsIndex | slice) -> None:
        self._dthreading_impl.run(self._dthreading_impl.delete(where))

    def append(self, value: T) -> None:
        """Add `value` at the end."""
        self._dthreading_impl.run(self._dthreading_impl.extend([value]))

    def extend(self, values: Iterable[T]) -> None:
        """Add the elements of `values` at the end. No other element gets between them."""
        self._dthreading_impl.run(self._dthreading_impl.extend(values))

    def insert(self, index: SupportsIndex, value: T) -> None:
        """Insert `value` before the element at `index`."""
        self._dthreading_impl.run(self._dthreading_impl.insert(index, value))

    def pop(self, index: SupportsIndex = -1) -> T:
        """Remove and return the element at `index`. Only one caller gets it. Raises IndexError if there is none."""
        value: T = self._dthreading_impl.run(self._dthreading_impl.pop(index))
        return value

    def remove(self, value: T) -> None:
        """Remove the first element that equals `value`. Raises ValueError if there is none."""
        self._dthreading_impl.run(self._dthreading_impl.remove(value))

    def clear(self) -> None:
        """Remove all elements."""
        self._dthreading_impl.run(self._dthreading_impl.clear())

    def reverse(self) -> None:
        """Reverse the order. It reads and writes the whole List."""
        self._dthreading_impl.run(self._dthreading_impl.rewrite(list.reverse))

    def sort(self, *, key: Callable[[T], Any] | None = None, reverse: bool = False) -> None:
        """Sort the elements. `key` and `reverse` are as for `list.sort`. It reads and writes the whole List."""
        self._dthreading_impl.run(self._dthreading_impl.sort(key, reverse))

    def copy(self) -> list[T]:
        """A plain, deep copy, whose changes stay in this process."""
        return self._dthreading_impl.run(self._dthreading_impl.copy())

    def change(self, index: SupportsIndex, function: Callable[[T], T]) -> T:
        """Set the element at `index` to `function(element)` atomically, as `Dict.change` does, and return it.

        Raises:
            IndexError: the index is out of range.

        """
        value: T = self._dthreading_impl.run(self._dthreading_impl.change_at(index, function))
        return value

    def wait_for(self, predicate: Callable[[list[T]], object], timeout: float | None = None) -> list[T]:
        """Wait until the list of all elements satisfies `predicate`, as `Dict.wait_for` does, and return that list.

        Raises:
            TimeoutError: `timeout` seconds have passed.

        """
        return self._dthreading_impl.run(self._dthreading_impl.wait_for_all(predicate, timeout))

    def __eq__(self, other: object) -> bool:
        if other is self:
            return True
        if not isinstance(other, list | List):
            return NotImplemented
        return len(self) == len(other) and self._dthreading_impl.run(self._dthreading_impl.copy()) == list(other)

    def __add__(self, other: object) -> list[T]:
        if not isinstance(other, list | List):
            return NotImplemented
        return [*self._dthreading_impl.run(self._dthreading_impl.copy()), *other]

    def __mul__(self, times: SupportsIndex) -> list[T]:
        return self._dthreading_impl.run(self._dthreading_impl.copy()) * times

    __rmul__ = __mul__

    def __imul__(self, times: SupportsIndex) -> Self:
        impl = self._dthreading_impl

        def repeat(elements: list[object]) -> None:
            steps.check_size(len(elements) * operator.index(times))
            elements *= times

        impl.run(impl.rewrite(repeat))
        if operator.index(times) > 1:
            impl.note_addition()
        return self
