# SPDX-License-Identifier: Apache-2.0
"""Elections and hand-overs while disks are slow or hang."""

import pytest

from replicas.paxos.consensus import Role
from replicas.paxos.core import Paxos
from replicas.paxos.messages import Accept, Chosen, Prepare, PreVote, PreVoteGranted, Promise, Refuse
from replicas.paxos.values import CANDIDATE_SYNCS, TIMED_ENTRIES, Ballot
from tests.replicas.paxos.harness import COMMAND, TIMING, Bench, core, drain, only

LONG_MS = 10 * TIMING.election_ms


def led_by_first(size: int = 3) -> Bench:
    bench = Bench(size)
    bench.elect(1)
    bench.run(200)
    return bench


def hold_disks(bench: Bench, *replicas: int) -> None:
    """Stops the syncs of these replicas, and lets those of the others complete."""
    for replica, node in bench.nodes.items():
        node.holds_disk = replica in replicas


def pass_time(paxos: Paxos, span_ms: int) -> None:
    """Ticks often enough that it does not look like a pause."""
    for _ in range(span_ms // 20):
        paxos.tick(paxos._now_ms + 20)


def preparing() -> Paxos:
    """Replica 1 of three, whose Prepare has left."""
    paxos = core()
    pass_time(paxos, TIMING.election_ms)
    paxos.step(2, PreVoteGranted(Ballot(1, 1), 0))
    assert only(drain(paxos), Prepare)
    return paxos


def has_started_over(paxos: Paxos) -> bool:
    """Whether it asks for pre-votes again within a long time."""
    pass_time(paxos, LONG_MS)
    return bool(only(drain(paxos), PreVote))


# --- the leader


def test_leader_stays_while_all_disks_hang() -> None:
    bench = led_by_first()
    ballot = bench[1].ballot
    hold_disks(bench, 1, 2, 3)
    bench.propose(1, b"a")
    bench.run(10 * TIMING.disk_ms)
    assert (bench.leader(), bench[1].ballot) == (1, ballot)


@pytest.mark.parametrize("were_slow", [False, True])
def test_leader_whose_disk_alone_hangs_hands_over_after_disk_timeout(*, were_slow: bool) -> None:
    """That the followers were slow long ago does not delay it."""
    bench = led_by_first()
    if were_slow:
        hold_disks(bench, 2, 3)
        bench.propose(1, b"slow")
        bench.run(LONG_MS)
        hold_disks(bench)
        for _ in range(TIMED_ENTRIES):
            bench.propose(1, b"quick")
            bench.run(40)
    hold_disks(bench, 1)
    bench.propose(1, b"a")
    bench.run(TIMING.disk_ms + TIMING.heartbeat_ms)
    assert bench.leader() != 1


@pytest.mark.parametrize(("quick", "slow"), [(2, 3), (3, 2)])
def test_leader_whose_disk_hangs_hands_over_to_quickest_follower(quick: int, slow: int) -> None:
    """Both followers have every entry by then."""
    bench = led_by_first()
    hold_disks(bench, 1, slow)
    bench.propose(1, b"a")
    bench.run(TIMING.disk_ms // 2)
    hold_disks(bench, 1)
    bench.run(TIMING.disk_ms)
    assert bench.leader() == quick


def test_leader_stays_after_one_quick_sync_of_slow_followers() -> None:
    bench = led_by_first()
    hold_disks(bench, 1, 2, 3)
    bench.propose(1, b"slow")
    bench.run(1000)
    hold_disks(bench, 1)
    bench.run(40)
    bench.propose(1, b"quick")
    bench.run(2000)
    assert bench.leader() == 1
    bench.run(2000)
    assert bench.leader() != 1, "its disk hangs after all"


# --- the candidate


def test_candidate_keeps_ballot_until_quorum_has_promised() -> None:
    paxos = preparing()
    assert not has_started_over(paxos)
    paxos.step(2, Promise(paxos.ballot, 1, (), 0, (), 0))
    assert paxos.role is Role.LEADER


@pytest.mark.parametrize(("promised", "starts_over"), [((0, 0), False), ((1, 1), False), ((1, 2), True)])
def test_candidate_starts_over_only_when_outbid(promised: tuple[int, int], *, starts_over: bool) -> None:
    """A refusal waits for its sender's disk, so it may answer an earlier request."""
    paxos = preparing()
    paxos.step(2, Refuse(Ballot(*promised), 0))
    assert has_started_over(paxos) == starts_over


def test_candidate_starts_over_when_voter_does_not_send_missing_entries() -> None:
    paxos = preparing()
    paxos.step(2, Promise(paxos.ballot, 1, (), 1, (), 0))
    assert has_started_over(paxos)


def test_candidate_keeps_ballot_while_it_stores_fetched_entries() -> None:
    paxos = preparing()
    paxos.step(2, Promise(paxos.ballot, 1, (), 1, (), 0))
    paxos.step(2, Chosen(1, bytes([COMMAND]), (b"a",), 1, paxos.ballot))
    assert not has_started_over(paxos)
    assert paxos.role is Role.LEADER


@pytest.mark.parametrize("fault", ["hangs", "is cut off", "is deaf"])
def test_others_win_while_candidate_is_stuck_in_phase_one(fault: str) -> None:
    bench = led_by_first()
    bench[1].hand_over(3)
    bench.take(1)
    for source, target, message in bench.flight:
        bench[target].step(source, message)
    bench.flight.clear()
    assert bench[3].role is Role.CANDIDATE
    if fault == "hangs":
        hold_disks(bench, 3)
    elif fault == "is cut off":
        bench.isolate(3)
    else:
        bench.cut = {(1, 3), (2, 3)}
    bench.run(3 * TIMING.election_ms)
    leader = bench.leader()
    assert leader != 3
    bench.run(LONG_MS)
    assert len(only([sent for _, held in bench.nodes[3].waiting for sent in held], Prepare)) <= 2
    hold_disks(bench)
    bench.heal()
    if fault != "hangs":  # its Prepare arrives before it hears of the new leader
        bench.tick(TIMING.heartbeat_ms, 3)
        bench.pump()
        bench.run(LONG_MS)
        assert bench.leader() == leader


# --- the voter


def test_voter_neither_stands_nor_grants_pre_vote_until_promise_is_durable() -> None:
    paxos = core(2)
    paxos.step(1, Prepare(Ballot(1, 1), 1, transfer=False))
    batch = paxos.take().batch
    pass_time(paxos, TIMING.disk_ms - 100)
    paxos.step(3, PreVote(Ballot(2, 3)))
    assert paxos.take().send_now == []
    paxos.synced(batch)
    assert has_started_over(paxos)


def voter_after_sync(sync_ms: int) -> Paxos:
    """Replica 2 of three, whose promise to replica 1 has just been synced."""
    paxos = core(2)
    paxos.step(1, Prepare(Ballot(1, 1), 1, transfer=False))
    batch = paxos.take().batch
    pass_time(paxos, sync_ms)
    paxos.synced(batch)
    return paxos


def grants_pre_vote(paxos: Paxos) -> bool:
    paxos.step(3, PreVote(Ballot(2, 3)))
    return bool(only(drain(paxos), PreVoteGranted))


def test_voter_with_quick_disk_grants_pre_vote_at_once() -> None:
    assert grants_pre_vote(voter_after_sync(0))


@pytest.mark.parametrize(("sync_ms", "counts_ms"), [(1000, 1000), (10 * TIMING.disk_ms, TIMING.disk_ms)])
def test_voter_with_slow_disk_allows_candidate_further_syncs(sync_ms: int, counts_ms: int) -> None:
    paxos = voter_after_sync(sync_ms)
    pass_time(paxos, CANDIDATE_SYNCS * counts_ms - 20)
    assert not only(drain(paxos), PreVote)
    assert not grants_pre_vote(paxos)
    pass_time(paxos, 20)
    assert grants_pre_vote(paxos)


def test_voter_with_slow_disk_replaces_candidate_that_has_led_without_delay() -> None:
    paxos = voter_after_sync(1000)
    paxos.step(1, Accept(Ballot(1, 1), base=1, first=1, kinds=b"", values=(), commit=0, chain=paxos.chain, heartbeat=1))
    pass_time(paxos, TIMING.election_ms)
    assert grants_pre_vote(paxos)


def test_later_syncs_do_not_renew_the_wait_for_a_candidate() -> None:
    """That wait would delay the next election."""
    bench = led_by_first()
    deadline_ms = bench[2]._election.candidate_deadline_ms
    bench.propose(1, b"a")
    bench.run(200)
    assert bench[2]._election.candidate_deadline_ms == deadline_ms
