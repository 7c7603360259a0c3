# SPDX-License-Identifier: Apache-2.0
"""What a PriorityQueue orders an item by, said a second time and from the documentation alone: by what Python orders it
by, up to the first part that has no order; and not at all where only code of the user's knows the order.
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

__all__ = ["NoPriorityError", "priority"]

NOTHING: Final = object()

PLAIN: Final = (int, float, str, bytes, bytearray)
ORDERED: Final = (date, time, timedelta, Decimal, Fraction, Enum, PurePath, UUID, IPv4Address, IPv6Address)
"""What comes with an order that replicas know as well; an enum, if it has one."""


class NoPriorityError(Exception):
    """The item cannot be ordered.

    Args:
        raises: what its putter hears: the name of an exception's class.

    """

    def __init__(self, raises: str) -> None:
        super().__init__(raises)
        self.raises = raises


def priority(item: Any) -> Any:
    """Something that Python compares as the queue does.

    Raises:
        NoPriorityError: there is nothing to compare it by.

    """
    beginning, whole = _beginning(item)
    if beginning is NOTHING or (beginning == () and not whole):
        raise NoPriorityError("TypeError")
    return beginning


def _beginning(item: Any) -> tuple[Any, bool]:
    """What of it can be compared, and whether that is all of it."""
    if type(item).__module__ == "numpy" and not item.ndim:
        item = item.item() if item == item else float("nan")  # noqa: PLR0124 - "not a time" is not
    if isinstance(item, float | Decimal) and "nan" in str(item).lower():
        raise NoPriorityError("ValueError")
    owner = next(cls for cls in type(item).__mro__ if "__lt__" in vars(cls))
    if getattr(vars(owner).get("__dataclass_params__"), "order", False):
        item = tuple([getattr(item, field.name) for field in fields(owner) if field.compare])
    elif "__attrs_attrs__" in vars(owner):
        item = tuple([getattr(item, field.name) for field in vars(owner)["__attrs_attrs__"] if field.order])
    if isinstance(item, tuple | list | deque):
        return _beginning_of_all(item)
    try:
        has_order = isinstance(item < item, bool) and not isinstance(item, AbstractSet | Mapping)  # noqa: PLR0124
    except TypeError:
        has_order = False
    if not has_order:
        return NOTHING, False
    is_users = isinstance(type(item).__lt__, FunctionType) and not isinstance(item, ORDERED)
    if is_users or not isinstance(item, PLAIN + ORDERED):
        raise NoPriorityError("TypeError")
    return item, True


def _beginning_of_all(items: Iterable[Any]) -> tuple[Any, bool]:
    found = []
    for item in items:
        beginning, whole = _beginning(item)
        if beginning is not NOTHING:
            found.append(beginning)
        if not whole:
            return tuple(found), False
    return tuple(found), True
