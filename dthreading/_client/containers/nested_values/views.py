# SPDX-License-Identifier: Apache-2.0
"""The keys, values and items of a dict that was read from a container.

Threads that read one entry get the same dict, without knowing of each other. So a loop over one of these views runs
over a copy, and another thread's change does not disturb it.
"""

# ruff: noqa: SLF001 - views know their dict; the underscore is for users

from collections.abc import Callable, Container, ItemsView, Iterator, KeysView, MappingView, ValuesView
from operator import itemgetter
from types import MappingProxyType
from typing import Any, Final

__all__ = ["NestedItems", "NestedKeys", "NestedValues"]

_value_of_item: Final = itemgetter(1)


class _NestedView(MappingView):
    """What the three views have in common."""

    _mapping: Any
    """A `nodes.NestedDict`. That module imports this one, so the class cannot be named here."""

    @property
    def mapping(self) -> MappingProxyType[object, object]:
        """A read-only proxy of the dict."""
        return MappingProxyType(self._mapping)

    def _copy(self) -> dict[object, object]:
        return dict.copy(self._mapping)

    def _items(self, order: Callable[..., Iterator[object]]) -> Iterator[tuple[object, object]]:
        """Iterates over a copy of the items. `order` is `iter` or `reversed`."""
        items: Iterator[tuple[object, object]] = self._mapping._node_items(order)
        return items


class NestedKeys(_NestedView, KeysView[object]):
    """The result of `keys()`."""

    def __iter__(self) -> Iterator[object]:
        return iter(self._copy())

    def __reversed__(self) -> Iterator[object]:
        return reversed(self._copy())

    def __repr__(self) -> str:
        return repr(self._copy().keys())


class NestedValues(_NestedView, ValuesView[object]):
    """The result of `values()`."""

    def __iter__(self) -> Iterator[object]:
        return map(_value_of_item, self._items(iter))

    def __reversed__(self) -> Iterator[object]:
        return map(_value_of_item, self._items(reversed))

    def __contains__(self, value: object) -> bool:
        return value in self._copy().values()

    def __repr__(self) -> str:
        return repr(self._copy().values())


class NestedItems(_NestedView, ItemsView[object, object]):
    """The result of `items()`."""

    def __iter__(self) -> Iterator[tuple[object, object]]:
        return self._items(iter)

    def __reversed__(self) -> Iterator[tuple[object, object]]:
        return self._items(reversed)

    def __contains__(self, item: object) -> bool:
        items: Container[object] = dict.items(self._mapping)  # one lookup and no loop, so it needs no copy
        return item in items

    def __repr__(self) -> str:
        return repr(self._copy().items())
