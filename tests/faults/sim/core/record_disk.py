# SPDX-License-Identifier: Apache-2.0
"""A disk of whole records, for simulating consensus without byte-level storage. Unsynced records may be lost.

A crash keeps the synced records and any prefix of the rest. With `doubt`, the last batch written is unreadable
afterwards: its slots come back as doubtful, with their previous contents.
"""

import random
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from replicas.paxos.values import NO_BALLOT, Ballot, ChosenTo, Configuration, Durable, Entry, EntryKind, Promised


class Snapshot(NamedTuple):
    """A snapshot up to `slot`. `state` stands in for the state machine, and is opaque to the disk."""

    slot: int
    configuration: Configuration
    chain: int
    promised: Ballot
    state: Any


class RecordDisk:
    """One replica's disk."""

    def __init__(self, rng: random.Random, kept: Callable[[Entry], None] = lambda _: None) -> None:
        self.snapshot: Snapshot | None = None
        self._rng = rng
        self._kept = kept  # called with each entry that becomes durable
        self._promised = NO_BALLOT
        self._recorded = NO_BALLOT  # not counting the promises of snapshots
        self._chosen = 0
        self._entries: dict[int, Entry] = {}
        self._doubtful: set[int] = set()
        self._unsynced: list[list[Any]] = []
        self._last: tuple[list[Any], dict[int, Entry | None]] = ([], {})  # the last synced batch, and what it overwrote

    def write(self, records: list[Any]) -> None:
        self._unsynced.append(records)

    def sync(self, batches: int) -> None:
        for records in self._unsynced[:batches]:
            overwritten = {r.slot: self._entries.get(r.slot) for r in records if type(r) is Entry}
            for record in records:
                self._apply(record)
            self._last = (records, overwritten)
        del self._unsynced[:batches]

    def _apply(self, record: Any) -> None:
        match record:
            case Promised(ballot=ballot):
                assert ballot > self._recorded, "a promise decreased"
                self._recorded = ballot
                self._promised = max(self._promised, ballot)
            case Entry() as entry:
                self._entries[entry.slot] = entry
                self._doubtful.discard(entry.slot)
                self._kept(entry)
            case ChosenTo(slot=slot):
                self._chosen = max(self._chosen, slot)
            case _:
                raise AssertionError(record)

    def crash(self, doubt: bool) -> None:
        records = [record for batch in self._unsynced for record in batch]
        kept = self._rng.randint(0, len(records))
        for record in records[:kept]:
            self._apply(record)
        if doubt and kept == 0:
            self._doubt()
        self._unsynced.clear()
        self._last = ([], {})

    def _doubt(self) -> None:
        records, overwritten = self._last
        for record in records:
            if type(record) is Entry and self._entries.get(record.slot) == record:
                slot = record.slot
                self._doubtful.add(slot)
                old = overwritten[slot]
                if old is None:
                    del self._entries[slot]
                else:
                    self._entries[slot] = old

    # --- durable state, for the checkers

    @property
    def promised(self) -> Ballot:
        """The highest promise."""
        return self._promised

    @property
    def floor(self) -> int:
        """The slot of the snapshot."""
        return 0 if self.snapshot is None else self.snapshot.slot

    @property
    def entries(self) -> Mapping[int, Entry]:
        """The entry in each slot above the snapshot."""
        return self._entries

    @property
    def doubtful(self) -> set[int]:
        """Slots that may have been lost."""
        return self._doubtful

    def above(self, slot: int) -> list[Entry]:
        """Return the entries above that slot."""
        return [entry for entry in self._entries.values() if entry.slot > slot]

    # --- snapshots and recovery

    def save(self, snapshot: Snapshot) -> None:
        """Store a snapshot durably and atomically, as a write followed by a rename would."""
        assert self.snapshot is None or snapshot.slot > self.snapshot.slot
        self.snapshot = snapshot
        self._promised = max(self._promised, snapshot.promised)
        self._entries = {slot: entry for slot, entry in self._entries.items() if slot > snapshot.slot}
        self._doubtful = {slot for slot in self._doubtful if slot > snapshot.slot}

    def recover(self) -> Durable:
        """Return what the real storage would recover."""
        snapshot = self.snapshot
        floor = 0 if snapshot is None else snapshot.slot
        last = max(self._entries, default=floor)
        entries = []
        for slot in range(floor + 1, last + 1):
            entry = self._entries.get(slot)
            if entry is None:
                assert slot in self._doubtful or snapshot is not None, f"a gap in the log at {slot}"
                if slot not in self._doubtful:
                    break
                entry = Entry(slot, NO_BALLOT, EntryKind.NOOP, b"")
            entries.append(entry)
        return Durable(
            promised=self._promised,
            entries=tuple(entries),
            snapshot_slot=floor,
            chain=0 if snapshot is None else snapshot.chain,
            configuration=None if snapshot is None else snapshot.configuration,
            chosen=max(self._chosen, floor),
            doubtful=frozenset(self._doubtful),
        )
