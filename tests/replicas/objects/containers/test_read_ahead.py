# SPDX-License-Identifier: Apache-2.0
"""`entries_after` gives what the lookups of the following keys would give, within its limits."""

import pytest

from dthreading.wire.kinds.containers import READ_AHEAD_BYTES_MAX, READ_AHEAD_ENTRIES_MAX, pack_strings
from tests.replicas.machine.harness import bench_of


def filled(keys, value=b"value"):
    mapping = bench_of().open().attach("Dict", "d")
    mapping.update(pack_strings([string for key in keys for string in (key, value)]), False)
    return mapping


def test_entries_follow_the_order_of_insertion():
    mapping = filled([b"c", b"a", b"d", b"b"])
    mapping.store(b"d", b"new", None)
    mapping.remove(b"a", False, None)
    mapping.store(b"a", b"again", None)
    assert mapping.entries_after(b"c", 9) == tuple(mapping.entry(key, True) for key in (b"d", b"b", b"a"))


@pytest.mark.parametrize(
    ("key", "most", "count"),
    [(b"0", 2, 2), (b"0", -5, 0), (b"0", 10**9, READ_AHEAD_ENTRIES_MAX), (b"299", 9, 0), (b"missing", 9, 0)],
)
def test_number_of_entries_is_limited(key, most, count):
    assert len(filled([b"%d" % number for number in range(300)]).entries_after(key, most)) == count


def test_size_of_the_answer_is_limited():
    mapping = filled([b"a", b"b", b"c", b"d"], bytes(READ_AHEAD_BYTES_MAX // 3))
    assert len(mapping.entries_after(b"a", 9)) == 2


def test_sequence_has_no_entries_to_read_ahead():
    sequence = bench_of().open().attach("List", "l", (pack_strings([b"a", b"b"]),))
    assert sequence.entries_after(sequence.entry(0, False)[0], 9) == ()
