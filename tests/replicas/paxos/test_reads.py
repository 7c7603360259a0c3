# SPDX-License-Identifier: Apache-2.0
"""Which heartbeat round confirms which read."""

import pytest

from replicas.paxos.consensus import Role
from replicas.paxos.leader import Confirmations
from replicas.paxos.messages import (
    Accept,
    Accepted,
    Prepare,
    Refuse,
)
from replicas.paxos.values import Ballot
from tests.replicas.paxos.harness import Bench, only


@pytest.fixture
def confirmations() -> Confirmations:
    """Round 3 is for "a" and "b", round 5 for "c", and "d" waits for the next round."""
    confirmations = Confirmations()
    for heartbeat, tokens in ((3, "ab"), (4, ""), (5, "c")):
        for token in tokens:
            confirmations.ask(token)
        confirmations.begin_round(heartbeat)
    confirmations.ask("d")
    return confirmations


def test_round_confirms_its_tokens_once(confirmations: Confirmations) -> None:
    assert [confirmations.take_confirmed(heartbeat) for heartbeat in (2, 3, 3, 4, 5)] == [[], ["a", "b"], [], [], ["c"]]


def test_later_round_confirms_earlier_rounds_but_no_later_request(confirmations: Confirmations) -> None:
    assert confirmations.take_confirmed(9) == ["a", "b", "c"]


def test_drop_returns_all_tokens_in_order(confirmations: Confirmations) -> None:
    assert confirmations.take_all() == ["a", "b", "c", "d"]
    confirmations.begin_round(6)
    assert (confirmations.take_confirmed(6), confirmations.take_all()) == ([], [])


def test_read_is_not_confirmed_by_earlier_heartbeat_round() -> None:
    """Voters may have answered the earlier round before another leader was elected and completed a write."""
    bench = Bench(3)
    paxos = bench.elect(1)
    bench.tick(110)
    bench.take(1)
    under_way = only(bench.flight, Accept)[0].heartbeat
    assert paxos.confirm("read")
    for follower in (2, 3):
        paxos.step(follower, Accepted(paxos.ballot, paxos.chosen, paxos.chosen, under_way))
    output = paxos.take()
    assert not output.confirmed
    fresh = only(output.send_now, Accept)[0].heartbeat
    assert fresh > under_way
    paxos.step(2, Accepted(paxos.ballot, paxos.chosen, paxos.chosen, fresh))
    assert paxos.take().confirmed == ["read"]


def test_read_is_not_confirmed_by_non_heartbeat_acknowledgement() -> None:
    """It may have been sent before the round began, by a follower that has since promised another leader."""
    bench = Bench(3)
    paxos = bench.elect(1)
    bench.propose(1, b"written")
    paxos.take()
    assert paxos.confirm("read")
    paxos.take()
    for follower in (2, 3):
        paxos.step(follower, Accepted(paxos.ballot, paxos.chosen + 1, paxos.chosen + 1, 0))
    output = paxos.take()
    assert output.chosen, "the entry itself it does acknowledge"
    assert not output.confirmed


def test_one_heartbeat_round_confirms_all_pending_reads() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    for token in range(5):
        assert paxos.confirm(token)
    bench.take(1)
    assert len(only(bench.flight, Accept)) == 2
    bench.pump()
    assert bench.nodes[1].confirmed == [0, 1, 2, 3, 4]


def test_read_confirmation_counts_distinct_voters() -> None:
    bench = Bench(5)
    paxos = bench.elect(1)
    paxos.confirm("read")
    beat = only(paxos.take().send_now, Accept)[0].heartbeat
    for _ in range(4):
        paxos.step(2, Accepted(paxos.ballot, paxos.chosen, paxos.chosen, beat))
    assert not paxos.take().confirmed
    paxos.step(3, Accepted(paxos.ballot, paxos.chosen, paxos.chosen, beat))
    assert paxos.take().confirmed == ["read"]


def test_read_confirmation_does_not_wait_for_disk() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    for node in bench.nodes.values():
        node.holds_disk = True
    bench.propose(1, b"a")
    bench.pump()
    paxos.confirm("read")
    bench.pump()
    assert bench.nodes[1].confirmed == ["read"]


def test_pending_reads_fail_when_leader_is_deposed() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    paxos.confirm("begun")
    paxos.take()
    paxos.confirm("waiting")
    paxos.step(2, Prepare(Ballot(9, 2), 1, True))
    assert sorted(paxos.take().failed) == ["begun", "waiting"]
    assert not paxos.confirm("late")


def test_pending_reads_fail_when_leader_renews_ballot() -> None:
    """Heartbeat numbers restart with the new ballot, so an old round could be confirmed wrongly or block later ones."""
    bench = Bench(3)
    paxos = bench.elect(1)
    paxos.confirm("begun")
    paxos.take()
    paxos.confirm("waiting")
    paxos.step(2, Refuse(Ballot(9, 3), 0))
    assert paxos.role is Role.CANDIDATE
    assert sorted(paxos.take().failed) == ["begun", "waiting"]


def test_deposed_leader_confirms_no_reads() -> None:
    """An isolated leader does not know that it was deposed."""
    bench = Bench(3)
    old = bench.elect(1)
    bench.isolate(1)
    bench.now_ms += 501
    bench[2]._election.deadline_ms = bench.now_ms
    bench.tick(0, 2, 3)
    bench.pump()
    assert bench[2].ready
    assert old.ready, "it has not noticed yet"
    assert old.confirm("stale")
    bench.run(2000)
    assert bench.nodes[1].confirmed == []
    assert bench.nodes[1].failed == ["stale"]


def test_single_replica_confirms_reads_alone() -> None:
    bench = Bench(1)
    bench.run(60)
    assert bench[1].confirm("read")
    bench.pump()
    assert bench.nodes[1].confirmed == ["read"]
