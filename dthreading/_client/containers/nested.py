# SPDX-License-Identifier: Apache-2.0
"""The values that go into a container and come out. A dict, list or set that comes out writes its changes through.

Such a *node* shows its entry as it was read. A method that changes it is applied to the entry's current value, by
compare-and-set, and then the node is filled with the result. If the node may no longer mean the same part of the value,
the method raises instead: the entry was assigned or removed, or another writer may have moved an element of a list.

A node refers to its `_Position` and a position to its parent's, so nodes form no reference cycles.
"""

# ruff: noqa: SLF001 - nodes and proxies know each other; the underscore is for users

from __future__ import annotations

import _thread
import functools
import operator
import sys
from collections.abc import Callable, Iterable, Iterator
from enum import Enum
from typing import Any, ClassVar, Final, Protocol, SupportsIndex, TypeVar

from dthreading._client.containers import copies, steps
from dthreading._client.containers.steps import Row, Steps
from dthreading._client.proxies.proxy import Proxy
from dthreading._client.session.calls import Target
from dthreading.wire.kinds.containers import identity_of
from dthreading.wire.messages import Lifetime
from dthreading.wire.values import decode_item, encode_item

__all__ = ["SCALARS", "encode", "load", "note_stored"]

T = TypeVar("T")

SCALARS: Final = frozenset({type(None), bool, int, float, complex, str, bytes})


class Owner(Protocol):
    """The container that a value was read from."""

    _proxy_target: Target

    def _proxy_run(self, work: Steps[T]) -> T: ...


class _Source:
    """The entry that was read, as its nodes last saw it."""

    __slots__ = ("epoch", "lock", "owner", "row")

    def __init__(self, owner: Owner, row: Row) -> None:
        self.owner = owner
        self.row = row
        self.epoch = 0
        """How often the entry was found changed by others than its nodes."""
        self.lock = _thread.RLock()

    def refusal(self, why: str) -> RuntimeError:
        return RuntimeError(
            f"this value was read from {self.owner._proxy_target}, and {why}, so the change was not made. Read it"
            " again, use change(), or change a copy() of it"
        )


class _Position:
    """Where a node or tuple is in its entry."""

    __slots__ = ("index_epoch", "is_removed", "parent", "source", "step")

    def __init__(self, source: _Source, parent: _Position | None, step: Any, *, is_index: bool) -> None:
        self.source = source
        self.parent = parent
        self.step = step
        self.index_epoch = source.epoch if is_index else None
        """If `step` is an index, the only epoch in which it is known to be right."""
        self.is_removed = False

    def chain(self) -> list[_Position]:
        """The positions from below the entry's value down to this one."""
        return [] if self.parent is None else [*self.parent.chain(), self]

    def find(self, whole: Any, base: type) -> Any:
        """The part of the entry's current value that is at this position."""
        for position in self.chain():
            if position.is_removed:
                raise self.source.refusal("is no longer a part of its entry")
            if position.index_epoch not in {None, self.source.epoch}:
                raise self.source.refusal("is an element of a list whose entry has changed since")
            if position.index_epoch is None and (type(whole) is not dict or position.step not in whole):
                raise self.source.refusal("has been removed from its entry since")
            whole = whole[position.step]
        if type(whole) is not base:
            raise self.source.refusal("has been replaced since")
        return whole


class _Loader:
    """Turns the parts of one decoded value into nodes, and watches the other objects in it."""

    def __init__(self, source: _Source) -> None:
        self._source = source
        self._body = source.row.value
        self._nodes: dict[int, Any] = {}
        """By the id of the plain part, which may occur twice or contain itself."""
        self._original: list[Any] = []

    def wrap(self, value: Any, position: _Position) -> Any:
        kind = type(value)
        if kind is tuple:
            return tuple([
                part if type(part) in SCALARS else self.wrap(part, _Position(self._source, position, at, is_index=True))
                for at, part in enumerate(value)
            ])  # fmt: skip
        if kind not in _NODE_OF:
            if kind not in SCALARS and not isinstance(value, Enum | type | Proxy):
                path = [above.step for above in position.chain()]
                original = functools.partial(_original_part, self._body, self._original, path)
                copies.remember(value, original, str(self._source.owner._proxy_target))
            return value
        node = self._nodes.get(id(value))
        if node is None:
            node = self._nodes[id(value)] = _NODE_OF[kind]()
            node._node_position = position
            self.fill(node, value, {})
        return node

    def fill(self, node: Any, part: Any, kept: dict[Any, tuple[Any, _Position]]) -> None:
        """Gives `node` the content of `part`. `kept` has the children that stay, by their new key or index."""
        positions: dict[Any, _Position] = {}
        content, is_list = part, type(part) is list
        if type(part) is not set and not SCALARS.issuperset(map(type, _values_of(part))):
            content = part.copy()
            for step, value in _items_of(part):
                if step in kept:
                    content[step], positions[step] = kept[step]
                    positions[step].step, positions[step].is_removed = step, False
                elif type(value) not in SCALARS:
                    positions[step] = _Position(self._source, node._node_position, step, is_index=is_list)
                    content[step] = self.wrap(value, positions[step])
        node._node_children, node._node_epoch = positions, self._source.epoch
        node._node_show(content)


def _original_part(body: bytes, decoded: list[Any], path: list[Any]) -> Any:
    if not decoded:  # shared by all copies in one value
        decoded.append(decode_item(body))
    return functools.reduce(operator.getitem, path, decoded[0])


def _values_of(part: Any) -> Iterable[Any]:
    values: Iterable[Any] = part.values() if isinstance(part, dict) else part
    return values


def _items_of(part: Any) -> Iterable[tuple[Any, Any]]:
    return part.items() if isinstance(part, dict) else enumerate(part)


# --- nodes


class _Node:
    """What the three classes of nodes have in common."""

    __slots__ = ()

    _node_base: ClassVar[Any]
    _node_position: _Position
    _node_children: dict[Any, _Position]
    """The positions of its values that are not scalars, by key or index."""
    _node_epoch: int
    """The epoch in which its content was current."""

    def copy(self) -> Any:
        """A plain, deep copy, whose changes stay in this process."""
        return decode_item(encode_item(self))

    __copy__ = copy

    def __reduce_ex__(self: Any, protocol: SupportsIndex) -> Any:
        base = self._node_base
        if base is set:
            return set, (list(self),)
        return (list, (), None, iter(self)) if base is list else (dict, (), None, None, iter(self.items()))

    def _node_change(self, name: str, arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
        """Applies a method to the entry, and then shows the result."""
        if not hasattr(self, "_node_position"):  # made by `type(value)(...)`, as in `dataclasses.asdict`
            return getattr(self._node_base, name)(self, *arguments, **named)
        arguments = tuple([list(one) if isinstance(one, Iterator) else one for one in arguments])  # used in each try
        _prepare([*arguments, *named.values()], set())
        change = _Change(self, name, arguments, named)
        source = self._node_position.source
        with source.lock:
            source.row = source.owner._proxy_run(steps.modify(source.row.key, change.apply))
            change.show()
        if name == "setdefault":
            return self[arguments[0]]  # type: ignore[index]
        return self if change.result is change.part else change.result


class _Change:
    """One call of a node's method."""

    def __init__(self, node: Any, name: str, arguments: tuple[Any, ...], named: dict[str, Any]) -> None:
        self._node = node
        self._call = operator.methodcaller(name, *arguments, **named)
        self._needs_same_list = node._node_base is list and _depends_on_order(name, arguments)
        self._counterparts: dict[Any, Any] = {}
        """The parts of the decoded value that the node's children stand for, by their key or index before the call."""
        self.part: Any = None
        self.result: Any = None

    def apply(self, row: Row | None) -> bytes:
        """The entry's value after the call."""
        node, source = self._node, self._node._node_position.source
        if row is None or row.assigned != source.row.assigned:
            raise source.refusal(f"its entry has been {'removed' if row is None else 'assigned'} since")
        if row.version != source.row.version:
            source.row, source.epoch = row, source.epoch + 1
        whole = decode_item(row.value)
        self.part = part = node._node_position.find(whole, node._node_base)
        is_current = node._node_epoch == source.epoch
        if self._needs_same_list and not is_current and encode_item(node.copy()) != encode_item(part):
            raise source.refusal("the list has changed since")
        self._counterparts = {
            step: part[step]
            for step in node._node_children
            if is_current or (type(part) is dict and type(node[step]) is _NODE_OF.get(type(part.get(step))))
        }
        self.result = self._call(part)
        return encode_item(whole)

    def show(self) -> None:
        """Fills the node. Its children stay what they are, since the program may hold them."""
        node, position = self._node, self._node._node_position
        former_step = {id(counterpart): step for step, counterpart in self._counterparts.items()}
        former_step |= {id(node[step]): step for step in self._counterparts}  # as in `job["log"] = job["log"]`
        staying = {step: (node[step], node._node_children[step]) for step in self._counterparts}
        for child in node._node_children.values():
            child.is_removed = True
        kept = {
            step: staying.pop(former_step[id(value)])
            for step, value in (_items_of(self.part) if staying else ())
            if id(value) in former_step and former_step[id(value)] in staying
        }
        stored = position.find(decode_item(position.source.row.value), node._node_base)  # has no object of the caller
        _Loader(position.source).fill(node, stored, kept)


def _depends_on_order(name: str, arguments: tuple[Any, ...]) -> bool:
    """Whether that call of a list's method needs the list to be what the caller has seen."""
    if name in {"pop", "insert"}:
        return arguments[:1] not in [(), (0,), (-1,)]
    return name in {"__setitem__", "__delitem__", "clear", "reverse", "sort"}


def _writes_through(*names: str) -> Callable[[type[T]], type[T]]:
    """Overrides these methods of a class of nodes."""

    def overriding(name: str) -> Callable[..., Any]:
        def method(self: _Node, /, *arguments: Any, **named: Any) -> Any:
            return self._node_change(name, arguments, named)

        method.__name__ = method.__qualname__ = name
        return method

    def decorate(cls: type[T]) -> type[T]:
        for name in names:
            setattr(cls, name, overriding(name))
        return cls

    return decorate


@_writes_through("__setitem__", "__delitem__", "__ior__", "clear", "pop", "popitem", "setdefault", "update")
class NestedDict(_Node, dict[Any, Any]):
    """A dict inside a shared container."""

    _node_base = dict

    def _node_show(self, content: dict[Any, Any]) -> None:
        if list(self) != list(content)[: len(self)]:  # otherwise a loop over it may go on
            dict.clear(self)
        dict.update(self, content)


@_writes_through(
    "__setitem__", "__delitem__", "__iadd__", "__imul__", "append", "clear", "extend", "insert", "pop", "remove",
    "reverse", "sort",
)  # fmt: skip
class NestedList(_Node, list[Any]):
    """A list inside a shared container."""

    _node_base = list
    _node_shown: list[Any] | None = None

    def _node_show(self, content: list[Any]) -> None:
        list.__setitem__(self, slice(None), content)
        self._node_shown = content

    def _node_is_intact(self) -> bool:
        """`heapq` changes a list without calling its methods."""
        shown = self._node_shown
        return shown is None or (len(self) == len(shown) and all(map(operator.is_, self, shown)))

    def _node_warn_of_bypass(self) -> None:
        if not self._node_is_intact():
            self._node_accept_content()
            copies.warn(
                f"a list that was read from {self._node_position.source.owner._proxy_target} was changed without its"
                " methods, as by heapq, and never stored. Assign it back, or use change()"
            )

    def _node_accept_content(self) -> None:
        """Its elements may have moved, so no index of them can be trusted."""
        self._node_shown = list(self)
        self._node_position.source.epoch += 1

    def _node_change(self, name: str, arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
        self._node_warn_of_bypass()
        return super()._node_change(name, arguments, named)

    def __del__(self, is_ending: Callable[[], bool] = sys.is_finalizing) -> None:
        if not is_ending():
            self._node_warn_of_bypass()


@_writes_through(
    "__iand__", "__ior__", "__isub__", "__ixor__", "add", "clear", "difference_update", "discard",
    "intersection_update", "pop", "remove", "symmetric_difference_update", "update",
)  # fmt: skip
class NestedSet(_Node, set[Any]):
    """A set inside a shared container."""

    _node_base = set

    def _node_show(self, content: set[Any]) -> None:
        set.clear(self)
        set.update(self, content)

    def __repr__(self) -> str:
        return repr(set(self))


_NODE_OF: Final[dict[type, Any]] = {dict: NestedDict, list: NestedList, set: NestedSet}


# --- in and out


def load(owner: Owner, row: Row) -> Any:
    """The value of an entry, for the program."""
    value = decode_item(row.value)
    if type(value) in SCALARS:
        return value
    source = _Source(owner, row)
    return _Loader(source).wrap(value, _Position(source, None, None, is_index=False))


def encode(value: object) -> bytes:
    """The bytes of a value that the program stores."""
    if type(value) in SCALARS:
        return encode_item(value)
    try:
        body = encode_item(value)
    except TypeError as error:
        error.add_note("A shared container takes the same values as a queue.")
        raise
    _prepare([value], set())
    return body


def note_stored(owner: Owner, row: Row, value: object) -> None:
    """Lets a value that was assigned back to its own entry go on writing through."""
    if isinstance(value, _Node) and hasattr(value, "_node_position") and value._node_position.parent is None:
        source = value._node_position.source
        with source.lock:
            if source.owner is owner and identity_of(source.row.key) == identity_of(row.key):
                source.row = row


_stored_proxies: Final[dict[str, Proxy]] = {}
"""The private objects that this process has stored in containers, by name. They would end with their last proxy."""


def _prepare(values: Iterable[Any], seen: set[int]) -> None:
    """Notes that these values are being stored."""
    for value in values:
        if type(value) in SCALARS or id(value) in seen:
            continue
        seen.add(id(value))
        if isinstance(value, Proxy):
            if value._proxy_get_name() and value._proxy_target.lifetime == Lifetime.PRIVATE:
                _stored_proxies[value._proxy_target.name] = value
            continue
        copies.forget(value)
        if type(value) is NestedList and not value._node_is_intact():
            value._node_accept_content()
        if isinstance(value, dict | list | tuple) and not SCALARS.issuperset(map(type, _values_of(value))):
            _prepare(_values_of(value), seen)
