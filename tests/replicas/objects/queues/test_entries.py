# SPDX-License-Identifier: Apache-2.0
"""Runs behave like the lists of their entries."""

from collections import Counter

import pytest

from dthreading.wire.kinds.queue_items import joined
from replicas.objects.queues.entries import (
    Entries,
    QueueEntry,
    Run,
    RunRow,
    as_batch,
    bytes_by_putter,
    concatenate,
    item_sizes,
    split,
)

ENTRIES = [
    QueueEntry(None, 5, b"abc", 7),
    QueueEntry(None, 2**40, b"", 7),
    QueueEntry(None, 1, b"de", 8),
    QueueEntry(None, 6, b"f", 7),
]

both_forms = pytest.mark.parametrize("entries", [ENTRIES, Run.of(ENTRIES)], ids=["list", "run"])


def test_run_of_batch_numbers_its_items() -> None:
    assert list(Run.of_batch(3, *joined([b"a", b"bc"]), 7)) == [(None, 3, b"a", 7), (None, 4, b"bc", 7)]


@both_forms
@pytest.mark.parametrize("n", [1, 2, 3, 4, 5])
def test_split_and_concatenate_are_inverse(entries: Entries, n: int) -> None:
    first, rest = split(entries, n)
    assert (list(first), list(rest)) == (ENTRIES[:n], ENTRIES[n:])
    assert list(concatenate([first, list(rest)] if rest else [first])) == ENTRIES


def test_concatenate_releases_the_items_of_a_split_run() -> None:
    first, _ = split(Run.of(ENTRIES), 1)
    assert type(concatenate([first]).items) is bytes


@both_forms
def test_as_batch_and_item_sizes(entries: Entries) -> None:
    assert as_batch(entries) == joined([b"abc", b"", b"de", b"f"])
    assert (list(item_sizes(entries, 2)), list(item_sizes(entries, 9))) == ([3, 0], [3, 0, 2, 1])


@both_forms
@pytest.mark.parametrize(("n", "expected"), [(1, {7: 3}), (2, {7: 3}), (4, {7: 4, 8: 2})])
def test_bytes_by_putter(entries: Entries, n: int, expected: dict[int, int]) -> None:
    counts: Counter[int] = Counter()
    for putter, size in bytes_by_putter(split(entries, n)[0]):
        counts[putter] += size
    assert counts == expected


def test_run_row_has_big_endian_columns_and_no_putters() -> None:
    row = RunRow.of([(None, 5, b"abc", 7)], begins_block=True)
    assert row == (True, b"", (5).to_bytes(8), (3).to_bytes(4), b"abc")
    assert list(row.run()) == [(None, 5, b"abc", 0)]
