# SPDX-License-Identifier: Apache-2.0
"""Well-formed but unreasonable input from operators and peers.

It is refused on arrival with a short message. If it is already in the log, it crashes no replica.
"""

from collections import deque
from typing import Any

import pytest

from dthreading.wire import codec
from dthreading.wire import messages as wire
from dthreading.wire.limits import FRAME_BYTES_MAX
from replicas.replica.members.known_peers import INTRODUCED_MAX
from replicas.replica.peer_messages import codec as peers
from tests.replicas.replica.harness import Group

OPERATOR = 9


class Measured(deque[tuple[int, int, Any]]):
    """Records the sizes of the messages between replicas."""

    longest = 0

    def append(self, flight: tuple[int, int, Any]) -> None:
        self.longest = max(self.longest, len(peers.encode(flight[2])))
        super().append(flight)


@pytest.fixture
def group() -> Group:
    group = Group(3)
    group.queue = Measured()
    group.leader()
    return group


def asked(group: Group, number: int, query_name: str, *arguments: Any) -> dict[str, Any]:
    """Sends an operator's query to that replica, and returns the answer."""
    group.send(number, OPERATOR, wire.Query(1, query_name, arguments))
    group.pass_ms(100)
    answer = group.received[OPERATOR].pop()
    assert isinstance(answer.value, dict)
    assert group.queue.longest <= FRAME_BYTES_MAX  # type: ignore[attr-defined]
    return answer.value


@pytest.mark.parametrize(("address", "incarnation"), [("h:1", b"i" * 2000), ("h" * 2000 + ":1", b"i" * 16)])
@pytest.mark.parametrize(
    ("query_name", "before", "after"), [("add", (), ()), ("replace", ("1",), ()), ("join", (), ("", 0))]
)
def test_oversized_member_arguments_are_refused_before_the_log(
    group: Group, query_name: str, before: tuple[str, ...], address: str, incarnation: bytes, after: tuple[Any, ...]
) -> None:
    """A learner's address and incarnation are stored in every roster and snapshot, and appear in every member list."""
    for number in group.replicas:
        answer = asked(group, number, f"members.{query_name}", *before, address, incarnation, *after)
        assert answer["refused"]
        assert "NAME_BYTES_MAX" in answer["say"]
    assert not any(replica.machine.roster.learners for replica in group.replicas.values())


@pytest.mark.parametrize(
    ("query_name", "arguments"), [("members." + "\0" * 5_000_000, ()), ("members.remove", ("x" * 15_000_000,))]
)
def test_leader_reply_to_forwarded_query_fits_a_frame(
    group: Group, query_name: str, arguments: tuple[Any, ...]
) -> None:
    """Otherwise the leader would crash, and so would its successor when the query is repeated."""
    follower = next(number for number in group.replicas if number != group.leader())
    assert asked(group, follower, query_name, *arguments)["refused"]


def test_member_list_larger_than_a_frame_is_reported_as_too_long(group: Group) -> None:
    """An old log may hold learners with addresses of any length."""
    leader = group.leader()
    follower = next(number for number in group.replicas if number != leader)
    for replica in group.replicas.values():
        first = replica.paxos.configuration.members[0]
        for number in (8, 9):
            learner = (number, "x" * 9_000_000 + str(number), b"%d" % number, 0, True)
            replica.machine.roster.load(9, (first,), (learner, *replica.machine.roster.learners.values()), (), ())
    assert "too long" in asked(group, follower, "members.list")["say"]


def test_links_to_peers_with_unassigned_ids_are_limited() -> None:
    """Any unassigned id is accepted, and there are 2**63 of them."""
    replica = Group(1).replicas[1]
    known = replica.known_peers
    for number in range(100, 100 + 3 * INTRODUCED_MAX):
        assert known.refusal_reason(number, b"x", replica.machine) is None
        known.record_introduction(number, f"h:{number}", replica.machine)
    known.record_introduction(99 + 3 * INTRODUCED_MAX, "moved:1", replica.machine)
    links = known.links(replica.machine)
    assert len(links) == INTRODUCED_MAX
    assert links[99 + 3 * INTRODUCED_MAX] == "moved:1", "the newest are kept"


def test_concurrent_identical_deletes_are_both_answered(group: Group) -> None:
    """Both queries give the same command, which belongs to the second connection if that is still open."""
    for number in group.replicas:
        for leaves in (False, True):
            for connection in (20, 21):
                query = wire.Query(connection, "delete", ("test", "x"))
                group.replicas[number].on_client_message(connection, query, codec.encode(query))
            if leaves:
                group.replicas[number].client_gone(21)
            group.deliver_all()
            group.pass_ms(1_000)
            assert group.received.pop(20) == [wire.QueryAnswer(20, False)]
            assert group.received.pop(21, []) == [wire.QueryAnswer(21, False)] * (not leaves)
