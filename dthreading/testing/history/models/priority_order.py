# SPDX-License-Identifier: Apache-2.0
"""The sort key of a PriorityQueue's item, written from the documentation and independently of the queue's own code.

The key is the item's *comparable prefix*: what Python compares, up to the first part that has no order. For example,
the key of `(1, "a", {}, 2)` is `(1, "a")`. An item whose order only user code defines is refused.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import fields
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from ipaddress import IPv4Address, IPv6Address
from pathlib import PurePath
from types import FunctionType
from typing import Any, Final, NamedTuple
from uuid import UUID

__all__ = ["priority"]

NO_PREFIX: Final = sentinel("NO_PREFIX")
"""The prefix of an item that has no order."""

PLAIN: Final = (int, float, str, bytes, bytearray)
"""The built-in types that are compared by value."""
ORDERED: Final = (date, time, timedelta, Decimal, Fraction, Enum, PurePath, UUID, IPv4Address, IPv6Address)
"""The other types of the standard library that the queue can compare. An enum counts only if it supports `<`."""


class _Prefix(NamedTuple):
    """The comparable prefix of an item, and whether it is the whole item."""

    key: object
    is_whole: bool


def priority(item: object) -> object:
    """A key that Python compares as the queue compares the item.

    Raises:
        TypeError: there is nothing to compare it by.
        ValueError: it contains a NaN.

    """
    prefix, is_whole = _prefix(item)
    begins_unordered = prefix == () and not is_whole  # a sequence whose first element has no order
    if prefix is NO_PREFIX or begins_unordered:
        raise TypeError("no part of it has an order")
    return prefix


def _prefix(item: Any) -> _Prefix:
    """Returns the comparable prefix of the item."""
    if type(item).__module__ == "numpy" and not item.ndim:  # a scalar, recognised without importing numpy
        if item != item:  # noqa: PLR0124 - NaN and NaT differ from themselves
            raise ValueError("NaN has no order")
        item = item.item()
    if isinstance(item, float | Decimal) and "nan" in str(item).lower():  # `math.isnan` raises for a signalling NaN
        raise ValueError("NaN has no order")
    item = _compared_fields(item)
    if isinstance(item, tuple | list | deque):
        return _prefix_of_sequence(item)
    if not _has_order(item):
        return _Prefix(NO_PREFIX, is_whole=False)
    # A subclass of a plain type may override `<` in Python. Some of the ORDERED types are written in Python too.
    is_user_defined = isinstance(type(item).__lt__, FunctionType) and not isinstance(item, ORDERED)
    if is_user_defined or not isinstance(item, PLAIN + ORDERED):
        raise TypeError("only user code knows its order")
    return _Prefix(item, is_whole=True)


def _compared_fields(item: object) -> object:
    """Returns the tuple by which an ordered dataclass or attrs instance is compared, and any other item as it is."""
    owner = next(cls for cls in type(item).__mro__ if "__lt__" in vars(cls))
    if getattr(vars(owner).get("__dataclass_params__"), "order", False):
        return tuple([getattr(item, field.name) for field in fields(owner) if field.compare])
    if "__attrs_attrs__" in vars(owner):
        return tuple([getattr(item, field.name) for field in vars(owner)["__attrs_attrs__"] if field.order])
    return item


def _has_order(item: Any) -> bool:
    try:
        result = item < item  # noqa: PLR0124 - only the type of the result matters
    except TypeError:
        return False
    return isinstance(result, bool) and not isinstance(item, AbstractSet | Mapping)  # for these, `<` means subset


def _prefix_of_sequence(items: Iterable[object]) -> _Prefix:
    """As `_prefix`, for a sequence. The prefix ends at the first element that is not wholly comparable."""
    prefixes = []
    for item in items:
        prefix, is_whole = _prefix(item)
        if prefix is not NO_PREFIX:
            prefixes.append(prefix)
        if not is_whole:
            return _Prefix(tuple(prefixes), is_whole=False)
    return _Prefix(tuple(prefixes), is_whole=True)
