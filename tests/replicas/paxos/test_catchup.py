# SPDX-License-Identifier: Apache-2.0
"""When a lagging replica asks for chosen entries, and whom."""

import pytest

from replicas.paxos.follower import CatchUp
from replicas.paxos.messages import Accepted, Chosen, Fetch, Promise, Refuse, Truncated
from replicas.paxos.values import Ballot, Durable, HistoriesDiffer
from tests.replicas.paxos.harness import COMMAND, TIMING, Bench, accept, configuration, core, drain, only
from tests.replicas.paxos.test_candidate import candidate


@pytest.fixture
def catch_up() -> CatchUp:
    """Has asked replica 2 at 1000 ms for the slots up to 50, and retries after 100 ms."""
    catch_up = CatchUp(100)
    assert catch_up.want(2, 50, 1000)
    return catch_up


def test_same_source_is_asked_again_only_after_retry_interval(catch_up: CatchUp) -> None:
    assert not catch_up.want(2, 60, 1099)
    assert catch_up.target == 60
    assert catch_up.want(2, 60, 1100)


def test_other_source_is_asked_at_once_and_target_never_falls(catch_up: CatchUp) -> None:
    assert catch_up.want(3, 40, 1001)
    assert (catch_up.source, catch_up.target) == (3, 50)


def test_retry_returns_source_once_per_retry_interval(catch_up: CatchUp) -> None:
    assert [catch_up.retry(now_ms) for now_ms in (1099, 1100, 1199, 1200)] == [None, 2, None, 2]


def test_page_below_target_continues_and_postpones_retry(catch_up: CatchUp) -> None:
    assert catch_up.retry_ms == 1100
    assert catch_up.advance(49, 1050) == 2
    assert catch_up.retry_ms == 1150


def test_page_at_target_ends_catch_up(catch_up: CatchUp) -> None:
    assert catch_up.advance(50, 1050) is None
    assert (catch_up.retry_ms, catch_up.retry(9999)) == (None, None)


def test_stop_forgets_source_and_target(catch_up: CatchUp) -> None:
    catch_up.stop()
    assert catch_up.retry(9999) is None
    assert catch_up.want(2, 10, 1001)
    assert catch_up.advance(10, 1002) is None


def test_follower_behind_truncated_log_fetches_snapshot() -> None:
    bench = Bench(3)
    bench.elect(1)
    bench.down = {3}
    bench.propose(1, *[b"%d" % number for number in range(7)])
    bench.pump()
    chosen, chain = bench[1].chosen, bench[1].chain
    bench[1].compact(chosen, chain)
    bench.down = set()
    bench.run(300)
    assert bench.nodes[3].fetch_snapshot_from == 1
    bench[3].installed(chosen, bench[1].configuration, chain, bench[1].promised)
    bench.propose(1, b"after")
    bench.run(300)
    assert bench.nodes[3].values == [b"after"]
    assert bench[3].chain == bench[1].chain


def test_stale_truncated_message_triggers_no_snapshot_fetch() -> None:
    """Fetching a snapshot needlessly could take minutes."""
    paxos = core()
    paxos.step(2, Chosen(1, bytes([COMMAND] * 3), (b"a", b"b", b"c"), 3, Ballot(1, 2)))
    for first_kept in (1, 4):
        paxos.step(3, Truncated(first_kept))
        assert paxos.take().fetch_snapshot_from is None
    paxos.step(3, Truncated(5))
    assert paxos.take().fetch_snapshot_from == 3


def test_fetch_retries_are_rate_limited() -> None:
    """The clock advances in milliseconds, and each request is answered with a page."""
    paxos = core()
    paxos.step(2, accept((1, 2), 9, base=9, commit=8, chain=1))
    assert only(drain(paxos), Fetch) == [Fetch(1)]
    asked = 0
    for now_ms in range(1, 450):
        paxos.tick(now_ms)
        asked += len(only(drain(paxos), Fetch))
    assert asked == 2, "each fifth of a second"


def test_snapshot_fetch_is_retried_until_installed() -> None:
    """After a failed fetch the daemon simply waits for the next request."""
    bench = Bench(3)
    bench.elect(1)
    bench.down = {3}
    bench.propose(1, b"a")
    bench.pump()
    bench[1].compact(bench[1].chosen, bench[1].chain)
    bench.down = set()
    for _ in range(2):
        bench.nodes[3].fetch_snapshot_from = None
        bench.run(500)
        assert bench.nodes[3].fetch_snapshot_from == 1


def test_lost_fetch_is_retried() -> None:
    bench = Bench(3)
    bench.elect(1)
    bench.down = {3}
    bench.propose(1, b"a")
    bench.pump()
    bench.run(200)
    bench.down = {1}
    bench.now_ms += 600
    bench[2]._election.deadline_ms = bench.now_ms
    bench.tick(1)
    bench.pump(lambda source, target, message: not isinstance(message, Chosen))
    assert bench.nodes[3].values == []
    bench.run(400)
    assert bench.nodes[3].values == [b"a"]


@pytest.mark.parametrize("slot", [2, 3])
def test_snapshot_that_arrives_after_its_slots_are_chosen_only_replaces_their_delivery(slot: int) -> None:
    paxos = core()
    paxos.step(2, Chosen(1, bytes([COMMAND] * 3), (b"a", b"b", b"c"), 3, Ballot(1, 2)))
    paxos.synced(paxos.take().batch)
    chain = paxos.chain
    paxos.installed(slot, paxos.configuration, chain, Ballot(1, 2))
    assert [entry.slot for entry in paxos.take().chosen] == list(range(slot + 1, 4))
    assert (paxos.chosen, paxos.chain) == (3, chain)


def test_snapshot_raises_the_promise_and_brings_its_members() -> None:
    paxos, members = core(), configuration((1, 2, 4), epoch=2)
    paxos.installed(9, members, 0, Ballot(5, 2))
    assert (paxos.promised, paxos.configuration, paxos.known_chosen) == (Ballot(5, 2), members, 9)


@pytest.mark.parametrize("role", ["leader", "candidate"])
def test_snapshot_beyond_the_floor_ends_a_leadership_or_candidacy(role: str) -> None:
    bench = Bench(3)
    if role == "leader":
        bench.elect(1)
    else:
        bench.isolate(1)
        bench.run(1000)
    paxos = bench[1]
    assert paxos.role.name.lower() == role
    paxos.installed(9, paxos.configuration, 0, paxos.promised)
    assert paxos.role.name == "FOLLOWER"


def test_each_fetched_page_asks_for_the_next_at_once() -> None:
    paxos = core()
    paxos.step(2, accept((1, 2), 9, base=9, commit=8, chain=1))
    drain(paxos)
    paxos.step(2, Chosen(1, bytes([COMMAND] * 3), (b"a", b"b", b"c"), 8, Ballot(1, 2)))
    assert only(drain(paxos), Fetch) == [Fetch(4)]


def test_leader_ignores_a_late_page_of_chosen_entries() -> None:
    """It would overwrite a proposal that has yet to be counted."""
    bench = Bench(3)
    leader = bench.elect(1)
    (slot,) = bench.propose(1, b"own")
    leader.step(2, Chosen(slot, bytes([COMMAND] * 2), (b"own", b"other"), slot + 1, Ballot(9, 2)))
    assert (leader.promised.replica, len(leader.entries_after(slot))) == (1, 0)


def test_log_that_continues_after_a_snapshot_can_be_compacted_again() -> None:
    paxos = core()
    paxos.step(2, Chosen(1, bytes([COMMAND]), (b"a",), 1, Ballot(1, 2)))
    drain(paxos)
    paxos.installed(5, paxos.configuration, 1234, Ballot(1, 2))
    paxos.step(2, Chosen(6, bytes([COMMAND]), (b"b",), 6, Ballot(1, 2)))
    drain(paxos)
    paxos.compact(6, paxos.chain)
    paxos.step(3, Fetch(6))
    assert only(drain(paxos), Truncated) == [Truncated(7)]


def test_follower_joins_its_leader_as_soon_as_the_snapshot_is_installed() -> None:
    paxos = core()
    paxos.step(2, accept((1, 2), 9, base=9, commit=8, chain=1))
    drain(paxos)
    paxos.installed(8, paxos.configuration, 1, Ballot(1, 2))
    assert only(drain(paxos), Accepted) == [Accepted(Ballot(1, 2), 8, 8, 0)]


def test_snapshot_of_another_history_than_the_leaders_is_noticed() -> None:
    paxos = core()
    paxos.step(2, accept((1, 2), 9, base=9, commit=8, chain=1))
    with pytest.raises(HistoriesDiffer):
        paxos.installed(8, paxos.configuration, 2, Ballot(1, 2))


def test_learner_asks_for_the_next_page_at_once_up_to_the_senders_floor() -> None:
    paxos = core(9)
    for slot, requests in (1, [(2, Fetch(2))]), (2, []):
        paxos.step(2, Chosen(slot, bytes([COMMAND]), (b"a",), 2, Ballot(1, 2)))
        assert drain(paxos) == requests


def test_follower_that_is_storing_the_last_page_fetches_nothing_more() -> None:
    paxos = core()
    paxos.step(2, Chosen(1, bytes([COMMAND]), (b"a",), 1, Ballot(1, 2)))
    paxos.step(2, accept((1, 2), 2, base=2))
    assert not only(drain(paxos), Fetch)


def test_candidate_repeats_a_lost_fetch() -> None:
    paxos, _ = candidate(Durable())
    paxos.step(2, Refuse(Ballot(0, 0), 5))
    assert only(drain(paxos), Fetch) == [Fetch(1)]
    paxos.tick(paxos.wake_ms + TIMING.heartbeat_ms)
    assert only(drain(paxos), Fetch) == [Fetch(1)]


def test_candidate_asks_for_a_snapshot_again_at_the_next_heartbeat() -> None:
    """The shell does not retry a fetch that has failed."""
    paxos, prepare = candidate(Durable())
    paxos.step(2, Promise(prepare.ballot, 1, (), 5, (), 0))
    paxos.step(2, Truncated(6))
    drain(paxos)
    paxos.tick(paxos.wake_ms)
    assert (2, Fetch(1)) in drain(paxos)


def test_candidate_stops_fetching_from_its_silent_leader() -> None:
    paxos = core()
    paxos.step(2, accept((1, 2), 9, base=9))
    while paxos.role.name == "FOLLOWER":
        paxos.tick(paxos.wake_ms)
        drain(paxos)
    paxos.tick(paxos.wake_ms + TIMING.heartbeat_ms)
    assert not only(drain(paxos), Fetch)
