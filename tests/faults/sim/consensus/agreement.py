# SPDX-License-Identifier: Apache-2.0
"""Safety invariants across all replicas of a consensus simulation.

Each slot has one value, for ever; each command is where its leader put it; nothing acknowledged is lost; no read
is stale.
"""

from replicas.paxos.core import Paxos
from replicas.paxos.values import (
    NO_BALLOT,
    Ballot,
    Configuration,
    Entry,
    EntryKind,
    decode_ballot,
    decode_configuration,
)
from tests.faults.sim.consensus.paxos_lemmas import LemmaChecker


class Agreement:
    """Checks every entry that any replica delivers as chosen, across restarts."""

    def __init__(self, configuration: Configuration, evidence: LemmaChecker) -> None:
        self.evidence = evidence
        self.log: dict[int, tuple[int, bytes]] = {}
        self.configuration = configuration
        """The configuration that decides the first undelivered slot."""
        self.intended: set[Configuration] = {configuration}
        """Every configuration that was ever proposed."""
        self.ballot_in_force = NO_BALLOT
        """The ballot in force at that slot."""
        self.ballots_in_force = 0
        self.acknowledged: dict[bytes, int] = {}
        self.confirmed = 0
        self.failed = 0
        self._proposed: dict[bytes, tuple[int, Ballot]] = {}

    @property
    def end(self) -> int:
        """The last slot that any replica has delivered, and so an upper bound for every answer."""
        return self.evidence.end

    def propose(self, value: bytes, slot: int, ballot: Ballot) -> None:
        """Record that a leader has proposed a client's command in a slot."""
        self._proposed[value] = slot, ballot

    def chosen(self, replica: int, entry: Entry) -> None:
        """Check an entry that a replica delivers as chosen."""
        value = (entry.kind, entry.value)
        before = self.log.get(entry.slot)
        if before is not None:
            assert before == value, f"replica {replica}: slot {entry.slot} is {value}, and was {before} elsewhere"
            return
        self.evidence.choose(entry.slot, entry.kind, entry.value, self.configuration)
        self.log[entry.slot] = value
        if entry.kind == EntryKind.COMMAND:
            self._follows_its_leader(entry)
        elif entry.kind == EntryKind.LEADS:
            ballot = decode_ballot(entry.value)
            self.ballots_in_force += ballot > self.ballot_in_force
            self.ballot_in_force = max(self.ballot_in_force, ballot)
        elif entry.kind == EntryKind.CONFIGURATION:
            configuration = decode_configuration(entry.value)
            assert configuration in self.intended, f"slot {entry.slot} holds members that nobody has proposed"
            if configuration.epoch == self.configuration.epoch + 1:
                self.configuration = configuration

    def _follows_its_leader(self, entry: Entry) -> None:
        """Check Zab's primary order: a command is chosen in the slot that its leader gave it, between that leader's
        LEADS and the next one.
        """
        assert entry.value in self._proposed, f"slot {entry.slot} is {entry.value!r}, which nobody has proposed"
        slot, ballot = self._proposed[entry.value]
        assert slot == entry.slot, f"{entry.value!r} was proposed for slot {slot} and is chosen at {entry.slot}"
        assert ballot == self.ballot_in_force, (
            f"{entry.value!r} was proposed under {tuple(ballot)} and is chosen under {tuple(self.ballot_in_force)}"
        )

    def up_to_date(self, replica: int, core: Paxos) -> None:
        """Check that an up-to-date replica has the right configuration and ballot in force."""
        if core.chosen == self.end:
            assert core.configuration.epoch == self.configuration.epoch, (
                f"replica {replica} has a different configuration"
            )
            assert core.ballot_in_force == self.ballot_in_force, f"replica {replica} has a different ballot in force"

    def acknowledge(self, value: bytes, slot: int) -> None:
        """Record that a client's command was acknowledged."""
        self.acknowledged[value] = slot

    def confirm(self, replica: int, floor: int, answered_before: int, leads: bool) -> None:
        """Check a read confirmed at slot `floor`.

        When it was requested, others had answered up to `answered_before`, and `leads` tells whether a quorum could
        still confirm this leader.
        """
        self.confirmed += 1
        assert floor >= answered_before, (
            f"replica {replica} reads at {floor} what others have seen at {answered_before}"
        )
        assert leads, f"replica {replica} was deposed by a quorum before the read, and is confirmed"

    def kept(self) -> None:
        """Check that every acknowledged command is still in its slot."""
        for value, slot in self.acknowledged.items():
            assert self.log[slot] == (EntryKind.COMMAND, value)
