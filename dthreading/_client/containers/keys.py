# SPDX-License-Identifier: Apache-2.0
"""Encodes the keys of a Dict. The replicas compare bytes, so equal keys must have the same bytes in every process.

A key's *identity* is a tag and a canonical form. A key that its identity would not bring back, such as `True` or a
member of an Enum, carries its original form as well.
"""

import sys
from enum import Enum, Flag
from numbers import Integral, Number
from typing import Any, Final

from dthreading._client.containers import values
from dthreading._system.modules.module_names import module_name
from dthreading.wire.kinds.containers import SPELLED, identity_of, pack_strings, spelled, unpack_strings
from dthreading.wire.values import PICKLED, Serializer, decode_item

__all__ = ["decode_key", "encode_key"]

_TEXT_FORMS: Final = (("uuid", "UUID"), ("datetime", "date"), ("pathlib", "PurePosixPath"), ("pathlib", "PosixPath"))
"""The classes whose instances are equal if their texts are. They are looked up, not imported."""

_ADDRESSES: Final = tuple(f"IPv{version}{kind}" for version in (4, 6) for kind in ("Address", "Interface", "Network"))


def encode_key(key: object, serializer: Serializer | None = None) -> bytes:
    """The key as bytes. A container that has a `serializer` takes no key that would be pickled.

    Raises:
        TypeError: equal keys of its type may have different encodings.

    """
    if type(key) is str:  # the usual key, in a third of the time
        return b"s" + key.encode(errors="surrogatepass")
    identity = _identity(key)
    if _is_plain(key):
        return identity
    original = values.encode(key)
    if serializer is not None and original.startswith(PICKLED):
        raise TypeError(f"a key that is a {type(key).__qualname__} would be pickled, which serializer= rules out")
    return spelled(identity, original)


def decode_key(key: bytes, serializer: Serializer | None = None) -> Any:
    """The inverse of `encode_key`."""
    tag, rest = key[:1], key[1:]
    if tag == b"s":
        return rest.decode(errors="surrogatepass")
    if tag == b"i":
        return int(rest, 16)
    if tag == b"t":
        return tuple([decode_key(part, serializer) for part in unpack_strings(rest, len(rest))])
    if tag == SPELLED:
        return decode_item(key[len(spelled(identity_of(key), b"")) :], serializer)
    return rest if tag == b"b" else None


def _is_plain(key: Any) -> bool:
    kind = type(key)
    return kind is str or kind is int or kind is bytes or key is None or (kind is tuple and all(map(_is_plain, key)))


def _identity(key: Any) -> bytes:
    match key:
        case str():
            return b"s" + str.encode(key, errors="surrogatepass")
        case int() | Integral():
            return b"i%x" % int(key)
        case bytes():
            return b"b" + key
        case None:
            return b"n"
        case tuple():
            return b"t" + pack_strings([_identity(part) for part in key])
        case frozenset():
            return b"z" + pack_strings(sorted(map(_identity, key)))
    return _number_identity(key) if isinstance(key, Number) and not isinstance(key, complex) else _named_identity(key)


def _number_identity(number: Any) -> bytes:
    try:
        numerator, denominator = number.as_integer_ratio()
    except OverflowError:
        return b"r+inf" if number > 0 else b"r-inf"
    except ValueError:
        raise TypeError("NaN cannot be a key of a shared Dict or an element of a Set: it is equal to nothing") from None
    return b"i%x" % numerator if denominator == 1 else b"r%x/%x" % (numerator, denominator)


def _name_of(cls: type) -> tuple[str | None, str]:
    """The module and name of a class, as all processes know them."""
    module = sys.modules.get(cls.__module__)
    return cls.__module__ if module is None else module_name(vars(module)), cls.__qualname__


def _is_of(key: object, module: str, name: str) -> bool:
    return type(key) is getattr(sys.modules.get(module), name, None)


def _compared_fields(kind: type) -> list[str] | None:
    """The fields by which a frozen dataclass compares. None for any other class, and if it has its own `__eq__`."""
    cls: Any = next(cls for cls in kind.__mro__ if "__eq__" in vars(cls))
    options = vars(cls).get("__dataclass_params__")
    if options is None or not options.frozen or cls.__eq__.__code__.co_filename != "<string>":
        return None
    return [field.name for field in sys.modules["dataclasses"].fields(cls) if field.compare]


def _named_identity(key: Any) -> bytes:
    kind = type(key)
    if isinstance(key, Enum):
        return b"e" + _identity((*_name_of(kind), key.value if isinstance(key, Flag) else key.name))
    if isinstance(key, type):
        return b"c" + _identity(_name_of(key))
    if _is_of(key, "datetime", "datetime"):
        offset, elapsed = key.utcoffset(), key.replace(tzinfo=None) - kind.min
        return b"d" + _identity((offset is None, str(elapsed - offset if offset else elapsed)))
    if _is_of(key, "datetime", "time"):
        offset, seconds = key.utcoffset(), (key.hour * 60 + key.minute) * 60 + key.second
        return b"h" + _identity(
            (offset is None, seconds - int(offset.total_seconds() if offset else 0), key.microsecond)
        )
    if _is_of(key, "datetime", "timedelta"):
        return b"l" + _identity((key.days, key.seconds, key.microseconds))
    for module_path, name in _TEXT_FORMS:
        if _is_of(key, module_path, name):
            return b"o" + _identity((module_path, str(key)))
    if kind.__name__ in _ADDRESSES and _is_of(key, "ipaddress", kind.__name__):  # their text depends on the Python
        address, mask = getattr(key, "network_address", key), int(getattr(key, "netmask", 0))
        return b"a" + _identity((kind.__name__, int(address), getattr(address, "scope_id", None), mask))
    hash(key)  # an unhashable key raises what a dict would
    if (fields := _compared_fields(kind)) is not None:
        return b"f" + _identity((_name_of(kind), *[getattr(key, field) for field in fields]))
    raise TypeError(
        f"a value of type {kind.__qualname__!r} cannot be a key of a shared Dict or an element of a Set. Use a string,"
        " a real number, bytes, None, a member of an Enum, a class, a UUID, a date, a time, a duration, a path, an IP"
        " address, or a tuple, frozenset or frozen dataclass of these"
    )
