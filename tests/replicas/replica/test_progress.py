# SPDX-License-Identifier: Apache-2.0
"""When a follower counts as catching up."""

from collections.abc import Callable

import pytest

from replicas.paxos.consensus import Role
from replicas.paxos.messages import Truncated
from replicas.replica.progress import LAG_MS_MAX, PAUSE_MS, FollowerLag
from tests.replicas.replica.harness import Group, other_than

STEP_MS = 100


class Follower:
    """Follows a leader that chooses one entry each millisecond. It has just caught up."""

    def __init__(self) -> None:
        self.lag = FollowerLag()
        self.now_ms = 100_000
        self.lag.update(self.now_ms, self.now_ms, self.now_ms)
        assert not self.lag.is_catching_up

    def run(self, span_ms: int, applied_at: Callable[[int], int]) -> list[bool]:
        """Returns whether it is catching up after each step."""
        seen = []
        for _ in range(span_ms // STEP_MS):
            self.now_ms += STEP_MS
            self.lag.update(applied_at(self.now_ms), self.now_ms, self.now_ms)
            seen.append(self.lag.is_catching_up)
        return seen


def test_busy_follower_that_is_always_seconds_behind_is_not_catching_up() -> None:
    assert not any(Follower().run(60_000, lambda now_ms: now_ms - 5000))


def test_follower_that_falls_behind_is_catching_up_until_it_reaches_a_target_in_time() -> None:
    follower = Follower()
    stuck = follower.now_ms + 1
    assert not any(follower.run(LAG_MS_MAX, lambda _: stuck))
    assert follower.run(LAG_MS_MAX, lambda _: stuck)[-1]
    assert all(follower.run(60_000, lambda now_ms: now_ms - LAG_MS_MAX - 1000))
    assert not follower.run(1000, lambda now_ms: now_ms - 200)[-1]


def test_follower_that_has_heard_no_leader_is_catching_up_until_it_has_what_it_missed() -> None:
    follower = Follower()
    follower.lag.lose_leader()
    assert follower.run(5 * STEP_MS, lambda now_ms: now_ms - 3 * STEP_MS) == [True, True, True, False, False]


def test_follower_that_was_paused_is_catching_up_until_it_has_what_it_missed() -> None:
    follower = Follower()
    stuck = follower.now_ms
    follower.now_ms += PAUSE_MS
    assert all(follower.run(1000, lambda _: stuck))
    assert follower.run(STEP_MS, lambda now_ms: now_ms) == [False]


def test_healthy_members_are_not_behind() -> None:
    group = Group()
    group.open(group.leader(), 5)
    for _ in range(20):
        group.pass_ms(20)
        assert [replica.why_behind() for replica in group.replicas.values()] == ["", "", ""]


def test_member_that_returns_is_behind_until_it_has_the_missed_entries() -> None:
    """It hears the same leader again, and lacks only a few entries."""
    group = Group()
    leader = group.leader()
    group.pass_ms(200)
    number = other_than(leader)
    group.isolate(number)
    for connection in (5, 6, 7):
        group.open(leader, connection)
    group.pass_ms(2000)
    group.cut = {(number, leader)}  # so that the leader does not learn what to send again
    group.pass_ms(200)
    returned = group.replicas[number]
    missing = group.replicas[leader].machine.applied - returned.machine.applied
    assert returned.why_behind() == f"it has {missing} log entries to catch up with"
    group.cut.clear()
    group.pass_ms(500)
    assert returned.why_behind() == ""


def test_member_that_needs_a_snapshot_is_behind_at_once() -> None:
    group = Group()
    leader = group.leader()
    group.pass_ms(200)
    number = other_than(leader)
    follower = group.replicas[number]
    group.isolate(number)
    group.open(leader, 5)
    group.cut = {(number, leader)}
    group.pass_ms(200)
    assert follower.why_behind() == ""
    follower.on_peer_message(leader, Truncated(follower.machine.applied + 2))
    group.take(number)
    assert follower.why_behind()


def test_follower_that_needs_a_snapshot_is_catching_up_until_it_has_that() -> None:
    """An earlier target, which it reaches in time, says nothing."""
    lag = FollowerLag()
    lag.update(applied=4, leader_commit=5, now_ms=100)
    lag.need_snapshot(6, now_ms=200)
    lag.update(applied=5, leader_commit=900, now_ms=300)
    assert lag.is_catching_up
    lag.need_snapshot(7, now_ms=400)
    lag.update(applied=900, leader_commit=900, now_ms=500)
    assert not lag.is_catching_up


@pytest.mark.parametrize("who", ["a learner", "a member without a leader"])
def test_only_a_member_that_hears_a_leader_can_be_behind(who: str, monkeypatch: pytest.MonkeyPatch) -> None:
    group = Group()
    replica = group.replicas[1]
    monkeypatch.setattr(type(replica.paxos), "leader_commit", 100)
    monkeypatch.setattr(type(replica.paxos), "leader", 2)
    assert replica.why_behind() == "it has 100 log entries to catch up with"
    monkeypatch.setattr(type(replica.paxos), *(("role", Role.LEARNER) if who == "a learner" else ("leader", None)))
    assert replica.why_behind() == ""


def test_follower_that_was_paused_is_behind_before_its_periodic_tasks_run(monkeypatch: pytest.MonkeyPatch) -> None:
    group = Group()
    follower = group.replicas[other_than(group.leader())]
    group.pass_ms(200)
    monkeypatch.setattr(type(follower.paxos), "leader_commit", follower.machine.applied + 5)
    assert follower.why_behind() == ""
    follower._context.now_ms += PAUSE_MS + 1
    assert follower.why_behind() == "it has 5 log entries to catch up with"


def test_follower_that_was_paused_and_lacks_nothing_is_not_behind() -> None:
    group = Group()
    follower = group.replicas[other_than(group.leader())]
    group.pass_ms(200)
    follower._context.now_ms += PAUSE_MS + 1
    assert follower.why_behind() == ""
