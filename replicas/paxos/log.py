# SPDX-License-Identifier: Apache-2.0
"""The contiguous log in memory: the entry of each kept slot, how far they are chosen, and their hash chain.

Invariants: `first - 1 <= chosen <= last`; a chosen slot's kind and value never change; one value per (slot, ballot).
The chain covers kinds and values, never ballots: replicas may have accepted one chosen value under different ballots.
"""

from collections.abc import Sequence
from zlib import crc32

from replicas.paxos.limits import ENTRY_OVERHEAD_BYTES, PAGE_BYTES, PAGE_ENTRIES
from replicas.paxos.values import Entry, HistoriesDiffer

_KINDS = 4  # above every `EntryKind`, so that each (slot, kind) has a number of its own
_SPREAD = 0x9E3779B1  # 2**32 over the golden ratio: multiplying by it spreads that number over all 32 bits
_CHAIN_MASK = 0xFFFFFFFF


def link(chain: int, entry: Entry) -> int:
    """Returns the hash chain extended by `entry`: a running CRC of the slots, kinds and values.

    For a given entry this is one-to-one in `chain`, so two chains that differ stay different.
    """
    return crc32(entry.value, chain ^ ((entry.slot * _KINDS + entry.kind) * _SPREAD & _CHAIN_MASK))


class PaxosLog:
    """Slots `first` to `last`, of which those up to `chosen` are chosen."""

    __slots__ = ("_before", "_chains", "_entries", "chain", "chosen", "first", "last")

    def __init__(self, snapshot_slot: int, chain: int, entries: Sequence[Entry]) -> None:
        self.first = snapshot_slot + 1
        self.last = snapshot_slot
        self.chosen = snapshot_slot
        self.chain = chain
        """The hash chain over all chosen entries, which replicas compare to check that they agree."""
        self._before = chain  # the chain at slot `first - 1`
        self._chains: list[int] = []  # the chain at each chosen slot from `first` on
        self._entries: list[Entry] = []
        self.put(entries)

    def put(self, entries: Sequence[Entry]) -> None:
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
            if old.kind != entry.kind:
                raise HistoriesDiffer(f"slot {slot} has two kinds")
            if old.value != entry.value:
                raise HistoriesDiffer(f"slot {slot} has two values")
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
            if size > PAGE_BYTES and index > 0:
                return entries[:index]
        return entries

    def choose(self, upto: int) -> list[Entry]:
        """Marks the slots up to `upto` as chosen. Returns the entries that were not chosen before."""
        assert self.chosen <= upto <= self.last
        before = self.first - 1
        entries = self._entries[self.chosen - before : upto - before]
        chain = self.chain
        for entry in entries:
            chain = link(chain, entry)
            self._chains.append(chain)
        self.chosen = upto
        self.chain = chain
        return entries

    def chain_at(self, slot: int) -> int:
        """The chain over everything chosen up to and including `slot`."""
        assert self.first - 1 <= slot <= self.chosen
        if slot < self.first:
            return self._before
        return self._chains[slot - self.first]

    def forget(self, slot: int) -> None:
        """Drops the entries up to `slot`, which a snapshot now holds."""
        assert slot <= self.chosen
        if slot >= self.first:
            self._before = self.chain_at(slot)
            count = slot - self.first + 1
            del self._entries[:count]
            del self._chains[:count]
            self.first = slot + 1

    def restart(self, slot: int, chain: int) -> None:
        """Skips ahead to a peer's snapshot of `slot`. Entries accepted above it stay, since they may be chosen."""
        assert slot > self.chosen
        self._entries = self.span(slot + 1, self.last)
        self._chains = []
        self.chain = self._before = chain
        self.first = slot + 1
        self.last = max(self.last, slot)
        self.chosen = slot
