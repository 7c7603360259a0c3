# SPDX-License-Identifier: Apache-2.0
"""The formats of containers' keys and batches."""

import pytest

from dthreading.wire.kinds.containers import (
    identity_of,
    pack_numbers,
    pack_strings,
    spelled,
    unpack_numbers,
    unpack_strings,
)


def test_spelled_key_is_compared_by_identity_alone():
    key = spelled(b"i1", b"True")
    assert identity_of(key) == identity_of(spelled(b"i1", b"1.0")) == identity_of(b"i1") == b"i1"
    assert key.endswith(b"True")


@pytest.mark.parametrize("numbers", [(), (0,), (1, 2**64 - 1, 7)])
def test_numbers_round_trip(numbers):
    assert tuple(unpack_numbers(pack_numbers(numbers))) == numbers


@pytest.mark.parametrize("strings", [[], [b""], [b"ab", b"", bytes(300)]])
def test_strings_round_trip_at_limit(strings):
    assert unpack_strings(pack_strings(strings), len(strings)) == strings


def test_unpack_strings_refuses_more_than_limit():
    with pytest.raises(ValueError, match="too many elements"):
        unpack_strings(pack_strings([b"a", b"b"]), 1)


def test_unpack_strings_refuses_any_other_length():
    packed = pack_strings([b"ab", b"c"])
    for damaged in [packed + b"x", *(packed[:length] for length in range(len(packed)))]:
        with pytest.raises(ValueError, match="a batch"):
            unpack_strings(damaged, 2)
