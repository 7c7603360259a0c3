# SPDX-License-Identifier: Apache-2.0
"""Ballots and configurations, and their encodings."""

import pytest

from replicas.paxos.values import (
    NO_BALLOT,
    Ballot,
    Configuration,
    Member,
    decode_ballot,
    decode_configuration,
    encode_ballot,
    encode_configuration,
)
from tests.replicas.paxos.harness import configuration


def test_ballots_are_ordered_by_round_then_replica() -> None:
    assert NO_BALLOT < Ballot(round=1, replica=1) < Ballot(round=1, replica=2) < Ballot(round=2, replica=1)


def test_ballot_encoding_is_stable() -> None:
    stored = bytes.fromhex("0000000000000102 00000003")
    assert encode_ballot(Ballot(0x102, 3)) == stored
    assert decode_ballot(stored) == Ballot(0x102, 3)


def test_configuration_encoding_is_stable() -> None:
    stored = bytes.fromhex(
        "0000000000000001 63  0000000000000002  0000000000000001 73"
        "0000000000000003  0000000000000001 61  0000000000000001 69"
    )
    assert encode_configuration(Configuration("c", 2, (Member(3, "a", b"i"),), b"s")) == stored


@pytest.mark.parametrize("missing", [1, 5])
def test_truncated_configuration_raises(missing: int) -> None:
    with pytest.raises(ValueError, match="cut short"):
        decode_configuration(encode_configuration(configuration([1]))[:-missing])


def test_quorum_is_a_majority() -> None:
    assert [configuration(range(1, size + 1)).quorum for size in range(1, 8)] == [1, 2, 2, 3, 3, 4, 4]


def test_ids_and_addresses_keep_order_of_members() -> None:
    members = configuration([3, 1])
    assert members.ids == (3, 1)
    assert list(members.addresses.items()) == [(3, "r3"), (1, "r1")]


def test_configuration_encoding_round_trips() -> None:
    members = configuration((1, 2, 5), epoch=7)._replace(settings=b"limits", cluster="clüster")
    assert decode_configuration(encode_configuration(members)) == members
    with pytest.raises(ValueError, match="cut short"):
        decode_configuration(encode_configuration(members)[:-1])


def test_configuration_that_ends_with_an_empty_field_round_trips() -> None:
    members = Configuration("c", 2, (Member(3, "a", b""),), b"")
    assert decode_configuration(encode_configuration(members)) == members
