# SPDX-License-Identifier: Apache-2.0
"""The dicts, lists and sets that a program reads from a container.

A *node* hands each call that would change it to its source (see `sources`). Without one it is an ordinary value.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from typing import Any, ClassVar, Final, Protocol, SupportsIndex, TypeVar

from dthreading._client.containers import copies, parts
from dthreading.wire.values import decode_item, encode_item

__all__ = ["NODE_OF", "Node"]

T = TypeVar("T")


class _Source(Protocol):
    loose: parts.Survey

    @property
    def is_released(self) -> bool: ...
    @property
    def title(self) -> str: ...
    def change(self, node: Node, name: str, arguments: tuple[Any, ...], named: dict[str, Any]) -> Any: ...
    def before_read(self, number: int) -> None: ...


class Node:
    """What the three classes of nodes have in common."""

    _node_base: ClassVar[Any]
    _node_source: _Source | None = None
    _node_part: Any = None
    """What it stands for in its source's value."""
    _node_conflict = ""
    """What another writer has done to it since it was shown."""
    _node_accepted: Any = ()
    """A list's content when it was last known to the container."""

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        """The built-in class, so that it counts as plain data in the arguments of replicated classes."""
        return self._node_base

    def copy(self) -> Any:
        """A plain, deep copy, whose changes stay in this process."""
        plain = parts.copied(self)
        return plain if self._node_is_local() else decode_item(encode_item(plain))

    __copy__ = copy

    def __reduce_ex__(self: Any, protocol: SupportsIndex) -> Any:
        base = self._node_base
        if base is set:
            return set, (list(self),)
        return (list, (), None, iter(self)) if base is list else (dict, (), None, None, iter(self.items()))

    def _node_is_local(self) -> bool:
        return self._node_source is None or self._node_source.is_released

    def _node_show(self, content: Any) -> None:
        parts.fill(self, content)
        self._node_accept()

    def _node_accept(self) -> None:
        """Notes that its present content is known to the container."""


def _overrides(changing: str, reading: str = "") -> Callable[[type[T]], type[T]]:
    """Overrides the methods that change a node, and those that return its values."""

    def change(name: str, inherited: Any) -> Callable[..., Any]:
        def method(self: Node, /, *arguments: Any, **named: Any) -> Any:
            if (source := self._node_source) is None or source.is_released:
                return inherited(self, *arguments, **named)
            arguments = tuple([list(one) if isinstance(one, Iterator) else one for one in arguments])  # for each try
            return source.change(self, name, arguments, named)

        return method

    def read(_: str, inherited: Any) -> Callable[..., Any]:
        def method(self: Node, /, *arguments: Any) -> Any:
            value, source = inherited(self, *arguments), self._node_source
            if source is None or not source.loose or type(value) in parts.SCALARS or isinstance(value, Node):
                return value
            value = id(value)  # a reference here would count as the program's
            source.before_read(value)
            return inherited(self, *arguments)

        return method

    def decorate(cls: type[T]) -> type[T]:
        for names, overriding in (changing, change), (reading, read):
            for name in names.split():
                method = overriding(name, getattr(cls, name))
                method.__name__ = method.__qualname__ = name
                setattr(cls, name, method)
        return cls

    return decorate


@_overrides("__setitem__ __delitem__ __ior__ clear pop popitem update", "__getitem__ get items values")
class NestedDict(Node, dict[Any, Any]):
    """A dict inside a shared container."""

    _node_base = dict

    def setdefault(self, key: Any, default: Any = None, /) -> Any:
        if (source := self._node_source) is None or source.is_released:
            return super().setdefault(key, default)
        source.change(self, "setdefault", (key, default), {})
        del default  # unless the caller still has it, a node takes its place
        return self[key]


@_overrides(
    "__setitem__ __delitem__ __iadd__ __imul__ append clear extend insert pop remove reverse sort",
    "__getitem__ __iter__ __reversed__",
)
class NestedList(Node, list[Any]):
    """A list inside a shared container."""

    _node_base = list

    def _node_accept(self) -> None:
        self._node_accepted = list.copy(self)

    def _node_check(self, is_ending: Callable[[], bool] = sys.is_finalizing) -> None:
        """Warns once of a change that was not written: `heapq` changes a list without calling its methods."""
        source = self._node_source
        if not is_ending() and source and not source.is_released and not parts.has_content(self, self._node_accepted):
            self._node_accept()
            copies.warn(
                f"a list that was read from {source.title} was changed without its methods, as by heapq, and never"
                " stored. Assign it back, or use change()"
            )

    __del__ = _node_check


@_overrides(
    "__iand__ __ior__ __isub__ __ixor__ add clear difference_update discard intersection_update pop remove"
    " symmetric_difference_update update"
)
class NestedSet(Node, set[Any]):
    """A set inside a shared container."""

    _node_base = set

    def __repr__(self) -> str:
        return repr(set(self))


NODE_OF: Final[dict[type, Any]] = {dict: NestedDict, list: NestedList, set: NestedSet}
parts.BASE_OF.update({node: base for base, node in NODE_OF.items()})
