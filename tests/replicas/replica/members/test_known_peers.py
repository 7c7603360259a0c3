# SPDX-License-Identifier: Apache-2.0
"""Which replicas a replica links with, learns from and lets in."""

import pytest

from replicas.machine.core import Machine
from replicas.paxos import log
from replicas.paxos.consensus import Role
from replicas.paxos.messages import Accepted, Chosen
from replicas.replica.members import learners
from replicas.replica.members.known_peers import LATER, REMOVED, given_up_message
from replicas.replica.members.member_requests import PARTNER_MS
from replicas.replica.peer_messages import Learning
from tests.replicas.replica.harness import Group, other_than
from tests.replicas.replica.members.harness import group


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


def test_learner_joins_after_all_founders_have_left(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The learner keeps asking the members that it was told of, wherever in the log its catch-up is interrupted."""
    monkeypatch.setattr(log, "PAGE_ENTRIES", 1)
    monkeypatch.setattr(learners, "NEAR_ENTRIES", 0)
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
    monkeypatch.setattr(learners, "NEAR_ENTRIES", 0)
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
        refusal = core.known_peers.refusal_reason(1, b"1", core.machine)
        if refusal is not None:
            seen.add(refusal.code)
            over = core.paxos.chosen > core.known_peers.configuration_slot
            assert (refusal.code == REMOVED) == over
            assert refusal.code in {REMOVED, LATER}
    assert REMOVED in seen
    assert made.leader() == two
    assert one.paxos.role is Role.LEARNER
    assert core.known_peers.refusal_reason(2, b"other", core.machine).code == "wrong_group"  # type: ignore[union-attr]
    assert core.known_peers.refusal_reason(99, b"from the future", core.machine) is None


def test_newly_accepted_peer_triggers_link_update() -> None:
    """The introduction causes no other work, so without `due` the peer would never be dialed."""
    made, leader = group(3)
    core = made.replicas[leader]
    assert not core.due
    core.known_peers.record_introduction(9, "r9", core.machine)
    assert core.due
    links = core.take().links
    assert links is not None
    assert links[9] == "r9"
    assert not core.due


@pytest.mark.parametrize(("former", "is_told"), [("shop", True), ("other", False)])
def test_replica_is_told_that_its_group_was_given_up_only_by_a_successor_of_that(former: str, is_told: bool) -> None:
    assert ("was given up" in given_up_message(2, former, "shop.1")) == is_told


def test_learner_drops_the_link_to_a_seed_that_has_left() -> None:
    made, leader = group(3)
    out = other_than(leader)
    learner = made.replicas[made.join("r9")]
    made.held = {Learning}
    made.until_done(leader, "remove", str(out))
    made.pass_ms(300)
    assert learner.paxos.role is Role.LEARNER
    assert out not in learner.known_peers.links(learner.machine)


def test_removed_replica_is_not_told_before_an_entry_follows_its_removal() -> None:
    made, leader = group(3)
    core, out = made.replicas[leader], other_than(leader)
    made.held = {Accepted}
    made.ask(leader, "remove", str(out))
    while out in core.machine.roster.members:
        source, _, accepted = made.queue.popleft()
        core.on_peer_message(source, accepted)
        made.take(leader)
    assert core.known_peers.refusal_reason(out, b"%d" % out, core.machine).code == LATER


def test_learner_keeps_the_address_of_a_seed_and_a_member_takes_that_of_the_log() -> None:
    made, leader = group(1)
    learner = made.replicas[made.join("r2")]
    learner.known_peers._introduced[leader] = "newer"
    assert learner.known_peers.refresh(learner.machine) == {leader: "newer"}
    made.until_done(leader, "add", "r2", b"r2")
    made.pass_ms(200)
    assert learner.known_peers.refresh(learner.machine) == {leader: "r1"}


def test_learner_is_let_in_only_with_the_directory_that_was_admitted() -> None:
    made, leader = group(1)
    made.ask(leader, "add", "r2", b"r2")
    core = made.replicas[leader]
    assert core.known_peers.refusal_reason(2, b"r2", core.machine) is None
    assert core.known_peers.refusal_reason(2, b"other", core.machine).code == "wrong_group"


def test_introduction_of_a_member_changes_no_link() -> None:
    made, leader = group(3)
    core = made.replicas[leader]
    core.known_peers.record_introduction(other_than(leader), "elsewhere", core.machine)
    assert core.known_peers.links(core.machine)[other_than(leader)] == f"r{other_than(leader)}"


def test_member_is_let_in_only_with_its_own_directory_before_the_state_has_it() -> None:
    """Consensus knows a configuration before its entry is applied."""
    made, leader = group(1)
    core = made.replicas[leader]
    before = Machine.restore([core.machine.dump()])
    made.join("r2")
    made.until_done(leader, "add", "r2", b"r2")
    assert core.known_peers.refusal_reason(2, b"other", before).code == "wrong_group"


def test_entry_of_a_new_leader_is_not_taken_for_a_change_of_members() -> None:
    """Otherwise a removed replica would not be told so until yet another entry is chosen."""
    made, leader = group(1)
    assert made.replicas[leader].known_peers.configuration_slot == 0
