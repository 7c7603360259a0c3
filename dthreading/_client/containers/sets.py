# SPDX-License-Identifier: Apache-2.0
"""Set: shared elements, which the replicas store as the keys of a mapping.

A *key* is an encoded element. Equal elements, such as 1 and 1.0, may have different keys, but these have the same
*identity*, by which the replicas find an entry (see `encoding.py`). An identity can therefore stand for its key in a
lookup or a removal.

The methods and operators that only read apply those of `set` to a copy. For `{1, 2} <= huge`, a whole copy would be
wasteful. So they use an *excerpt* where they can: a small set that gives the same result (see `SetProxy.excerpt`).
"""

import operator
from collections.abc import Callable, Collection, Iterable, Iterator, MutableSet
from collections.abc import Set as AbstractSet
from itertools import chain, islice
from typing import Any, ClassVar, Final, Self

from dthreading._client.containers import operations, read_modify_write
from dthreading._client.containers.base import FIRST, Container, ContainerProxy, iterator_over, slice_to_read
from dthreading._client.containers.operations import Steps
from dthreading._client.handles.arguments import named_by_keyword
from dthreading._client.handles.handle import choose_name
from dthreading.wire.kinds.containers import identities_of, identity_of
from dthreading.wire.values import Serializer, encode_item

# --- looking up a few keys of a large Set

ENTRIES_PER_CALL: Final = 100
"""The number of entries whose reading takes about as long as one more call."""

ADDITIONS_MAX: Final = 256
"""How many keys other processes may add during the lookups. Reading that many entries costs as much as a few calls."""


def present_keys(identities: Collection[bytes]) -> Steps[set[bytes] | None]:
    """Returns the subset of `identities` that the Set contained at one moment, without reading the whole Set.

    Each key takes a call, and other processes may write in between. New keys go to the end, so one more read of the
    last entries shows all that were added meanwhile. The moment of that read is the one that counts.

    An identity is the form of an encoded key by which the group compares it (see `identity_of`).

    At that moment the Set also had more elements than `identities`, on which comparisons of sets rely. The result is
    None if concurrent writes leave either fact in doubt. The caller then has to read the whole Set.
    """
    before = yield from operations.snapshot(slice(0), with_values=False)  # no entries, only the version
    versions = yield from _versions(identities)
    count = len(identities) + ADDITIONS_MAX
    last = yield from operations.snapshot(slice(-count, None), with_values=False)
    if len(last.keys) < count:
        return None  # the Set has shrunk, and may have no other elements
    if last.version == before.version:
        return set(versions)  # nothing was written meanwhile
    if min(last.versions) > before.version:
        return None  # all of the last entries are new, so earlier ones may be new too
    if (yield from _versions(versions)) != versions:
        return None  # a key that was found has changed, and may have been missing when `last` was read
    added = set(map(identity_of, last.keys)).intersection(identities)
    return added.union(versions)


def _versions(identities: Collection[bytes]) -> Steps[dict[bytes, int]]:
    """Returns the version of each key that exists."""
    versions = {}
    for identity in identities:
        row = yield from operations.fetch(identity)
        if row is not None:
            versions[identity] = row.version
    return versions


# --- the operations

_PRESENT: Final = encode_item(None)
"""The value of every entry."""

_ENCODED_AT_ONCE: Final = 1024
"""The elements that are taken from an iterable before the size is checked again, since it may be endless."""


class SetProxy(ContainerProxy):
    """The operations of a Set."""

    def encode_elements(self, *iterables: Iterable[object]) -> dict[bytes, bytes]:
        """Returns the keys of the elements by their identities. Of equal elements, the first counts."""
        keys: dict[bytes, bytes] = {}
        elements = chain.from_iterable(iterables)
        while encoded := self.encode_keys(list(islice(elements, _ENCODED_AT_ONCE))):
            for identity, key in zip(identities_of(encoded), encoded, strict=True):
                keys.setdefault(identity, key)
            operations.check_size(len(keys))
        return keys

    def lookup_key(self, element: object) -> bytes:
        """Returns the key under which to look for an element. As in `set`, a set is looked for as a frozenset."""
        if isinstance(element, set):
            element = frozenset(element)
        return self.encode_key(element)

    def copy(self) -> Steps[set[Any]]:
        return set((yield from self.keys()))

    def excerpt(self, operand: Collection[object]) -> Steps[set[object] | None]:
        """Returns a small set that compares and intersects with `operand` as a copy of this large Set would.

        The *excerpt* has the elements that the two have in common. Placeholders stand for all others, so that it is
        larger than the operand, as the Set is. The result is None if a whole copy is cheaper or necessary.
        """
        size = yield from operations.size()
        if size <= len(operand) * ENTRIES_PER_CALL + ADDITIONS_MAX:  # the lookups would cost more than a whole copy
            return None
        try:
            elements = {identity_of(self.encode_key(element)): element for element in operand}
        except TypeError:  # the operand has an object that cannot be encoded, but may still equal an element
            return None
        present = yield from present_keys(elements)
        if present is None:
            return None
        placeholders = {object() for _ in range(len(operand) + 1)}
        return {elements[identity] for identity in present} | placeholders

    def add(self, element: object) -> Steps[bool]:
        is_new, _ = yield from operations.store_if(self.encode_key(element), _PRESENT, operations.ABSENT)
        return is_new

    def remove(self, element: object) -> Steps[None]:
        if (yield from operations.delete(self.lookup_key(element))) is None:
            raise KeyError(element)

    def pop(self) -> Steps[Any]:
        row = yield from operations.pop(-1)
        if row is None:
            raise KeyError("pop from an empty set")
        return self.decode_key(row.key)

    def update(self, others: Iterable[Iterable[object]]) -> Steps[None]:
        return operations.update(_paired(self.encode_elements(*others).values(), _PRESENT))

    def subtract(self, others: Iterable[Iterable[object]]) -> Steps[bool]:
        return operations.revise(_paired(self.encode_elements(*others), operations.REMOVED))

    def intersect(self, others: Iterable[Iterable[object]]) -> Steps[None]:
        sets = [set(other) for other in others]  # read once, since `removals` runs again after a conflict

        def removals(keys: list[bytes]) -> list[bytes]:
            batch: list[bytes] = []
            for key in keys:
                element = self.decode_key(key)
                if not all(element in other for other in sets):
                    batch += key, operations.REMOVED
            return batch

        return _revise(removals)

    def toggle(self, other: Iterable[object]) -> Steps[None]:
        """Removes the elements of `other` that are present, and adds the rest."""
        other_keys = self.encode_elements(other)

        def toggled(keys: list[bytes]) -> list[bytes]:
            present = set(map(identity_of, keys))
            batch: list[bytes] = []
            for identity, key in other_keys.items():
                value = operations.REMOVED if identity in present else _PRESENT
                batch += key, value
            return batch

        return _revise(toggled)


class SetBase[T](Container):
    """The constructor that `dthreading.Set` and `dthreading.asyncio.Set` share."""

    _dthreading_kind = "Set"
    _dthreading_proxy = SetProxy
    _dthreading_impl: SetProxy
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
        keys = impl.encode_elements(content)
        impl.begin(choose_name(self, name, private, temporary))
        impl.set_initial(_paired(keys.values(), _PRESENT))


def _paired(keys: Iterable[bytes], value: bytes) -> list[bytes]:
    """Returns a batch that gives each key that value: keys and values alternate."""
    return [string for key in keys for string in (key, value)]


def _revise(function: Callable[[list[bytes]], list[bytes]]) -> Steps[None]:
    """Applies the batch that `function` makes of all keys, atomically. It is called again after a conflict."""

    def attempt(_has_turn: bool) -> Steps[bool]:
        entries = yield from operations.snapshot(with_values=False)
        return (yield from operations.revise(function(entries.keys), entries.version))

    return read_modify_write.repeat(attempt)


# --- the methods and operators that only read

type _Reader = Callable[..., set[object]]
"""Either `_read_whole` or `_read_excerpt`. The latter suits a result without elements that only the Set has."""


def _read_whole(shared: Set[Any], *_operands: Iterable[object]) -> set[object]:
    """Reads all elements. It ignores the operands, which only `_read_excerpt` needs."""
    return shared.copy()


def _read_excerpt(shared: Set[Any], *operands: Iterable[object]) -> set[object]:
    """Reads the excerpt for the smallest operand that is a local collection, or else all elements."""
    local = [operand for operand in operands if isinstance(operand, Collection) and not isinstance(operand, Container)]
    if not local:
        return shared.copy()
    excerpt = shared._dthreading_impl.run(shared._dthreading_impl.excerpt(min(local, key=len)))
    return shared.copy() if excerpt is None else excerpt


def _method(method: Callable[..., object], read: _Reader, summary: str) -> Callable[..., Any]:
    """Makes a method of Set that applies `method` of `set` to the result of `read`. `summary` is its docstring."""

    def call(self: Set[Any], *others: Iterable[object]) -> object:
        elements = read(self, *others)
        operands = [elements if other is self else other for other in others]  # a second read might differ
        return method(elements, *operands)

    call.__name__ = method.__name__
    call.__doc__ = summary
    return call


def _operator(
    function: Callable[..., object], read: _Reader, *, is_reflected: bool = False
) -> Callable[[Any, Any], Any]:
    """Makes an operator of Set that applies `function` to the result of `read` and to the other operand."""

    def call(self: Set[Any], other: object) -> object:
        if not isinstance(other, AbstractSet):
            return NotImplemented
        if other is self:
            copy = self.copy()
            return function(copy, copy)
        if not isinstance(other, set | frozenset):
            other = set(other)
        if is_reflected:
            return function(other, read(self, other))
        return function(read(self, other), other)

    return call


_equals: Final = _operator(operator.eq, _read_excerpt)


# --- the public class


class Set[T](SetBase[T], MutableSet[T]):
    """A set that is stored in the group, and can be shared by processes on many machines.

    Each method is atomic, and a loop sees the elements as they were at one moment. An element may be anything that can
    be a key of a `Dict`. Operators such as `|` and `&` return plain sets, which are not shared.

    Args:
        content: The initial elements. They are written only if nothing has been written to this `Set` yet.
        name: The name under which processes share the object. See `dthreading.Lock` for objects without a name.
        private: If true, other processes get the object only if it is passed to them. See `dthreading.Lock`.
        temporary: If true, a named object lasts only for one run of its programs. See `dthreading.Lock`.
        serializer: An object with `dumps` and `loads`, as for `Dict`. With a serializer, the `Set` never unpickles
            anything, and refuses elements that would have to be pickled, such as dates.

    Raises:
        TypeError: An element cannot be encoded.

    """

    __module__ = "dthreading"
    __hash__: ClassVar[None] = None  # type: ignore[assignment]

    def __contains__(self, element: object) -> bool:
        return self._dthreading_impl.run(operations.exists(self._dthreading_impl.lookup_key(element)))

    def __len__(self) -> int:
        return self._dthreading_impl.run(operations.size())

    def __iter__(self) -> Iterator[T]:
        where = slice_to_read(FIRST)
        return iterator_over(self._dthreading_impl.run(self._dthreading_impl.keys(where)), where)

    def add(self, value: T) -> bool:  # type: ignore[override]
        """Add `value` to the set, and return True if it was not already present.

        If several callers add the same element at the same time, only one of them gets True.
        """
        return self._dthreading_impl.run(self._dthreading_impl.add(value))

    def discard(self, value: T) -> None:
        """Remove the element `value`, if it is present."""
        self._dthreading_impl.run(operations.delete(self._dthreading_impl.lookup_key(value)))

    def remove(self, value: T) -> None:
        """Remove the element `value`.

        Raises:
            KeyError: The set does not contain `value`.

        """
        self._dthreading_impl.run(self._dthreading_impl.remove(value))

    def pop(self) -> T:
        """Remove and return an arbitrary element.

        If several callers pop at the same time, each element goes to only one of them.

        Raises:
            KeyError: The set is empty.

        """
        element: T = self._dthreading_impl.run(self._dthreading_impl.pop())
        return element

    def clear(self) -> None:
        """Remove all elements."""
        self._dthreading_impl.run(operations.cut())

    def copy(self) -> set[T]:
        """Return a copy of all elements as a plain `set`, whose changes are not shared."""
        return self._dthreading_impl.run(self._dthreading_impl.copy())

    def update(self, *others: Iterable[T]) -> None:
        """Add the elements of each iterable in `others` to the set."""
        self._dthreading_impl.run(self._dthreading_impl.update(others))

    def difference_update(self, *others: Iterable[Any]) -> None:
        """Remove the elements of each iterable in `others` from the set."""
        self._dthreading_impl.run(self._dthreading_impl.subtract(others))

    def intersection_update(self, *others: Iterable[Any]) -> None:
        """Keep only the elements that are also in every iterable in `others`.

        This method fetches the whole set from the group.
        """
        impl = self._dthreading_impl
        impl.run(impl.intersect(other for other in others if other is not self))

    def symmetric_difference_update(self, other: Iterable[T]) -> None:
        """Keep only the elements that are in either the set or the iterable `other`, but not in both.

        This method fetches the whole set from the group.
        """
        self._dthreading_impl.run(self._dthreading_impl.toggle(other))

    union = _method(
        set.union, _read_whole, "Return a plain set of the elements that are in this set or in any of `others`."
    )
    intersection = _method(
        set.intersection, _read_excerpt, "Return a plain set of the elements that are in this set and in all `others`."
    )
    difference = _method(
        set.difference, _read_whole, "Return a plain set of the elements that are in this set and in none of `others`."
    )
    symmetric_difference = _method(
        set.symmetric_difference,
        _read_whole,
        "Return a plain set of the elements that are in this set or in the one iterable `others`, but not in both.",
    )
    issubset = _method(
        set.issubset, _read_excerpt, "Return True if every element of this set is in the one iterable `others`."
    )
    issuperset = _method(
        set.issuperset, _read_excerpt, "Return True if this set contains every element of the one iterable `others`."
    )
    isdisjoint = _method(
        set.isdisjoint, _read_excerpt, "Return True if this set contains no element of the one iterable `others`."
    )

    def __eq__(self, other: object) -> bool:
        if isinstance(other, AbstractSet) and other is not self and len(self) != len(other):
            return False
        return _equals(self, other)  # type: ignore[no-any-return]

    __le__ = _operator(operator.le, _read_excerpt)
    __lt__ = _operator(operator.lt, _read_excerpt)
    __ge__ = _operator(operator.ge, _read_excerpt)
    __gt__ = _operator(operator.gt, _read_excerpt)
    __and__ = _operator(operator.and_, _read_excerpt)
    __rand__ = _operator(operator.and_, _read_excerpt, is_reflected=True)
    __sub__ = _operator(operator.sub, _read_whole)
    __rsub__ = _operator(operator.sub, _read_excerpt, is_reflected=True)
    __or__ = _operator(operator.or_, _read_whole)
    __ror__ = _operator(operator.or_, _read_whole, is_reflected=True)
    __xor__ = _operator(operator.xor, _read_whole)
    __rxor__ = _operator(operator.xor, _read_whole, is_reflected=True)

    def __ior__(self, other: object) -> Self:  # type: ignore[misc]  # `|` gives a plain set
        if not isinstance(other, AbstractSet):
            return NotImplemented
        self.update(other)
        return self

    def __iand__(self, other: object) -> Self:  # type: ignore[misc]  # `&` gives a plain set
        if not isinstance(other, AbstractSet):
            return NotImplemented
        self.intersection_update(other)
        return self

    def __isub__(self, other: object) -> Self:  # type: ignore[misc]  # `-` gives a plain set
        if not isinstance(other, AbstractSet):
            return NotImplemented
        self.difference_update(other)
        return self

    def __ixor__(self, other: object) -> Self:  # type: ignore[misc]  # `^` gives a plain set
        if not isinstance(other, AbstractSet):
            return NotImplemented
        self.symmetric_difference_update(other)
        return self

    def __str__(self) -> str:
        return str(self._dthreading_impl.run(self._dthreading_impl.copy()))
