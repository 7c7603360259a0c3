# SPDX-License-Identifier: Apache-2.0
"""Which group ids name the same group in a database."""

from __future__ import annotations

import pytest

from dthreading.wire.group_ids import descendant
from replicas.database.requests import are_related

COPY = descendant("1f", "a")


@pytest.mark.parametrize("other", ["1f", COPY, descendant(COPY, "b")])
def test_group_is_related_to_itself_and_its_copies(other: str) -> None:
    assert are_related("1f", other)
    assert are_related(other, "1f")


@pytest.mark.parametrize(
    ("one", "other"),
    [("1f", "2e"), ("1f", "1f0"), (COPY, descendant("1f", "b"))],
    ids=["other", "prefix", "two copies"],
)
def test_separate_groups_are_not_related(one: str, other: str) -> None:
    assert not are_related(one, other)
    assert not are_related(other, one)
