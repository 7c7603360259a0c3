# SPDX-License-Identifier: Apache-2.0
"""Consensus support for membership changes: live members, hand-over to a named replica, and a learner's sources."""

import pytest

from replicas.paxos import leader as leader_module
from replicas.paxos.consensus import Role
from replicas.paxos.core import Paxos
from replicas.paxos.messages import Accepted, Fetch, Prepare, TakeOver
from replicas.paxos.values import WINDOW_ENTRIES
from tests.replicas.paxos.harness import TIMING, Bench, accept, configuration, core, drain, only

# --- present: the members that the leader can count on before a configuration change ----------------------------------


def test_present_contains_members_heard_by_leader() -> None:
    bench = Bench(5, learners=1)
    paxos = bench.elect(1)
    bench.run(300)
    assert paxos.present() == {1, 2, 3, 4, 5}, "a learner is no member"
    assert bench[2].present() == frozenset(), "only a leader can know"


def test_member_silent_for_election_timeout_is_not_present() -> None:
    """One lost heartbeat is not enough, and the member is present again as soon as it answers."""
    bench = Bench(5)
    paxos = bench.elect(1)
    bench.run(300)
    bench.isolate(4)
    bench.run(TIMING.election_ms - 200)
    assert 4 in paxos.present()
    bench.run(400)
    assert paxos.present() == {1, 2, 3, 5}
    bench.heal()
    bench.run(300)
    assert paxos.present() == {1, 2, 3, 4, 5}


def test_new_leader_counts_only_responders_as_present() -> None:
    """It does not know what its predecessor heard, and must not count a dead member."""
    bench = Bench(5)
    bench.elect(1)
    bench.run(300)
    bench.isolate(5)
    bench[1].hand_over(2)
    bench.pump()
    assert bench.leader() == 2
    paxos = bench[2]
    assert 5 not in paxos.present()
    assert paxos.present() <= {1, 2, 3, 4}
    bench.run(200)
    assert paxos.present() == {1, 2, 3, 4}


def test_member_lagging_more_than_window_is_not_present() -> None:
    """Its disk hangs or it is catching up, so it cannot be part of a quorum yet."""
    bench = Bench(3)
    paxos = bench.elect(1)
    bench.run(200)
    bench.nodes[3].holds_disk = True
    proposed = 0
    while proposed <= WINDOW_ENTRIES:
        proposed += sum(slot is not None for slot in bench.propose(1, *[b""] * 1024))
        bench.pump()
    bench.run(200)
    assert paxos.present() == {1, 2}
    bench.nodes[3].holds_disk = False
    bench.run(500)
    assert paxos.present() == {1, 2, 3}


# --- hand_over(target): a leader that is being removed passes leadership to a remaining member ------------------------


def test_hand_over_transfers_to_named_target() -> None:
    """The most advanced follower may be leaving too."""
    for target in (2, 3, 4, 5):
        bench = Bench(5)
        paxos = bench.elect(1)
        bench.propose(1, b"a")
        bench.run(200)
        paxos.hand_over(target)
        bench.pump()
        assert bench.leader() == target
        assert paxos.role is Role.FOLLOWER


def test_hand_over_waits_for_target_to_catch_up() -> None:
    """Otherwise the group would be unavailable while the new leader catches up."""
    bench = Bench(3)
    paxos = bench.elect(1)
    bench.run(200)
    bench.nodes[3].holds_disk = True
    bench.propose(1, b"a")
    bench.pump()
    assert paxos.chosen == 2, "the other follower has it"
    paxos.hand_over(3)
    bench.run(200)
    assert paxos.role is Role.LEADER
    assert paxos.propose(b"b") is None, "nothing new while it is about to go"
    assert paxos.reconfigure(configuration((2, 3), 2)) is None
    bench.nodes[3].holds_disk = False
    bench.run(200)
    assert bench.leader() == 3
    assert bench.nodes[3].values == [b"a"]


def test_hand_over_stops_waiting_after_election_timeout() -> None:
    """The target is then told to take over anyway. If it is gone, another replica is elected."""
    bench = Bench(3)
    paxos = bench.elect(1)
    bench.run(200)
    bench.isolate(3)
    bench.propose(1, b"a")
    bench.pump()
    paxos.hand_over(3)
    bench.run(TIMING.election_ms - 100)
    assert paxos.role is Role.LEADER
    bench.run(200)
    assert paxos.role is not Role.LEADER
    bench.run(3000)
    assert bench.leader() in {1, 2}
    bench.heal()
    bench.run(2000)
    bench.propose(bench.leader(), b"b")
    bench.run(500)
    assert {tuple(node.values) for node in bench.nodes.values()} == {(b"a", b"b")}


def test_hand_over_to_learner_falls_back_to_follower() -> None:
    """The operator's choice is out of date, but the leader must still go, so the most advanced follower leads."""
    bench = Bench(3, learners=1)
    paxos = bench.elect(1)
    bench.run(200)
    paxos.hand_over(4)
    bench.pump()
    assert bench.leader() in {2, 3}


def test_second_hand_over_does_not_change_target() -> None:
    """Two targets would compete with each other."""
    bench = Bench(3)
    leader = bench.elect(1)
    bench.run(200)
    bench.propose(1, b"so that neither has caught up")
    leader.hand_over(2)
    leader.hand_over(3)
    bench.pump()
    assert bench.leader() == 2


def test_hand_over_proceeds_on_acknowledgement_without_tick() -> None:
    """The group is unavailable during the hand-over, so it must not wait for a tick."""
    bench = Bench(3)
    paxos = bench.elect(1)
    bench.run(200)
    bench.propose(1, b"a")
    paxos.hand_over(3)
    assert not only(drain(paxos), TakeOver)
    paxos.step(3, Accepted(paxos.ballot, paxos._leadership.last, paxos._leadership.last, 0))  # type: ignore[union-attr]
    assert only(drain(paxos), TakeOver)


# --- guides: all members of the configuration that a learner knows may be gone ----------------------------------------


def asked(paxos: Paxos, times: int) -> list[int]:
    """The replicas that it asks for entries at successive heartbeats."""
    found: list[int] = []
    for number in range(1, times + 1):
        paxos.tick(number * TIMING.heartbeat_ms)
        found += [target for target, message in drain(paxos) if isinstance(message, Fetch)]
    return found


def test_learner_fetches_from_guides_and_members_in_rotation() -> None:
    """Each is asked once per cycle, so an absent one costs one heartbeat."""
    paxos = core(9, (1, 2, 3))
    paxos.guides = (7, 3, 8)
    assert paxos.role is Role.LEARNER
    found = asked(paxos, 10)
    assert set(found) == {1, 2, 3, 7, 8}
    assert sorted(found[:5]) == [1, 2, 3, 7, 8]


def test_learner_fetches_from_updated_guides() -> None:
    paxos = core(9, ())
    assert asked(paxos, 2) == []
    paxos.guides = (5,)
    paxos.tick(1000)
    assert [target for target, _ in drain(paxos)] == [5]


def test_learner_fetches_only_from_leader_once_known() -> None:
    paxos = core(9, (1, 2, 3))
    paxos.guides = (7,)
    paxos.step(2, accept((3, 2), 1, beat=1))
    drain(paxos)
    assert set(asked(paxos, 3)) == {2}


def test_voting_member_does_not_fetch_from_guides() -> None:
    """A member learns from its leader or becomes a candidate."""
    paxos = core(1, (1, 2, 3))
    paxos.guides = (7,)
    assert asked(paxos, 10) == []


def test_learner_catches_up_from_guides_when_members_are_gone() -> None:
    """It becomes a voter in a configuration of which it knew no member."""
    bench = Bench(1, learners=3)
    bench.elect(1)
    bench[1].reconfigure(configuration((1, 2, 3), 2))
    bench.run(500)
    bench[1].hand_over(2)
    bench.run(200)
    bench[2].reconfigure(configuration((2, 3), 3))
    bench.run(500)
    leader = bench.leader()
    assert leader in {2, 3}
    bench.down = {1}
    bench.isolate(4)
    bench.propose(leader, b"a")
    bench.run(300)
    bench.heal()
    bench[4].guides = (2, 3)
    bench.run(1000)
    assert bench.nodes[4].values == [b"a"]
    bench[bench.leader()].reconfigure(configuration((2, 3, 4), 4))
    bench.run(1000)
    assert bench[4].role is not Role.LEARNER


def test_leaders_own_pause_does_not_end_the_wait_for_its_successor() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    bench.propose(1, b"a")
    paxos.hand_over(2)
    bench.tick(10 * TIMING.election_ms, 1)
    assert paxos.role is Role.LEADER
    bench.pump()
    assert (bench.leader(), bench.nodes[2].values) == (2, [b"a"])


def test_hand_over_ends_at_its_deadline_without_any_message() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    bench.cut = {(1, 2)}
    bench.propose(1, b"a")
    bench.run(40)  # so that the deadline lies between two heartbeats
    paxos.hand_over(2)
    deadline_ms = bench.now_ms + TIMING.election_ms
    bench.run(TIMING.election_ms - 20)
    assert paxos.wake_ms == deadline_ms
    paxos.tick(deadline_ms)
    assert only(paxos.take().send_now, TakeOver)


def test_leader_that_has_handed_over_proposes_again_in_its_next_leadership() -> None:
    bench = Bench(3)
    bench.elect(1)
    for leader, successor in (1, 2), (2, 1):
        bench[leader].hand_over(successor)
        bench.pump()
    assert bench[1].propose(b"a") is not None


def test_learner_asks_once_in_each_heartbeat_interval() -> None:
    paxos = core(9)
    for now_ms in range(1, 2 * TIMING.heartbeat_ms):
        paxos.tick(now_ms)
    assert len(only(drain(paxos), Fetch)) == 2
    assert paxos.wake_ms == 2 * TIMING.heartbeat_ms + 1


def test_successor_repeats_a_lost_prepare_as_a_transfer() -> None:
    """The other followers would refuse it otherwise, since they have just heard their leader."""
    bench = Bench(3)
    bench.elect(1).hand_over(2)
    bench.pump(lambda _source, _target, message: not isinstance(message, Prepare))
    bench.tick(TIMING.heartbeat_ms)
    assert [prepare.transfer for prepare in only(drain(bench[2]), Prepare)] == [True, True]


def test_hand_over_passes_over_the_quickest_follower_once_that_is_silent() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    bench.down = {2}
    bench.run(TIMING.election_ms)
    paxos.hand_over()
    bench.pump()
    assert bench.leader() == 3


@pytest.mark.parametrize(("lag", "present"), [(1, {1, 2, 3}), (2, {1, 2})])
def test_member_is_present_until_it_lags_by_a_whole_window(
    monkeypatch: pytest.MonkeyPatch, lag: int, present: set[int]
) -> None:
    monkeypatch.setattr(leader_module, "WINDOW_ENTRIES", 2)
    bench = Bench(3)
    paxos = bench.elect(1)
    bench.down = {3}
    bench.propose(1, *[b"a"] * lag)
    bench.pump()
    assert paxos.present() == present
