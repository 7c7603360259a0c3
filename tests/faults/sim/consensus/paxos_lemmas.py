# SPDX-License-Identifier: Apache-2.0
"""Checks lemmas of Paxos against each disk record and each message, across all replicas.

A broken rule makes two replicas choose differently only if further faults follow, which is rare. So the rules are
checked directly. The checks use what was written to the disks, never the code's own view of it. Each rule follows
from the protocol, so a correct implementation cannot break it.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Any, NamedTuple

from replicas.paxos import values
from replicas.paxos.messages import Accept, Accepted, Chosen, Prepare, PreVoteGranted, Promise, Refuse
from replicas.paxos.values import NO_BALLOT, Ballot, Configuration, Entry
from tests.faults.sim.core.record_disk import RecordDisk


class Limits(NamedTuple):
    """This simulation's limits on the data in flight and in one message."""

    page_entries: int
    page_bytes: int
    pages: int
    window_entries: int
    window_bytes: int
    overhead_bytes: int


ROOMY = Limits(
    page_entries=values.PAGE_ENTRIES,
    page_bytes=values.PAGE_BYTES,
    pages=values.PAGES_IN_FLIGHT,
    window_entries=values.WINDOW_ENTRIES,
    window_bytes=values.WINDOW_BYTES,
    overhead_bytes=values.ENTRY_OVERHEAD_BYTES,
)
"""The product's own limits."""


class Held:
    """The value proposed in one slot under one ballot, and the replicas whose disks have ever held it."""

    __slots__ = ("holders", "kind", "value")

    def __init__(self, kind: int, value: bytes) -> None:
        self.kind = kind
        self.value = value
        self.holders = 0  # a bit for each replica


class LemmaChecker:
    """Checks every record when it is written and when it is durable, and every message when it is sent."""

    def __init__(self, limits: Limits) -> None:
        self.limits = limits
        self.disks: dict[int, RecordDisk] = {}
        self.end = 0
        """The last slot that any replica has delivered as chosen."""
        self.spoken: Counter[str] = Counter()
        """The number of messages sent, by type."""
        self._slots: dict[int, dict[Ballot, Held]] = {}
        self._under: dict[int, Ballot] = {}  # slot -> the lowest ballot at which a quorum held it
        self._voters: dict[int, tuple[int, int]] = {}  # slot -> its voters as a bit mask, and their quorum
        self._promised: dict[int, Ballot] = {}  # as last written, synced or not
        self._claimed: dict[int, tuple[Ballot, int]] = {}
        self._first: dict[Ballot, int] = {}  # the lowest slot that its owner has written under it
        self._checked: Any = None  # the last message checked, since one is sent to many

    # --- the disks

    def began(self, replica: int) -> None:
        """Record that a replica has restarted from its disk, which may have lost unsynced writes."""
        self._promised[replica] = self.disks[replica].promised
        self._claimed.pop(replica, None)

    def written(self, replica: int, records: Iterable[Any]) -> None:
        """Check records that a replica has passed to its disk."""
        promised = self._promised[replica]
        for record in records:
            if type(record) is Entry:
                assert record.ballot >= promised, f"{replica} accepts at {record.ballot}, below its promise {promised}"
                self._accepts(replica, record)
            elif hasattr(record, "ballot"):
                promised = self._promised[replica] = record.ballot

    def _accepts(self, replica: int, entry: Entry) -> None:
        ballots = self._slots.setdefault(entry.slot, {})
        held = ballots.get(entry.ballot)
        if held is None:
            ballots[entry.ballot] = Held(entry.kind, entry.value)
            if entry.ballot.replica == replica:
                self._first.setdefault(entry.ballot, entry.slot)
            under = self._under.get(entry.slot)
            if under is not None and under < entry.ballot:
                self._holds_what_was_chosen(entry.slot, under, entry.ballot)
        else:
            assert (held.kind, held.value) == (entry.kind, entry.value), (
                f"replica {replica}: slot {entry.slot} has two values under {tuple(entry.ballot)}"
            )

    def _holds_what_was_chosen(self, slot: int, under: Ballot, ballot: Ballot) -> None:
        """Check that a higher ballot proposes only the chosen value (P2b in Paxos Made Simple)."""
        chosen, later = self._slots[slot][under], self._slots[slot][ballot]
        assert (chosen.kind, chosen.value) == (later.kind, later.value), (
            f"slot {slot} was chosen under {tuple(under)}, and is proposed with another value under {tuple(ballot)}"
        )

    def durable(self, replica: int, entry: Entry) -> None:
        """Record that an entry is durable on a replica."""
        self._slots[entry.slot][entry.ballot].holders |= 1 << replica

    # --- what is chosen

    def choose(self, slot: int, kind: int, value: bytes, configuration: Configuration) -> None:
        """Check that the first delivery of a slot is backed by a quorum that holds its value under one ballot."""
        assert slot == self.end + 1
        self.end = slot
        self._voters[slot] = sum(1 << member for member in configuration.ids), configuration.quorum
        ballots = self._slots.get(slot, {})
        reached = [b for b in self._reached(slot) if (ballots[b].kind, ballots[b].value) == (kind, value)]
        assert reached, f"slot {slot} is handed out as chosen, and no quorum's disks hold that under any one ballot"
        under = self._under[slot] = min(reached)
        for ballot in ballots:
            if ballot > under:
                self._holds_what_was_chosen(slot, under, ballot)

    def _reached(self, slot: int) -> list[Ballot]:
        """Return the ballots under which a quorum of disks holds a value for that slot."""
        members, quorum = self._voters[slot]
        ballots = self._slots.get(slot, {})
        return [ballot for ballot, held in ballots.items() if (held.holders & members).bit_count() >= quorum]

    def could_confirm(self, ballot: Ballot, configuration: Configuration) -> bool:
        """Return whether a quorum has promised nothing above `ballot`, so that its leader may be confirmed."""
        free = sum(self.disks[member].promised <= ballot for member in configuration.ids)
        return free >= configuration.quorum

    # --- messages

    def said(self, replica: int, message: Any) -> None:
        """Check that an outgoing message is true and within the size limits."""
        self.spoken[type(message).__name__] += 1
        match message:
            case Accept():
                self._said_durably(replica, message.ballot)
                if message is not self._checked:
                    self._checked = message
                    self._one_page(message.values)
                    assert message.ballot.replica == replica, "an Accept under another's ballot"
                    assert message.commit <= self.end, "a leader says more to be chosen than anybody has handed out"
            case Accepted():
                self._said_durably(replica, message.ballot)
                self._acknowledges(replica, message)
            case Promise():
                self._said_durably(replica, message.ballot)
                self._one_page([entry.value for entry in message.entries])
                self._promises(replica, message)
            case Prepare():
                self._said_durably(replica, message.ballot)
            case Chosen():
                self._one_page(message.values)
                assert message.first + len(message.values) - 1 <= self.end, "what is not chosen is said to be"
                assert message.chosen <= self.end, "what is not chosen is said to be"
            case PreVoteGranted() | Refuse():
                assert message.chosen <= self.end, "what is not chosen is said to be"

    def _said_durably(self, replica: int, ballot: Ballot) -> None:
        promised = self.disks[replica].promised
        assert promised >= ballot, f"{replica} speaks at {tuple(ballot)}; its disk has only promised {tuple(promised)}"

    def _one_page(self, values: Iterable[bytes]) -> None:
        sizes = [len(value) + self.limits.overhead_bytes for value in values]
        assert len(sizes) <= self.limits.page_entries, f"{len(sizes)} entries in one message"
        assert len(sizes) <= 1 or sum(sizes) <= self.limits.page_bytes, f"{sum(sizes)} bytes in one message"

    def _acknowledges(self, replica: int, message: Accepted) -> None:
        """Check that each acknowledged slot holds this leader's proposal, durably or as chosen up to this ballot.

        A value chosen under a higher ballot does not count: acknowledging it would amount to accepting below the
        promise.
        """
        ballot, claimed = self._claimed.get(replica, (NO_BALLOT, 0))
        if ballot != message.ballot:
            claimed = self._first.get(message.ballot, 1) - 1
        for slot in range(claimed + 1, message.upto + 1):
            ballots = self._slots.get(slot, {})
            proposed = ballots.get(message.ballot)
            if proposed is not None and proposed.holders >> replica & 1:
                continue
            assert slot <= self.end, f"{replica} acknowledges slot {slot}, which it does not hold"
            under = self._under[slot]
            assert under <= message.ballot or min(self._reached(slot)) <= message.ballot, (
                f"{replica} acknowledges slot {slot} under {tuple(message.ballot)}, and only {tuple(under)} chose it"
            )
            chosen = ballots[under]
            assert proposed is None or (proposed.kind, proposed.value) == (chosen.kind, chosen.value), (
                f"{replica} acknowledges slot {slot} under {tuple(message.ballot)}, for it holds another value chosen"
            )
        self._claimed[replica] = message.ballot, max(claimed, message.upto)

    def _promises(self, replica: int, message: Promise) -> None:
        """Check that a page of a promise reports all earlier entries in its range, and all that may have been lost."""
        told = {entry.slot: entry for entry in message.entries}
        disk = self.disks[replica]
        stop = message.next_slot or 1 << 62
        for entry in disk.above(max(message.chosen, message.from_slot - 1)):
            if entry.slot < stop and entry.ballot < message.ballot and entry.slot not in disk.doubtful:
                found = told.get(entry.slot)
                assert found is not None, f"{replica} promises and does not tell of slot {entry.slot}"
                assert found.ballot >= entry.ballot, f"{replica} promises and tells old news of slot {entry.slot}"
        lost = {slot for slot in disk.doubtful if slot > message.chosen and message.from_slot <= slot < stop}
        assert lost <= set(message.unknown), f"{replica} promises and does not tell that it may have lost {lost}"
