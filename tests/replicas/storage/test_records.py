# SPDX-License-Identifier: Apache-2.0
"""The encoding of one record of the log."""

import pytest

from replicas.paxos.values import Ballot, Entry
from replicas.storage.batches import Doubtful, decode_all, decode_intact, encode_doubtful, encode_entry


def test_decode_stops_at_record_with_any_damaged_byte() -> None:
    entries = [Entry(slot, Ballot(1, 2), 1, b"value") for slot in (1, 2, 3)]
    first, second, third = map(encode_entry, entries)
    for at in range(len(second)):
        damaged = bytearray(second)
        damaged[at] ^= 1
        assert list(decode_all(first + damaged + third)) == entries[:1], at


def test_zeros_are_no_records() -> None:
    assert list(decode_all(bytes(200))) == []


def test_record_encoding_round_trip() -> None:
    stored = [
        Entry(1, Ballot(0, 0), 0, b""),
        Entry(2**63, Ballot(2**64 - 1, 2**64 - 1), 255, b"\0" * 700),
        Doubtful(3, 2**40),
        Entry(4, Ballot(1, 2), 3, bytes(range(256))),
    ]
    encoded = [encode_doubtful(one) if isinstance(one, Doubtful) else encode_entry(one) for one in stored]
    assert list(decode_all(b"".join(encoded))) == stored
    assert list(decode_all(b"".join(encoded)[:-1])) == stored[:-1]


@pytest.mark.parametrize("value", [b"", b"value"])
def test_search_of_a_damaged_body_finds_the_records_at_both_ends(value: bytes) -> None:
    entries = [Entry(slot, Ballot(1, 2), 1, value) for slot in (1, 2, 3)]
    first, second, third = map(encode_entry, entries)
    assert list(decode_intact(first + bytes(len(second)) + third, range(1, 4))) == [entries[0], entries[2]]


def test_search_of_a_damaged_body_skips_records_of_slots_that_it_has_not_written() -> None:
    """A misplaced sector of an older batch may hold a value that was replaced since."""
    entries = [Entry(slot, Ballot(1, 2), 1, b"value") for slot in (5, 1, 6)]
    assert list(decode_intact(b"".join(map(encode_entry, entries)), range(5, 7))) == [entries[0], entries[2]]
