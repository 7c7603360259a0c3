# SPDX-License-Identifier: Apache-2.0
"""The scan that counts a frame's elements before it is unpacked."""

import msgpack
import pytest

from dthreading.errors import ProtocolError
from dthreading.wire.codec import LARGE_BYTES, check_cost

PADDING = bytes(LARGE_BYTES)
"""A frame that contains this is always scanned."""

LOOKS_NESTED = b"\x9f"
"""The header of an array: a scan that skips too few bytes of a value counts its elements."""

SCALARS = [
    *(None, True, 5, -5, 0x9F, 0x9F9F, 0x9F9F9F9F, 0x9F9F9F9F9F9F9F9F, -97, -24673, -(2**30) - 97, -(2**40) - 97, 0.1),
    *("\x9f" * size for size in (1, 20, 200, 40_000)),
    *(LOOKS_NESTED * size for size in (1, 300, 70_000)),
    *(msgpack.ExtType(1, LOOKS_NESTED * size) for size in (1, 2, 3, 4, 8, 16, 300, 70_000)),
]


def assert_has_elements(value, count):
    body = msgpack.packb([value, [0, 0, 0], PADDING])
    check_cost(body, count + 6)
    with pytest.raises(ProtocolError, match="ELEMENTS_PER_FRAME_MAX"):
        check_cost(body, count + 5)


def test_scalar_of_every_format_is_skipped():
    for scalar in SCALARS:
        assert_has_elements(scalar, 0)


@pytest.mark.parametrize("size", [0, 15, 16, 65_536])
def test_array_counts_its_elements_and_map_its_keys_and_values(size):
    assert_has_elements([None] * size, size)
    assert_has_elements(dict.fromkeys(range(size)), 2 * size)


def test_small_frame_is_scanned_only_if_it_has_many_long_arrays():
    claims_too_much = b"\xdc\xff\xff"
    check_cost(claims_too_much * 16)
    with pytest.raises(ProtocolError, match="longer than itself"):
        check_cost(claims_too_much * 17)


def test_truncated_frame_raises_protocol_error():
    with pytest.raises(ProtocolError, match="longer than itself"):
        check_cost(msgpack.packb([PADDING, b"abc", 1])[:-3])
