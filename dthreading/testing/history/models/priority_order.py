# SPDX-License-Identifier: Apache-2.0
"""The sort key of a PriorityQueue's item, written from the documentation alone and independently of the product: what
Python compares, up to the first part that has no order. An order that only user code defines is refused.
"""

from __future__ import annotations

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
from typing import Any, Final
from uuid import UUID

__all__ = ["priority"]

NOTHING: Final = object()

PLAIN: Final = (int, float, str, bytes, bytearray)
ORDERED: Final = (date, time, timedelta, Decimal, Fraction, Enum, PurePath, UUID, IPv4Address, IPv6Address)
"""The types whose order the replicas know too; enums only if they are ordered."""


def priority(item: Any) -> Any:
    """A key that Python compares as the queue compares the item.

    Raises:
        TypeError: there is nothing to compare it by.
        ValueError: it contains a NaN.

    """
    prefix, whole = _prefix(item)
    if prefix is NOTHING or (prefix == () and not whole):
        raise TypeError("no part of it has an order")
    return prefix


def _prefix(item: Any) -> tuple[Any, bool]:
    """The comparable prefix of the item, and whether that is all of it."""
    if type(item).__module__ == "numpy" and not item.ndim:
        item = item.item() if item == item else float("nan")  # noqa: PLR0124 - NaT differs from itself
    if isinstance(item, float | Decimal) and "nan" in str(item).lower():
        raise ValueError("NaN has no order")
    owner = next(cls for cls in type(item).__mro__ if "__lt__" in vars(cls))
    if getattr(vars(owner).get("__dataclass_params__"), "order", False):
        item = tuple([getattr(item, field.name) for field in fields(owner) if field.compare])
    elif "__attrs_attrs__" in vars(owner):
        item = tuple([getattr(item, field.name) for field in vars(owner)["__attrs_attrs__"] if field.order])
    if isinstance(item, tuple | list | deque):
        return _prefix_of_sequence(item)
    try:
        has_order = isinstance(item < item, bool) and not isinstance(item, AbstractSet | Mapping)  # noqa: PLR0124
    except TypeError:
        has_order = False
    if not has_order:
        return NOTHING, False
    is_user_defined = isinstance(type(item).__lt__, FunctionType) and not isinstance(item, ORDERED)
    if is_user_defined or not isinstance(item, PLAIN + ORDERED):
        raise TypeError("only user code knows its order")
    return item, True


def _prefix_of_sequence(items: Iterable[Any]) -> tuple[Any, bool]:
    found = []
    for item in items:
        prefix, whole = _prefix(item)
        if prefix is not NOTHING:
            found.append(prefix)
        if not whole:
            return tuple(found), False
    return tuple(found), True
