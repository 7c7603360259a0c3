# SPDX-License-Identifier: Apache-2.0
"""The layout of a batch on disk, and the classification of an unreadable one."""

import random
import tracemalloc

import pytest

from replicas.storage import batches
from replicas.storage.batches import Outcome
from replicas.storage.files import SECTOR

BODY = bytes(range(1, 251)) * 4
"""Fills three sectors together with the headers."""


def encoded(number: int = 7, previous: bytes = batches.CHAIN_START) -> bytearray:
    data, _ = batches.encode(
        BODY, 3, number=number, segment=1, promised=(4, 5), chosen=0, first=1, last=9, previous=previous
    )
    return bytearray(data)


def test_encoding_holds_two_copies_of_the_body_at_most() -> None:
    body = bytes(2_000_000)
    fields = {"number": 7, "segment": 1, "promised": (4, 5), "chosen": 0, "first": 1, "last": 9}
    tracemalloc.start()
    try:
        batches.encode(body, batches.sectors_for(len(body)), previous=batches.CHAIN_START, **fields)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 2.5 * len(body)


def test_read_rejects_change_of_any_byte() -> None:
    assert batches.read(bytes(encoded()), 0).body == BODY
    for at in range(3 * SECTOR):
        data = encoded()
        data[at] ^= 1
        assert batches.read(bytes(data), 0) is None, at


def test_read_rejects_batch_that_ends_beyond_the_data() -> None:
    assert batches.read(bytes(encoded()[:-SECTOR]), 0) is None


def test_chain_depends_on_previous_batch() -> None:
    first, second = (batches.header_at(bytes(encoded(previous=byte * batches.CHAIN_BYTES)), 0) for byte in (b"a", b"b"))
    assert first.chain != second.chain


@pytest.mark.parametrize(
    ("sectors", "outcome", "has_header"),
    [
        ("good good blank", Outcome.TORN, True),
        ("blank good good", Outcome.TORN, True),
        ("good bad blank", Outcome.TORN, True),
        ("blank good blank", Outcome.TORN, False),
        ("bad good good", Outcome.DOUBTFUL, True),
        ("good bad good", Outcome.DOUBTFUL, True),
        ("good good bad", Outcome.DOUBTFUL, True),
        ("bad good bad", Outcome.ROT, False),
        ("bad good blank", Outcome.ROT, False),
    ],
)
def test_unreadable_batch_is_classified_by_its_sectors(sectors: str, outcome: Outcome, has_header: bool) -> None:
    data = encoded()
    header = batches.header_at(bytes(data), 0)
    for index, state in enumerate(sectors.split()):
        if state != "good":
            data[index * SECTOR : (index + 1) * SECTOR] = (b"\0" if state == "blank" else b"\xff") * SECTOR
    assert batches.classify(bytes(data + bytes(SECTOR)), 0, 7) == (outcome, header if has_header else None)


def test_salvage_stops_at_sector_of_another_batch() -> None:
    data = encoded()
    data[SECTOR : 2 * SECTOR] = encoded(number=6)[SECTOR : 2 * SECTOR]
    salvaged = batches.salvage(bytes(data), 0, batches.header_at(bytes(data), 0))
    assert salvaged == BODY[: batches.PAYLOAD_BYTES - batches.HEADER_BYTES]


def test_reached_lists_written_sectors_between_long_blank_ranges() -> None:
    data, written = bytearray(400 * SECTOR), [0, 127 * SECTOR, 128 * SECTOR, 399 * SECTOR]
    for at in written:
        data[at + SECTOR - 1] = 1
    assert batches.written_sectors(bytes(data)) == written
    assert batches.written_sectors(bytes(data), SECTOR) == written[1:]


@pytest.mark.parametrize("length", [0, 1, 100, batches.PAYLOAD_BYTES, 2 * batches.PAYLOAD_BYTES, 5000])
def test_batch_encoding_round_trip_at_sector_boundaries(length: int) -> None:
    for extra in range(-2, 3):
        body = random.Random(length).randbytes(max(0, length + extra))
        sectors, chain = batches.encode(
            body,
            batches.sectors_for(len(body)),
            number=7,
            segment=3,
            promised=(4, 5),
            chosen=6,
            first=1,
            last=9,
            previous=b"p" * 16,
        )
        assert len(sectors) == batches.sectors_for(len(body)) * SECTOR
        assert len(sectors) % SECTOR == 0
        batch = batches.read(b"\1" * SECTOR + sectors + bytes(SECTOR), SECTOR)
        assert batch is not None
        assert batch.body == body
        assert batch.header == batches.Header(
            7, 6, 3, len(sectors) // SECTOR, len(body), (4, 5), 6, 1, 9, b"p" * 16, chain
        )
        assert all(batches.stamp_at(sectors, at) == 7 for at in range(0, len(sectors), SECTOR))


def test_batch_that_is_cut_short_is_not_doubtful() -> None:
    """The file has lost its end, so later batches may be gone too."""
    assert batches.classify(bytes(encoded()[:-SECTOR]), 0, 7) == (Outcome.ROT, None)


def test_trailer_in_the_wrong_sector_does_not_describe_the_batch() -> None:
    """Otherwise the blank sector within the supposed extent would pass for a torn write."""
    data = b"\xff" * SECTOR + encoded()[-SECTOR:] + bytes(SECTOR)
    assert batches.classify(data, 0, 7) == (Outcome.ROT, None)


def test_headers_of_another_batch_do_not_describe_the_batch() -> None:
    """They would give it the promise and the slots of that batch."""
    assert batches.classify(bytes(encoded(number=6)), 0, 7) == (Outcome.ROT, None)
