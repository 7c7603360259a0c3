# SPDX-License-Identifier: Apache-2.0
"""The formats of containers' keys and batches, which both clients and replicas read.

A batch is one byte string rather than a msgpack array, so that it is cheap to check and can be sent in parts.
"""

import struct
from array import array
from collections.abc import Sequence
from itertools import accumulate, pairwise
from typing import Final

__all__ = [
    "SPELLED",
    "identity_of",
    "pack_numbers",
    "pack_strings",
    "spelled",
    "string_lengths",
    "strings_at",
    "unpack_numbers",
    "unpack_strings",
]

SPELLED: Final = b"+"
"""The first byte of a key that carries its original form after its identity, such as `True` after that of 1."""

_LENGTH_BYTES: Final = 4
_NUMBER_BYTES: Final = 8
_IS_LITTLE_ENDIAN: Final = struct.pack("=H", 1) == struct.pack("<H", 1)


def spelled(identity: bytes, original: bytes) -> bytes:
    """A key that is compared by `identity`, and that ends with `original`."""
    return SPELLED + len(identity).to_bytes(_LENGTH_BYTES) + identity + original


def identity_of(key: bytes) -> bytes:
    """The part of a key by which it is compared."""
    if key[:1] != SPELLED:
        return key
    start = 1 + _LENGTH_BYTES
    return key[start : start + int.from_bytes(key[1:start])]


def pack_numbers(numbers: Sequence[int]) -> bytes:
    """Non-negative numbers as one byte string."""
    packed = array("Q", numbers)  # copies an array at once, where `struct` would make an int of each
    if _IS_LITTLE_ENDIAN:
        packed.byteswap()
    return packed.tobytes()


def unpack_numbers(packed: bytes) -> tuple[int, ...]:
    """The inverse of `pack_numbers`."""
    return struct.unpack(f">{len(packed) // _NUMBER_BYTES}Q", packed)


def pack_strings(strings: Sequence[bytes]) -> bytes:
    """Byte strings as one: their number, their lengths, and their contents."""
    return b"".join([struct.pack(f">{len(strings) + 1}I", len(strings), *map(len, strings)), *strings])


def unpack_strings(packed: bytes, most: int) -> list[bytes]:
    """The inverse of `pack_strings`.

    Raises:
        ValueError: the bytes are damaged, or hold more than `most` strings.

    """
    return strings_at(packed, 0, len(string_lengths(packed, most)), 0)


def string_lengths(packed: bytes, most: int) -> tuple[int, ...]:
    """The lengths of the strings that `unpack_strings` would return. Raises ValueError as that does."""
    count = int.from_bytes(packed[:_LENGTH_BYTES])
    first = _LENGTH_BYTES * (count + 1)
    if count > most or first > len(packed):
        raise ValueError("a batch has too many elements, or is cut short")
    lengths = struct.unpack_from(f">{count}I", packed, _LENGTH_BYTES)
    if first + sum(lengths) != len(packed):
        raise ValueError("the lengths in a batch do not add up to its size")
    return lengths


def strings_at(packed: bytes, index: int, count: int, bytes_before: int) -> list[bytes]:
    """`count` strings of a valid batch, from `index` on. `bytes_before` is the sum of the earlier ones' lengths."""
    first = _LENGTH_BYTES * (int.from_bytes(packed[:_LENGTH_BYTES]) + 1) + bytes_before
    lengths = struct.unpack_from(f">{count}I", packed, _LENGTH_BYTES * (index + 1))
    return [packed[start:stop] for start, stop in pairwise(accumulate(lengths, initial=first))]
