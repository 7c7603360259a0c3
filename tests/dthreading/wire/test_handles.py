# SPDX-License-Identifier: Apache-2.0
"""Handles grow, and carry their flags."""

from dthreading.wire.identifiers import EDITS, TEMPORARY, flags_of, left_out, next_handle


def test_handles_grow_and_keep_their_flags() -> None:
    handle = 0
    for flags in (0, 0, EDITS | left_out(9), 0, TEMPORARY, TEMPORARY, 0):
        previous, handle = handle, next_handle(handle, flags)
        assert handle > previous
        assert flags_of(handle) == flags


def test_handles_count_by_one_until_one_has_flags() -> None:
    assert [next_handle(previous, 0) for previous in (0, 1, 5000)] == [1, 2, 5001]
    assert not any(map(flags_of, range(5000)))
