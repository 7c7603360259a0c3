# SPDX-License-Identifier: Apache-2.0
"""List, and the operations that it shares with Array.

`IndexedProxy` and `ListProxy` have the operations, as generators of calls (see `operations.py`). `List` runs them for
threads. A *body* is an encoded element.

The group stores each element under a key of its own, and an element that the program has read writes its changes to
that key. After `first = jobs[0]; jobs.reverse()`, a change of `first` must reach the last element. But `reverse` has
rewritten the List, and so has given the elements new keys. Each operation therefore tells `registry` which entries it
has removed, and which have new keys. The local functions named `arrange` work that out for `_run_rearrangement`.
"""

import _thread
import operator
from collections.abc import Callable, Iterable, Iterator, MutableSequence
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Any, ClassVar, Final, Self, SupportsIndex, overload
from weakref import WeakValueDictionary

from dthreading._client.containers import operations, read_modify_write
from dthreading._client.containers.base import (
    FIRST,
    LAST,
    MISSING,
    Container,
    ContainerProxy,
    iterator_over,
    satisfies,
    slice_to_read,
)
from dthreading._client.containers.nested_values import registry
from dthreading._client.containers.nested_values.nodes import Node
from dthreading._client.containers.operations import UNKNOWN_VERSION, WHOLE, Row, Steps
from dthreading._client.handles.arguments import named_by_keyword
from dthreading._client.handles.handle import choose_name
from dthreading.errors import DeadlineExceeded, GroupUnreachable
from dthreading.wire.limits import ENTRIES_MAX
from dthreading.wire.values import Serializer

# --- the operations that List and Array share


def bounded_index(index: SupportsIndex) -> int:
    """Clamps an index or the bound of a slice, so that it can be sent. One that was out of range stays so."""
    return max(-ENTRIES_MAX - 1, min(int(operator.index(index)), ENTRIES_MAX))


def without_step(where: slice) -> slice | None:
    """Returns the same slice with bounds that can be sent and no step; None if it needs its step."""
    if where.step is not None and operator.index(where.step) != 1:
        return None
    return bounded_slice(slice(where.start, where.stop))


def bounded_slice(where: slice) -> slice:
    """Returns the same slice with numbers that can be sent."""
    return slice(*[None if index is None else bounded_index(index) for index in (where.start, where.stop, where.step)])


def _span_of(where: slice) -> slice:
    """Returns the slice without a step that has the same ends, whatever the length of the sequence."""
    if where.step is None or where.step > 0:
        return slice(where.start, where.stop)
    if where.stop == -1:  # nothing comes after the last element
        return slice(0)
    return slice(None if where.stop is None else where.stop + 1, None if where.start in {None, -1} else where.start + 1)


def bounded_list[T](values: Iterable[T]) -> list[T]:
    """Returns the values as a list. An endless or too long iterable is refused."""
    elements = list(islice(values, ENTRIES_MAX + 1))
    operations.check_size(len(elements))
    return elements


class _Loop:
    """Stands for the loops of one thread or task over one List."""

    additions = 0
    """How often that thread or task has added elements while it was looping."""


type _LoopKey = tuple[object, str, str, str]
"""The thread or task, and the List's group, namespace and name."""

_loops: Final[WeakValueDictionary[_LoopKey, _Loop]] = WeakValueDictionary()
"""The loops in progress. Only their generators keep the entries alive."""


class IndexedProxy(ContainerProxy):
    """The operations of a container whose entries are found by index, which List and Array share."""

    def encode(self, values: Iterable[object]) -> list[bytes]:
        return self.encode_values(bounded_list(values))

    def caller(self) -> object:
        """Identifies who is looping: the current thread. The class for coroutines returns the task."""
        return _thread.get_ident()

    def _loop_key(self) -> _LoopKey:
        return self.caller(), *self.target.address

    def loop[T](self, values: Iterator[T]) -> Iterator[T]:
        """Yields the values of a snapshot, and then raises RuntimeError if the loop's own body has added elements.

        A loop over a plain list would have reached those elements too.
        """
        loop = _loops.setdefault(self._loop_key(), _Loop())
        additions_before = loop.additions
        yield from values
        if loop.additions != additions_before:
            raise RuntimeError(
                f"a loop over {self.target} cannot reach the elements that were added during it. Loop over a"
                " copy() to leave them out, or by index to reach them"
            )

    def note_addition(self) -> None:
        """Tells the caller's loops over this List, if any, that it has added elements."""
        if _loops and (loop := _loops.get(self._loop_key())) is not None:
            loop.additions += 1

    def values(self, where: slice = WHOLE) -> Steps[Iterator[Any]]:
        where = bounded_slice(where)
        entries = yield from self.snapshot(_span_of(where))  # the replicas read only slices without a step
        return self.load_all(entries if where.step is None else entries.with_step(where.step))

    def copy(self) -> Steps[list[Any]]:
        entries = yield from self.snapshot()
        return self.decode_values(entries.values)

    def at(self, where: SupportsIndex | slice) -> Steps[Any]:
        """Implements `self[where]`."""
        if isinstance(where, slice):
            values = yield from self.values(where)
            return list(values)
        value = yield from self.get(bounded_index(where))
        if value is MISSING:
            raise IndexError("list index out of range")
        return value

    def assign(self, where: SupportsIndex | slice, value: Any) -> Steps[None]:
        """Implements `self[where] = value`."""
        if isinstance(where, slice):
            yield from self._assign_slice(where, bounded_list(value))
            return
        if isinstance(value, Node) and (yield from self.assign_back(bounded_index(where), value)):
            return
        (body,) = self.encode([value])
        row = yield from operations.store(bounded_index(where), body)
        if row is None:
            raise IndexError("list assignment index out of range")
        registry.note_stored(self, row, value)

    def _assign_slice(self, where: slice, values: list[object]) -> Steps[None]:
        """Replaces a slice atomically. With a step, that takes a rewrite of the whole sequence."""
        bodies = self.encode(values)

        def assign(elements: list[bytes]) -> None:
            elements[where] = bodies

        def arrange(before: list[Row], _after: list[Row]) -> None:
            # The replicas choose the keys of new elements. Only the values of these rows are compared.
            before[where] = [Row(b"", body, UNKNOWN_VERSION, UNKNOWN_VERSION) for body in bodies]

        contiguous = without_step(where)
        if contiguous is None:
            rows = yield from self._run_rearrangement(read_modify_write.rewrite(assign), arrange)
        elif contiguous == WHOLE:
            rows = yield from self._run_rearrangement(operations.splice(WHOLE, bodies), arrange)
        else:
            yield from self._run_replacement(contiguous, operations.splice(contiguous, bodies))
            return
        for row, value in zip(rows[where], values, strict=False):  # `rows` may be empty
            registry.note_stored(self, row, value)

    def _run_replacement(self, where: slice, work: Steps[object]) -> Steps[None]:
        """Runs `work`, which removes or replaces a slice without a step, and releases the values held of that slice.

        The keys are read before the write, in a call of their own. If the first or last of them still exists
        afterwards, the write has hit other elements, and nothing is released.
        """
        if where == WHOLE:
            yield from work
            registry.release_all(self)
            return
        keys = []
        if registry.has_values(self):
            keys = (yield from operations.snapshot(where, with_values=False)).keys
        yield from work
        if not keys:
            return
        with suppress(GroupUnreachable, DeadlineExceeded):  # which would say that the write has not happened
            for key in keys[0], keys[-1]:
                if (yield from operations.exists(key)):
                    return  # another writer has moved the slice
            registry.release(self, keys)

    def _run_rearrangement(
        self, work: Steps[object], arrange: Callable[[list[Row], list[Row]], object]
    ) -> Steps[list[Row]]:
        """Runs `work`, which moves elements, and points the values that the program holds at their new entries.

        The answer to a write does not say where each element went. So the rows are read before and after `work`, and
        `arrange(before, after)` edits these lists in place until each element has the same index in both. Usually it
        repeats the change on `before`.

        Returns the new rows. The list is empty if no values are held, or if another writer or an outage has interfered.
        """
        before: list[Row] = []
        if registry.has_values(self):
            before = yield from self.rows()
        yield from work
        if not before:
            return []
        try:
            after = yield from self.rows()
        except GroupUnreachable, DeadlineExceeded:  # which would say that the write has not happened
            return []
        former_keys = {row.key for row in before}  # taken now, since `arrange` drops the rows that were removed
        with suppress(ValueError):  # another writer has changed the length of an extended slice
            arrange(before, after)
        # Elements that another writer has appended do no harm, so `after` may be longer.
        if [row.value for row in before] != [row.value for row in after[: len(before)]]:
            return []
        registry.move(self, zip(before, after, strict=False))
        registry.release(self, former_keys - {row.key for row in before})
        return after

    def change_at(self, index: SupportsIndex, function: Callable[[Any], object]) -> Steps[Any]:
        def missing() -> None:
            raise IndexError("list index out of range")

        return self.change(bounded_index(index), function, missing)

    def wait_for_all(self, predicate: Callable[[list[Any]], object], timeout: float | None) -> Steps[list[Any]]:
        """Waits until the list of all elements satisfies `predicate`, and returns that list."""
        registry.flush_all_inserted(self)
        watch = operations.Watch(timeout)
        while True:
            rows = yield from watch.read_all()
            values = [registry.load(self, row) for row in rows]
            if satisfies(predicate, values):
                return values
            del values  # or the process would hold their nodes during the wait
            yield from watch.wait()


# --- List


def _forwards(impl: IndexedProxy, where: slice) -> Iterator[Any]:
    yield from impl.loop(impl.run(impl.values(where)))


def _backwards(impl: IndexedProxy, where: slice) -> Iterator[Any]:
    yield from impl.run(impl.values(slice(None, None, -1) if where is operations.WHOLE else where))


class SharedSequence(Container):
    """The methods that List and Array have in common, for threads."""

    _dthreading_impl: IndexedProxy

    def __len__(self) -> int:
        return self._dthreading_impl.run(operations.size())

    def __iter__(self) -> Iterator[Any]:
        where = slice_to_read(FIRST)
        return iterator_over(_forwards(self._dthreading_impl, where), where)

    def __reversed__(self) -> Iterator[Any]:
        where = slice_to_read(LAST)
        return iterator_over(_backwards(self._dthreading_impl, where), where)

    def __contains__(self, value: object) -> bool:
        return value in self._dthreading_impl.run(self._dthreading_impl.copy())

    def index(self, value: Any, start: int = 0, stop: int = ENTRIES_MAX) -> int:
        """Return the index of the first element that equals `value`.

        The search begins at the index `start`, and ends before the index `stop`. This method fetches all elements from
        the group.

        Raises:
            ValueError: No such element was found.

        """
        return self._dthreading_impl.run(self._dthreading_impl.copy()).index(value, start, stop)

    def count(self, value: Any) -> int:
        """Return the number of elements that equal `value`.

        This method fetches all elements from the group.
        """
        return self._dthreading_impl.run(self._dthreading_impl.copy()).count(value)

    def __str__(self) -> str:
        return str(self._dthreading_impl.run(self._dthreading_impl.copy()))


class ListProxy(IndexedProxy):
    """The operations of a List that an Array lacks."""

    def extend(self, values: Iterable[object]) -> Steps[None]:
        if bodies := self.encode(values):
            yield from operations.update(bodies)
            self.note_addition()

    def insert(self, index: SupportsIndex, value: object) -> Steps[None]:
        yield from operations.splice(slice(bounded_index(index), bounded_index(index)), self.encode([value]))
        self.note_addition()

    def _assign_slice(self, where: slice, values: list[object]) -> Steps[None]:
        is_looping = bool(_loops) and self._loop_key() in _loops
        size = (yield from operations.size()) if is_looping else None
        yield from super()._assign_slice(where, values)
        if size is not None and len(values) > len(range(size)[where]):
            self.note_addition()

    def delete(self, where: SupportsIndex | slice) -> Steps[None]:
        if isinstance(where, slice):
            yield from self._delete_slice(where)
            return
        key = yield from operations.delete(bounded_index(where))
        if key is None:
            raise IndexError("list assignment index out of range")
        registry.release(self, [key])

    def _delete_slice(self, where: slice) -> Steps[None]:
        contiguous = without_step(where)
        if contiguous is not None:
            yield from self._run_replacement(contiguous, operations.cut(contiguous))
            return
        where = bounded_slice(where)
        if where.step == 0:
            raise ValueError("slice step cannot be zero")

        def arrange(before: list[Row], _after: list[Row]) -> None:
            del before[where]

        yield from self._run_rearrangement(operations.cut_extended(where), arrange)

    def rewrite(self, function: Callable[[list[Any]], object]) -> Steps[None]:
        """Lets `function` move, repeat or remove the elements of a list in place.

        It must not look at them: it gets the encoded values for the write, and rows to find where each has gone.
        """
        yield from self._run_rearrangement(read_modify_write.rewrite(function), lambda before, _: function(before))

    def pop(self, index: SupportsIndex) -> Steps[Any]:
        row = yield from self.pop_row(bounded_index(index))
        if row is None:
            if bounded_index(index) in {0, -1}:  # only an empty list lacks these
                raise IndexError("pop from empty list")
            raise IndexError("pop index out of range")
        return self.load_removed(row)

    def remove(self, value: object) -> Steps[None]:
        registry.flush_all_inserted(self)
        key = yield from read_modify_write.remove_first(lambda row: self.decode(row.value) == value)
        registry.release(self, [key])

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

        yield from self._run_rearrangement(read_modify_write.rewrite(sort), arrange)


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
    """A list that is stored in the group, and can be shared by processes on many machines.

    Each method is atomic, and a loop sees the elements as they were at one moment. The elements behave like the values
    of a `Dict`. Slices and the results of `+` and `*` are plain lists, which are not shared.

    Args:
        content: The initial elements. They are written only if nothing has been written to this `List` yet.
        name: The name under which processes share the object. See `dthreading.Lock` for objects without a name.
        private: If true, other processes get the object only if it is passed to them. See `dthreading.Lock`.
        temporary: If true, a named object lasts only for one run of its programs. See `dthreading.Lock`.
        serializer: An object with `dumps` and `loads`, such as the module `json`, that encodes the elements. The `List`
            then never unpickles anything.

    Raises:
        TypeError: An element cannot be encoded.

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
        """Add `value` to the end of the list."""
        self._dthreading_impl.run(self._dthreading_impl.extend([value]))

    def extend(self, values: Iterable[T]) -> None:
        """Add the elements of `values` to the end of the list, in one atomic step.

        No element of another caller can get between them.
        """
        self._dthreading_impl.run(self._dthreading_impl.extend(values))

    def insert(self, index: SupportsIndex, value: T) -> None:
        """Insert `value` before the element at `index`."""
        self._dthreading_impl.run(self._dthreading_impl.insert(index, value))

    def pop(self, index: SupportsIndex = -1) -> T:
        """Remove and return the element at `index`, which is the last one by default.

        If several callers pop at the same time, each element goes to only one of them.

        Raises:
            IndexError: The list is empty, or `index` is out of range.

        """
        value: T = self._dthreading_impl.run(self._dthreading_impl.pop(index))
        return value

    def remove(self, value: T) -> None:
        """Remove the first element that equals `value`.

        Raises:
            ValueError: The list has no such element.

        """
        self._dthreading_impl.run(self._dthreading_impl.remove(value))

    def clear(self) -> None:
        """Remove all elements."""
        self._dthreading_impl.run(self._dthreading_impl.clear())

    def reverse(self) -> None:
        """Reverse the order of the elements in place.

        This method fetches all elements from the group, and writes them back.
        """
        self._dthreading_impl.run(self._dthreading_impl.rewrite(list.reverse))

    def sort(self, *, key: Callable[[T], Any] | None = None, reverse: bool = False) -> None:
        """Sort the elements in place.

        `key` and `reverse` have the same meaning as in `list.sort()`. This method fetches all elements from the group,
        and sorts them in this process.
        """
        self._dthreading_impl.run(self._dthreading_impl.sort(key, reverse))

    def copy(self) -> list[T]:
        """Return a deep copy of all elements as a plain `list`, whose changes are not shared."""
        return self._dthreading_impl.run(self._dthreading_impl.copy())

    def change(self, index: SupportsIndex, function: Callable[[T], T]) -> T:
        """Replace the element at `index` with `function(element)` atomically, and return the new element.

        `function` is a plain function that runs in this process. It is called again if another write comes first, so it
        should have no side effects.

        Raises:
            IndexError: `index` is out of range.

        """
        value: T = self._dthreading_impl.run(self._dthreading_impl.change_at(index, function))
        return value

    def wait_for(self, predicate: Callable[[list[T]], object], timeout: float | None = None) -> list[T]:
        """Wait until the list's content satisfies `predicate`, and return that content as a list.

        Args:
            predicate: A plain function that takes a list of all elements, and returns a true value to end the wait. It
                runs in this process, at the start and after each change, and may miss a state that is replaced
                immediately.
            timeout: The maximum number of seconds to wait, or None to wait without a limit.

        Raises:
            TimeoutError: The timeout has passed.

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
            operations.check_size(len(elements) * operator.index(times))
            elements *= times

        impl.run(impl.rewrite(repeat))
        if operator.index(times) > 1:
            impl.note_addition()
        return self
