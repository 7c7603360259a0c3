# SPDX-License-Identifier: Apache-2.0
"""What a replica's status says of the other members."""

from unittest.mock import Mock

import pytest

from replicas.daemon.health_check import StatusReader
from replicas.paxos.consensus import Role
from replicas.paxos.values import Member
from tests.replicas.daemon.harness import Running


def test_peer_that_refuses_its_link_is_not_reported_as_linked(
    running: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(running.daemon, "peers", Mock(linked=[2, 3], refusing={3}))
        assert StatusReader(running.daemon).facts()["linked"] == [2]


@pytest.mark.parametrize(
    ("role", "leader", "silent"),
    [(Role.LEADER, 1, {3, 4, 5}), (Role.FOLLOWER, None, {3, 4, 5, 6}), (Role.LEARNER, None, set())],
)
def test_member_is_silent_unless_it_is_linked_and_answers(role: Role, leader: int | None, silent: set[int]) -> None:
    """3 has no link, 4 refuses it, and 5 does not answer. 6 is quiet, which counts only while there is no leader."""
    daemon = Mock(peers=Mock(linked=[2, 4, 5, 6], refusing={4}, quiet=lambda _: {6}), options=Mock(election_ms=1000))
    daemon.core.paxos = Mock(replica=1, role=role, leader=leader, silent=lambda: [5])
    daemon.core.paxos.configuration.members = [Member(number, f"host:{number}", b"") for number in range(1, 7)]
    assert StatusReader(daemon).silent_members() == {number: f"host:{number}" for number in silent}
