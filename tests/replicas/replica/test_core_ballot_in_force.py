# SPDX-License-Identifier: Apache-2.0
"""The ballot in force: recovering it from a snapshot, and which ballot a leader serves under.

Consensus must know a snapshot's ballot in force although its LEADS entry is no longer in any log.
"""

from replicas.machine.core import Machine
from replicas.paxos.consensus import Timing
from replicas.paxos.core import Paxos
from replicas.paxos.messages import Accepted, PreVote, PreVoteGranted, Promise
from replicas.paxos.values import Ballot, Configuration, Durable, Entry, EntryKind, Member, encode_ballot
from replicas.replica.core import Replica
from tests.replicas.machine.harness import settings_of

CONFIGURATION = Configuration("test", 1, tuple(Member(i, f"r{i}", bytes([i])) for i in (1, 2, 3)), settings_of())
BALLOT_IN_FORCE = Ballot(12, 2)
STALE = Entry(6, Ballot(11, 1), EntryKind.COMMAND, b"never chosen, and it follows on what is lost")


def _machine(slot: int) -> Machine:
    machine = Machine(CONFIGURATION)
    machine.applied, machine.ballot_in_force = slot, (BALLOT_IN_FORCE.round, BALLOT_IN_FORCE.replica)
    return machine


def _replica(durable: Durable, machine: Machine) -> Replica:
    paxos = Paxos(replica=1, configuration=CONFIGURATION, durable=durable, timing=Timing(), rng=lambda: 0.5, now_ms=0)
    return Replica(paxos=paxos, machine=machine, namespace_term_ms=5_000, now_ms=0, life=0)


def _becomes_leader(core: Replica) -> Entry:
    """Elects the replica, and returns its first proposals."""
    core.tick(260)
    (ballot,) = {message.ballot for _, message in core.take().send_now if isinstance(message, PreVote)}
    core.on_peer_message(2, PreVoteGranted(ballot, 5))
    core.synced(core.take().batch)
    core.on_peer_message(2, Promise(ballot, 6, (), 5, (), 0))
    return core.paxos._log.get(6)


def test_start_from_snapshot_discards_entries_of_older_ballot() -> None:
    """The old entries follow a LEADS entry that is now only in the snapshot."""
    durable = Durable(
        promised=BALLOT_IN_FORCE, entries=(STALE,), snapshot_slot=5, configuration=CONFIGURATION, chosen=5
    )
    assert _becomes_leader(_replica(durable, _machine(5))).kind == EntryKind.NOOP


def test_fetched_snapshot_discards_entries_of_older_ballot() -> None:
    old = tuple(Entry(slot, Ballot(11, 1), EntryKind.COMMAND, b"old") for slot in range(1, 6))
    core = _replica(Durable(promised=Ballot(11, 1), entries=(*old, STALE)), Machine(CONFIGURATION))
    core.take()
    core.snapshot_installed(5, CONFIGURATION, 0, BALLOT_IN_FORCE, _machine(5))
    core.synced(core.take().batch)
    assert _becomes_leader(core).kind == EntryKind.NOOP


def test_leader_does_not_serve_under_rival_ballot_of_same_round() -> None:
    """Both replicas were candidates at once, and the rival proposed only its LEADS entry."""
    durable, other = Durable(promised=Ballot(11, 1)), Ballot(12, 1)
    paxos = Paxos(replica=3, configuration=CONFIGURATION, durable=durable, timing=Timing(), rng=lambda: 0.5, now_ms=0)
    core = Replica(paxos=paxos, machine=Machine(CONFIGURATION), namespace_term_ms=5_000, now_ms=0, life=0)
    core.tick(260)
    core.take()
    ballot = Ballot(12, 3)
    core.on_peer_message(2, PreVoteGranted(ballot, 0))
    core.synced(core.take().batch)
    core.on_peer_message(2, Promise(ballot, 1, (Entry(1, other, EntryKind.LEADS, encode_ballot(other)),), 0, (), 0))
    core.synced(core.take().batch)
    core.on_peer_message(2, Accepted(ballot, 1, 1, 0))
    core.take()
    assert core.paxos.leads
    assert core.machine.ballot_in_force == other
    assert core._context.leadership is None
    core.on_peer_message(2, Accepted(ballot, 2, 2, 0))
    core.take()
    assert core.machine.ballot_in_force == ballot
    assert core._context.leadership is not None
