# SPDX-License-Identifier: Apache-2.0
"""Elections: pre-vote, live leaders, step-down, refusals, transfers and pauses."""

import pytest

from replicas.paxos.consensus import Role
from replicas.paxos.core import Paxos
from replicas.paxos.election import ElectionTimer
from replicas.paxos.messages import (
    Accepted,
    Chosen,
    Fetch,
    Prepare,
    PreVote,
    PreVoteGranted,
    Promise,
    Refuse,
    TakeOver,
    Truncated,
)
from replicas.paxos.values import Ballot, Durable
from tests.replicas.paxos.harness import COMMAND, TIMING, Bench, accept, configuration, core, drain, entry, only


def test_group_of_any_size_elects_one_leader() -> None:
    for size in (1, 2, 3, 4, 5, 7):
        bench = Bench(size)
        for replica, node in bench.nodes.items():
            node.paxos._election.deadline_ms += 30 * replica
        bench.run(1500)
        leader = bench.leader()
        assert all(node.paxos.leader == leader for node in bench.nodes.values())


def test_follower_with_live_leader_refuses_other_candidates() -> None:
    """Otherwise a replica that cannot hear the leader would depose it repeatedly."""
    paxos = core()
    paxos.step(2, accept((1, 2), 1, beat=1))
    drain(paxos)
    paxos.step(3, Prepare(Ballot(9, 3), 1, False))
    paxos.step(3, PreVote(Ballot(9, 3)))
    sent = drain(paxos)
    assert only(sent, Refuse) == [Refuse(Ballot(1, 2), 0)] * 2
    assert paxos.promised == Ballot(1, 2)


def test_leader_with_quorum_refuses_prepare() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    paxos.step(3, Prepare(Ballot(9, 3), 1, False))
    assert only(drain(paxos), Refuse)
    assert paxos.ready


def test_follower_promises_higher_ballot_of_its_leader() -> None:
    """The leader needs its followers' promises to renew its ballot above one that it has heard of."""
    paxos = core()
    paxos.step(2, accept((1, 2), 1, beat=1))
    drain(paxos)
    paxos.step(2, Prepare(Ballot(9, 2), 1, False))
    assert only(drain(paxos), Promise)
    assert paxos.promised == Ballot(9, 2)
    assert paxos.leader == 2


def test_transfer_prepare_overrides_live_leader() -> None:
    """The leader itself requested the transfer."""
    paxos = core()
    paxos.step(2, accept((1, 2), 1, beat=1))
    drain(paxos)
    paxos.step(3, Prepare(Ballot(9, 3), 1, True))
    assert only(drain(paxos), Promise)


def test_follower_forgets_leader_after_election_timeout() -> None:
    """Another replica may then be elected, and clients are redirected."""
    paxos = core()
    paxos.step(2, accept((1, 2), 1, beat=1))
    drain(paxos)
    assert paxos.leader == 2
    paxos.tick(499)
    assert paxos.leader == 2
    paxos.tick(501)
    assert paxos.leader is None
    paxos.step(3, PreVote(Ballot(9, 3)))
    assert only(drain(paxos), PreVoteGranted)


def test_replica_cut_off_from_leader_does_not_depose_it() -> None:
    """The isolated replica keeps sending pre-votes, which change no ballot."""
    bench = Bench(3)
    paxos = bench.elect(1)
    ballot = paxos.ballot
    bench.cut = {(1, 3)}
    bench.run(5000)
    assert bench[3].role is Role.CANDIDATE
    assert bench.leader() == 1
    assert paxos.ballot == ballot
    assert bench[3].promised == ballot


def test_leader_without_quorum_steps_down() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    paxos.confirm("read")
    bench.isolate(1)
    bench.run(400)
    assert paxos.role is Role.LEADER
    bench.run(400)
    assert paxos.role is not Role.LEADER
    assert bench.nodes[1].failed == ["read"]
    bench.run(2000)
    assert bench.leader() in {2, 3}


def test_leader_that_can_send_but_not_receive_steps_down() -> None:
    """Otherwise its heartbeats would keep the followers from voting, and nothing would be chosen again."""
    bench = Bench(3)
    bench.elect(1)
    bench.cut = {(2, 1), (3, 1)}
    bench.run(4000)
    assert bench.leader() in {2, 3}


def test_leader_without_heartbeat_replies_steps_down() -> None:
    """Acknowledgements may still arrive on its own connections, but it cannot confirm keepalives without
    these replies.
    """
    bench = Bench(3)
    bench.elect(1)
    for _ in range(200):
        bench.tick(20)
        bench.propose(1, b"command")
        bench.pump(lambda _, target, message: target != 1 or (type(message) is Accepted and not message.heartbeat))
    assert bench.leader() in {2, 3}


@pytest.mark.parametrize("rounds", [0, 6])
def test_leader_renews_ballot_above_failed_candidacy(rounds: int) -> None:
    """This also holds for a higher ballot of the same round."""
    bench = Bench(3)
    old = bench.elect(1).ballot
    failed = Ballot(old.round + rounds, 3)
    bench[3]._promise_at_least(failed)
    bench.propose(1, b"a")
    bench.run(300)
    assert bench.leader() == 1
    assert bench[1].ballot > failed > old
    bench.propose(1, b"b")
    bench.run(300)
    assert bench.nodes[3].values == [b"a", b"b"]


def test_higher_ballot_from_non_member_is_ignored() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    ballot = paxos.ballot
    paxos.step(9, Refuse(Ballot(99, 9), 0))
    paxos.step(2, Refuse(Ballot(1, 0), 0))
    assert paxos.ready
    assert paxos.ballot == ballot


@pytest.mark.parametrize("promised", [Ballot(6, 2), Ballot(1, 1)])
def test_refused_pre_vote_is_retried_with_higher_ballot(promised: Ballot) -> None:
    """The refusal carries the promised ballot, so the retry needs no timeout."""
    paxos = core()
    paxos.tick(260)
    drain(paxos)
    paxos.step(2, Refuse(promised, 0))
    assert {vote.ballot for vote in only(drain(paxos), PreVote)} == {Ballot(promised.round + 1, 1)}


def test_refused_candidate_catches_up() -> None:
    """A replica that was removed or is far behind learns this even though it gets no votes."""
    bench = Bench(3)
    bench.elect(1)
    bench.isolate(3)
    bench.propose(1, b"a")
    bench.run(2000)
    assert bench[3].role is Role.CANDIDATE
    bench.cut = {(1, 3), (3, 1)}
    bench.run(2000)
    assert bench.nodes[3].values == [b"a"], "it fetched that from 2"
    assert bench.leader() == 1


def test_candidate_becomes_follower_on_heartbeat() -> None:
    paxos = core(durable=Durable(promised=Ballot(3, 2)))
    paxos.tick(260)
    drain(paxos)
    assert paxos.role is Role.CANDIDATE
    paxos.step(2, accept((3, 2), 1, beat=4))
    assert paxos.role is Role.FOLLOWER
    assert only(drain(paxos), Accepted)


def test_simultaneous_candidates_elect_one_leader() -> None:
    """Both end up promising the higher ballot."""
    bench = Bench(3)
    for replica in (1, 2):
        bench[replica]._election.deadline_ms = 0
    bench.tick(1)
    bench.run(3000)
    assert bench.leader() in {1, 2, 3}


def test_failed_candidacy_retries_with_pre_vote() -> None:
    bench = Bench(3)
    bench.isolate(1)
    bench[1]._election.deadline_ms = 0
    bench.tick(1, 1)
    bench.pump()
    bench.run(3000)
    assert bench[1].role is Role.CANDIDATE
    assert bench[1].promised == Ballot(0, 0)


def test_group_elects_leader_after_failed_transfer() -> None:
    """The target becomes a candidate but gets no quorum."""
    bench = Bench(3)
    paxos = bench.elect(1)
    paxos.hand_over()
    bench.pump(lambda source, target, message: not isinstance(message, Prepare))
    assert bench[2].role is Role.CANDIDATE or bench[3].role is Role.CANDIDATE
    bench.run(4000)
    assert bench.leader() in {1, 2, 3}


# --- hand-over


def test_hand_over_waits_for_up_to_date_follower() -> None:
    """The leader proposes nothing new, and its successor starts without a timeout or a pre-vote."""
    bench = Bench(3)
    paxos = bench.elect(1)
    bench.propose(1, b"a")
    paxos.hand_over()
    assert paxos.propose(b"b") is None
    paxos.hand_over()  # a second call changes nothing
    bench.pump()
    assert bench.leader() in {2, 3}
    assert all(value == [b"a"] for value in (bench.nodes[bench.leader()].values,))


def test_hand_over_steps_down_after_timeout() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    bench.nodes[2].holds_disk = bench.nodes[3].holds_disk = True
    bench.propose(1, b"a")
    bench.pump()
    paxos.hand_over()
    bench.run(400)
    assert paxos.role is Role.LEADER
    bench.run(300)
    assert paxos.role is not Role.LEADER


def test_hand_over_without_live_follower_only_steps_down() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    for follower in paxos._leadership.followers.values():
        follower.heard_ms -= 10_000
    paxos.hand_over()
    assert paxos.role is Role.LEADER
    paxos._now_ms += 600
    paxos._continue_transfer()
    assert paxos.role is Role.FOLLOWER
    assert not only(paxos.take().send_now, TakeOver)


def test_hand_over_in_single_replica_group_is_noop() -> None:
    bench = Bench(1)
    bench.run(100)
    bench[1].hand_over()
    assert bench[1].propose(b"a") is not None
    core().hand_over()  # it does nothing on a follower either


@pytest.mark.parametrize("old", [Ballot(2, 3), Ballot(3, 1)])
def test_take_over_from_old_leader_is_ignored(old: Ballot) -> None:
    paxos = core()
    paxos.step(2, accept((3, 2), 1, beat=1))
    drain(paxos)
    paxos.step(old.replica, TakeOver(old))
    assert paxos.role is Role.FOLLOWER
    paxos.step(2, TakeOver(Ballot(3, 2)))
    assert paxos.role is Role.CANDIDATE
    assert paxos.promised == Ballot(4, 1)


def test_leader_with_hung_disk_hands_over() -> None:
    """It still sends heartbeats, so no follower would start an election."""
    bench = Bench(3)
    bench.elect(1)
    bench.nodes[1].holds_disk = True
    bench.propose(1, b"a")
    bench.run(1400)
    assert bench[1].role is Role.LEADER
    bench.run(1000)
    assert bench.leader() in {2, 3}
    bench.run(3000)
    assert bench[1].role is not Role.LEADER


def test_replica_with_hung_disk_does_not_become_candidate() -> None:
    """Its promise could never become durable."""
    bench = Bench(3)
    bench[1].step(2, accept((1, 2), 1, b"a"))
    bench.nodes[1].holds_disk = True
    bench.take(1)
    for _ in range(30):
        bench.now_ms += 100
        bench[1].tick(bench.now_ms)
    assert bench[1].role is Role.FOLLOWER


# --- pauses


def test_first_tick_after_pause_does_not_change_role() -> None:
    """The silence was caused by its own pause, so a leader does not step down and a follower starts no election."""
    bench = Bench(3)
    paxos = bench.elect(1)
    bench.now_ms += 10_000
    paxos.tick(bench.now_ms)
    assert paxos.role is Role.LEADER
    bench[2].tick(bench.now_ms)
    assert bench[2].role is Role.FOLLOWER
    assert bench[2].wake_ms > bench.now_ms


def test_tick_with_same_or_earlier_time_is_noop() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    wake = paxos.wake_ms
    paxos.tick(bench.now_ms)
    paxos.tick(bench.now_ms - 50)
    assert paxos.wake_ms == wake
    assert not drain(paxos)


def test_wake_ms_is_set_for_every_role() -> None:
    """An idle replica wakes only for heartbeats and timeouts."""
    bench = Bench(3, learners=1)
    paxos = bench.elect(1)
    assert bench.now_ms < paxos.wake_ms <= bench.now_ms + 100
    assert bench.now_ms + 100 < bench[2].wake_ms <= bench.now_ms + 1000
    bench[2].step(1, accept((9, 1), 9, b"x", base=9, commit=8))
    assert only(drain(bench[2]), Fetch), "what was chosen before this leader's first slot is missing"
    assert bench.now_ms + 100 < bench[2].wake_ms <= bench.now_ms + 300, "a page that does not come is asked for again"
    paxos.hand_over()
    assert paxos.role is Role.FOLLOWER
    bench.isolate(3)
    bench.run(1500)
    assert bench[3].role is Role.CANDIDATE
    assert bench[3].wake_ms <= bench.now_ms + 120
    assert bench[4].wake_ms <= bench.now_ms + 120


# --- timeouts, single replicas and stray messages


def test_election_timeout_is_randomized_for_each_attempt() -> None:
    """Otherwise two replicas with equal timeouts could collide in every election."""
    draws = iter([0.1, 0.2, 0.3, 0.4, 0.5])
    election = ElectionTimer(TIMING, lambda: next(draws), 0)
    deadlines = []
    for _ in range(3):
        election.forget_leader(0)
        deadlines.append(election.deadline_ms)
    assert len(set(deadlines)) == 3
    election.heard(2, 0)
    assert election.deadline_ms == deadlines[-1], "it stays the same while there is a leader"


def test_single_replica_leads_immediately_and_chooses_on_sync() -> None:
    paxos = core(1, (1,))
    paxos.tick(1)
    drain(paxos)
    assert paxos.ready
    paxos.propose(b"a")
    output = paxos.take()
    assert not output.chosen
    paxos.synced(output.batch)
    assert [e.value for e in paxos.take().chosen] == [b"a"]


def test_single_replica_reproposes_its_log_after_restart() -> None:
    """Its last entries may have been chosen."""
    durable = Durable(promised=Ballot(1, 1), entries=(entry(1, (1, 1), b"a"), entry(2, (1, 1), b"b")), chosen=1)
    paxos = core(1, (1,), durable)
    first = paxos.take()
    assert [e.value for e in first.chosen] == [b"a"]
    paxos.tick(1)
    output = paxos.take()
    paxos.synced(output.batch)
    output = paxos.take()
    paxos.synced(output.batch)
    assert [e.value for e in paxos.take().chosen][:1] == [b"b"]
    assert paxos.ready


def test_learner_ignores_take_over() -> None:
    paxos = core(9, (1, 2, 3))
    paxos.step(2, accept((3, 2), 1, beat=1))
    drain(paxos)
    paxos.step(2, TakeOver(Ballot(3, 2)))
    assert paxos.role is Role.LEARNER
    assert paxos.promised == Ballot(3, 2)


def test_pre_vote_grant_from_non_member_is_ignored() -> None:
    paxos = core()
    paxos.tick(260)
    ballot = only(paxos.take().send_now, PreVote)[0].ballot
    paxos.step(9, PreVoteGranted(ballot, 0))
    assert not paxos.take().persist


def test_pre_vote_restarts_when_catch_up_raises_promise() -> None:
    """Its ballot is no longer above its own promise."""
    paxos = core()
    paxos.tick(260)
    ballot = only(paxos.take().send_now, PreVote)[0].ballot
    paxos.step(2, PreVoteGranted(ballot, 1))
    drain(paxos)
    paxos.step(2, Chosen(1, bytes([1]), (b"a",), 1, Ballot(6, 3)))
    assert {vote.ballot for vote in only(drain(paxos), PreVote)} == {Ballot(7, 1)}


def test_leader_ignores_refusal_at_its_own_ballot() -> None:
    """This is a late reply to the pre-vote that it won. Repeating phase 1 would stall the group needlessly."""
    bench = Bench(3)
    leader = bench.elect(1)
    ballot = leader.ballot
    leader.step(2, Refuse(ballot, 0))
    assert leader.role is Role.LEADER
    assert leader.ballot == ballot
    leader.step(2, Refuse(ballot._replace(round=ballot.round + 1), 0))
    assert leader.role is Role.CANDIDATE


def test_take_over_is_ignored_by_a_replica_that_follows_nobody() -> None:
    paxos = core(durable=Durable(promised=Ballot(3, 2)))
    paxos.step(2, TakeOver(Ballot(3, 2)))
    assert paxos.role is Role.FOLLOWER


def test_pre_vote_for_the_promised_ballot_is_refused() -> None:
    """A restarted candidate then asks for a higher ballot at once."""
    paxos = core(durable=Durable(promised=Ballot(3, 2)))
    paxos.step(2, PreVote(Ballot(3, 2)))
    assert only(drain(paxos), Refuse) == [Refuse(Ballot(3, 2), 0)]


def test_voter_allows_its_candidate_time_by_the_sync_of_its_promise_and_not_of_an_earlier_batch() -> None:
    paxos = core()
    paxos.step(2, accept((1, 2), 1, b"a"))
    earlier = paxos.take().batch
    paxos.step(2, Prepare(Ballot(2, 2), 1, False))
    promise = paxos.take().batch
    for now_ms, batch in (10, earlier), (400, promise):
        paxos.tick(now_ms)
        paxos.synced(batch)
    paxos.tick(600)
    paxos.step(3, PreVote(Ballot(9, 3)))
    assert not only(drain(paxos), PreVoteGranted)


def test_leader_follows_the_sender_of_a_higher_accept() -> None:
    paxos = Bench(3).elect(1)
    paxos.step(2, accept((9, 2), 2, base=2, commit=1, chain=paxos.chain, beat=1))
    assert (paxos.role, paxos.leader, paxos.propose(b"a")) == (Role.FOLLOWER, 2, None)


def test_leaders_own_pause_does_not_make_its_disk_seem_hung() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    bench.nodes[1].holds_disk = True
    bench.propose(1, b"a")
    bench.pump()
    bench.tick(10_000, 1)
    assert paxos.propose(b"b") is not None


def test_leader_with_hung_disk_hands_over_soon_although_it_was_paused_before() -> None:
    """The pause must not count as a delay of its followers, which would excuse a slow disk."""
    bench = Bench(3)
    bench.elect(1)
    bench.propose(1, b"a")
    for span_ms in 1, 10_000:
        bench.tick(span_ms)
    bench.pump()
    bench.nodes[1].holds_disk = True
    bench.propose(1, b"b")
    bench.run(2400)
    assert bench.leader() in {2, 3}


def test_candidacy_outlasts_the_candidates_own_pause() -> None:
    paxos = core()
    paxos.tick(260)
    ballot = only(drain(paxos), PreVote)[0].ballot
    paxos.step(2, PreVoteGranted(ballot, 0))
    drain(paxos)
    paxos.step(2, Promise(ballot, 1, (), 1, (), 0))
    paxos.tick(10_000)
    paxos.step(2, Chosen(1, bytes([COMMAND]), (b"a",), 1, ballot))
    drain(paxos)
    assert (paxos.role, paxos.ballot) == (Role.LEADER, ballot)


def test_candidate_whose_disk_hangs_gives_up() -> None:
    paxos = core(durable=Durable(promised=Ballot(1, 2)))
    paxos.step(2, accept((1, 2), 1, b"a"))
    paxos.take()
    roles = []
    for now_ms in range(100, 3000, 100):
        paxos.tick(now_ms)
        roles.append(paxos.role)
    assert (Role.CANDIDATE in roles, roles[-1]) == (True, Role.FOLLOWER)


def test_candidate_that_is_catching_up_keeps_its_ballot() -> None:
    paxos = core()
    paxos.tick(260)
    ballot = only(drain(paxos), PreVote)[0].ballot
    paxos.step(2, PreVoteGranted(ballot, 0))
    drain(paxos)
    paxos.step(2, Promise(ballot, 1, (), 10, (), 0))
    for slot in range(1, 11):
        paxos.tick(260 + 200 * slot)
        paxos.step(2, Chosen(slot, bytes([COMMAND]), (b"a",), 10, ballot))
        drain(paxos)
    assert (paxos.role, paxos.ballot) == (Role.LEADER, ballot)


def test_follower_that_has_promised_a_candidate_no_longer_follows_its_leader() -> None:
    paxos = core()
    paxos.step(2, accept((1, 2), 1, b"a", beat=1))
    paxos.step(3, Prepare(Ballot(2, 3), 1, True))
    assert (paxos.follows, paxos.leader, only(drain(paxos), Accepted)) == (False, None, [])


def test_follower_that_is_fetching_keeps_its_leader_after_its_own_pause() -> None:
    """The leader's messages are still unread, and a rival must not get its vote."""
    paxos = core()
    paxos.step(2, accept((1, 2), 9, base=9))
    drain(paxos)
    paxos.tick(10_000)
    assert paxos.leader == 2


def test_pre_vote_below_the_promise_is_refused_without_a_live_leader() -> None:
    """The refusal tells the candidate which ballot to exceed, before it disturbs anybody with a Prepare."""
    paxos = core(durable=Durable(promised=Ballot(5, 2)))
    paxos.step(3, PreVote(Ballot(4, 3)))
    assert drain(paxos) == [(3, Refuse(Ballot(5, 2), 0))]


def test_earlier_time_does_not_revive_a_silent_leader() -> None:
    paxos = core()
    paxos.step(2, accept((1, 2), 1))
    paxos.tick(TIMING.election_ms)
    paxos.tick(TIMING.election_ms - 1)
    assert paxos.leader is None


def test_new_candidate_repeats_its_request_after_a_heartbeat_interval() -> None:
    """An earlier `wake_ms` would make its next tick look like the end of a pause."""
    paxos = core()
    paxos.tick(260)
    assert (paxos.role, paxos.wake_ms) == (Role.CANDIDATE, 260 + TIMING.heartbeat_ms)


@pytest.mark.parametrize(("late_ms", "role"), [(250, Role.CANDIDATE), (251, Role.FOLLOWER)])
def test_tick_counts_as_a_pause_if_it_is_late_by_more_than_half_an_election_timeout(late_ms: int, role: Role) -> None:
    paxos = core()
    paxos.tick(paxos.wake_ms + late_ms)
    assert paxos.role is role


# --- how long a shell may leave out ticks


def idle_follower() -> Paxos:
    """Replica 1 of three at 1 ms, which has heard its leader at 0 ms."""
    paxos = core()
    paxos.step(2, accept((1, 2), 1))
    drain(paxos)
    paxos.tick(1)
    return paxos


def test_follower_is_idle_until_its_leader_may_time_out() -> None:
    assert idle_follower().idle_until_ms == TIMING.election_ms


def test_follower_that_begins_to_fetch_needs_a_tick_for_the_retry() -> None:
    paxos = core()
    paxos.step(2, accept((1, 2), 9, base=9))
    paxos.step(2, Truncated(5))
    paxos.tick(1)
    assert paxos.idle_until_ms > 1
    paxos.step(2, accept((1, 2), 9, base=9))
    assert (paxos.idle_until_ms, paxos.wake_ms) == (0, 1 + 2 * TIMING.heartbeat_ms)


def test_follower_needs_a_tick_after_a_page_has_raised_its_promise() -> None:
    paxos = idle_follower()
    paxos.step(3, Chosen(1, bytes([COMMAND]), (b"a",), 1, Ballot(2, 3)))
    assert paxos.idle_until_ms == 0


def test_removed_follower_needs_a_tick_to_begin_polling() -> None:
    paxos = idle_follower()
    paxos.installed(5, configuration((2, 3), epoch=2), 0, paxos.promised)
    assert paxos.idle_until_ms == 0


@pytest.mark.parametrize(("replica", "role"), [(1, Role.CANDIDATE), (9, Role.LEARNER)])
def test_candidate_or_learner_needs_each_tick(replica: int, role: Role) -> None:
    paxos = core(replica)
    paxos.tick(260)
    assert (paxos.role, paxos.idle_until_ms) == (role, 0)


def test_leader_is_idle_until_its_next_heartbeat_unless_it_waits_for_its_disk() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    bench.tick(1)
    assert paxos.idle_until_ms == paxos.wake_ms
    bench.propose(1, b"a")
    bench.tick(1)
    assert paxos.idle_until_ms == 0


def test_leader_that_hands_over_needs_each_tick() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    bench.down = {2}
    bench.propose(1, b"a")
    bench.run(40)
    paxos.hand_over(2)
    assert paxos.idle_until_ms == 0
    bench.tick(1)
    assert paxos.idle_until_ms == 0
