# SPDX-License-Identifier: Apache-2.0
"""Invariants asserted in production. A violation stops the replica before it can act on wrong state."""

import pytest

from replicas.paxos.election import Candidacy
from replicas.paxos.log import Acceptor, link
from replicas.paxos.messages import Prepare, Promise
from replicas.paxos.values import Ballot, Durable, Entry
from tests.replicas.paxos.harness import COMMAND, accept, configuration, core, drain, entry


def test_non_increasing_promise_asserts() -> None:
    acceptor = Acceptor(Durable(promised=Ballot(3, 1)))
    with pytest.raises(AssertionError):
        acceptor.promise(Ballot(2, 9))
    with pytest.raises(AssertionError):
        acceptor.promise(Ballot(3, 1))


def test_two_values_for_slot_and_ballot_in_promises_asserts() -> None:
    """Two acceptors report different values under one ballot, so one of them has a broken disk or code."""
    candidacy = Candidacy(
        replica=1, ballot=Ballot(5, 1), configuration=configuration((1, 2, 3)), from_slot=1, preparing=True
    )
    candidacy.add_promise(2, Promise(Ballot(5, 1), 1, (entry(1, (1, 2), b"a"),), 0, (), 0))
    with pytest.raises(AssertionError, match="two values"):
        candidacy.add_promise(3, Promise(Ballot(5, 1), 1, (entry(1, (1, 2), b"b"),), 0, (), 0))


def test_two_values_for_slot_and_ballot_from_leader_asserts() -> None:
    paxos = core()
    paxos.step(2, accept((1, 2), 1, b"a", b"b"))
    paxos.step(2, accept((1, 2), 1, b"a", b"b", b"c"))
    with pytest.raises(AssertionError, match="two values"):
        paxos.step(2, accept((1, 2), 1, b"a", b"X", b"c"))


def test_heartbeat_with_mismatched_chain_asserts() -> None:
    """One of the logs is corrupt, and continuing would spread the corruption."""
    paxos = core()
    paxos.step(2, accept((1, 2), 1, b"a"))
    drain(paxos)
    good = link(0, entry(1, (1, 2), b"a"))
    paxos.step(2, accept((1, 2), 2, commit=1, chain=good, beat=1))
    drain(paxos)
    with pytest.raises(AssertionError, match="another value"):
        paxos.step(2, accept((1, 2), 2, commit=1, chain=good + 1, beat=2))


def test_chain_ahead_of_floor_is_checked_after_sync() -> None:
    """The follower's disk may be behind when the heartbeat arrives."""
    paxos = core()
    paxos.step(2, accept((1, 2), 1, b"a"))
    output = paxos.take()
    paxos.step(2, accept((1, 2), 2, commit=1, chain=1, beat=1))
    with pytest.raises(AssertionError, match="another value"):
        paxos.synced(output.batch)


def test_sync_of_unknown_batch_asserts() -> None:
    with pytest.raises(AssertionError):
        Acceptor(Durable()).synced(1)


def test_unknown_message_type_asserts() -> None:
    """The codec would have rejected it."""
    with pytest.raises(AssertionError):
        core().step(2, Entry(1, Ballot(1, 1), COMMAND, b""))


def test_prepare_from_non_owner_of_ballot_is_ignored() -> None:
    paxos = core()
    paxos.step(3, Prepare(Ballot(4, 2), 1, False))
    assert not drain(paxos)
    assert paxos.promised == Ballot(0, 0)
