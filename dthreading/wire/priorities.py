# SPDX-License-Identifier: Apache-2.0
"""Translates a queue item into the priority by which replicas order a PriorityQueue.

Servers compare only plain values: numbers, strings, bytes, and tuples of them. Any other ordered type is translated
into these so that it compares as in Python: numbers with all numbers, and other types only with their own, which a
leading mark enforces. Priorities from released clients and in stored data keep their order.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from enum import Enum
from functools import cache
from types import FunctionType
from typing import Any, Final, TypeAlias, TypeGuard
from zlib import crc32

from dthreading.wire.limits import INT_BYTES_MAX, NESTING_MAX

__all__ = ["Priority", "priority_of"]

Priority: TypeAlias = "bool | int | float | str | bytes | tuple[Priority, ...]"

_SCALARS: Final = (int, float, str, bytes)
_SEQUENCES: Final = (tuple, list, deque)

_COMMONEST: Final = frozenset({tuple, dict, type(None)})
"""The commonest types besides scalars: tuples, and two that have no order."""

_DENSE: Final = 2**53
"""Up to here floats are at least as dense as ints."""

_HUGE: Final = 2 ** (8 * INT_BYTES_MAX - 1)
"""No int of a call is as large."""

_TEXT_MAX: Final = 1024 * 1024
"""How much of a string or of bytes is compared: the priority of `(3, image)` has to fit one call."""

_DEPTH_MAX: Final = NESTING_MAX - 2
"""How many levels of an item are compared. A call's arguments and a batch's priorities take one level each."""

_NAN: Final = "NaN has no place in an order, so it cannot be a priority"


def priority_of(item: object) -> Priority:
    """What replicas order `item` by: all of it, up to the first part that has no order.

    Ties are first come, first served, so `(3, anything)` works.

    Raises:
        TypeError: no part of it has an order, or a part is ordered only by its own `__lt__`.
        ValueError: a part is NaN.

    """
    prefix, whole = _prefix(item, _DEPTH_MAX)
    if prefix is None or (prefix == () and not whole):
        raise _unorderable(_first(item))
    return prefix


def _unorderable(item: object) -> TypeError:
    return TypeError(
        f"a PriorityQueue cannot order by a {type(item).__qualname__}: replicas compare numbers, strings, bytes, dates"
        " and tuples of them (a dataclass(order=True) by its compare fields), and run no __lt__ of yours. Say by what"
        " they are to order: PriorityQueue(key=lambda item: ...)"
    )


def _first(item: object) -> object:
    """The part that is compared first: in a tuple, its first element."""
    for _ in range(NESTING_MAX):
        elements = _translate(item)
        if not isinstance(elements, list) or not elements:
            break
        item = elements[0]
    return item


def _prefix(item: object, depth: int) -> tuple[Priority | None, bool]:
    """The leading part of `item` that has an order (None if there is none), and whether that is all of it."""
    if _is_own_priority(item):
        return item, True
    if type(item) is tuple and depth and all(map(_is_own_priority, item)):
        return item, True
    plain = _translate(item)
    if plain is None or depth < _depth(plain):
        return None, False
    if isinstance(plain, str | bytes) and len(plain) > _TEXT_MAX:
        return plain[:_TEXT_MAX], False
    if not isinstance(plain, list):
        return plain, True
    done: list[Priority] = []
    for element in plain:
        prefix, whole = _prefix(element, depth - 1)
        if prefix is not None and (whole or prefix != ()):
            done.append(prefix)
        if not whole:
            return tuple(done), False
    return tuple(done), True


def _is_own_priority(item: Any) -> TypeGuard[Priority]:
    """Whether it is a scalar that certainly needs no translation: see the benchmark `long_queue`."""
    kind = type(item)
    if kind is bytes or (kind is str and item.isascii()):
        return len(item) <= _TEXT_MAX
    return kind is int or (kind is float and not math.isnan(item))


def _depth(plain: Priority | list[Any]) -> int:
    """The levels of nesting that the value itself takes. A marked value takes three."""
    return 1 if isinstance(plain, list) else 3 if isinstance(plain, tuple) else 0


def _translate(item: Any) -> Priority | list[Any] | None:
    """`item` as a plain value; or a list of the parts by which it is compared, in order; or None if it has no order."""
    if type(item) in _COMMONEST:
        return list(item) if type(item) is tuple else None
    for cls in type(item).__mro__:
        if cls in _SCALARS:
            return _plain_scalar(item)
        if cls in _SEQUENCES:
            return list(item)
        known = _KNOWN.get(f"{cls.__module__}.{cls.__qualname__}")
        if known is not None:
            return known(item)
        if isinstance(vars(cls).get("__lt__"), FunctionType):
            compared = _compared_fields(item, cls)
            if compared is not None:
                return compared
            break
    if not _is_ordered(item):
        return None
    if isinstance(item, Enum):
        members: list[Any] = list(type(item))
        return _marked(f"enum {type(item).__qualname__}", sum(bool(other < item) for other in members))
    raise _unorderable(item)


def _is_ordered(item: Any) -> bool:
    """Whether `<` orders values of this type. Arrays and data frames answer with arrays, and for sets and counters `<`
    means subset.
    """
    if isinstance(item, AbstractSet | Mapping):
        return False
    try:
        return type(item < item).__name__ in {"bool", "bool_"}  # noqa: PLR0124 - numpy has its own
    except Exception:  # noqa: BLE001 - whatever its code raises, no order comes of it
        return False


def _compared_fields(item: Any, cls: Any) -> list[Any] | None:
    """The fields that the class compares, if `dataclass` or attrs wrote its `__lt__`; else None."""
    parameters = vars(cls).get("__dataclass_params__")
    if parameters is not None and parameters.order:
        from dataclasses import fields  # noqa: PLC0415 - already imported where there is a dataclass

        return [getattr(item, field.name) for field in fields(cls) if field.compare]
    if "__attrs_attrs__" in vars(cls) and cls.__lt__.__globals__.get("__name__", "").startswith("attr."):
        named = [(field.order_key, getattr(item, field.name)) for field in cls.__attrs_attrs__ if field.order]
        return [key(value) if key else value for key, value in named]
    return None


# --- scalars -------------------------------------------------------------------------------------------------------


def _plain_scalar(item: float | str | bytes) -> Priority:
    """`item` as the plain type it is a subclass of: an IntEnum is sent as its int."""
    match item:
        case bool():
            return bool(item)
        case int():
            return int(item)
        case float():
            if math.isnan(item):
                raise ValueError(_NAN)
            return float(item)
        case str():
            try:
                item.encode()
            except UnicodeEncodeError:
                raise TypeError("a string with lone surrogates cannot be sent, so it cannot be a priority") from None
            return str.__str__(item)
        case _:
            return bytes(item)


def _decimal(item: Any) -> Priority:
    if item.is_nan():
        raise ValueError(_NAN)
    return _number(item)


def _number(item: Any) -> Priority:
    """A Decimal or Fraction as the nearest int or float. The order is never reversed, but numbers that differ only
    beyond a float's precision tie.
    """
    if -_DENSE < item < _DENSE:
        return float(item)
    if -_HUGE < item < _HUGE:
        return int(item)
    return math.inf if item > 0 else -math.inf


# --- types that compare only with themselves -----------------------------------------------------------------------


@cache
def _mark(kind: str) -> Priority:
    """The prefix of a value that compares only with its own kind. It equals itself, and raises TypeError against any
    other mark or a user's tuple.
    """
    code = crc32(kind.encode(errors="replace"))
    return ((), *["" if code >> bit & 1 else 0 for bit in range(16)])


def _marked(kind: str, *plain: Priority) -> Priority:
    return (_mark(kind), *plain)


def _microseconds(span: Any) -> int:
    return int((span.days * 86_400 + span.seconds) * 1_000_000 + span.microseconds)


def _since_midnight(time: Any) -> int:
    return int(((time.hour * 60 + time.minute) * 60 + time.second) * 1_000_000 + time.microsecond)


def _moment(kind: str, time: Any, microseconds: int) -> Priority:
    """Naive, or aware and then in UTC; Python compares no naive one with an aware one either."""
    offset = time.utcoffset()
    if offset is None:
        return _marked(kind, microseconds)
    return _marked(f"aware {kind}", microseconds - _microseconds(offset))


_EPOCH: Final = 719_163 * 86_400_000_000
"""1970, in microseconds as `_datetime` counts them."""


def _datetime(item: Any) -> Priority:
    return _moment("datetime", item, item.toordinal() * 86_400_000_000 + _since_midnight(item))


def _of_numpy(item: Any) -> Priority | list[Any] | None:
    value = item.item()
    return _translate(float(value) if type(value) is type(item) else value)  # a longdouble is its own item


def _time_of_numpy(item: Any) -> Priority:
    """A datetime64 compares with datetimes and a timedelta64 with timedeltas, which have no nanoseconds."""
    if item != item:  # noqa: PLR0124 - as numpy has it, that is "not a time"
        raise ValueError("NaT has no place in an order, so it cannot be a priority")
    code = item.dtype.kind
    microseconds = item.astype(f"{code}8[us]")
    rest = int((item - microseconds).astype("m8[as]").astype(int))
    plain = int(microseconds.astype(int)), *([rest] if rest else [])
    return _marked("timedelta", *plain) if code == "m" else _marked("datetime", plain[0] + _EPOCH, *plain[1:])


_KNOWN: Final[dict[str, Callable[[Any], Priority | list[Any] | None]]] = {
    "builtins.bytearray": bytes,
    "datetime.datetime": _datetime,
    "datetime.date": lambda item: _marked("date", item.toordinal()),
    "datetime.time": lambda item: _moment("time", item, _since_midnight(item)),
    "datetime.timedelta": lambda item: _marked("timedelta", _microseconds(item)),
    "decimal.Decimal": _decimal,
    "fractions.Fraction": _number,
    "ipaddress._BaseAddress": lambda item: _marked(f"IPv{item.version}", int(item)),
    "numpy.datetime64": _time_of_numpy,
    "numpy.generic": _of_numpy,
    "numpy.ndarray": lambda item: None if item.ndim else _of_numpy(item),
    "numpy.timedelta64": _time_of_numpy,
    "pathlib.PurePath": lambda item: _marked("path", *map(_plain_scalar, item.as_posix().split("/"))),
    "uuid.UUID": lambda item: _marked("uuid", item.int),
}
"""By the names of their classes, so that none has to be imported here."""

_KNOWN["pathlib._local.PurePath"] = _KNOWN["pathlib.PurePath"]
