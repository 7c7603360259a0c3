# SPDX-License-Identifier: Apache-2.0
"""Encodes the keys of a Dict. The replicas compare bytes, so equal keys must have the same bytes in every process.

A key's *identity* is a tag and a canonical form. A key that its identity would not bring back, such as `True` or a
member of an Enum, carries its original form as well.
"""

import sys
from enum import Enum, Flag
from numbers import Integral, Number
from typing import Any, Final

from dthreading._system.modules.module_names import module_name
from dthreading.wire.kinds.containers import SPELLED, identity_of, pack_strings, spelled, unpack_strings
from dthreading.wire.values import decode_item, encode_item

__all__ = ["decode_key", "encode_key"]

_TEXT_FORMS: Final = (("uuid", "UUID"), ("datetime", "date"), ("pathlib", "PurePosixPath"), ("pathlib", "PosixPath"))
"""The classes whose instances are equal if their texts are. They are looked up, not imported."""


def encode_key(key: object) -> bytes:
    """The key as bytes.

    Raises:
        TypeError: equal keys of its type may have different encodings.

    """
    identity = _identity(key)
    return identity if _is_plain(key) else spelled(identity, encode_item(key))


def decode_key(key: bytes) -> Any:
    """The inverse of `encode_key`."""
    tag, rest = key[:1], key[1:]
    if tag == b"s":
        return rest.decode(errors="surrogatepass")
    if tag == b"i":
        return int(rest, 16)
    if tag == b"t":
        return tuple(map(decode_key, unpack_strings(rest, len(rest))))
    if tag == SPELLED:
        return decode_item(key[len(spelled(identity_of(key), b"")) :])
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
        raise TypeError("NaN cannot be a key of a shared Dict: it is equal to nothing") from None
    return b"i%x" % numerator if denominator == 1 else b"r%x/%x" % (numerator, denominator)


def _named_identity(key: Any) -> bytes:
    kind = type(key)
    if isinstance(key, Enum):
        module = sys.modules.get(kind.__module__)
        defined_in = kind.__module__ if module is None else module_name(vars(module))
        return b"e" + _identity((defined_in, kind.__qualname__, key.value if isinstance(key, Flag) else key.name))
    if kind is getattr(sys.modules.get("datetime"), "datetime", None):
        offset, elapsed = key.utcoffset(), key.replace(tzinfo=None) - kind.min
        return b"d" + _identity((offset is None, str(elapsed - offset if offset else elapsed)))
    for module_path, name in _TEXT_FORMS:
        if kind is getattr(sys.modules.get(module_path), name, None):
            return b"o" + _identity((module_path, str(key)))
    hash(key)  # an unhashable key raises what a dict would
    raise TypeError(
        f"a {kind.__qualname__} cannot be a key of a shared Dict. Use a string, a number, bytes, None, a member of an"
        " Enum, a UUID, a date, a datetime, a path, or a tuple of these"
    )
