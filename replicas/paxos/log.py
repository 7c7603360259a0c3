# SPDX-License-Identifier: Apache-2.0
"""The contiguous log in memory: the entry of each kept slot, how far they are chosen, and their hash chain.

Invariants: `first - 1 <= chosen <= last`; a chosen slot's kind and value never change; one value per (slot, ballot).
The chain covers kinds and values, never ballots: replicas may have accepted one chosen value under different ballots.
"""

from __future__ import annotations

from collections.abc import Sequence
from zlib import crc32

from replicas.paxos.limits import ENTRY_OVERHEAD_BYTES, PAGE_BYTES, PAGE_ENTRIES
from replicas.paxos.values import Entry

_SPREAD = 0x9E3779B1  # makes (slot, kind) touch all bits of the chain


def link(chain: int, entry: Entry) -> int:
    """The chain after `entry`. For equal entries it is one-to-one in `chain`, so chains that differ stay different."""
    return crc32(entry.value, chain ^ (entry.slot * 4 + entry.kind) * _SPREAD & 0xFFFFFFFF)


class PaxosLog:
    """Slots `first` to `last`, of which those up to `chosen` are chosen."""

    __slots__ = ("_before", "_chains", "_entries", "chain", "chosen", "first", "last")

    def __init__(self, snapshot_slot: int, chain: int, entries: Sequence[Entry]) -> None:
        self.first = snapshot_slot + 1
        self.last = snapshot_slot
        self.chosen = snapshot_slot
        self.chain = chain
        """Over all that is chosen."""
        self._before = chain
        self._chains: list[int] = []
        self._entries: list[Entry] = []
        self.put(*entries)

    def put(self, *entries: Entry) -> None:
        """Appends or overwrites each entry. Asserts the invariants above."""
        for entry in entries:
            if entry.slot == self.last + 1:
                self._entries.append(entry)
                self.last += 1
            else:
                self._overwrite(entry)

    def _overwrite(self, entry: Entry) -> None:
        slot = entry.slot
        assert self.first <= slot, f"slot {slot} is in the snapshot already"
        assert slot <= self.last, f"slot {slot} would leave a gap after {self.last}"
        old = self._entries[slot - self.first]
        if slot <= self.chosen or old.ballot == entry.ballot:
            assert old.kind == entry.kind, f"slot {slot} has two kinds"
            assert old.value == entry.value, f"slot {slot} has two values"
        self._entries[slot - self.first] = entry

    def get(self, slot: int) -> Entry:
        assert self.first <= slot <= self.last
        return self._entries[slot - self.first]

    def span(self, start: int, stop: int) -> list[Entry]:
        """Slots `start` to `stop`, both included; empty when `stop` is before `start`."""
        assert self.first <= start
        assert stop <= self.last
        return self._entries[start - self.first : stop - self.first + 1]

    def page(self, start: int, stop: int) -> list[Entry]:
        """As much of `start` to `stop` as fits into one message, but at least one entry if there is any."""
        entries = self.span(start, min(stop, start + PAGE_ENTRIES - 1))
        size = 0
        for index, entry in enumerate(entries):
            size += len(entry.value) + ENTRY_OVERHEAD_BYTES
            if size > PAGE_BYTES and index:
                return entries[:index]
        return entries

    def choose(self, upto: int) -> list[Entry]:
        """Marks the slots up to `upto` as chosen. Returns the entries that were not chosen before."""
        assert self.chosen <= upto <= self.last
        before = self.first - 1
        entries = self._entries[self.chosen - before : upto - before]
        chain = self.chain
        for entry in entries:
            self._chains.append(chain := link(chain, entry))
        self.chosen, self.chain = upto, chain
        return entries

    def chain_at(self, slot: int) -> int:
        """The chain over everything chosen up to and including `slot`."""
        assert self.first - 1 <= slot <= self.chosen
        return self._chains[slot - self.first] if slot >= self.first else self._before

    def forget(self, slot: int) -> None:
        """A snapshot holds everything up to `slot`."""
        assert slot <= self.chosen
        if slot >= self.first:
            self._before = self.chain_at(slot)
            count = slot - self.first + 1
            del self._entries[:count]
            del self._chains[:count]
            self.first = slot + 1

    def restart(self, slot: int, chain: int) -> None:
        """A peer's snapshot holds everything up to `slot`. Entries accepted above it stay: they may be chosen."""
        assert slot > self.chosen
        self._entries = self.span(slot + 1, self.last) if slot < self.last else []
        self._chains = []
        self.chain = self._before = chain
        self.first = slot + 1
        self.last = max(self.last, slot)
        self.chosen = slot
