# SPDX-License-Identifier: Apache-2.0
"""A replica of the Paxos model seen from outside: its disk, its history, and its local invariants.

The code's own state is read only to check it. The invariants across replicas are in agreement.py.
"""

from typing import Any, NamedTuple

from replicas.paxos import messages
from replicas.paxos.core import Paxos
from replicas.paxos.messages import Accept, Prepare, Promise
from replicas.paxos.values import NO_BALLOT, Ballot, ChosenTo, Entry, EntryKind, Promised, decode_ballot

Vote = tuple[int, Ballot, int, bytes]
"""(slot, ballot, kind, value)."""


class Facts(NamedTuple):
    """The permanent record of a replica's actions, taken from its disk and its messages."""

    votes: frozenset[Vote]
    """Every entry that was ever on its disk."""
    given: tuple[tuple[int, bytes], ...]
    """The entries that it delivered as chosen, from slot 1 on, across restarts."""
    proposed: frozenset[Vote]
    """The entries of its Accept messages."""
    promises: frozenset[Ballot]
    """The ballots that it has promised, including its own. Recorded only in scopes with membership changes."""
    bases: frozenset[tuple[Ballot, int]]
    """The ballots under which it has led, with the first slot of each. Only with membership changes."""


class Node:
    """A replica with its disk, and the history needed to check it."""

    __slots__ = (
        "ballots", "bases", "chosen_to", "commands", "core", "counted", "crashes", "entries", "given", "held",
        "promised", "promises", "proposed", "remembers_elections", "unsynced", "used", "votes",
    )  # fmt: skip

    def __init__(self, *, remembers_elections: bool) -> None:
        self.core: Paxos | None = None
        # The disk.
        self.promised = NO_BALLOT
        self.entries: dict[int, Entry] = {}
        self.chosen_to = 0
        self.unsynced: list[tuple[int, list[Any]]] = []
        self.held: list[tuple[int, int, Any]] = []  # (batch that must be synced, target, message)
        # The history.
        self.votes: set[Vote] = set()
        self.given: list[tuple[int, bytes]] = []
        self.proposed: set[Vote] = set()
        self.used = NO_BALLOT  # the highest ballot that it has prepared
        self.remembers_elections = remembers_elections
        self.promises: set[Ballot] = set()
        self.bases: set[tuple[Ballot, int]] = set()
        self.ballots = 0
        self.crashes = 0
        self.commands = 0
        self.counted = NO_BALLOT  # the ballot counted last in `ballots`

    def facts(self) -> Facts:
        """Return the facts that stay true whatever happens later."""
        return Facts(
            frozenset(self.votes),
            tuple(self.given),
            frozenset(self.proposed),
            frozenset(self.promises),
            frozenset(self.bases),
        )

    # --- what happens to it

    def write(self, record: Any) -> None:
        """Make a record durable."""
        match record:
            case Promised(ballot=ballot):
                assert ballot > self.promised, "a promise on the disk decreased"
                self.promised = ballot
            case Entry() as entry:
                assert entry.ballot <= self.promised, "an entry is durable under a ballot that is not promised"
                self.entries[entry.slot] = entry
                self.votes.add(tuple(entry))
            case ChosenTo(slot=slot):
                self.chosen_to = max(self.chosen_to, slot)

    def hand_out(self, entries: list[Entry]) -> None:
        """Record entries delivered as chosen. After a restart, delivery starts from the beginning."""
        for entry in entries:
            value = (int(entry.kind), entry.value)
            if entry.slot <= len(self.given):
                assert self.given[entry.slot - 1] == value, f"slot {entry.slot} was delivered with two values"
            else:
                assert entry.slot == len(self.given) + 1, "entries were delivered with a gap"
                self.given.append(value)

    # --- what must hold of it

    def check_message(self, number: int, message: Any) -> None:
        """Check that an outgoing message depends only on durable state."""
        match message:
            case Prepare(ballot=ballot):
                assert self.promised >= ballot, "a Prepare left before its promise was durable"
                if ballot != self.used:
                    assert ballot > self.used, "a ballot is used twice, or one below an older one of the same replica"
                    assert ballot.replica == number, "it prepares another replica's ballot"
                    self.used = ballot
                self._remember_promise(ballot)
            case Promise(ballot=ballot, entries=entries):
                assert self.promised >= ballot, "a Promise left before it was durable"
                for entry in entries:
                    assert tuple(entry) in self.votes, "a Promise reports an entry that is not durable"
                self._remember_promise(ballot)
            case Accept():
                self._check_accept(message)
            case messages.Accepted(ballot=ballot, upto=upto):
                assert self.promised >= ballot, "an acknowledgement left before the promise was durable"
                for slot in range(1, upto + 1):
                    at = any(vote[0] == slot and vote[1] == ballot for vote in self.votes)
                    assert at or slot <= len(self.given), f"slot {slot} is acknowledged, but not durable at {ballot}"
                    assert slot in self.entries, f"slot {slot} is acknowledged and is not on the disk"
            case _:
                pass

    def _check_accept(self, message: Accept) -> None:
        ballot = message.ballot
        assert self.promised >= ballot, "an Accept left before its leader's promise was durable"
        assert ballot == self.used, "an Accept under a ballot that was not prepared"
        for index, (kind, value) in enumerate(zip(message.kinds, message.values, strict=True)):
            self.proposed.add((message.first + index, ballot, int(kind), value))
        if self.remembers_elections:
            self.bases.add((ballot, message.base))

    def _remember_promise(self, ballot: Ballot) -> None:
        if self.remembers_elections:
            self.promises.add(ballot)

    def check(self, number: int) -> None:
        """Check after each step that what the core considers durable is durable, and that any leadership is valid."""
        core = self.core
        assert core is not None
        assert core.promised >= self.promised, "the core has promised less than its disk"
        assert core._acceptor.promised_durably <= self.promised, (
            "the core considers a promise durable that is not on its disk"
        )
        for slot in range(1, core._acceptor.durable + 1):
            assert slot in self.entries, f"the core wrongly considers slot {slot} durable"
        leadership = core._leadership
        if leadership is not None:
            assert leadership.ballot.replica == number, "it leads under another replica's ballot"
            assert leadership.ballot == core.promised == self.used, "it leads below its promise"
            self._check_ballot_in_force(core.chosen, leadership.base)
        if core.ready:
            assert leadership is not None
            slot = leadership.leads_slot
            assert slot <= len(self.given), "ready before its LEADS was delivered"
            kind, value = self.given[slot - 1]
            assert kind == EntryKind.LEADS, "ready without a LEADS of its own"
            assert decode_ballot(value) == leadership.ballot, "ready because of another replica's LEADS"

    def _check_ballot_in_force(self, floor: int, base: int) -> None:
        """Check that a leader has delivered no membership change in or after its first slot since it started."""
        for slot, (kind, _) in enumerate(self.given[:floor], 1):
            assert kind != EntryKind.CONFIGURATION or base > slot, (
                f"it still leads after the membership change in slot {slot}"
            )
