# SPDX-License-Identifier: Apache-2.0
"""Where a database keeps the log, replicas have no links, so a follower sends its clients to the leader."""

import pytest

from dthreading.wire import messages as wire
from replicas.paxos.core import Paxos
from tests.replicas.replica.harness import TTL_MS, Group, other_than


@pytest.fixture
def group(monkeypatch: pytest.MonkeyPatch) -> Group:
    monkeypatch.setattr(Paxos, "has_peers", False)
    return Group()


@pytest.mark.parametrize("message", [wire.Open(b"nonce", TTL_MS, "test", ""), wire.Query(1, "objects.list", ())])
def test_follower_names_the_leader_and_disconnects(group: Group, message: object) -> None:
    leader = group.leader()
    group.send(other_than(leader), 1, message)
    assert (group.received[1], group.disconnected) == ([wire.Leader(f"r{leader}")], {1: ""})


def test_former_leader_sends_its_clients_on_and_forgets_their_commands(group: Group) -> None:
    old = group.leader()
    session = group.open(old, 1)
    group.isolate(old)
    group.attach(old, 1, session)
    group.pass_ms(3_000)
    group.cut.clear()
    group.pass_ms(1_000)
    assert group.leader() != old
    assert 1 in group.disconnected
    assert not group.replicas[old].clients.pending
    assert not group.replicas[old].machine.sessions[session].handles


def test_follower_keeps_no_command_of_its_own(group: Group) -> None:
    """It cannot forward it, and would propose it whenever it comes to lead."""
    follower = group.replicas[other_than(group.leader())]
    follower.submit_own(wire.Close(999))
    assert not follower.clients.pending


def test_change_of_members_is_refused(group: Group) -> None:
    answer = group.ask(group.leader(), "add", "r4", b"4")
    assert answer["refused"]
    assert "a database keeps this group's log" in answer["say"]


def test_follower_answers_a_query_that_needs_no_leader(group: Group) -> None:
    group.send(other_than(group.leader()), 1, wire.Query(1, "status", ()))
    assert ([type(said) for said in group.received[1]], group.disconnected) == ([wire.QueryAnswer], {})


def test_replicas_ask_for_no_links(group: Group) -> None:
    group.leader()
    assert not any(output.links for outputs in group.outputs.values() for output in outputs)


def test_follower_is_never_behind(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    """It stores nothing for the group."""
    follower = group.replicas[other_than(group.leader())]
    monkeypatch.setattr(Paxos, "leader_commit", 100)
    assert follower.why_behind() == ""
