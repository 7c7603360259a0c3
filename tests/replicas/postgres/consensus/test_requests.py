# SPDX-License-Identifier: Apache-2.0
"""Which group ids name the same group in a database, and which locations name the same database."""

import pytest

from dthreading.wire.identifiers import descendant
from replicas.postgres.consensus.requests import Doubt, Location, are_related, doubt_after_move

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


@pytest.mark.parametrize(
    ("recorded", "here", "doubt"),
    [
        (Location("/5/9", "100.5"), Location("77/5/9", "00000001", started="100.5"), Doubt.NONE),
        (Location("/5/9", "100.5"), Location("77/5/9", "00000001", started="200.5"), Doubt.LOSS),
        (Location("/5/9", "100.5"), Location("77/5/10", "00000001", started="100.5"), Doubt.COPIED),
        (Location("77/5/9", "00000001"), Location("/5/9", "100.5", started="100.5"), Doubt.LOSS),
        (Location("77/5/9", "00000001"), Location("88/5/9", "00000001", started="100.5"), Doubt.COPIED),
    ],
    ids=["granted", "granted and restarted", "granted and restored", "revoked", "another system"],
)
def test_right_to_see_the_timeline_is_no_sign_of_a_copy(recorded: Location, here: Location, doubt: Doubt) -> None:
    assert doubt_after_move(recorded, here, was_synchronous=False) is doubt
