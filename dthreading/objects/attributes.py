# SPDX-License-Identifier: Apache-2.0
"""Protects the copies that callers get of a replicated object's attributes.

Reading an attribute gives a copy, so `jobs.log.append(line)` would be lost. The containers in that copy raise instead.
Any other object in it gives a warning if it is changed and dropped, as one from a shared `Dict` does.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final, NoReturn

from dthreading._client.containers.nested_values import copies
from dthreading.objects.bundling.statements import MUTATORS
from dthreading.wire.classes import arrays
from dthreading.wire.classes.instance_parts import is_immutable
from dthreading.wire.values import decode_item, encode_item

__all__ = ["check_watched", "read_only", "watch"]

_REFUSED_METHODS: Final = (*MUTATORS, "__setitem__", "__delitem__")
"""The methods of a read-only container that raise."""

_COPYING_METHODS: Final = (
    "__add__", "__mul__", "__or__", "__and__", "__sub__", "__xor__",
    "__iadd__", "__imul__", "__ior__", "__iand__", "__isub__", "__ixor__",
    "__ror__", "__repr__", "__reduce_ex__",
)  # fmt: skip
"""The methods of a read-only container that work on a plain copy."""


# --- copies of other objects


def watch(value: object, attribute: str) -> None:
    """Arranges for a warning if the program changes an object in `value` and then drops it.

    This covers the objects that `read_only` cannot protect, up to the last `WATCHED_MAX`. `attribute` is the name that
    the warning shows.
    """
    for copy in deque(_objects_in(value, seen=set()), maxlen=copies.WATCHED_MAX):
        with suppress(Exception):  # a missing warning must not fail the read
            copies.remember(copy, partial(decode_item, encode_item(copy)), attribute, "change it in a method")


def check_watched(arguments: list[object]) -> None:
    """Warns, before a method's call, of the watched copies that were changed and dropped.

    Copies among the `arguments` are no longer watched, since the call takes their changes to the group.
    """
    for copy in _objects_in(arguments, seen=set()):
        copies.forget(copy)
    copies.check()


def _objects_in(value: Any, seen: set[int]) -> Iterator[object]:
    """The mutable objects in a value, other than the standard containers."""
    is_container = value.__class__ is tuple or value.__class__ in _READ_ONLY  # `__class__` covers read-only ones too
    if not is_container:
        if not is_immutable(value) and not arrays.is_numpy(value):
            yield value
    elif id(value) not in seen:
        seen.add(id(value))
        elements = value.values() if isinstance(value, dict) else value
        for element in elements:
            yield from _objects_in(element, seen)


# --- read-only copies


def read_only(value: object) -> object:
    """The value, with its containers replaced by equal ones that cannot be changed."""
    return _rebuilt(value, memo={}, writable=False)


def _writable(value: object) -> object:
    """The inverse of `read_only`."""
    return _rebuilt(value, memo={}, writable=True)


def _rebuilt(value: Any, memo: dict[int, object], *, writable: bool) -> object:
    """Copies the containers in `value`. `memo` has the copies so far, by the original's id."""
    base = value.__class__  # a read-only container reports the plain class
    if base is tuple:
        return tuple([_rebuilt(element, memo, writable=writable) for element in value])
    if base.__name__ == "ndarray" and arrays.is_numpy(value):  # by name, since NumPy is optional
        array = value.copy() if writable else value.view()
        array.flags.writeable = writable
        return array
    if base not in _READ_ONLY:
        return value
    if id(value) in memo:
        return memo[id(value)]
    cls = base if writable else _READ_ONLY[base]
    # The copy is recorded while it is empty, since it may contain itself. It is filled through the methods of `base`,
    # since those of a read-only class raise.
    copy = _empty_like(value, cls)
    memo[id(value)] = copy
    if issubclass(base, dict):
        for key, element in value.items():
            base.__setitem__(copy, key, _rebuilt(element, memo, writable=writable))
        return copy
    elements = [_rebuilt(element, memo, writable=writable) for element in value]
    if base is deque:
        deque.extend(copy, elements)
    else:
        base.__init__(copy, elements)
    return copy


def _empty_like(container: Any, cls: type) -> Any:
    """An empty instance of `cls` with the container's `default_factory` or `maxlen`, if it has one."""
    base = container.__class__
    empty = base.__new__(cls)
    if base is defaultdict:
        empty.default_factory = container.default_factory
    elif base is deque:
        deque.__init__(empty, (), container.maxlen)
    return empty


def _refuse(self: object, *_: object, **__: object) -> NoReturn:
    raise TypeError(
        f"this {type(self).__name__} is a copy of what the group keeps, so the change would be lost: make it in a"
        " method of the replicated class, or change a copy() and assign that to the attribute"
    )


def _on_writable_copy(name: str) -> Callable[..., object]:
    """A method that works on a plain copy, so that `jobs.log += [line]` assigns the result."""
    return lambda self, *arguments: getattr(_writable(self), name)(*arguments)


def _read_only_class(base: type) -> type:
    """Makes a subclass of `base` whose mutating methods raise. Operators, copies and pickles give plain containers.

    Its `__class__` is `base`, so that it passes for the plain container.
    """
    members: dict[str, object] = {name: _refuse for name in _REFUSED_METHODS if hasattr(base, name)}
    members |= {name: _on_writable_copy(name) for name in _COPYING_METHODS if hasattr(base, name)}
    if base is defaultdict:  # the default is not stored, so it is read-only too
        members["__missing__"] = lambda self, key: read_only(defaultdict(self.default_factory)[key])
    members |= {"copy": _writable, "__copy__": _writable, "__class__": property(lambda _: base), "__slots__": ()}
    return type(base.__name__, (base,), members)


_READ_ONLY: Final = {
    base: _read_only_class(base) for base in (list, set, deque, dict, defaultdict, Counter, OrderedDict)
}
"""The read-only subclass of each container."""
