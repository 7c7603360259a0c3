# SPDX-License-Identifier: Apache-2.0
"""The public attributes of a replicated object, as callers see them.

Reading one gives a copy, so `jobs.log.append(line)` would be lost. The containers in that copy raise instead. Any
other object in it gives a warning if it is changed and dropped, as one from a shared `Dict` does.
"""

from __future__ import annotations

import dis
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from types import CodeType, FunctionType, MemberDescriptorType
from typing import Any, Final, NoReturn

from dthreading._client.containers import copies
from dthreading.objects.bundling.source import MUTATORS
from dthreading.wire.classes import arrays
from dthreading.wire.classes.instance_parts import is_immutable
from dthreading.wire.classes.syntax_trees import inner_codes
from dthreading.wire.values import decode_item, encode_item

__all__ = ["Attribute", "ClassAttribute", "attribute_names", "has_computed_names", "note_call", "read_only", "watch"]

_COMPUTING: Final = frozenset({"setattr", "__setattr__", "__dict__", "vars"})
"""Code that uses one of these may set attributes whose names are not in the source."""


class Attribute(property):
    """An attribute of the object in the group, as opposed to a property of its class."""


class ClassAttribute(Attribute):
    """One that no method sets, so that it has the class's value until a caller assigns another."""

    default: Any

    def __get__(self, owner: Any, cls: type | None = None) -> Any:
        try:
            return self.default if owner is None else super().__get__(owner, cls)
        except AttributeError:  # the group is too old to read it, and so to set it
            return self.default


def attribute_names(classes: list[type]) -> set[str]:
    """The names that instances of these classes may have. A class attribute of such a name is only a default."""
    found: set[str] = set()
    for cls in classes:
        found.update(getattr(cls, "__dataclass_fields__", ()), getattr(cls, "__pydantic_fields__", ()))
        found.update(field.name for field in getattr(cls, "__attrs_attrs__", ()))
        found.update(name for name, value in vars(cls).items() if isinstance(value, MemberDescriptorType))
    for code in _codes(classes):
        found.update(one.argval for one in dis.get_instructions(code) if one.opname == "STORE_ATTR")
    return found


def has_computed_names(classes: list[type]) -> bool:
    """Whether instances may have attributes beyond `attribute_names`."""
    written = [code for code in _codes(classes) if not code.co_filename.startswith("<string")]
    uses_names = any(not _COMPUTING.isdisjoint(code.co_names) for code in written)
    return uses_names or any("__getattr__" in vars(cls) for cls in classes)


def _codes(classes: list[type]) -> Iterator[CodeType]:
    for member in [member for cls in classes for member in vars(cls).values()]:
        function = member.fset if isinstance(member, property) else member
        while isinstance(function, FunctionType):
            yield function.__code__
            yield from inner_codes(function.__code__)
            function = getattr(function, "__wrapped__", None)


# --- copies of other objects


def watch(value: Any, attribute: str) -> None:
    """Watches the last objects in the value of that attribute that `read_only` cannot protect."""
    for one in deque(_objects_in(value, set()), copies.WATCHED_MAX):
        with suppress(Exception):  # a missing warning must not fail the read
            copies.remember(one, partial(decode_item, encode_item(one)), attribute, "change it in a method")


def note_call(arguments: list[Any]) -> None:
    """Warns of the copies that were changed and dropped. Those among the arguments are being stored."""
    for one in _objects_in(arguments, set()):
        copies.forget(one)
    copies.check()


def _objects_in(value: Any, seen: set[int]) -> Iterator[Any]:
    """The mutable objects in a value, other than the standard containers."""
    if value.__class__ is not tuple and value.__class__ not in _READ_ONLY:
        if not is_immutable(value) and not arrays.is_numpy(value):
            yield value
    elif id(value) not in seen:
        seen.add(id(value))
        for one in value.values() if isinstance(value, dict) else value:
            yield from _objects_in(one, seen)


# --- read-only copies


def read_only(value: Any) -> Any:
    """The value, with its containers replaced by equal ones that cannot be changed."""
    return _rebuilt(value, {}, writable=False)


def _plain(value: Any) -> Any:
    """The inverse."""
    return _rebuilt(value, {}, writable=True)


def _rebuilt(value: Any, made: dict[int, Any], *, writable: bool) -> Any:
    """Copies the containers in `value`. `made`: the copies so far, by the original's id."""
    base = value.__class__
    if base is tuple:
        return tuple([_rebuilt(one, made, writable=writable) for one in value])
    if base.__name__ == "ndarray" and arrays.is_numpy(value):
        value = value.copy() if writable else value.view()
        value.flags.writeable = writable
    if base not in _READ_ONLY or id(value) in made:
        return made.get(id(value), value)
    copy = made[id(value)] = base.__new__(base if writable else _READ_ONLY[base])
    if isinstance(value, dict):
        for key, one in value.items():
            base.__setitem__(copy, key, _rebuilt(one, made, writable=writable))
        if base is defaultdict:
            copy.default_factory = value.default_factory  # type: ignore[attr-defined]
    elif base is deque:
        deque.__init__(copy, (), value.maxlen)
        deque.extend(copy, [_rebuilt(one, made, writable=writable) for one in value])
    else:
        base.__init__(copy, [_rebuilt(one, made, writable=writable) for one in value])
    return copy


def _refuse(self: Any, *_: Any, **__: Any) -> NoReturn:
    raise TypeError(
        f"this {type(self).__name__} is a copy of what the group keeps, so the change would be lost: make it in a"
        " method of the replicated class, or change a copy() and assign that to the attribute"
    )


def _on_plain(name: str) -> Callable[..., Any]:
    """A method that works on a plain copy, so that `jobs.log += [line]` assigns the result."""
    return lambda self, *arguments: getattr(_plain(self), name)(*arguments)


def _read_only_class(base: type) -> type:
    operators = [f"__{way}{name}__" for way in ("", "i") for name in ("add", "mul", "or", "and", "sub", "xor")]
    members: dict[str, Any] = dict.fromkeys((*MUTATORS, "__setitem__", "__delitem__"), _refuse)
    members |= {name: _on_plain(name) for name in (*operators, "__ror__", "__repr__", "__reduce_ex__")}
    members = {name: member for name, member in members.items() if hasattr(base, name)}
    if base is defaultdict:  # the default is not stored, so it is read-only too
        members["__missing__"] = lambda self, key: read_only(defaultdict(self.default_factory)[key])
    members |= {"copy": _plain, "__copy__": _plain, "__class__": property(lambda _: base), "__slots__": ()}
    return type(base.__name__, (base,), members)


_READ_ONLY: Final = {
    base: _read_only_class(base) for base in (list, set, deque, dict, defaultdict, Counter, OrderedDict)
}
