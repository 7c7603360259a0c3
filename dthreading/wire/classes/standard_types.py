# SPDX-License-Identifier: Apache-2.0
"""How values of the standard library's types travel, if msgpack cannot represent them: as a tag and their parts.

A *writer* takes a value apart, and the *reader* of its tag makes it again. `data` encodes the parts.
"""

import importlib
import os
import re
from array import array
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from datetime import date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from fractions import Fraction
from functools import partial
from types import SimpleNamespace
from typing import Any, Final
from uuid import UUID

__all__ = ["ARGUMENT_WRITERS", "READERS", "TEXT_CLASSES", "WRITERS", "Reader", "Tagged", "Writer"]

type Tagged = tuple[object, ...]
"""A tag, followed by the arguments for that tag's reader."""

type Writer = Callable[[Any], Tagged]

type Reader = Callable[..., object]


def _has_name(zone: Any) -> bool:
    """Whether a `tzinfo` is a `timezone` that was given a name, or a `ZoneInfo` with a key."""
    if type(zone).__name__ == "ZoneInfo":
        return bool(zone.key)
    if type(zone) is not timezone:
        return False
    _offset, *name = zone.__getinitargs__()  # type: ignore[attr-defined]
    return bool(name)


def _write_time(tag: str, value: datetime | time) -> Tagged:
    """Writes the ISO text, and if necessary what that lacks: the fold, and the time zone's name or rules."""
    if _has_name(value.tzinfo):
        return tag, value.isoformat(), value.fold, value.tzinfo
    if value.fold:
        return tag, value.isoformat(), value.fold, None
    return tag, value.isoformat()


def _read_time(cls: type[datetime | time], text: str, fold: int = 0, zone: tzinfo | None = None) -> datetime | time:
    value = cls.fromisoformat(text)
    if zone:
        value = value.replace(tzinfo=zone)
    if fold:
        value = value.replace(fold=fold)
    return value


WRITERS: Final[dict[type, Writer]] = {
    dict: lambda value: ("dict", dict(value)),  # for tables and read-only copies, whose `__class__` is `dict`
    set: lambda value: ("set", *value),
    frozenset: lambda value: ("frozenset", *value),
    deque: lambda value: ("deque", value.maxlen, *value),
    OrderedDict: lambda value: ("OrderedDict", dict(value)),
    Counter: lambda value: ("Counter", dict(value)),
    defaultdict: lambda value: ("dict", dict(value)),
    Decimal: lambda value: ("Decimal", str(value)),
    Fraction: lambda value: ("Fraction", value.numerator, value.denominator),
    datetime: partial(_write_time, "datetime"),
    date: lambda value: ("date", value.isoformat()),
    time: partial(_write_time, "time"),
    timedelta: lambda value: ("timedelta", value.days, value.seconds, value.microseconds),
    timezone: lambda value: ("timezone", *value.__getinitargs__()),
    range: lambda value: ("range", value.start, value.stop, value.step),
    slice: lambda value: ("slice", value.start, value.stop, value.step),
    UUID: lambda value: ("UUID", value.hex),
    type(NotImplemented): lambda _: ("NotImplemented",),
    complex: lambda value: ("complex", value.real, value.imag),
    SimpleNamespace: lambda value: ("namespace", vars(value)),
    **dict.fromkeys((type({}.keys()), type({}.values()), type({}.items())), lambda value: ("list", *value)),
}
"""The writer of each class. A defaultdict arrives as a dict, since its factory cannot be sent."""

ARGUMENT_WRITERS: Final[dict[type, Writer]] = {
    array: lambda value: ("array", value.typecode, value.tolist()),
    re.Pattern: lambda value: ("pattern", value.pattern, value.flags),
}
"""Writers that are used only for arguments. Answers pickle these types, which holds an array of any length."""

TEXT_CLASSES: Final = {
    **dict.fromkeys(("PosixPath", "PurePosixPath", "PureWindowsPath", "WindowsPath"), "pathlib"),
    **dict.fromkeys(("IPv4Address", "IPv4Network", "IPv4Interface"), "ipaddress"),
    **dict.fromkeys(("IPv6Address", "IPv6Network", "IPv6Interface"), "ipaddress"),
    "ZoneInfo": "zoneinfo",
}
"""Classes whose instances travel as their `str`, each with its module, which is imported on demand."""


def _from_text(name: str, text: object) -> object:
    """Makes an instance of a class in `TEXT_CLASSES`. Another system's path can only become a pure path."""
    if (name, os.name) in {("WindowsPath", "posix"), ("PosixPath", "nt")}:
        name = f"Pure{name}"
    return getattr(importlib.import_module(TEXT_CLASSES[name]), name)(str(text))


READERS: Final[dict[str, Reader]] = {
    "array": array,
    "pattern": re.compile,
    "complex": complex,
    "namespace": lambda attributes: SimpleNamespace(**attributes),
    "text": _from_text,
    "set": lambda *items: set(items),
    "frozenset": lambda *items: frozenset(items),
    "deque": lambda maxlen, *items: deque(items, maxlen),
    "OrderedDict": OrderedDict,
    "Counter": Counter,
    "dict": dict,
    "Decimal": Decimal,
    "Fraction": Fraction,
    "datetime": partial(_read_time, datetime),
    "date": date.fromisoformat,
    "time": partial(_read_time, time),
    "timedelta": timedelta,
    "timezone": timezone,
    "range": range,
    "slice": slice,
    "list": lambda *items: [*items],
    "UUID": UUID,
    "NotImplemented": lambda: NotImplemented,
}
"""The reader of each tag."""
