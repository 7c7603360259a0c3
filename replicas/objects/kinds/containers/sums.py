# SPDX-License-Identifier: Apache-2.0
"""Adds two encoded numbers, for `increment`. Nothing else on the replicas looks into a container's values."""

from math import isnan
from typing import Final

from dthreading.errors import ProtocolError
from dthreading.wire.codec import pack, unpack

__all__ = ["ZERO", "encoded_sum"]

_PLAIN: Final = b"m"
"""The first byte of a value that is msgpack: see `wire.values`."""

_NUMBER_BYTES_MAX: Final = 10
"""The largest encoded number: `_PLAIN`, msgpack's type byte, and 64 bits."""

_MSGPACK_INTS: Final = range(-(1 << 63), 1 << 64)

ZERO: Final = _PLAIN + pack(0)

_SMALL_INTS: Final = {_PLAIN + pack(number): number for number in range(-32, 128)}
"""The ints that msgpack writes in one byte. Most amounts are among them, and a lookup is quicker than `unpack`."""


def encoded_sum(first: bytes, second: bytes) -> bytes | None:
    """Returns the encoded sum of two encoded ints or floats.

    Returns None if either is no such number, or if the sum is an int beyond 64 bits or NaN. The bits of a NaN vary
    between processors, so the states of the replicas could differ.
    """
    left = _decode(first)
    right = _decode(second)
    if left is None or right is None:
        return None
    total = left + right
    if isnan(total):
        return None
    if isinstance(total, int) and total not in _MSGPACK_INTS:
        return None
    return _PLAIN + pack(total)


def _decode(value: bytes) -> int | float | None:
    """Returns the int or float that `value` encodes, or None if it is anything else, including a bool."""
    if len(value) == len(ZERO) and value in _SMALL_INTS:
        return _SMALL_INTS[value]
    if len(value) > _NUMBER_BYTES_MAX or not value.startswith(_PLAIN):
        return None
    try:
        number = unpack(value.removeprefix(_PLAIN))
    except ProtocolError:
        return None
    if type(number) is int or type(number) is float:
        return number
    return None
