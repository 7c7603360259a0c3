# SPDX-License-Identifier: Apache-2.0
"""Checks one replica's durability: compares what was written to a disk with what is found after a restart.

Synced data is there at the next start, unless it was overwritten later. A slot may be doubtful only on a damaged
disk, and stays doubtful until it is rewritten. An installed snapshot is there, and a fetched snapshot's promise
is kept as if the replica had made it.
"""

from collections.abc import Mapping

from replicas.paxos.values import NO_BALLOT, Ballot, Durable, Entry, Promised, Record

__all__ = ["DurabilityChecker"]


class DurabilityChecker:
    """What one replica's disk must contain, across restarts."""

    def __init__(self) -> None:
        self.promised = NO_BALLOT
        """The highest ballot that is durable or was mentioned in a sent message."""
        self._synced: dict[int, Entry] = {}
        self._written: dict[int, list[Entry]] = {}
        """The unsynced writes to each slot, any of which may have reached the disk."""
        self.doubted: frozenset[int] = frozenset()
        """The slots that recovery found doubtful and that have not been rewritten."""
        self._snapshot_slot = 0

    def wrote(self, records: list[Record]) -> None:
        """Record writes that may or may not reach the disk."""
        for record in records:
            if type(record) is Entry:
                self._written.setdefault(record.slot, []).append(record)

    def synced(self, records: list[Record]) -> None:
        """Record writes that are now durable."""
        for record in records:
            if type(record) is Entry:
                self._synced[record.slot] = record
                self.doubted -= {record.slot}
                later = self._written.get(record.slot)
                if later is not None:
                    del later[: later.index(record) + 1]
                    if not later:
                        del self._written[record.slot]
            elif type(record) is Promised:
                self.promised = max(self.promised, record.ballot)

    @property
    def synced_entries(self) -> Mapping[int, Entry]:
        """The durable entry of each slot that has not been found doubtful since."""
        return self._synced

    def said(self, ballot: Ballot) -> None:
        """Record a promise implied by a sent message or an installed snapshot."""
        self.promised = max(self.promised, ballot)

    def covers(self, slot: int) -> None:
        """Record that a snapshot of that slot was stored."""
        self._snapshot_slot = max(self._snapshot_slot, slot)

    def found(self, durable: Durable, *, damaged: bool) -> None:
        """Check what a restarted replica has recovered.

        Args:
            durable: what storage has recovered.
            damaged: whether the simulation has damaged this disk.

        """
        assert durable.promised >= self.promised, f"went back to promise {durable.promised} from {self.promised}"
        assert damaged or not durable.doubtful, f"an undamaged disk doubts {sorted(durable.doubtful)}"
        assert durable.snapshot_slot >= self._snapshot_slot, f"the snapshot of {self._snapshot_slot} is gone"
        assert durable.chosen < min(durable.doubtful, default=durable.chosen + 1), "what is in doubt is called chosen"
        entries = {entry.slot: entry for entry in durable.entries}
        for slot in self.doubted:
            forgiven = slot <= durable.snapshot_slot or slot in durable.doubtful or slot in self._written
            assert forgiven, f"slot {slot} was in doubt, and is not any more"
        for slot, synced in self._synced.items():
            if slot <= durable.snapshot_slot or slot in durable.doubtful:
                continue
            found = entries.get(slot)
            assert found is not None, f"slot {slot}, which was durable, is gone"
            assert found == synced or found in self._written.get(slot, ()), (
                f"slot {slot} held {synced}, and now {found}"
            )
        self._synced = {slot: entry for slot, entry in entries.items() if slot not in durable.doubtful}
        self._written = {}
        self.promised = durable.promised  # opening the storage has made it durable
        self.doubted = durable.doubtful
        self._snapshot_slot = durable.snapshot_slot
