# SPDX-License-Identifier: Apache-2.0
"""Phase 1: the votes that a candidate has, and what it must propose again. It sends nothing and knows no time.

A candidacy starts as a pre-vote, which changes no state anywhere, and goes on to prepare under its own ballot. For each
slot it takes the value that was accepted under the highest ballot.
"""

from __future__ import annotations

from replicas.paxos.acceptor import Acceptor
from replicas.paxos.messages import Promise
from replicas.paxos.values import Ballot, Configuration, Entry, EntryKind, decode_ballot


class _Vote:
    """What one acceptor has promised so far. Its pages arrive in order."""

    __slots__ = ("done", "floor", "next_slot", "unknown")

    def __init__(self, next_slot: int) -> None:
        self.next_slot = next_slot
        self.done = False
        self.floor = 0
        self.unknown: set[int] = set()


class Candidacy:
    """One attempt of this replica to lead, under `ballot`, in the configuration in force at its floor."""

    def __init__(
        self,
        *,
        replica: int,
        ballot: Ballot,
        configuration: Configuration,
        from_slot: int,
        preparing: bool,
        transfer: bool = False,
    ) -> None:
        self.ballot = ballot
        self.configuration = configuration
        self.from_slot = from_slot
        self.preparing = preparing
        self.transfer = transfer
        self._replica = replica
        self._granted: dict[int, int] = {}  # voter -> its floor
        self._votes = {member: _Vote(from_slot) for member in configuration.ids if member != replica}
        self._found: dict[int, Entry] = {}

    # --- the pre-vote

    def grant(self, voter: int, floor: int) -> None:
        """`voter` would promise, and knows slots up to `floor` to be chosen."""
        if voter in self.configuration.ids:
            self._granted[voter] = floor

    @property
    def granted(self) -> bool:
        """Whether a quorum, counting this replica, would promise."""
        return len(self._granted.keys() | {self._replica}) >= self.configuration.quorum

    # --- the promises

    def promised(self, voter: int, message: Promise) -> int:
        """Records one page of a promise. Returns the first slot of the next page; 0 if there is none to ask for."""
        vote = self._votes.get(voter)
        if vote is None or vote.done or message.from_slot != vote.next_slot:
            return 0  # not a member, or a duplicate page
        for entry in message.entries:
            self._find(entry)
        vote.floor = message.chosen
        vote.unknown.update(message.unknown)
        vote.next_slot = message.next_slot
        vote.done = message.next_slot == 0
        return message.next_slot

    def _find(self, entry: Entry) -> None:
        best = self._found.get(entry.slot)
        if best is None or entry.ballot > best.ballot:
            self._found[entry.slot] = entry
        elif entry.ballot == best.ballot:
            assert entry.kind == best.kind, f"slot {entry.slot} has two kinds under {entry.ballot}"
            assert entry.value == best.value, f"slot {entry.slot} has two values under {entry.ballot}"

    def unanswered(self) -> list[tuple[int, int]]:
        """The members that have not answered in full, each with the slot to ask it from."""
        if self.preparing:
            return [(member, vote.next_slot) for member, vote in self._votes.items() if not vote.done]
        return [(member, self.from_slot) for member in self._votes if member not in self._granted]

    def behind(self) -> tuple[int, int] | None:
        """The voter with the highest floor, and that floor: the candidate must reach it before it goes on."""
        floors = (
            self._granted if not self.preparing else {m: vote.floor for m, vote in self._votes.items() if vote.done}
        )
        best = max(floors, key=lambda member: floors[member], default=None)
        return None if best is None else (best, floors[best])

    def complete(self, acceptor: Acceptor) -> bool:
        """Whether a quorum has promised in full, and for every slot a quorum of those that are not in doubt about it.

        This replica's own promise counts from the moment that it is on its disk.
        """
        done = [vote.unknown for vote in self._votes.values() if vote.done]
        if acceptor.promised_durably >= self.ballot:
            done.append(acceptor.doubtful)
        quorum = self.configuration.quorum
        if len(done) < quorum:
            return False
        in_doubt = {slot for unknown in done for slot in unknown if slot > acceptor.log.chosen}
        return all(sum(slot not in unknown for unknown in done) >= quorum for slot in in_doubt)

    def recovered(self, acceptor: Acceptor, in_force: Ballot) -> list[Entry]:
        """The entries to propose again, without a gap from the first slot above the floor: found values, or no-ops.

        A leader proposes LEADS after everything that can have been chosen below its ballot. So after a LEADS, in the
        log or `in_force` at the floor, nothing of a lower ballot was chosen. Nor may it be chosen now, as it may depend
        on an entry that is missing ("primary order" in Zab): a client's call on its attachment, say.
        """
        log = acceptor.log
        for entry in log.span(log.chosen + 1, log.last):
            self._find(entry)
        base = log.chosen + 1
        last = max((slot for slot in self._found if slot >= base), default=base - 1)
        entries = []
        last_leads = in_force
        for slot in range(base, last + 1):
            found = self._found.get(slot)
            if found is None or found.ballot < last_leads:
                entries.append(Entry(slot, self.ballot, int(EntryKind.NOOP), b""))
                continue
            entries.append(found._replace(ballot=self.ballot))
            if found.kind == EntryKind.LEADS:
                last_leads = max(last_leads, decode_ballot(found.value))
        return entries
