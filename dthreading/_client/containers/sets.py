# SPDX-License-Identifier: Apache-2.0
"""Set: shared elements, which are the keys of a mapping on the replicas."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Iterator, MutableSet
from collections.abc import Set as AbstractSet
from typing import Any, ClassVar, Final, Generic, TypeVar

from dthreading._client.containers import steps, turns
from dthreading._client.containers.base import Container
from dthreading._client.containers.steps import Steps
from dthreading._client.primitives.arguments import named_by_keyword
from dthreading.wire.kinds.containers import identity_of
from dthreading.wire.values import Serializer, encode_item

__all__ = ["Set", "SetBase"]

T = TypeVar("T")

_PRESENT: Final = encode_item(None)
"""The value of every entry."""


class SetBase(Container, Generic[T]):
    """The constructor and the operations of both classes named Set."""

    _proxy_kind: ClassVar = "Set"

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
        keys = self._proxy_encode_elements(content)
        self._proxy_init(name, private=private, temporary=temporary)
        self._proxy_set_initial(_paired(keys.values(), _PRESENT))

    def _proxy_encode_elements(self, *iterables: Iterable[Any]) -> dict[bytes, bytes]:
        """The keys by their identities. Of equal elements, the first counts."""
        keys: dict[bytes, bytes] = {}
        for iterable in iterables:
            for key in map(self._proxy_key, iterable):
                keys.setdefault(identity_of(key), key)
                steps.check_size(len(keys))
        return keys

    def _proxy_sought(self, element: object) -> bytes:
        """As in `set`, a set is looked for as a frozenset."""
        return self._proxy_key(frozenset(element) if isinstance(element, set) else element)

    def _proxy_copy(self) -> Steps[set[T]]:
        return {self._proxy_decode_key(row.key) for row in (yield from steps.snapshot(with_values=False)).rows}

    def _proxy_add(self, element: object) -> Steps[bool]:
        is_new, _ = yield from steps.store_if(self._proxy_key(element), _PRESENT, 0)
        return is_new

    def _proxy_remove(self, element: object) -> Steps[None]:
        if (yield from steps.delete(self._proxy_sought(element))) is None:
            raise KeyError(element)

    def _proxy_pop(self) -> Steps[Any]:
        row = yield from steps.pop(-1)
        if row is None:
            raise KeyError("pop from an empty set")
        return self._proxy_decode_key(row.key)

    def _proxy_update(self, others: Iterable[Iterable[Any]]) -> Steps[None]:
        return steps.update(_paired(self._proxy_encode_elements(*others).values(), _PRESENT))

    def _proxy_subtract(self, others: Iterable[Iterable[Any]]) -> Steps[bool]:
        return steps.revise(_paired(self._proxy_encode_elements(*others), b""))

    def _proxy_intersect(self, others: Iterable[Iterable[Any]]) -> Steps[None]:
        sets = [set(other) for other in others]

        def outside(keys: list[bytes]) -> list[bytes]:
            elements = zip(keys, map(self._proxy_decode_key, keys), strict=True)
            return _paired((key for key, element in elements if not all(element in other for other in sets)), b"")

        return _revise(outside)

    def _proxy_toggle(self, other: Iterable[Any]) -> Steps[None]:
        given = self._proxy_encode_elements(other)

        def toggled(keys: list[bytes]) -> list[bytes]:
            present = set(map(identity_of, keys))
            return [one for identity, key in given.items() for one in (key, b"" if identity in present else _PRESENT)]

        return _revise(toggled)


def _paired(keys: Iterable[bytes], value: bytes) -> list[bytes]:
    return [string for key in keys for string in (key, value)]


def _revise(function: Callable[[list[bytes]], list[bytes]]) -> Steps[None]:
    """Applies the batch that `function` makes of all keys, atomically."""

    def attempt(_: bool) -> Steps[bool]:
        rows, version = yield from steps.snapshot(with_values=False)
        return (yield from steps.revise(function([row.key for row in rows]), version))

    return turns.repeat(attempt)


def _on_copy(method: Callable[..., Any], summary: str) -> Callable[..., Any]:
    """A method of `set` that is applied to a copy."""

    def call(self: Set[Any], *others: Iterable[Any]) -> Any:
        mine = self.copy()
        return method(mine, *(mine if other is self else other for other in others))

    call.__name__, call.__doc__ = method.__name__, summary
    return call


def _operator(function: Callable[[Any, Any], Any], *, is_reflected: bool = False) -> Callable[[Any, Any], Any]:
    """An operator of `set` that is applied to a copy."""

    def call(self: Set[Any], other: object) -> Any:
        if not isinstance(other, AbstractSet):
            return NotImplemented
        mine = self.copy()
        theirs = mine if other is self else other if isinstance(other, set | frozenset) else set(other)
        return function(theirs, mine) if is_reflected else function(mine, theirs)

    return call


def _in_place(method: str) -> Callable[[Any, Any], Any]:
    def call(self: Set[Any], other: object) -> Any:
        if not isinstance(other, AbstractSet):
            return NotImplemented
        getattr(self, method)(other)
        return self

    return call


class Set(SetBase[T], MutableSet[T]):
    """A `set` for all processes that use the group. Each method is atomic, and a loop sees the Set at one moment.

    An element is whatever can be the key of a `Dict`. Operators such as `|` and `&` give plain sets.

    Args:
        content: the initial elements. They are used only if nothing was ever written under this name.
        name: as for `Lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.
        serializer: as for `Dict`.

    Raises:
        TypeError: an element cannot be sent.

    """

    __module__ = "dthreading"
    __hash__: ClassVar[None] = None  # type: ignore[assignment]

    def __contains__(self, element: object) -> bool:
        return self._proxy_run(steps.exists(self._proxy_sought(element)))

    def __len__(self) -> int:
        return self._proxy_run(steps.size())

    def __iter__(self) -> Iterator[T]:
        return iter(self._proxy_run(self._proxy_copy()))

    def add(self, value: T) -> bool:  # type: ignore[override]
        """Add the element `value`, and return whether it was new. Only one caller gets True."""
        return self._proxy_run(self._proxy_add(value))

    def discard(self, value: T) -> None:
        """Remove the element `value`, if it is present."""
        self._proxy_run(steps.delete(self._proxy_sought(value)))

    def remove(self, value: T) -> None:
        """Remove the element `value`. Raises KeyError if it is missing."""
        self._proxy_run(self._proxy_remove(value))

    def pop(self) -> T:
        """Remove and return an element. Only one caller gets it. Raises KeyError if there is none."""
        element: T = self._proxy_run(self._proxy_pop())
        return element

    def clear(self) -> None:
        """Remove all elements."""
        self._proxy_run(steps.cut())

    def copy(self) -> set[T]:
        """A plain copy, whose changes stay in this process."""
        return self._proxy_run(self._proxy_copy())

    def update(self, *others: Iterable[T]) -> None:
        """Add the elements of all `others`."""
        self._proxy_run(self._proxy_update(others))

    def difference_update(self, *others: Iterable[Any]) -> None:
        """Remove the elements of all `others`."""
        self._proxy_run(self._proxy_subtract(others))

    def intersection_update(self, *others: Iterable[Any]) -> None:
        """Keep only the elements that are in all `others`. It reads the whole Set."""
        self._proxy_run(self._proxy_intersect(other for other in others if other is not self))

    def symmetric_difference_update(self, other: Iterable[T]) -> None:
        """Remove the elements of `other` that are present, and add the rest. It reads the whole Set."""
        self._proxy_run(self._proxy_toggle(other))

    union = _on_copy(set.union, "A plain set of its elements and those of all `others`.")
    intersection = _on_copy(set.intersection, "A plain set of its elements that are in all `others`.")
    difference = _on_copy(set.difference, "A plain set of its elements that are in none of `others`.")
    symmetric_difference = _on_copy(
        set.symmetric_difference, "A plain set of the elements that are in either it or the one of `others`."
    )
    issubset = _on_copy(set.issubset, "Whether the one iterable of `others` has all its elements.")
    issuperset = _on_copy(set.issuperset, "Whether it has all elements of the one iterable of `others`.")
    isdisjoint = _on_copy(set.isdisjoint, "Whether it has no element of the one iterable of `others`.")

    __eq__ = _operator(operator.eq)
    __le__, __lt__, __ge__, __gt__ = map(_operator, (operator.le, operator.lt, operator.ge, operator.gt))
    __or__, __ror__ = _operator(operator.or_), _operator(operator.or_, is_reflected=True)
    __and__, __rand__ = _operator(operator.and_), _operator(operator.and_, is_reflected=True)
    __sub__, __rsub__ = _operator(operator.sub), _operator(operator.sub, is_reflected=True)
    __xor__, __rxor__ = _operator(operator.xor), _operator(operator.xor, is_reflected=True)
    __ior__, __iand__ = _in_place("update"), _in_place("intersection_update")
    __isub__, __ixor__ = _in_place("difference_update"), _in_place("symmetric_difference_update")

    def __str__(self) -> str:
        return str(self._proxy_run(self._proxy_copy()))
