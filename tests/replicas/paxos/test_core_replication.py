# SPDX-License-Identifier: Apache-2.0
"""Paxos phase 2 across roles: ballots, restarts, serving fetches, and when a new leader is ready."""

import pytest

from replicas.paxos.consensus import Role
from replicas.paxos.messages import Accept, Accepted, Chosen, Fetch, PreVote, PreVoteGranted, Promise, Refuse, Truncated
from replicas.paxos.values import Ballot, ChosenTo, Durable, EntryKind
from tests.replicas.paxos.harness import COMMAND, Bench, accept, core, drain, entry, only


def test_lower_accept_is_refused() -> None:
    paxos = core(durable=Durable(promised=Ballot(5, 3)))
    paxos.step(2, accept((4, 2), 1, b"a"))
    assert only(drain(paxos), Refuse) == [Refuse(Ballot(5, 3), 0)]
    assert paxos._log.last == 0


def test_accept_from_non_owner_of_ballot_is_ignored() -> None:
    paxos = core()
    paxos.step(3, accept((1, 2), 1, b"a"))
    assert not drain(paxos)


def test_fetched_entry_does_not_lower_accepted_ballot() -> None:
    """Replica 3 accepted `v` under (4, 2) as part of the quorum that chose it. If a page overwrote that with a lower
    ballot and a crash lost the floor, a later candidate could prefer an unchosen value of a ballot in between.
    """
    paxos = core(3, durable=Durable(promised=Ballot(4, 2), entries=(entry(1, (4, 2), b"v"),)))
    paxos.step(2, Chosen(1, bytes([COMMAND]), (b"v",), 1, Ballot(4, 2)))
    assert paxos._log.get(1).ballot >= Ballot(4, 2)


def test_restarted_leader_uses_higher_ballot_and_recovers_writes() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    ballot = paxos.ballot
    bench.nodes[1].holds_disk = True
    bench.propose(1, b"a")
    bench.pump()
    bench.nodes[1].holds_disk = False
    bench.nodes[1].restart(bench.now_ms)
    assert bench[1].promised == ballot
    bench.now_ms += 1000
    bench.elect(1)
    assert bench[1].ballot > ballot
    assert bench.nodes[1].values == [b"a"]


def test_fetch_is_answered_with_chosen_page_or_truncated() -> None:
    """A fetch beyond the chosen entries gets no reply."""
    paxos = core(durable=Durable(entries=tuple(entry(s, (1, 2), b"%d" % s) for s in (1, 2, 3)), chosen=2))
    paxos.step(3, Fetch(1))
    assert drain(paxos) == [(3, Chosen(1, bytes([COMMAND] * 2), (b"1", b"2"), 2, Ballot(0, 0)))]
    paxos.step(3, Fetch(3))
    assert drain(paxos) == []
    paxos.compact(1, paxos._log.chain_at(1))
    paxos.step(3, Fetch(1))
    assert drain(paxos) == [(3, Truncated(2))]
    paxos.step(3, Fetch(2))
    kept = Chosen(2, bytes([COMMAND]), (b"2",), 2, Ballot(0, 0))
    assert drain(paxos) == [(3, kept)], "a replica with the snapshot needs this slot next"


def test_chosen_floor_is_persisted_with_other_records() -> None:
    """It needs no sync of its own."""
    bench = Bench(3)
    bench.elect(1)
    for value in (b"a", b"b"):
        bench.propose(1, value)
        bench.pump()
    bench.nodes[1].restart(bench.now_ms)
    output = bench[1].take()
    assert output.chosen
    assert not output.persist
    assert ChosenTo(0) not in output.persist


def test_new_leader_is_not_ready_until_leads_entry_is_chosen() -> None:
    """Until then it confirms no read and no keepalive: something may have been chosen that it has not applied yet."""
    bench = Bench(3)
    bench[1]._election.deadline_ms = 0
    bench.tick(1, 1)
    bench.pump(lambda source, target, message: not isinstance(message, Accepted))
    assert bench[1].role is Role.LEADER
    assert not bench[1].ready
    assert bench[1].propose(b"x") is None
    assert not bench[1].confirm("read")
    bench.run(200)
    assert bench[1].ready
    assert bench[1].confirm("read")
    leads = [e for e in bench.nodes[2].chosen if e.kind == EntryKind.LEADS]
    assert len(leads) == 1
    assert bench[2].ballot_in_force == bench[1].ballot


@pytest.mark.parametrize("older", [Ballot(3, 3), Ballot(5, 1)])
def test_ballot_in_force_never_decreases(older: Ballot) -> None:
    """Otherwise reproposing an older LEADS entry would make that leader's Expire entries valid again."""
    from replicas.paxos.values import encode_ballot

    leads = int(EntryKind.LEADS)
    paxos = core()
    values = (encode_ballot(Ballot(5, 2)), encode_ballot(older))
    paxos.step(2, Accept(Ballot(6, 2), 1, 1, bytes([leads, leads]), values, 2, 0, 0))
    paxos._leader_commit = paxos._leader_chain = 0
    drain(paxos)
    assert paxos.chosen == 2
    assert paxos.ballot_in_force == Ballot(5, 2)


def test_leader_ignores_late_replies_to_earlier_roles() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    before = paxos.chosen
    paxos.step(2, PreVoteGranted(Ballot(1, 1), 0))
    paxos.step(2, Promise(paxos.ballot, 1, (), 0, (), 0))
    paxos.step(2, Chosen(1, bytes([COMMAND]), (b"x",), 1, Ballot(9, 9)))
    paxos.step(2, Truncated(100))
    bench[2].step(3, Accepted(paxos.ballot, 1, 1, 0))
    output = paxos.take()
    assert paxos.ready
    assert paxos.chosen == before
    assert output.fetch_snapshot_from is None


def test_pre_vote_changes_no_state() -> None:
    paxos = core()
    paxos.step(2, PreVote(Ballot(7, 2)))
    output = paxos.take()
    assert only(output.send_now, PreVoteGranted) == [PreVoteGranted(Ballot(7, 2), 0)]
    assert not output.persist
    assert paxos.promised == Ballot(0, 0)


def test_accept_from_the_replica_itself_is_ignored() -> None:
    paxos = core()
    paxos.step(1, accept((1, 1), 1, b"a"))
    assert (drain(paxos), paxos.leader) == ([], None)
