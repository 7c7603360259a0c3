# SPDX-License-Identifier: Apache-2.0
"""Protects the copies that callers get of a replicated object's attributes.

Reading an attribute gives a copy, so `jobs.log.append(line)` would be lost. The containers in that copy raise instead.
Any other object in it gives a warning if it is changed and dropped, as one from a shared `Dict` does.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, NoReturn

from dthreading._client.containers.nested_values import copies
from dthreading.objects.bundling.statements import MUTATORS
from dthreading.wire.classes import arrays
from dthreading.wire.classes.instance_parts import is_immutable
from dthreading.wire.values import decode_item, encode_item

__all__ = ["check_watched", "read_only", "read_only_classes", "watch"]

type _Method = Callable[..., object]

_REFUSED_METHODS: Final = (*MUTATORS, "__setitem__", "__delitem__")
"""The methods of a read-only container that raise."""

_COPYING_METHODS: Final = (
    "__add__", "__mul__", "__or__", "__and__", "__sub__", "__xor__", "__ror__", "__repr__", "__reduce_ex__",
)  # fmt: skip
"""The methods of a read-only container that work on a plain copy."""

_IN_PLACE_OPERATORS: Final = ("__iadd__", "__imul__", "__ior__", "__iand__", "__isub__", "__ixor__")
"""These work on a plain copy too, so that `jobs.log += [line]` assigns the result."""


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


def read_only(value: object, classes: Mapping[type, type] | None = None) -> Any:
    """The value, with its containers replaced by equal ones that cannot be changed.

    `classes` is a result of `read_only_classes`, if they are not to be the usual ones.
    """
    return _rebuilt(value, {}, classes or _READ_ONLY)


def _writable(value: object) -> object:
    """The inverse of `read_only`."""
    return _rebuilt(value, {}, _WRITABLE)


def _rebuilt(value: Any, memo: dict[int, object], classes: Mapping[type, type]) -> object:
    """Copies the containers in `value` to instances of `classes`. `memo` has the copies, by the original's id."""
    base = value.__class__  # a read-only container reports the plain class
    if base is tuple:
        return tuple([_rebuilt(element, memo, classes) for element in value])
    if base.__name__ == "ndarray" and arrays.is_numpy(value):  # by name, since NumPy is optional
        writable = classes is _WRITABLE
        array = value.copy() if writable else value.view()
        array.flags.writeable = writable
        return array
    if base not in classes:
        return value
    if id(value) in memo:
        return memo[id(value)]
    # The copy is recorded while it is empty, since it may contain itself. It is filled through the methods of `base`,
    # since those of a read-only class raise.
    copy = _empty_like(value, classes[base])
    memo[id(value)] = copy
    if issubclass(base, dict):
        for key, element in value.items():
            base.__setitem__(copy, key, _rebuilt(element, memo, classes))
        return copy
    elements = [_rebuilt(element, memo, classes) for element in value]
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
        " method of the replicated class, or change a copy() and assign that back"
    )


def _on_writable_copy(name: str) -> _Method:
    """A method that works on a plain copy."""
    return lambda self, *arguments: getattr(_writable(self), name)(*arguments)


def read_only_classes(wrap_in_place: Callable[[_Method], _Method] = lambda method: method) -> dict[type, type]:
    """Makes the read-only subclass of each container. Operators such as `+=` pass through `wrap_in_place`."""
    return {base: _read_only_class(base, wrap_in_place) for base in _WRITABLE}


def _read_only_class(base: type, wrap_in_place: Callable[[_Method], _Method]) -> type:
    """Makes a subclass of `base` whose mutating methods raise. Operators, copies and pickles give plain containers.

    Its `__class__` is `base`, so that it passes for the plain container.
    """
    members: dict[str, object] = {name: _refuse for name in _REFUSED_METHODS if hasattr(base, name)}
    members |= {name: _on_writable_copy(name) for name in _COPYING_METHODS if hasattr(base, name)}
    members |= {name: wrap_in_place(_on_writable_copy(name)) for name in _IN_PLACE_OPERATORS if hasattr(base, name)}
    if base is defaultdict:  # the default is not stored, so it is read-only too
        members["__missing__"] = lambda self, key: read_only(defaultdict(self.default_factory)[key])
    members |= {"copy": _writable, "__copy__": _writable, "__class__": property(lambda _: base), "__slots__": ()}
    return type(base.__name__, (base,), members)


_WRITABLE: Final[dict[type, type]] = {
    base: base for base in (list, set, deque, dict, defaultdict, Counter, OrderedDict)
}

_READ_ONLY: Final = read_only_classes()
