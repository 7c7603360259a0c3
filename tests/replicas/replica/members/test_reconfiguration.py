# SPDX-License-Identifier: Apache-2.0
"""The leader's configuration changes: when learners are promoted, and how members are replaced."""

from unittest.mock import Mock

import pytest

from dthreading.wire import codec
from dthreading.wire import messages as wire
from replicas.paxos.consensus import Role
from replicas.paxos.messages import Accept, Chosen
from replicas.replica.members.known_peers import Admission
from replicas.replica.members.learners import LOG_MS, NEAR_ENTRIES, NEAR_MS, REPORT_MS, LearnerProgress, LearnerReporter
from replicas.replica.members.member_requests import ABSENT_MS, PARTNER_MS, SILENT_MS, Reconfiguration
from replicas.replica.output import ReplicaOutput
from replicas.replica.peer_messages import Learning
from tests.replicas.replica.members.harness import group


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
    assert said.startswith("replica 2 at r2 waits: replica 3 at r3 will be added together with it")
    assert said.endswith("`dthreading members remove 3` cancels that")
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
        core._router.submit(b"%d" % number, None)
    made.deliver_all()
    made.cut.clear()
    made.held.add(Chosen)
    made.pass_ms(1000)
    assert made.members(leader) == (1,)
    said = made.ask(leader, "add", "r2", b"r2")["say"]
    assert said.startswith("replica 2 at r2 catches up: ")
    made.held.clear()
    made.until_done(leader, "add", "r2", b"r2")


def test_learner_that_lacks_few_entries_is_not_promoted_without_them() -> None:
    """Few entries may hold all of the group's data."""
    made, leader = group(1)
    made.held.add(Chosen)
    made.join("r2")
    made.ask(leader, "add", "r2", b"r2")
    made.pass_ms(1000)
    assert made.members(leader) == (1,)
    assert made.ask(leader, "add", "r2", b"r2")["say"].startswith("replica 2 at r2 catches up: 0 of ")
    made.held.clear()
    made.until_done(leader, "add", "r2", b"r2")


@pytest.mark.parametrize(("lag_ms", "is_recent"), [(100, True), (NEAR_MS // 3, True), (NEAR_MS + 100, False)])
def test_learner_of_growing_log_is_judged_by_its_lag_in_time(lag_ms: int, *, is_recent: bool) -> None:
    """It never has the last entry. One entry is chosen in 100 ms."""
    learner = LearnerProgress(Learning(0, 0), 0)
    verdicts = []
    for chosen in range(1000, 1500):
        learner.heard(Learning(chosen - lag_ms // 100, 0), 100 * chosen)
        learner.compare(chosen)
        verdicts.append(learner.is_recent)
    assert not verdicts[0]
    assert set(verdicts[200:]) == {is_recent}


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
        core._router.submit(b"%d" % number, None)
    made.pass_ms(PARTNER_MS + 1000)
    assert changing.is_reachable(two, made.now_ms)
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
    assert changing.is_reachable(two, made.now_ms)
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
    learner.compare(89_000)
    assert learner.describe(90_000) == "has caught up with 89,000 entries"
    assert LearnerProgress(Learning(0, 0), 1000).describe(90_000) == "catches up: 0 of 90,000 entries, 0 a second"


def test_learner_that_has_long_lacked_few_entries_is_not_described_as_caught_up() -> None:
    learner = LearnerProgress(Learning(10, 0), 0)
    learner.compare(10)
    learner.heard(Learning(10, 0), 100)
    learner.compare(20)
    assert learner.describe(20) == "has caught up with 10 entries"
    learner.heard(Learning(10, 0), 2 * NEAR_MS)
    learner.compare(20)
    assert learner.describe(20) == "catches up: 10 of 20 entries, 0 a second"


@pytest.mark.parametrize(("applied", "progress"), [(10, "catches up: 10 of 20"), (20, "has caught up with 20")])
def test_learner_logs_that_it_has_caught_up_only_once_it_has_recent_entries(applied: int, progress: str) -> None:
    paxos = Mock(known_chosen=0)
    reporter = LearnerReporter(paxos, Mock(links=lambda _: []), applied=0)
    output = ReplicaOutput()
    reporter.report(Mock(applied=0), 0, (0, 0), output)
    paxos.known_chosen = 20
    reporter.report(Mock(applied=applied), LOG_MS, (0, 0), output)
    assert output.notices[-1].startswith(f"not a member yet: {progress} entries")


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


@pytest.mark.parametrize("side_by_side", [True, False])
def test_concurrent_adds_cannot_exceed_member_limit(side_by_side: bool) -> None:
    """There was room for each request, because neither was in the log when the other arrived."""
    made, leader = group(6)
    for name in ("r7", "r8"):
        query = wire.Query(1, "members.add", (name, name.encode()))
        made.replicas[leader].on_client_message(-2, query, codec.encode(query))
    made.deliver_all()
    for number in (7, 8):
        made.start(Admission(number, made.replicas[leader].paxos.configuration, ()))
        made.pass_ms(0 if side_by_side else 2 * ABSENT_MS)
    made.pass_ms(2 * PARTNER_MS)
    assert len(made.members(leader)) == 7
    assert (
        made.ask(leader, "add", "r8", b"r8")["say"]
        == "replica 8 at r8 waits: a group has at most 7 members: remove one first"
    )


@pytest.mark.parametrize("size", [2, 3, 5])
def test_leader_hands_over_before_its_removal(size: int) -> None:
    made, leader = group(size)
    made.until_done(leader, "remove", f"r{leader}")
    made.pass_ms(1000)
    rest = tuple(number for number in range(1, size + 1) if number != leader)
    successor = made.leader()
    assert successor in rest
    assert made.members(successor) == rest
    assert made.ask(successor, "remove", str(leader))["done"], "the request is idempotent"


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
    new = changing._members_with(list(made.replicas[leader].machine.roster.learners.values()))
    assert new.keys() == {third, 4, 5}
    assert changing.successors(new) == [third]
    assert other in changing.successors((1, 2, 3)), "it is there"
    made.pass_ms(6000)
    assert made.members(made.leader()) == (third, 4, 5)


@pytest.mark.parametrize("by", ["an operator", "another directory at its address"])
def test_learner_with_pending_dismissal_is_not_promoted(by: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """It would exit on hearing of its removal, and leave a member that never votes."""
    # A leader admits another directory only while the learner is silent, but that may report again at any moment.
    monkeypatch.setattr("replicas.replica.members.member_requests.Reconfiguration.may_be_running", lambda *_: False)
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


def test_requested_learner_that_falls_silent_is_awaited_from_its_last_report() -> None:
    made, leader = group(1)
    made.held = {Chosen}  # so that replica 3 reports without catching up
    made.ask(leader, "add", "r3", b"r3")
    made.join("r3")
    made.pass_ms(200)
    made.isolate(2)
    made.queue.clear()
    made.held = set()
    made.pass_ms(SILENT_MS, step_ms=100)
    made.ask(leader, "add", "r2", b"r2")
    made.join("r2")
    made.cut |= {(2, 3), (3, 2)}
    made.pass_ms(ABSENT_MS - 2 * SILENT_MS, step_ms=100)
    assert made.members(leader) == (1,)
    made.pass_ms(2 * SILENT_MS, step_ms=100)
    assert made.members(leader) == (1, 3)


def test_lone_learner_that_an_operator_asks_for_waits_for_no_partner() -> None:
    made, leader = group(1)
    made.join("r2")
    made.ask(leader, "add", "r2", b"r2")
    made.pass_ms(PARTNER_MS // 4)
    assert made.members(leader) == (1, 2)
    assert sum("is a member of the group" in line for output in made.outputs[2] for line in output.notices) == 1


def test_change_that_gives_two_members_one_address_is_refused() -> None:
    made, leader = group(3)
    reconfiguration = made.replicas[leader]._members._reconfiguration
    new = reconfiguration.without(0)
    new[3] = new[3]._replace(address="r2")
    assert reconfiguration.refusal_reason(new, made.now_ms) == "two members would listen at r2"


@pytest.mark.parametrize(("lacking", "is_near"), [(NEAR_ENTRIES, True), (NEAR_ENTRIES + 1, False)])
def test_learner_that_was_up_to_date_is_not_near_after_a_burst_of_entries(lacking: int, is_near: bool) -> None:
    progress = LearnerProgress(Learning(10, 0), now_ms=0)
    progress.compare(10)
    assert progress.is_near(10 + lacking) == is_near


def test_learner_is_not_promoted_while_there_is_a_reason_against_the_change(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Reconfiguration, "refusal_reason", lambda *_: "the group would become unavailable")
    made, leader = group(1)
    made.join("r2")
    made.ask(leader, "add", "r2", b"r2")
    made.pass_ms(500)
    assert made.members(leader) == (1,)
    assert made.ask(leader, "add", "r2", b"r2")["say"] == "replica 2 at r2 waits: the group would become unavailable"


def test_learner_is_promoted_while_a_command_of_a_client_is_in_flight() -> None:
    """In a busy group, there always is one."""
    made, leader = group(1)
    core = made.replicas[leader]
    learner = made.join("r2")
    made.ask(leader, "add", "r2", b"r2")
    core.on_peer_message(learner, Learning(core.machine.applied, 0))
    core.submit_own(wire.Close(999))
    core.take()
    assert (core.paxos.last_proposed, core.paxos.changing) == (core.machine.applied + 1, False)
    core.tick(made.now_ms + 20)
    assert core.paxos.changing


def test_replacement_in_an_even_group_waits_for_no_partner() -> None:
    made, leader = group(2)
    made.ask(leader, "add", "absent", b"absent")
    new = made.join("new", replaces=str(3 - leader))
    made.pass_ms(PARTNER_MS // 4)
    assert made.members(leader) == (leader, new)


@pytest.mark.parametrize("is_reachable", [False, True])
def test_learner_that_has_joined_by_itself_is_awaited_only_while_it_reports(is_reachable: bool) -> None:
    made, leader = group(1)
    made.ask(leader, "join", "slow", b"slow", "", 0)
    if is_reachable:
        made.replicas[leader].on_peer_message(2, Learning(0, 0))
    new = made.join("new")
    made.ask(leader, "add", "new", b"new")
    made.pass_ms(SILENT_MS // 3)
    assert (new in made.members(leader)) != is_reachable


def test_learner_reports_and_logs_its_progress_at_intervals() -> None:
    reporter = LearnerReporter(Mock(known_chosen=0), Mock(links=lambda _: [1]), applied=0)
    output = ReplicaOutput()
    for now_ms in 0, REPORT_MS - 1, REPORT_MS, LOG_MS:
        reporter.report(Mock(applied=0), now_ms, (1 + now_ms, 10**6), output)
    assert [learning.snapshot_bytes - 1 for _, learning in output.send_now] == [0, REPORT_MS, LOG_MS]
    assert ["fetches a snapshot" in notice for notice in output.notices] == [True, True]
