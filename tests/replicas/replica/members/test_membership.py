# SPDX-License-Identifier: Apache-2.0
"""A replica's view of the membership: forwarding queries, and what it tells its clients."""

import pytest

from dthreading.wire import messages as wire
from replicas.paxos.values import Member
from replicas.replica.core import Replica
from replicas.replica.members import membership
from replicas.replica.members.known_peers import Admission
from replicas.replica.members.member_requests import PARTNER_MS
from replicas.replica.peer_messages import MemberQuery, MemberReply
from tests.replicas.replica.harness import Group, other_than
from tests.replicas.replica.members.harness import group


def test_follower_forwards_member_query_to_leader() -> None:
    """A follower without a leader answers with the list of servers."""
    made, leader = group(3)
    follower = next(number for number in made.replicas if number != leader)
    answer = made.ask(follower, "list")
    assert answer["leader"] == leader
    assert [row["state"] for row in answer["members"]] == ["up"] * 3
    made.isolate(follower)
    made.pass_ms(3000)
    answer = made.ask(follower, "list")
    assert answer["elsewhere"]
    assert answer["servers"] == ["r1", "r2", "r3"]


def test_clients_get_server_list_after_membership_change() -> None:
    made, leader = group(3)
    follower = leader % 3 + 1
    made.open(follower, 7)
    made.join("r4")
    made.pass_ms(2 * PARTNER_MS)
    told = [message for message in made.received[7] if isinstance(message, wire.Servers)]
    assert told == [wire.Servers(("r1", "r2", "r3", "r4"))]


def test_learner_redirects_clients() -> None:
    made, _ = group(1)
    two = made.join("r2")
    made.send(two, 9, wire.Open(b"n", 10_000, "test", "lost"))
    assert any(isinstance(message, wire.MoveOn) for message in made.received[9])
    assert 9 in made.disconnected


def test_replica_serves_clients_only_while_a_member() -> None:
    made, _ = group(1)
    two = made.join("r2")
    made.pass_ms(2 * PARTNER_MS)
    assert made.members(1) == (1, two)
    assert made.open(two, 9)
    made.until_done(made.leader(), "remove", str(two))
    made.pass_ms(3000)
    made.send(two, 10, wire.Open(b"n", 10_000, "test", "late"))
    assert any(isinstance(message, wire.MoveOn) for message in made.received[10])


@pytest.mark.parametrize("message", [wire.Call(0, 0, 1, 1, "locked", (), False), wire.Acknowledge(0, ())])
def test_removed_replica_sends_the_client_of_an_open_session_elsewhere(message: wire.ToReplica) -> None:
    made, leader = group(3)
    removed = other_than(leader)
    session = made.open(removed, 9)
    made.until_done(leader, "remove", str(removed))
    made.pass_ms(3000)
    assert 9 not in made.disconnected
    made.send(removed, 9, message._replace(session=session))
    assert (type(made.received[9][-1]), made.disconnected[9]) == (wire.MoveOn, "")


def test_follower_forgets_the_oldest_of_too_many_relayed_queries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(membership, "RELAYED_MAX", 2)
    made, leader = group(3)
    made.held = {MemberQuery}
    for number in 1, 2, 3:
        made.send(other_than(leader), 9, wire.Query(number, "members.list", ()))
    made.held = set()
    made.deliver_all()
    assert [answer.number for answer in made.received[9]] == [2, 3]


def test_restarted_follower_ignores_the_answer_to_a_query_of_its_earlier_process() -> None:
    made, leader = group(3)
    former = made.replicas[other_than(leader)]

    def restart_and_relay(life: int) -> tuple[Replica, int]:
        """Returns the new process, and the number under which it has relayed its first query."""
        follower = Replica(paxos=former.paxos, machine=former.machine, namespace_term_ms=5_000, now_ms=0, life=life)
        follower.on_client_message(9, wire.Query(1, "members.list", ()), b"")
        (query,) = [message for _, message in follower.take().send_now if isinstance(message, MemberQuery)]
        return follower, query.number

    _, earlier = restart_and_relay(life=1 << 32)
    follower, own = restart_and_relay(life=2 << 32)
    follower.on_peer_message(leader, MemberReply(earlier, {"say": "earlier"}))
    follower.on_peer_message(leader, MemberReply(own, {"say": "own"}))
    assert follower.take().to_clients == [(9, wire.QueryAnswer(1, {"say": "own"}))]


def test_relayed_query_that_reaches_a_follower_is_told_to_wait() -> None:
    made, leader = group(3)
    follower = made.replicas[other_than(leader)]
    follower.on_peer_message(leader, MemberQuery(5, "members.list", ()))
    ((_, reply),) = follower.take().send_now
    assert (reply.value["done"], reply.value["say"]) == (False, "the group is changing its leader")


def test_leader_that_has_yet_to_apply_its_own_entry_sends_an_operator_elsewhere() -> None:
    made, leader = group(1)
    made.replicas[leader]._members.stop_leading()
    assert made.replicas[leader].paxos.ready
    assert made.ask(leader, "list")["elsewhere"]


def test_admission_has_the_configuration_that_the_group_was_formed_with() -> None:
    """A learner applies the log from its beginning, which another configuration would not fit."""
    made = Group(1)
    genesis = made.replicas[1].paxos.configuration._replace(members=(Member(9, "a founder", b"9"),))
    made.replicas[1] = Replica(
        paxos=made.replicas[1].paxos,
        machine=made.replicas[1].machine,
        namespace_term_ms=5_000,
        now_ms=made.now_ms,
        life=0,
        genesis=genesis,
    )
    answer = made.ask(made.leader(), "join", "r1", b"1", "", 1)
    assert Admission.decode(answer["admission"]).genesis == genesis
