# SPDX-License-Identifier: Apache-2.0
"""Randomized phase 1: every later candidate finds what a quorum accepted, even among ballots of the same round.

In the simulation, two candidates of one round rarely both lead. Here acceptors and candidacies are driven
directly, without messages or time. Each of six ballots in two rounds is led at most once, by any quorum and in
any order, and each acceptor accepts any permitted prefix. Some lose accepted entries in a crash and know it.
"""

import random

import pytest

from replicas.paxos.election import Candidacy
from replicas.paxos.log import Acceptor
from replicas.paxos.messages import Promise
from replicas.paxos.values import NO_BALLOT, Ballot, Durable, Entry, EntryKind, decode_ballot, encode_ballot
from tests.replicas.paxos.harness import COMMAND, configuration

REPLICAS = (1, 2, 3)
BALLOTS = [Ballot(round_, replica) for round_ in (1, 2) for replica in REPLICAS]

HISTORIES = 5000
"""About one second. Each of the targeted bugs shows in at least one history in a thousand."""

STEPS = 16


class Group:
    """Three acceptors, the proposals of each ballot, and which acceptors have ever accepted them."""

    def __init__(self) -> None:
        self.acceptors = {replica: Acceptor(Durable()) for replica in REPLICAS}
        self.proposals: dict[Ballot, list[Entry]] = {}
        self.accepted: dict[Ballot, dict[int, int]] = {}
        """By ballot and acceptor, the slot up to which it has accepted at that ballot."""
        self.chosen: dict[int, tuple[int, bytes]] = {}

    def promise(self, replica: int, ballot: Ballot) -> None:
        """Promises the ballot. All writes in this model are durable at once."""
        acceptor = self.acceptors[replica]
        if ballot > acceptor.promised:
            acceptor.promise(ballot)
        acceptor.synced(acceptor.seal(0)[1])

    def lead(self, ballot: Ballot, voter: int, count: int) -> None:
        """The ballot's owner asks `voter`, or all acceptors, and proposes what it finds, then LEADS and
        some commands.
        """
        own = ballot.replica
        voters = [other for other in REPLICAS if other != own and voter in {other, own}]
        if ballot in self.proposals or any(self.acceptors[one].promised >= ballot for one in (own, *voters)):
            return
        candidacy = Candidacy(
            replica=own, ballot=ballot, configuration=configuration(REPLICAS), from_slot=1, preparing=True
        )
        for one in (own, *voters):
            self.promise(one, ballot)
        for one in voters:
            log = self.acceptors[one].log
            doubts = tuple(sorted(self.acceptors[one].doubtful))
            assert candidacy.add_promise(one, Promise(ballot, 1, tuple(log.span(1, log.last)), 0, doubts, 0)) is None
        if not candidacy.is_complete(self.acceptors[own]):
            return
        found = candidacy.recover_entries(self.acceptors[own], NO_BALLOT)
        assert [entry.slot for entry in found] == [*range(1, len(found) + 1)]
        begin = len(found) + 1
        found.append(Entry(begin, ballot, int(EntryKind.LEADS), encode_ballot(ballot)))
        found += [Entry(begin + n, ballot, COMMAND, encode_ballot(ballot)) for n in range(1, count)]
        self.proposals[ballot], self.accepted[ballot] = found, {}
        self.accept(ballot, own, len(found))

    def accept(self, ballot: Ballot, replica: int, count: int) -> None:
        """Delivers the next few proposals of that ballot, if it has a leader and nothing higher was promised."""
        acceptor = self.acceptors[replica]
        if ballot not in self.proposals or acceptor.promised > ballot:
            return
        self.promise(replica, ballot)
        before = self.accepted[ballot].get(replica, 0)
        for entry in self.proposals[ballot][before : before + count]:
            acceptor.write([entry])
            self.accepted[ballot][replica] = entry.slot
        self.promise(replica, ballot)

    def doubt(self, replica: int, slot: int) -> None:
        """Restarts the acceptor with that slot doubtful."""
        log = self.acceptors[replica].log
        if not 1 <= slot <= log.last or any(slot in acceptor.doubtful for acceptor in self.acceptors.values()):
            return
        gone = Entry(slot, NO_BALLOT, int(EntryKind.NOOP), b"")
        entries = tuple(gone if entry.slot == slot else entry for entry in log.span(1, log.last))
        former = self.acceptors[replica]
        doubtful = frozenset({slot, *former.doubtful})
        self.acceptors[replica] = Acceptor(Durable(promised=former.promised, entries=entries, doubtful=doubtful))

    def check(self) -> None:
        """Checks that a slot has at most one chosen value, and that no earlier leader's value follows a LEADS entry."""
        for ballot, by in self.accepted.items():
            upto = sorted([0, 0, *by.values()])[-2]
            for entry in self.proposals[ballot][:upto]:
                value = (entry.kind, entry.value)
                assert self.chosen.setdefault(entry.slot, value) == value, f"slot {entry.slot} at {ballot}"
        ballot_in_force = NO_BALLOT
        for _, (kind, value) in sorted(self.chosen.items()):
            if kind != EntryKind.NOOP:
                proposer = decode_ballot(value)
                assert proposer >= ballot_in_force or kind == EntryKind.LEADS, (
                    f"a command of {proposer} is chosen behind {ballot_in_force}"
                )
                ballot_in_force = max(ballot_in_force, proposer)

    def step(self, rng: random.Random) -> None:
        """Performs one possible action. Low ballots are preferred, or the history would end too soon."""
        replica, count = rng.choice(REPLICAS), rng.randint(1, 4)
        kind = rng.choice(("lead", "lead", "accept", "accept", "accept", "doubt"))
        if kind == "lead":
            free = [ballot for ballot in BALLOTS if ballot > self.acceptors[ballot.replica].promised]
            if free:
                self.lead(rng.choice(free[:2]), replica, count)
        elif kind == "accept" and self.proposals:
            self.accept(rng.choice([*self.proposals]), replica, count)
        elif kind == "doubt" and count == 1:
            self.doubt(replica, rng.randint(1, 3))


@pytest.mark.deep
def test_later_candidates_find_every_value_accepted_by_quorum() -> None:
    for seed in range(HISTORIES):
        rng = random.Random(seed)
        group = Group()
        for _ in range(STEPS):
            group.step(rng)
            group.check()
