# SPDX-License-Identifier: Apache-2.0
"""The entries in which a leader proposes its state."""

from replicas.machine.log_commands import Adopt, codec
from replicas.migration import adoption


def test_state_that_fits_is_one_entry_which_the_previous_release_understands() -> None:
    state = bytes(adoption.PART_BYTES)
    assert list(adoption._entries_of(7, state)) == [codec.encode(Adopt(7, state))]


def test_larger_state_travels_in_entries_that_hold_up_no_heartbeat() -> None:
    entries = adoption._entries_of(7, bytes(adoption.PART_BYTES + 1))
    assert sum(map(len, entries)) > adoption.PART_BYTES
    assert max(map(len, entries)) < 2 * adoption.SMALL_PART_BYTES
