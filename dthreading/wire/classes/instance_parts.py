# SPDX-License-Identifier: Apache-2.0
"""Instances of users' classes taken apart and put together, without running any of their methods.

`pickle` calls a class's `__new__`, `__init__`, `__setitem__`, `__getattr__` and `__hash__` on a half-built instance. A
class that was written for one process does not expect that: its state would come back changed, or not at all. Stored
pickles refer to `begun` and `filled` by name, so those cannot be renamed.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Container
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from types import BuiltinFunctionType, FunctionType, MemberDescriptorType, ModuleType
from typing import Any, Final
from uuid import UUID

__all__ = ["ATOMS", "begun", "decompose", "filled", "is_immutable", "needs_decomposing", "state_of"]

ATOMS: Final = frozenset({type(None), bool, int, float, complex, str, bytes})
_IMMUTABLE: Final = ATOMS | {date, datetime, time, timedelta, timezone, Decimal, Fraction, UUID, range, ModuleType}

_VALUES: Final[dict[type, Any]] = {
    str: str.__str__,
    int: int.__int__,
    float: float.__float__,
    bytes: bytes.__bytes__,
    tuple: lambda value: tuple(tuple.__iter__(value)),
    frozenset: lambda value: tuple(frozenset.__iter__(value)),
}
"""Immutable bases, which get their contents in `__new__`, each with the function that reads the contents."""

_FILLERS: Final[dict[type, Any]] = {list: list.extend, set: set.update, deque: deque.extend}
_BASES: Final = frozenset({*_VALUES, *_FILLERS, dict, OrderedDict, object})

_HOOKS: Final = ("__reduce_ex__", "__reduce__", "__getstate__", "__setstate__", "__getnewargs__", "__getnewargs_ex__")
_CALLED: Final = ("__new__", "__getattr__", "__getattribute__", "__setattr__", "__hash__")


def state_of(value: Any) -> dict[str, Any]:
    """The attributes of an instance, wherever its class keeps them."""
    held = {**getattr(value, "__dict__", {})}
    for cls in type(value).__mro__:
        slots = vars(cls).get("__slots__", ())
        for slot in (slots,) if isinstance(slots, str) else slots:
            name = slot if slot in vars(cls) else f"_{cls.__name__.lstrip('_')}{slot}"
            if isinstance(vars(cls).get(name), MemberDescriptorType) and hasattr(value, name):
                held[name] = getattr(value, name)
    return held


def is_immutable(value: Any) -> bool:
    """Whether the value cannot change, so that a copy serves as well."""
    kind = type(value)
    if kind in _IMMUTABLE or isinstance(value, type | Enum):
        return True
    if isinstance(value, tuple | frozenset):
        return not getattr(value, "__dict__", None) and all(map(is_immutable, value))
    if kind is FunctionType or kind is BuiltinFunctionType:
        return not getattr(value, "__closure__", None) and is_immutable(getattr(value, "__self__", None))
    how = getattr(kind, "__dataclass_params__", None)
    return (
        how is not None
        and how.frozen
        and how.eq
        and all(is_immutable(getattr(value, one, 0)) for one in kind.__dataclass_fields__)
    )


def needs_decomposing(kind: type, own: Container[int]) -> bool:
    """Whether `pickle` would call methods of a class that defines no pickling hooks. `own`: the ids of
    users' classes.
    """
    written = [one for one in kind.__mro__ if one not in {*_BASES, defaultdict, Counter}]
    if not written or not all(id(one) in own or one.__module__ in {"abc", "collections.abc"} for one in written):
        return False
    names = {name for one in written for name, value in vars(one).items() if value is not None}
    return names.isdisjoint(_HOOKS) and (_base(kind) is not object or not names.isdisjoint(_CALLED))


def _base(kind: type) -> Any:
    return next(one for one in kind.__mro__ if one in _BASES)


def decompose(value: Any) -> tuple[tuple[Any, ...], Any]:
    """The arguments for `begun`, and the state for `filled`, or None if `begun` restores everything.

    Attributes that the hash may use go to `begun`, since a set in a cycle hashes the instance before it is complete.
    """
    kind, held = type(value), state_of(value)
    base = _base(kind)
    hashed = kind.__hash__.__code__.co_names if isinstance(kind.__hash__, FunctionType) else ()
    early = {name: one for name, one in held.items() if name in hashed or is_immutable(one)}
    if base is object and len(early) == len(held):
        return (kind, None, early), None
    if kind.__dictoffset__:  # the dict itself: it may be shared, or be the instance
        held = {name: one for name, one in held.items() if name not in vars(value)} | {"__dict__": vars(value)}
    if issubclass(kind, defaultdict):
        held["default_factory"] = value.default_factory
    if base in _VALUES:
        return (kind, _VALUES[base](value), early), (held, ())
    items = [] if base is object else [*(base.__iter__ if base in _FILLERS else base.items)(value)]
    return (kind, value.maxlen if base is deque else None, early), (held, items)


def begun(kind: type, given: Any, early: dict[str, Any]) -> Any:
    """Makes an instance with just enough state to be hashed."""
    base = _base(kind)
    made = base.__new__(kind, given) if base in _VALUES else base.__new__(kind)
    if base is deque:
        deque.__init__(made, (), given)
    for name, value in early.items():
        if kind.__dictoffset__ and not isinstance(getattr(kind, name, None), MemberDescriptorType):
            object.__getattribute__(made, "__dict__")[name] = value
        else:
            object.__setattr__(made, name, value)
    return made


def filled(made: Any, state: tuple[dict[str, Any], Any]) -> None:
    """Restores the remaining attributes and the items."""
    held, items = state
    for name, value in held.items():
        object.__setattr__(made, name, value)
    if (base := _base(type(made))) in _FILLERS:
        _FILLERS[base](made, items)
    else:
        for key, value in items:
            base.__setitem__(made, key, value)
