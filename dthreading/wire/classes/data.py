# SPDX-License-Identifier: Apache-2.0
"""Arguments, answers and errors of replicated classes <-> bytes: plain data, and instances of the classes that are
bundled with the replicated one. A decoded value is an equal copy, and no user code runs to make it.

Values that msgpack cannot represent travel as a tag and their parts. An answer that is not plain data is pickled, and
only callers load it.
"""

from __future__ import annotations

import builtins
import contextlib
import importlib
import re
from array import array
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Mapping
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag, auto
from fractions import Fraction
from types import SimpleNamespace
from typing import Any, Final, TypeAlias
from uuid import UUID

import msgpack

from dthreading.errors import ProtocolError
from dthreading.wire.classes import arrays, pickled
from dthreading.wire.classes.instance_parts import filled, state_of
from dthreading.wire.codec import packing
from dthreading.wire.frame_cost import SHORT_BYTES, check_cost
from dthreading.wire.limits import INT_BYTES_MAX

__all__ = [
    "MARK_MEMBER",
    "OMITTED",
    "SCALARS",
    "WRITERS",
    "Data",
    "Iterated",
    "NotPlain",
    "NumPy",
    "is_record",
    "made_of",
]

MARK_MEMBER: Final = "it"
"""In a worker, a module's sentinel (`MISSING = object()`) is the only member of an enum, so it keeps its identity on
the wire.
"""

NESTING_MAX: Final = 40
"""How deep tuples, sets and instances may nest: each of them is packed inside the one around it, on the C stack."""

_BIG_INT: Final = 1
_TUPLE: Final = 2
_TAGGED: Final = 3
_PICKLE: Final = 4

_ERROR: Final = "$"
"""The key, among an error's attributes, of the whole error pickled; the other attributes may not describe it fully."""

_MAPS: Final[dict[str, Any]] = {"object_pairs_hook": dict} if msgpack.Unpacker.__module__ == "msgpack.fallback" else {}
"""The pure-Python msgpack needs this hook to read maps whose keys are members of a StrEnum."""

_SLACK_BYTES: Final = 8
"""How much longer an int may be than a client's largest, since objects add them up."""

SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})
"""The types that are plain data and contain nothing else."""


class NotPlain(TypeError):
    """A value is not plain data; the message says what it is."""


class Iterated(tuple[Any, ...]):
    """The items of an exhausted iterator. The receiver gets an iterator again."""

    __slots__ = ()


class _Omitted:
    """The type of `OMITTED`."""


OMITTED: Final = _Omitted()
"""Stands for an argument that was left out, if the parameter's default cannot be sent."""


class NumPy(Enum):
    """How NumPy's values are written."""

    REFUSED = auto()
    ARRAYS = auto()
    """Scalars become Python's own, so that a worker needs NumPy only for arrays."""
    ALL = auto()


Writer: TypeAlias = Callable[[Any], tuple[Any, ...]]
Reader: TypeAlias = Callable[..., Any]


def _write_timezone(value: Any) -> tuple[Any, ...]:
    return "timezone", *value.__getinitargs__()


def _clock_writer(tag: str) -> Writer:
    """The writer for datetimes and times, whose ISO text lacks the fold and the time zone's name or rules."""

    def write(value: Any) -> tuple[Any, ...]:
        zone = value.tzinfo if type(value.tzinfo) is timezone and len(_write_timezone(value.tzinfo)) > 2 else None
        if type(value.tzinfo).__name__ == "ZoneInfo" and value.tzinfo.key:
            zone = value.tzinfo
        more = (value.fold, zone) if value.fold or zone is not None else ()
        return tag, value.isoformat(), *more

    return write


def _clock_reader(cls: Any) -> Reader:
    """The inverse, for `datetime` or `time`."""

    def read(text: str, fold: int = 0, zone: timezone | None = None) -> Any:
        found = cls.fromisoformat(text)
        return found.replace(fold=fold, tzinfo=zone or found.tzinfo) if fold or zone is not None else found

    return read


WRITERS: Final[dict[type, Writer]] = {
    dict: lambda value: ("dict", dict(value)),
    set: lambda value: ("set", *value),
    frozenset: lambda value: ("frozenset", *value),
    deque: lambda value: ("deque", value.maxlen, *value),
    OrderedDict: lambda value: ("OrderedDict", dict(value)),
    Counter: lambda value: ("Counter", dict(value)),
    defaultdict: lambda value: ("dict", dict(value)),
    Decimal: lambda value: ("Decimal", str(value)),
    Fraction: lambda value: ("Fraction", value.numerator, value.denominator),
    datetime: _clock_writer("datetime"),
    date: lambda value: ("date", value.isoformat()),
    time: _clock_writer("time"),
    timedelta: lambda value: ("timedelta", value.days, value.seconds, value.microseconds),
    timezone: _write_timezone,
    range: lambda value: ("range", value.start, value.stop, value.step),
    slice: lambda value: ("slice", value.start, value.stop, value.step),
    UUID: lambda value: ("UUID", value.hex),
    type(NotImplemented): lambda _: ("NotImplemented",),
    _Omitted: lambda _: ("omitted",),
    complex: lambda value: ("complex", value.real, value.imag),
    SimpleNamespace: lambda value: ("namespace", vars(value)),
    Iterated: lambda value: ("iterator", *value),
    **dict.fromkeys((type({}.keys()), type({}.values()), type({}.items())), lambda value: ("list", *value)),
}
"""The function that gives tag and parts, by class. A defaultdict arrives as a dict, since its factory
cannot be sent.
"""

_ARGUMENT_WRITERS: Final[dict[type, Writer]] = {
    array: lambda value: ("array", value.typecode, value.tolist()),
    re.Pattern: lambda value: ("pattern", value.pattern, value.flags),
}
"""The same for arguments alone. In an answer these are pickled, which callers of version 0.2.0 can read."""

_TEXTS: Final = {
    name: module
    for module, names in {
        "pathlib": "PosixPath PurePosixPath PureWindowsPath",
        "ipaddress": "IPv4Address IPv6Address IPv4Network IPv6Network IPv4Interface IPv6Interface",
        "zoneinfo": "ZoneInfo",
    }.items()
    for name in names.split()
}
"""Classes whose instances travel as their `str`, each with its module, which is imported on demand."""

_READERS: Final[dict[str, Reader]] = {
    arrays.TAG: arrays.read,
    "array": array,
    "pattern": re.compile,
    "omitted": lambda: OMITTED,
    "complex": complex,
    "namespace": lambda held: SimpleNamespace(**held),
    "text": lambda name, text: getattr(importlib.import_module(_TEXTS[name]), name)(str(text)),
    "set": lambda *items: set(items),
    "frozenset": lambda *items: frozenset(items),
    "deque": lambda maxlen, *items: deque(items, maxlen),
    "OrderedDict": OrderedDict,
    "Counter": Counter,
    "dict": dict,
    "Decimal": Decimal,
    "Fraction": Fraction,
    "datetime": _clock_reader(datetime),
    "date": date.fromisoformat,
    "time": _clock_reader(time),
    "timedelta": timedelta,
    "timezone": timezone,
    "range": range,
    "slice": slice,
    "list": lambda *items: [*items],
    "iterator": lambda *items: iter(items),
    "UUID": UUID,
    "NotImplemented": lambda: NotImplemented,
}


class Data:
    """The encoder and decoder of one side, caller or worker.

    Args:
        classes: the classes and sentinels (`MISSING = object()`) that are bundled with the replicated class, by the
            names that both sides use.
        answers: whether this is the answering side, which loads no pickles.
        numpy: how NumPy's values are written.

    """

    def __init__(self, classes: Mapping[str, type], *, answers: bool = False, numpy: NumPy = NumPy.REFUSED) -> None:
        self.numpy = numpy
        self.classes = dict(classes)
        self._names = {cls: name for name, cls in reversed(self.classes.items())}
        self._answers = answers

    # --- writing

    def dumps(self, value: Any, *, exactly: bool = False) -> bytes:
        """Encodes `value`. Thread-safe. With `exactly`, refuses a value that would arrive equal but of another type.

        Raises:
            NotPlain: something in it is not plain data.

        """
        if type(value) in SCALARS or (type(value) is list and SCALARS.issuperset(map(type, value))):
            writing: Callable[[Any], bytes] = _pack_flat
        else:
            writing = _Encoder(self, exactly).pack
        try:
            return writing(value)
        except (ValueError, OverflowError, RecursionError) as error:
            what = "text with lone surrogates" if isinstance(error, UnicodeEncodeError) else "too deep, or in itself"
            raise NotPlain(f"a {type(value).__name__} cannot be sent: {what}") from None

    def dumps_answer(self, value: Any) -> bytes:
        """As `dumps`, but falls back to pickle."""
        try:
            return self.dumps(value, exactly=True)
        except NotPlain:
            packed: bytes = msgpack.packb(msgpack.ExtType(_PICKLE, self._pickled(value)))
            return packed

    def dumps_error(self, error: Exception, most: int) -> tuple[str, bytes]:
        """The name of the error's nearest class that all callers know, and at most `most` bytes for `loads_error`."""
        cls = next(one for one in type(error).__mro__ if one in self._names or one.__module__ == "builtins")
        name, whole = self._names.get(cls, cls.__name__), {}
        with contextlib.suppress(NotPlain):
            whole = {_ERROR: self._pickled(error)}
        with contextlib.suppress(NotPlain):
            if len(details := self.dumps([list(error.args), {**vars(error), **whole}])) <= most:
                return name, details
        text = ""
        with contextlib.suppress(Exception):
            text = str(error)[:1000].encode(errors="backslashreplace").decode()
        details = self.dumps([[text], whole])
        return name, details if len(details) <= most else self.dumps([[text], {}])

    def _pickled(self, value: Any) -> bytes:
        try:
            return pickled.Pickler({id(cls): name for cls, name in self._names.items()}).dumps(value)
        except MemoryError:
            raise
        except Exception as error:  # noqa: BLE001 - pickle raises all sorts, and so do the classes that it asks
            raise NotPlain(f"a {type(value).__name__} cannot be sent: {error}") from None

    def tagged(self, value: Any, exactly: bool) -> tuple[Any, ...]:
        """The tag and parts of a value that msgpack cannot represent."""
        cls = value.__class__  # a worker's `Table` reports the class that it replaces
        if exactly and (cls is defaultdict or type(getattr(value, "tzinfo", None)).__name__ == "ZoneInfo"):
            raise NotPlain
        if (writer := WRITERS.get(cls)) is not None:
            return writer(value)
        if cls in _ARGUMENT_WRITERS and not exactly:
            return _ARGUMENT_WRITERS[cls](value)
        if cls is list:  # a read-only one, which reports that class too
            return "list", *value
        if self.numpy is not NumPy.REFUSED and arrays.is_numpy(value):
            return arrays.written(value)
        if _TEXTS.get(cls.__name__) == cls.__module__.partition(".")[0]:
            return "text", cls.__name__, str(value)
        name, base = self._names.get(value if cls is object else cls), made_of(cls)
        if name is None or isinstance(value, Exception) or (base is not None and base not in _BASES):
            why = "is no plain data, nor of a class that the replicated one uses or names in its annotations"
            raise NotPlain(f"a {cls.__name__} {why}")
        if cls is object:
            return "member", name, MARK_MEMBER
        if isinstance(value, Enum):
            return ("flags", name, value.value) if isinstance(value, Flag) else ("member", name, value.name)
        if base is not None:
            return "object", name, state_of(value), _BASES[base](value)
        return ("tuple", name, *value) if isinstance(value, tuple) else ("object", name, state_of(value))

    # --- reading

    def loads(self, data: bytes) -> Any:
        """The value that `data` stands for.

        Raises:
            ProtocolError: the bytes are invalid, or name a class that is not known here.

        """
        if len(data) > SHORT_BYTES:
            check_cost(data)
        try:
            return self._unpack(data)
        except (ProtocolError, MemoryError):
            raise
        except Exception as error:  # msgpack and the readers raise a dozen types, all of them mean this
            raise ProtocolError(f"no data: {error!r}"[:200]) from error

    def loads_error(self, name: str, details: bytes) -> Exception:
        """The inverse of `dumps_error`."""
        arguments, held = self.loads(details)
        with contextlib.suppress(Exception):  # its package is not installed here
            whole: Exception = pickled.loads(held.pop(_ERROR), self.classes.__getitem__)
            return whole
        cls: Any = self.classes.get(name) or getattr(builtins, name, Exception)
        error: Exception = cls.__new__(cls, *arguments)
        error.args = tuple(arguments)
        error.__dict__.update(held)
        return error

    def _unpack(self, data: bytes) -> Any:
        return msgpack.unpackb(data, strict_map_key=False, ext_hook=self._extension, **_MAPS)

    def _extension(self, code: int, data: bytes) -> Any:
        if code == _BIG_INT:
            if len(data) > INT_BYTES_MAX + _SLACK_BYTES:
                raise ProtocolError(f"an int of {len(data)} bytes")
            return int.from_bytes(data, "big", signed=True)
        if code == _PICKLE and not self._answers:
            return pickled.loads(data, self.classes.__getitem__)
        if code not in {_TUPLE, _TAGGED}:
            raise ProtocolError(f"a value of extension type {code}")
        parts = self._unpack(data)
        if code == _TUPLE:
            return tuple(parts)
        tag, *rest = parts
        if tag in {"member", "flags", "tuple", "object"}:
            return self._instance(tag, *rest)
        return _READERS[tag](*rest)

    def _instance(self, tag: str, name: str, *parts: Any) -> Any:
        cls: Any = self.classes.get(name)
        if cls is None:
            raise ProtocolError(f"an instance of {name[:200]!r}, which is not known here")
        if tag == "member":
            return cls if type(cls) is object else cls[parts[0]]
        if tag == "flags":
            return cls(parts[0])
        if tag == "tuple":
            return tuple.__new__(cls, parts)
        base: Any = made_of(cls)
        made: Any = object.__new__(cls) if base is None else base.__new__(cls, parts[1])
        items = parts[1] if base is not None and base.__hash__ is None else ()
        filled(made, (parts[0], items.items() if isinstance(items, dict) else items))
        return made


class _Encoder:
    """Encodes one value, and tracks the depth of nesting."""

    def __init__(self, data: Data, exactly: bool) -> None:
        self._data, self._exactly = data, exactly
        self._depth = 0

    def pack(self, value: Any) -> bytes:
        packed: bytes = msgpack.packb(value, strict_types=True, default=self._other)
        return packed

    def _other(self, value: Any) -> Any:
        if self._data.numpy is NumPy.ARRAYS and arrays.is_numpy(value) and arrays.is_python_scalar(value):
            value = value.item()
            if type(value) in SCALARS:
                return value
        if type(value) is int:
            return _big(value)
        if self._depth >= NESTING_MAX:
            raise NotPlain(f"a {type(value).__name__} nests deeper than {NESTING_MAX} levels, or is in itself")
        self._depth += 1
        if type(value) is tuple:
            packed = msgpack.ExtType(_TUPLE, self.pack(list(value)))
        else:
            packed = msgpack.ExtType(_TAGGED, self.pack(list(self._data.tagged(value, self._exactly))))
        self._depth -= 1
        return packed


def _big(value: object) -> msgpack.ExtType:
    assert isinstance(value, int)
    size = value.bit_length() // 8 + 1
    if size > INT_BYTES_MAX + _SLACK_BYTES:
        raise NotPlain(f"an int of {size} bytes cannot be sent; INT_BYTES_MAX = {INT_BYTES_MAX} are the most")
    return msgpack.ExtType(_BIG_INT, value.to_bytes(size, "big", signed=True))


_pack_flat: Final = packing(_big)


def is_record(cls: Any) -> bool:
    """Whether it is a dataclass, an enum or a named tuple. Their instances are plain data, whoever defines them."""
    return isinstance(cls, type) and (
        hasattr(cls, "__dataclass_fields__") or issubclass(cls, Enum) or hasattr(cls, "_fields")
    )


def made_of(cls: type) -> type | None:
    """The data type that `cls` derives from, as in `class Row(dict)`. None: its instances consist of
    attributes alone.
    """
    if issubclass(cls, Enum) or hasattr(cls, "_fields"):  # a named tuple
        return None
    return next((base for base in cls.__mro__ if base in _DATA), None)


_DATA: Final = frozenset({int, float, str, bytes, list, tuple, *WRITERS})

_BASES: Final[dict[type, Callable[[Any], Any]]] = {
    **{base: base for base in (int, float, bytes, list, tuple, dict, set, frozenset, Decimal, Counter, OrderedDict)},
    str: str.__str__,
}
"""The data types whose subclasses can travel, each with the function that converts an instance to the base type."""
