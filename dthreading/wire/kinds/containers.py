# SPDX-License-Identifier: Apache-2.0
"""The formats of containers' keys and batches, which both clients and replicas read.

Keys that are equal in Python, such as 1, 1.0 and True, are encoded to the same bytes, their *identity*. Where that
would lose the key's type, the key is *spelled*: it also carries its original form, so that it is read back as it
was written. A spelled key consists of `SPELLED`, the identity's length, the identity, and the original form.

All numbers are big-endian. A batch is one byte string rather than a msgpack array, so that it is cheap to check and
can be sent in parts.
"""

import struct
from array import array
from collections.abc import Sequence
from io import BytesIO
from operator import itemgetter
from typing import Any, Final

__all__ = [
    "CUT_EXTENDED",
    "KEYS_AT_ONCE_MAX",
    "READ_AHEAD_BYTES_MAX",
    "READ_AHEAD_ENTRIES_MAX",
    "SPELLED",
    "WITHOUT_TTL",
    "identities_of",
    "identity_of",
    "interleaved",
    "pack_numbers",
    "pack_strings",
    "spelled",
    "string_count",
    "string_lengths",
    "strings_at",
    "unpack_numbers",
    "unpack_strings",
]


CUT_EXTENDED: Final = "thin"
"""The operation that removes a slice with a step, as in `del items[::2]`. Stored logs fix its name."""

WITHOUT_TTL: Final = -1
"""In the place of the version that a `store` expects: any, unless the entry has a time to live.

Below `ASSIGNMENTS_SINCE` it is a version that no entry has, so the write fails as after a conflict.
"""

KEYS_AT_ONCE_MAX: Final = 4096
"""The most keys in one `values_at` call. Other calls wait for the lookups, which take some ten milliseconds."""

READ_AHEAD_ENTRIES_MAX: Final = 256
"""The most entries in an answer to `entries_after`. With this many, the round trip is a small part of their cost."""

READ_AHEAD_BYTES_MAX: Final = 256 * 1024
"""The most bytes of keys and values in that answer, so that entries which are never used cost little."""

SPELLED: Final = b"+"
"""The first byte of a spelled key."""

_LENGTH_BYTES: Final = 4
_IS_LITTLE_ENDIAN: Final = struct.pack("=H", 1) == struct.pack("<H", 1)
"""Found without `sys.byteorder`, since the modules of the replicated state must not import `sys`."""


def spelled(identity: bytes, original: bytes) -> bytes:
    """Makes a spelled key from its identity and its encoded original form."""
    return SPELLED + len(identity).to_bytes(_LENGTH_BYTES) + identity + original


def identity_of(key: bytes) -> bytes:
    """The part of a key by which it is compared."""
    if key[:1] != SPELLED:
        return key
    start = 1 + _LENGTH_BYTES
    length = int.from_bytes(key[1:start])
    return key[start : start + length]


def identities_of(keys: list[bytes]) -> list[bytes]:
    """`identity_of` each key. That is the same list if none is spelled."""
    if all(keys) and SPELLED not in bytes(map(itemgetter(0), keys)):
        return keys
    return list(map(identity_of, keys))


def interleaved[T](*columns: Sequence[T]) -> list[T]:
    """The first element of each column, then the second of each, and so on. The columns have the same length."""
    elements: list[Any] = [None] * sum(map(len, columns))
    for index, column in enumerate(columns):
        elements[index :: len(columns)] = column
    return elements


def pack_numbers(numbers: Sequence[int]) -> bytes:
    """Non-negative numbers as one byte string."""
    packed = array("Q", numbers)  # copies an array at once, where `struct` would make an int of each
    if _IS_LITTLE_ENDIAN:
        packed.byteswap()
    return packed.tobytes()


def unpack_numbers(packed: bytes) -> array[int]:
    """The inverse of `pack_numbers`. An array makes ints only of the numbers that are read."""
    numbers = array("Q", packed)
    if _IS_LITTLE_ENDIAN:
        numbers.byteswap()
    return numbers


def pack_strings(strings: Sequence[bytes]) -> bytes:
    """Makes a batch of byte strings: their number, their lengths, and then their contents."""
    header = struct.pack(f">{len(strings) + 1}I", len(strings), *map(len, strings))
    return b"".join([header, *strings])


def unpack_strings(packed: bytes, count_max: int) -> list[bytes]:
    """The inverse of `pack_strings`.

    Raises:
        ValueError: the bytes are damaged, or hold more than `count_max` strings.

    """
    lengths = string_lengths(packed, count_max)
    return strings_at(packed, index=0, count=len(lengths), bytes_before=0)


def string_count(packed: bytes) -> int:
    """The number of strings that a batch claims to have."""
    return int.from_bytes(packed[:_LENGTH_BYTES])


def string_lengths(packed: bytes, count_max: int) -> tuple[int, ...]:
    """Validates a batch, and returns the lengths of its strings. Raises ValueError like `unpack_strings`."""
    count = string_count(packed)
    first = _LENGTH_BYTES * (count + 1)
    if count > count_max or first > len(packed):
        raise ValueError("a batch has too many elements, or is cut short")
    lengths = struct.unpack_from(f">{count}I", packed, _LENGTH_BYTES)
    if first + sum(lengths) != len(packed):
        raise ValueError("the lengths in a batch do not add up to its size")
    return lengths


def strings_at(packed: bytes, index: int, count: int, bytes_before: int) -> list[bytes]:
    """`count` strings of a valid batch, from `index` on. `bytes_before` is the sum of the earlier ones' lengths."""
    total = string_count(packed)
    first = _LENGTH_BYTES * (total + 1) + bytes_before
    lengths = struct.unpack_from(f">{count}I", packed, _LENGTH_BYTES * (index + 1))
    contents = BytesIO(packed)  # it does not copy the batch, and reads twice as fast as a loop makes slices
    contents.seek(first)
    return list(map(contents.read, lengths))
