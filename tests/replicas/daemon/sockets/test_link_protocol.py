# SPDX-License-Identifier: Apache-2.0
"""Which links from other replicas are accepted."""

import pytest

from dthreading.errors import ProtocolError
from dthreading.wire import limits
from replicas.daemon.sockets.link_protocol import Introduction, admit_peer, introductions
from replicas.replica.core import Replica
from replicas.replica.members.known_peers import GIVEN_UP, LATER
from tests.replicas.replica.harness import Group

MEMBER = Introduction("test", 3, b"3", to=2, address="r3")


@pytest.fixture
def core() -> Replica:
    """Replica 2 of the group "test"."""
    return Group().replicas[2]


def test_member_is_accepted(core: Replica) -> None:
    assert admit_peer(MEMBER, 2, core, is_founder=True) is None


def test_replica_not_yet_in_log_is_accepted_and_linked(core: Replica) -> None:
    assert admit_peer(Introduction("test", 9, b"9", 2, "r9"), 2, core, is_founder=True) is None
    assert core.known_peers.links(core.machine)[9] == "r9"


@pytest.mark.parametrize(
    ("introduction", "reason"),
    [
        (MEMBER._replace(cluster="other"), "belongs to the group other, this one to test"),
        (MEMBER._replace(to=1), "means to reach replica 1, and this is replica 2"),
        (MEMBER._replace(replica=2), "claims to be replica 2"),
        (MEMBER._replace(incarnation=b"new"), "its data directory was recreated"),
    ],
)
def test_mismatch_is_refused_as_wrong_group(core: Replica, introduction: Introduction, reason: str) -> None:
    refusal = admit_peer(introduction, 2, core, is_founder=True)
    assert refusal.code == "wrong_group"
    assert reason in refusal.reason


def test_peer_without_group_is_accepted_only_by_founder(core: Replica) -> None:
    forming = MEMBER._replace(cluster="")
    assert admit_peer(forming, 2, None, is_founder=True) is None
    assert admit_peer(forming, 2, core, is_founder=True) is None
    assert admit_peer(forming, 2, core, is_founder=False).reason == "replica 3 is in no group"


def test_replica_without_id_defers_link() -> None:
    assert admit_peer(MEMBER, 0, None, is_founder=False).code == LATER


def test_replacement_defers_link_meant_for_its_predecessor(core: Replica) -> None:
    assert admit_peer(MEMBER._replace(to=1), 2, core, is_founder=False).code == LATER


def test_recovered_group_tells_former_member_to_give_up(core: Replica) -> None:
    core.paxos.configuration = core.paxos.configuration._replace(cluster="test.recovered")
    assert admit_peer(MEMBER, 2, core, is_founder=False).code == GIVEN_UP


@pytest.mark.parametrize("field", ["cluster", "address"])
def test_oversized_field_is_not_decoded(field: str) -> None:
    longest = MEMBER._replace(**{field: "x" * limits.NAME_BYTES_MAX})
    assert introductions.decode(introductions.encode(longest)) == longest
    with pytest.raises(ProtocolError):
        introductions.decode(introductions.encode(MEMBER._replace(**{field: "x" * (limits.NAME_BYTES_MAX + 1)})))
