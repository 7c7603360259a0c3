# SPDX-License-Identifier: Apache-2.0
"""The difference between two byte strings."""

import random

from hypothesis import given, settings
from hypothesis import strategies as st

from replicas.classes.images import difference


@settings(max_examples=200, derandomize=True, deadline=None, database=None)
@given(st.lists(st.tuples(st.integers(0, 3_000), st.integers(0, 400), st.binary(max_size=400)), max_size=6))
def test_difference_reconstructs_new_image(edits: list[tuple[int, int, bytes]]) -> None:
    new = old = random.Random(1).randbytes(1_500) * 2
    for at, cut, put in edits:
        new = new[:at] + put + new[at + cut :]
    made, at = b"", 0
    for start, end, put in difference(old, new):
        assert at <= start <= end
        made, at = made + old[at:start] + put, end
    assert made + old[at:] == new
