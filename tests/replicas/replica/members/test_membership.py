# SPDX-License-Identifier: Apache-2.0
"""Membership changes: promotion of learners, refused requests, and changes that span a change of leader."""

from __future__ import annotations

import random

import pytest

from dthreading.errors import ProtocolError
from dthreading.wire import codec
from dthreading.wire import messages as wire
from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.machine.log_commands import Admit
from replicas.machine.roster import LEARNERS_MAX, Roster
from replicas.paxos import log
from replicas.paxos.consensus import Role
from replicas.paxos.messages import Accept, Chosen
from replicas.paxos.values import Configuration, Member
from replicas.replica.members import reconfiguration
from replicas.replica.members.admission import Admission
from replicas.replica.members.known_peers import LATER, REMOVED
from replicas.replica.members.reconfiguration import ABSENT_MS, NEAR_ENTRIES, PARTNER_MS, LearnerProgress
from replicas.replica.peer_messages import Learning, SnapshotPart
from replicas.replica.snapshot_policy import SnapshotFetch
from tests.replicas.replica.harness import Group


def group(size: int) -> tuple[Group, int]:
    """A group whose leader has heard from all members, and that leader."""
    made = Group(size)
    leader = made.leader()
    made.pass_ms(1500)
    return made, leader


# --- growing ----------------------------------------------------------------------------------------------------------


def test_learner_is_promoted_to_member() -> None:
    made, leader = group(1)
    two = made.join("r2")
    assert two == 2
    assert made.replicas[2].paxos.role is Role.LEARNER
    assert made.members(leader) == (1,)
    assert made.until_done(leader, "add", "r2", b"r2") == "r2 is a member: replica 2"
    made.pass_ms(200)
    assert made.members(1) == made.members(2) == (1, 2)
    assert made.replicas[2].machine.digest == made.replicas[1].machine.digest


def test_two_added_learners_are_promoted_in_one_entry() -> None:
    """A group of two tolerates no failure, so neither learner is promoted until both have caught up."""
    made, leader = group(1)
    made.join("r2")
    made.ask(leader, "add", "r2", b"r2")
    made.ask(leader, "add", "r3", b"r3")
    made.pass_ms(3 * PARTNER_MS)
    assert made.members(leader) == (1,), "replica 3 is not there yet"
    made.join("r3")
    made.until_done(leader, "add", "r3", b"r3")
    assert made.members(leader) == (1, 2, 3)
    assert made.replicas[leader].paxos.configuration.epoch == 2


def test_absent_learner_delays_promotion_for_a_limited_time() -> None:
    """Its machine may have died, and the other learners must not wait forever."""
    made, leader = group(1)
    made.join("r2")
    made.ask(leader, "add", "r3", b"r3")
    made.ask(leader, "add", "r2", b"r2")
    made.pass_ms(PARTNER_MS)
    said = made.ask(leader, "add", "r2", b"r2")["say"]
    assert said.startswith("replica 2 at r2 waits: replica 3 at r3 is to come in with it")
    assert said.endswith("`dthreading members remove 3` takes that back")
    assert made.ask(leader, "add", "r3", b"r3")["say"] == "replica 3 at r3 is not reached: is its process running?"
    made.pass_ms(ABSENT_MS)
    assert made.members(leader) == (1, 2)
    made.join("r3")
    made.until_done(leader, "add", "r3", b"r3")
    assert made.members(leader) == (1, 2, 3)


def test_removing_absent_learner_unblocks_promotion() -> None:
    made, leader = group(1)
    made.join("r2")
    made.ask(leader, "add", "r3", b"r3")
    made.pass_ms(PARTNER_MS)
    assert made.members(leader) == (1,)
    made.ask(leader, "remove", "r3")
    made.pass_ms(PARTNER_MS)
    assert made.members(leader) == (1, 2)


def test_lone_learner_waits_for_partner_until_timeout() -> None:
    made, leader = group(1)
    made.join("r2")
    made.pass_ms(PARTNER_MS // 2)
    assert made.members(leader) == (1,)
    made.pass_ms(PARTNER_MS)
    assert made.members(leader) == (1, 2)
    made.join("r3")
    made.pass_ms(1000)
    assert made.members(leader) == (1, 2, 3), "three is odd: nothing to wait for"


def test_lagging_learner_is_not_promoted() -> None:
    made, leader = group(1)
    core = made.replicas[leader]
    two = made.join("r2")
    made.isolate(two)
    made.ask(leader, "add", "r2", b"r2")
    for number in range(NEAR_ENTRIES + 10):
        core._submit(b"%d" % number, None)
    made.settle()
    made.cut.clear()
    made.held.add(Chosen)
    made.pass_ms(1000)
    assert made.members(leader) == (1,)
    said = made.ask(leader, "add", "r2", b"r2")["say"]
    assert said.startswith("replica 2 at r2 catches up: ")
    made.held.clear()
    made.until_done(leader, "add", "r2", b"r2")


def test_learner_that_falls_behind_is_no_longer_caught_up() -> None:
    """It may have to wait for other learners while the log grows."""
    made, leader = group(1)
    core = made.replicas[leader]
    two = made.join("r2")
    made.pass_ms(200)
    changing = core._members._reconfiguration
    assert changing is not None
    assert changing.is_near(two, made.now_ms)
    made.held.add(Chosen)
    for number in range(NEAR_ENTRIES + 10):
        core._submit(b"%d" % number, None)
    made.pass_ms(PARTNER_MS + 1000)
    assert changing.is_here(two, made.now_ms)
    assert not changing.is_near(two, made.now_ms)
    assert made.members(leader) == (1,)
    made.held.clear()
    made.pass_ms(PARTNER_MS + 1000)
    assert made.members(leader) == (1, 2)


def test_learner_loading_snapshot_is_not_caught_up() -> None:
    """The snapshot may be large, and the learner acknowledges nothing until it is loaded."""
    made, leader = group(1)
    two = made.join("r2")
    made.pass_ms(200)
    changing = made.replicas[leader]._members._reconfiguration
    assert changing is not None
    assert changing.is_near(two, made.now_ms)
    applied = made.replicas[two].machine.applied
    made.replicas[leader].on_peer_message(two, Learning(applied, 1_000, 1_000_000))
    assert changing.is_here(two, made.now_ms)
    assert not changing.is_near(two, made.now_ms)


def test_learner_progress_shows_total_rate_and_time_left() -> None:
    learner = LearnerProgress(Learning(0, 0), 1000)
    learner.heard(Learning(0, 2_000_000, 12_000_000), 2000)
    assert learner.describe(90_000) == "fetches a snapshot: 2.0 of 12.0 MB, 2.0 MB a second, about 6 s left"
    learner.heard(Learning(0, 12_000_000, 12_000_000), 3000)
    assert learner.describe(90_000) == "loads a snapshot of 12.0 MB"
    learner.heard(Learning(50_000, 0), 3100)
    learner.heard(Learning(60_000, 0), 4000)
    assert learner.describe(90_000) == "catches up: 60,000 of 90,000 entries, 60,000 a second, about 1 s left"
    learner.heard(Learning(89_000, 0), 5000)
    assert learner.describe(90_000) == "has caught up with 89,000 entries"
    assert LearnerProgress(Learning(0, 0), 1000).describe(90_000) == "catches up: 0 of 90,000 entries, 0 a second"


def test_snapshot_fetch_reports_bytes_received() -> None:
    fetching = SnapshotFetch()
    assert fetching.received == (0, 0)
    fetching.want(1, 1000)
    assert fetching.received == (0, 0)
    fetching.on_part(1, SnapshotPart(7, b"", 0, bytes(10), False, 25), 0, 1000)
    fetching.on_part(1, SnapshotPart(7, b"", 10, bytes(10), False, 25), 0, 1000)
    assert fetching.received == (20, 25)
    fetching.done()
    assert fetching.received == (0, 0)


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


def test_malformed_member_query_raises_protocol_error() -> None:
    made, leader = group(1)
    for question, arguments in (("list", (1,)), ("add", ("r2",)), ("add", ("r2", b"")), ("vanish", ())):
        with pytest.raises(ProtocolError):
            made.ask(leader, question, *arguments)


def test_new_leader_continues_pending_add() -> None:
    """The request is in the log, so it outlives the leader that received it."""
    made, leader = group(3)
    made.ask(leader, "add", "r4", b"r4")
    four = made.join("r4")
    made.isolate(leader)
    made.pass_ms(5000)
    successor = made.leader()
    assert successor != leader
    made.pass_ms(3 * PARTNER_MS)
    assert made.members(successor) == (1, 2, 3, four)


def test_add_beyond_seven_members_is_refused() -> None:
    made, leader = group(7)
    said = made.ask(leader, "add", "r8", b"r8")
    assert said["refused"]
    assert "7 are the most" in said["say"]
    made.ask(leader, "replace", "1" if leader != 1 else "2", "r8", b"r8")
    made.join("r8")
    made.until_done(made.leader(), "add", "r8", b"r8")
    assert len(made.members(made.leader())) == 7


def test_learners_count_toward_member_limit() -> None:
    made, leader = group(6)
    assert not made.ask(leader, "add", "r7", b"r7").get("refused")
    said = made.ask(leader, "add", "r8", b"r8")
    assert said["refused"]
    assert "6 members and 1 newcomers, and 7 are the most" in said["say"]


@pytest.mark.parametrize("side_by_side", [True, False])
def test_concurrent_adds_cannot_exceed_member_limit(side_by_side: bool) -> None:
    """There was room for each request, because neither was in the log when the other arrived."""
    made, leader = group(6)
    for name in ("r7", "r8"):
        query = wire.Query(1, "members.add", (name, name.encode()))
        made.replicas[leader].on_client_message(-2, query, codec.encode(query))
    made.settle()
    for number in (7, 8):
        made.start(Admission(number, made.replicas[leader].paxos.configuration, ()))
        made.pass_ms(0 if side_by_side else 2 * ABSENT_MS)
    made.pass_ms(2 * PARTNER_MS)
    assert len(made.members(leader)) == 7
    assert (
        made.ask(leader, "add", "r8", b"r8")["say"] == "replica 8 at r8 waits: 7 members are the most: remove one first"
    )


# --- shrinking and replacing ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("size", [2, 3, 5])
def test_leader_hands_over_before_its_removal(size: int) -> None:
    made, leader = group(size)
    made.until_done(leader, "remove", f"r{leader}")
    made.pass_ms(1000)
    rest = tuple(number for number in range(1, size + 1) if number != leader)
    successor = made.leader()
    assert successor in rest
    assert made.members(successor) == rest
    assert made.ask(successor, "remove", str(leader))["done"], "it is so, and may be asked for again"


def test_remove_that_would_lose_quorum_is_refused() -> None:
    made, leader = group(3)
    down, up = (number for number in made.replicas if number != leader)
    made.isolate(down)
    made.pass_ms(1000)
    for victim in (up, leader):
        said = made.ask(leader, "remove", str(victim))
        assert said["refused"]
        assert f"replica {down} at r{down} cannot be reached" in said["say"]
    assert made.members(leader) == (1, 2, 3)
    made.until_done(leader, "remove", str(down))
    assert made.members(leader) == tuple(sorted((leader, up)))


def test_new_leader_defers_remove_until_reachability_is_known() -> None:
    made, leader = group(3)
    made.until_done(leader, "transfer", str(leader % 3 + 1), 0)
    new = made.leader()
    made.isolate(new)  # so that it has no replies to its own heartbeats
    core = made.replicas[new]
    for follower in core.paxos._leadership.followers.values():  # type: ignore[union-attr]
        follower.beat = 0
    answer = made.ask(new, "remove", str(new))
    assert not answer.get("refused")
    assert "looks who is there" in answer["say"]


@pytest.mark.parametrize("whose", ["leader", "follower", "only"])
def test_replace_swaps_member_in_one_entry(whose: str) -> None:
    made, leader = group(1 if whose == "only" else 3)
    old = leader if whose != "follower" else leader % 3 + 1
    new = made.join("new", replaces=str(old))
    made.pass_ms(4000)
    now = made.leader()
    assert now != old
    assert made.members(now) == tuple(sorted((set(range(1, new)) - {old}) | {new}))
    assert made.replicas[now].paxos.configuration.epoch == 2


def test_leader_does_not_hand_over_to_member_being_replaced() -> None:
    """Otherwise the two would pass the leadership back and forth, and neither would make the change."""
    made, leader = group(3)
    other = leader % 3 + 1
    made.join("a", replaces=str(leader))
    made.join("b", replaces=str(other))
    changing = made.replicas[leader]._members._reconfiguration
    assert changing is not None
    third = ({1, 2, 3} - {leader, other}).pop()
    new = changing._with(list(made.replicas[leader].machine.roster.learners.values()))
    assert new.keys() == {third, 4, 5}
    assert changing.successors(new) == [third]
    assert other in changing.successors((1, 2, 3)), "it is there"
    made.pass_ms(6000)
    assert made.members(made.leader()) == (third, 4, 5)


def test_replace_works_after_learner_was_promoted() -> None:
    """The learner becomes a member by itself before an operator says which member it replaces."""
    made, leader = group(3)
    old = leader % 3 + 1
    new = made.join("new")
    made.pass_ms(2 * PARTNER_MS)
    assert new in made.members(leader)
    made.until_done(leader, "replace", str(old), "new", b"new")
    assert old not in made.members(leader)
    assert len(made.members(leader)) == 3
    made.until_done(leader, "replace", str(old), "new", b"new")
    other = next(number for number in made.members(leader) if number not in {leader, new})
    said = made.ask(leader, "replace", str(other), "new", b"new")
    assert said["refused"], "it has been used up for that: it is a member like any other now"
    assert "is a member already" in said["say"]


def test_replace_chosen_just_after_promotion_proceeds() -> None:
    """The request was in flight when the learner became a member."""
    made, leader = group(3)
    old = leader % 3 + 1
    new = made.join("new")
    made.pass_ms(2 * PARTNER_MS)
    assert new in made.members(leader)
    made.replicas[leader]._submit(log_commands.codec.encode(Admit("new", b"new", old, True)), None)
    made.settle()
    made.until_done(leader, "replace", str(old), "new", b"new")
    assert old not in made.members(made.leader())
    assert len(made.members(made.leader())) == 3


def test_member_is_replaced_only_once() -> None:
    """The second request is refused and names the first learner. If both reach the log, the first one wins."""
    made, leader = group(3)
    old = leader % 3 + 1
    first = made.ask(leader, "replace", str(old), "a", b"a")
    second = made.ask(leader, "replace", str(old), "b", b"b")
    assert not first.get("refused")
    assert second["refused"]
    assert f"replica 4 at a is about to take the place of replica {old}" in second["say"]
    core = made.replicas[leader]
    core._submit(log_commands.codec.encode(Admit("b", b"b", old, True)), None)
    made.settle()
    assert not made.ask(leader, "replace", str(old), "a", b"a").get("refused"), "the first goes on"
    assert made.ask(leader, "replace", str(old), "b", b"b")["refused"]
    new = core._members._reconfiguration._with(list(core.machine.roster.learners.values()))  # type: ignore[union-attr]
    assert len(new) == 3
    assert 4 in new


def test_admitted_learner_gets_id_despite_wrong_replace_target() -> None:
    """Its `--replace` has a typo, but an operator adds it. The group waits for it, so it must get its id."""
    made, leader = group(3)
    assert "there is no replica r99" in made.ask(leader, "join", "new", b"new", "r99", 0)["say"]
    made.ask(leader, "add", "new", b"new")
    answer = made.ask(leader, "join", "new", b"new", "r99", 0)
    assert answer["done"]
    assert answer["say"] == "this is replica 4"


def test_repeated_replace_reports_progress_and_admits_once() -> None:
    made, leader = group(3)
    old = leader % 3 + 1
    made.ask(leader, "replace", str(old), "new", b"new")
    changes = made.replicas[leader].machine.roster.changes
    assert made.ask(leader, "replace", str(old), "new", b"new")["say"] == (
        "replica 4 at new is not reached: is its process running?"
    )
    assert made.replicas[leader].machine.roster.changes == changes


def test_replica_cannot_replace_itself() -> None:
    made, leader = group(3)
    answer = made.ask(leader, "replace", "2", "r2", b"2")
    assert answer["refused"]
    assert answer["say"].startswith("replica 2 cannot replace itself")


def test_remove_dismisses_learner() -> None:
    made, leader = group(3)
    new = made.join("new")
    made.until_done(leader, "remove", "new")
    made.pass_ms(3 * PARTNER_MS)
    assert made.members(leader) == (1, 2, 3)
    assert made.replicas[leader].machine.roster.has_left(new)
    answer = made.ask(leader, "join", "new", b"new", "", new)
    assert answer["removed"]
    assert made.join("again") == new + 1, "no id is given twice"


@pytest.mark.parametrize("by", ["an operator", "another directory at its address"])
def test_learner_with_pending_dismissal_is_not_promoted(by: str) -> None:
    """It would exit on hearing of its removal, and leave a member that never votes."""
    made, leader = group(3)
    new = made.join("new")
    made.pass_ms(PARTNER_MS - 200)
    assert made.members(leader) == (1, 2, 3)
    made.held = {Accept}
    made.ask(leader, *(("remove", "new") if by == "an operator" else ("join", "new", b"another", "", 0)))
    made.pass_ms(400)
    assert not made.replicas[leader].paxos.changing
    made.held = set()
    made.pass_ms(3 * PARTNER_MS)
    assert made.members(made.leader()) == (1, 2, 3)
    assert made.replicas[leader].machine.roster.has_left(new)


def test_reused_address_resolves_to_current_member() -> None:
    """The replaced member had the same address."""
    made, leader = group(3)
    old = leader % 3 + 1
    new = made.join(f"r{old}", replaces=str(old))
    made.pass_ms(4000)
    assert old not in made.members(made.leader())
    made.until_done(made.leader(), "transfer", f"r{old}", 0)
    assert made.leader() == new
    made.until_done(new, "remove", f"r{old}")
    made.pass_ms(2000)
    assert len(made.members(made.leader())) == 2


def test_transfer_moves_leadership_to_target() -> None:
    made, _ = group(5)
    for target in (3, 5, 1):
        made.until_done(made.leader(), "transfer", str(target), 0)
        assert made.leader() == target
    made.until_done(1, "transfer", "", 1)
    assert made.leader() != 1
    for stranger in ("9", "elsewhere:1"):
        answer = made.ask(made.leader(), "transfer", stranger, 0)
        assert answer["refused"]
        assert answer["say"].startswith(f"there is no replica {stranger} in this group")
    leader = made.leader()
    lost = leader % 5 + 1
    made.isolate(lost)
    made.pass_ms(1500)
    said = made.ask(leader, "transfer", str(lost), 0)
    assert said["refused"]
    assert f"replica {lost} cannot be reached" in said["say"]
    assert made.leader() == leader


def test_former_leader_does_not_claim_to_lead_after_transfer() -> None:
    """Two queries may arrive in one loop iteration, and the leader has stepped down after the first."""
    made, leader = group(3)
    other = leader % 3 + 1
    core = made.replicas[leader]
    for number, target in enumerate((other, leader), 1):
        core.on_client_message(-1, wire.Query(number, "members.transfer", (str(target), 0)), made.now_ms)
    made.settle()
    answers = [message.value for message in made.said[-1] if isinstance(message, wire.Answer)]
    assert answers[-1]["say"] != f"replica {leader} leads"
    assert not answers[-1]["done"]


# --- who knows whom --------------------------------------------------------------------------------------------------


def test_peer_links_follow_membership() -> None:
    made, leader = group(1)
    made.join("r2")
    made.pass_ms(100)
    assert _links(made, 1) == {2: "r2"}
    assert _links(made, 2) == {1: "r1"}
    made.until_done(leader, "add", "r2", b"r2")
    made.until_done(leader, "remove", "1")
    made.pass_ms(1000)
    assert _links(made, 2) == {}


def _links(made: Group, number: int) -> dict[int, str]:
    return next(output.links for output in reversed(made.outputs[number]) if output.links is not None)


def test_clients_get_server_list_after_membership_change() -> None:
    made, leader = group(3)
    follower = leader % 3 + 1
    made.open(follower, 7)
    made.join("r4")
    made.pass_ms(2 * PARTNER_MS)
    told = [message for message in made.said[7] if isinstance(message, wire.Servers)]
    assert told == [wire.Servers(("r1", "r2", "r3", "r4"))]


def test_learner_redirects_clients() -> None:
    made, _ = group(1)
    two = made.join("r2")
    made.say(two, 9, wire.Open(b"n", 10_000, "test", "lost"))
    assert any(isinstance(message, wire.MoveOn) for message in made.said[9])
    assert 9 in made.disconnected


def test_replica_serves_clients_only_while_a_member() -> None:
    made, _ = group(1)
    two = made.join("r2")
    made.pass_ms(2 * PARTNER_MS)
    assert made.members(1) == (1, two)
    assert made.open(two, 9)
    made.until_done(made.leader(), "remove", str(two))
    made.pass_ms(3000)
    made.say(two, 10, wire.Open(b"n", 10_000, "test", "late"))
    assert any(isinstance(message, wire.MoveOn) for message in made.said[10])


def test_learner_joins_after_all_founders_have_left(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The learner keeps asking the members that it was told of, wherever in the log its catch-up is interrupted."""
    monkeypatch.setattr(log, "PAGE_ENTRIES", 1)
    monkeypatch.setattr(reconfiguration, "NEAR_ENTRIES", 0)
    made, _ = group(1)
    two = made.join("r2", replaces="1")
    made.pass_ms(2 * PARTNER_MS)
    assert made.members(two) == (two,)
    made.pass_ms(500)
    del made.replicas[1]
    three = made.join("r3")
    made.queue.clear()
    learner, made.held = made.replicas[three], {Chosen}
    for _ in range(100):
        made.pass_ms(200)
        if made.queue:
            source, _, page = made.queue[0]
            learner.on_peer_message(source, page)
            made.take(three)
        made.queue.clear()  # its next request is lost, so it must choose whom to ask again
    assert learner.paxos.configuration.ids == (two, three)


def test_learner_joins_when_only_a_former_learner_remains(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It was cut off while the other replica was still a learner, so all members that it knows are gone."""
    monkeypatch.setattr(reconfiguration, "NEAR_ENTRIES", 0)
    made, _ = group(1)
    two, three = made.join("r2", replaces="1"), made.join("r3")
    learner = made.replicas[three]
    while two not in learner.machine.roster.learners:
        assert made.members(1) == (1,)
        made.pass_ms(1, step_ms=1)
    made.cut = {(1, three), (three, 1), (two, three), (three, two)}
    made.pass_ms(2 * PARTNER_MS)
    assert made.members(two) == (two,)
    assert learner.paxos.configuration.ids == (1,)
    del made.replicas[1]
    made.cut.clear()
    made.pass_ms(2 * PARTNER_MS)
    assert made.members(two) == made.members(three) == (two, three)


def test_removed_replica_is_told_only_after_change_completes() -> None:
    """Until a majority of the new members has all chosen entries, the removed replica may be their only source."""
    made, _ = group(1)
    two = made.join("r2", replaces="1")
    core = made.replicas[two]
    one = made.replicas[1]
    seen = set()
    for _ in range(300):
        made.pass_ms(20)
        objection = core.known_peers.refusal_reason(1, b"1", core.machine)
        if objection is not None:
            seen.add(objection.code)
            over = core.paxos.chosen > core.known_peers.ruling_since
            assert (objection.code == REMOVED) == over
            assert objection.code in {REMOVED, LATER}
    assert REMOVED in seen
    assert made.leader() == two
    assert one.paxos.role is Role.LEARNER
    assert core.known_peers.refusal_reason(2, b"other", core.machine).code == "wrong_group"  # type: ignore[union-attr]
    assert core.known_peers.refusal_reason(99, b"from the future", core.machine) is None


# --- the roster -------------------------------------------------------------------------------------------------------


def test_roster_assigns_unique_ids_and_survives_snapshot() -> None:
    machine = Machine(Configuration("c", 1, (Member(1, "a", b"1"), Member(2, "b", b"2")), b""))
    roster = machine.roster
    roster.admit(Admit("x", b"x", 0, False))
    roster.admit(Admit("x", b"x", 2, False))
    assert roster.learners[3].replaces == 2
    roster.admit(Admit("x", b"made anew", 0, True))
    assert list(roster.learners) == [4], "its directory was made anew: another replica"
    roster.dismiss(4)
    roster.dismiss(4)
    assert [replica for replica in range(8) if roster.has_left(replica)] == [3, 4]
    assert roster.gone == {3: "x", 4: "x"}
    roster.admit(Admit("y", b"y", 0, False))
    roster.configure(Configuration("c", 2, (Member(2, "b", b"2"), Member(5, "y", b"y")), b""))
    assert list(roster.unasked) == [5]
    copy = Machine.restore([machine.dump()])
    assert copy.roster.dump() == roster.dump()
    assert copy.dump() == machine.dump()
    roster.admit(Admit("y", b"y", 0, True))
    assert not roster.unasked
    for number in range(2 * LEARNERS_MAX):
        roster.admit(Admit(f"n{number}", b"n%d" % number, 0, True))
    assert len(roster.learners) == LEARNERS_MAX
    assert roster.top == 5 + LEARNERS_MAX
    assert Roster().find(b"nobody") == 0


@pytest.mark.parametrize("seed", range(6))
def test_roster_never_reuses_id_under_random_changes(seed: int) -> None:
    """A reused id would let two replicas vote as one."""
    chance = random.Random(seed)
    roster = Roster(Configuration("c", 1, (Member(1, "a", b"1"), Member(2, "b", b"2")), b""))
    owners: dict[int, bytes] = {}
    named: set[int] = set()
    for step in range(300):
        match chance.randrange(6):
            case 0:
                roster.dismiss(chance.randrange(1, roster.top + 2))
            case 1:
                promoted = [Member(*learner[:3]) for learner in roster.learners.values() if chance.random() < 0.3]
                stay = [member for member in roster.members.values() if chance.random() < 0.9]
                members = (*(stay or roster.members.values()), *promoted)[-7:]
                roster.configure(Configuration("c", step + 2, tuple(members), b""))
            case 2:
                copy = Roster()
                copy.load(*roster.dump())
                roster = copy
            case _:
                directory = chance.randrange(60)
                replaces = chance.choice([0, *roster.members])
                asked = chance.random() < 0.5
                roster.admit(Admit(f"{directory % 10}", b"%d" % directory, replaces, asked))
                replica = roster.find(b"%d" % directory)
                if asked and (replica in roster.learners or not replaces):
                    named.add(replica)
        known = {one.id: one.incarnation for one in (*roster.members.values(), *roster.learners.values())}
        for replica, directory in known.items():
            assert owners.setdefault(replica, directory) == directory
            assert roster.find(directory) == replica
        assert {one.id for one in roster.learners.values() if one.asked} == named & roster.learners.keys()
        assert roster.unasked.keys() == roster.members.keys() - named - {1, 2}, "whom an operator has named stays named"
        left = {replica for replica in range(roster.top + 9) if roster.has_left(replica)}
        assert left == owners.keys() - known.keys()
    assert len(owners) > 30


def test_admission_round_trips_and_rejects_formation_records() -> None:
    genesis = Configuration("c", 1, (Member(1, "a", b"1"),), b"")
    admission = Admission(7, genesis, ((1, "a"), (5, "b")))
    assert Admission.decode(admission.encode()) == admission
    for phase in (0, 1, 2):
        assert Admission.decode(bytes([phase]) + b"...") is None


def test_newly_accepted_peer_triggers_link_update() -> None:
    """The introduction causes no other work, so without `due` the peer would never be dialed."""
    made, leader = group(3)
    core = made.replicas[leader]
    assert not core.due
    core.known_peers.met(9, "r9", core.machine)
    assert core.due
    links = core.take().links
    assert links is not None
    assert links[9] == "r9"
    assert not core.due
