# SPDX-License-Identifier: Apache-2.0
"""Holds a replica's log in memory, and its state as an acceptor.

`PaxosLog` has the entries since the last snapshot, without a gap. `Acceptor` adds the promised ballot, and tracks which
of these records are on the disk. Neither knows any messages.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple
from zlib import crc32

from replicas.paxos.values import (
    ENTRY_OVERHEAD_BYTES,
    PAGE_BYTES,
    PAGE_ENTRIES,
    Ballot,
    ChosenTo,
    Durable,
    Entry,
    HistoriesDiffer,
    Promised,
    Record,
)

_KINDS = 4  # above every `EntryKind`, so that each (slot, kind) has a number of its own
_SPREAD = 0x9E3779B1  # 2**32 over the golden ratio: multiplying by it spreads that number over all 32 bits
_CHAIN_MASK = 0xFFFFFFFF


def link(chain: int, entry: Entry) -> int:
    """Returns the hash chain extended by `entry`: a running CRC of the slots, kinds and values.

    For a given entry this is one-to-one in `chain`, so two chains that differ stay different.
    """
    return crc32(entry.value, chain ^ ((entry.slot * _KINDS + entry.kind) * _SPREAD & _CHAIN_MASK))


class PaxosLog:
    """The entries of the slots `first` to `last`, of which those up to `chosen` are chosen.

    Invariants: `first - 1 <= chosen <= last`; a chosen slot's kind and value never change; and a slot has only one
    value under one ballot.

    The hash chain covers kinds and values, but no ballots, since replicas may have accepted one chosen value under
    different ballots.
    """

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
        """Returns the entries of the slots `start` to `stop`, both included. Empty when `stop` is before `start`."""
        assert self.first <= start
        assert stop <= self.last
        return self._entries[start - self.first : stop - self.first + 1]

    def page(self, start: int, stop: int) -> list[Entry]:
        """Like `span`, but returns only the entries that fit into one message, and at least one if there is any."""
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


_NONE_WRITTEN: Final = 1 << 62
"""Stands for the lowest slot of a batch without entries. It is above every real slot, so `min` ignores it."""


class _Batch(NamedTuple):
    """A batch that is sealed, but not yet synced."""

    number: int
    lowest: int  # the lowest slot that it writes
    promised: Ballot  # the promise that is durable once it is synced
    sealed_ms: int


# Each round makes one of each. Unlike the classes' own constructors, these run no Python code.
_make_batch: Final[Callable[[tuple[int, int, Ballot, int]], _Batch]] = partial(tuple.__new__, _Batch)
_make_chosen_to: Final[Callable[[tuple[int]], ChosenTo]] = partial(tuple.__new__, ChosenTo)


class Acceptor:
    """The ballot that this replica has promised, the entries that it has accepted, and how much of both is durable.

    All records for the disk come from here. They collect until the shell, which does the I/O, takes them. That *seals*
    them as one numbered batch, which counts as durable when the shell reports its sync.
    """

    def __init__(self, durable: Durable) -> None:
        self.promised = durable.promised
        self.promised_durably = durable.promised
        self.log = PaxosLog(durable.snapshot_slot, durable.chain, durable.entries)
        self.doubtful = {slot for slot in durable.doubtful if slot > durable.snapshot_slot}
        """The slots whose last record could not be read at the start: see `Durable.doubtful`."""
        self.unsealed: list[Record] = []
        """Records to be persisted that the shell has not taken yet."""
        self._lowest = _NONE_WRITTEN
        """The lowest slot in `unsealed`."""
        self._unsynced: deque[_Batch] = deque()
        self._batch = 0
        """The number of the last sealed batch."""
        self._chosen_written = durable.chosen
        """The highest slot that a `ChosenTo` record or a snapshot declares chosen."""

    def promise(self, ballot: Ballot) -> None:
        """Promises to accept nothing below `ballot` any more."""
        assert ballot > self.promised
        self.promised = ballot
        self.unsealed.append(Promised(ballot))

    @property
    def is_promising(self) -> bool:
        """Whether the promise is not on disk yet."""
        return self.promised_durably != self.promised

    def write(self, entries: Sequence[Entry]) -> None:
        """Stores one or more accepted or fetched entries, given lowest slot first. Their slots leave `doubtful`."""
        self.log.put(entries)
        self.unsealed += entries
        first = entries[0].slot
        if first < self._lowest:  # noqa: PLR1730 - saves a call for each batch
            self._lowest = first
        if self.doubtful:
            self.doubtful.difference_update(entry.slot for entry in entries)

    @property
    def durable(self) -> int:
        """The last slot up to which the whole log is on disk."""
        lowest = self._lowest
        for batch in self._unsynced:
            lowest = min(lowest, batch.lowest)
        if self.log.last < lowest:
            return self.log.last
        return lowest - 1

    @property
    def idle(self) -> bool:
        """Whether nothing waits for the disk."""
        return not self.unsealed and not self._unsynced

    def seal(self, now_ms: int) -> tuple[list[Record], int]:
        """Seals a batch. Returns its records and its number, or `([], 0)` if there is nothing to persist."""
        if not self.unsealed:
            return [], 0
        records, self.unsealed = self.unsealed, []
        chosen = self.log.chosen
        if chosen > self._chosen_written:
            # Needs no sync of its own: the entries that it covers precede it in the same stream.
            self._chosen_written = chosen
            records.append(_make_chosen_to((chosen,)))
        number = self._batch + 1
        self._batch = number
        self._unsynced.append(_make_batch((number, self._lowest, self.promised, now_ms)))
        self._lowest = _NONE_WRITTEN
        return records, number

    def synced(self, number: int) -> None:
        """Records that the batches up to `number` are on disk."""
        assert number <= self._batch, "a batch is on disk that was never handed out"
        while self._unsynced and self._unsynced[0].number <= number:
            batch = self._unsynced.popleft()
            assert batch.promised >= self.promised_durably
            self.promised_durably = batch.promised

    def waiting_since_ms(self) -> int | None:
        """When the oldest unsynced batch was sealed; None if all are synced."""
        if not self._unsynced:
            return None
        return self._unsynced[0].sealed_ms

    def discount_pause(self, late_ms: int) -> None:
        """Discounts a pause of this process from the age of unsynced batches, or the disk would seem to hang."""
        self._unsynced = deque(batch._replace(sealed_ms=batch.sealed_ms + late_ms) for batch in self._unsynced)

    def restart(self, slot: int, chain: int) -> None:
        """Continues after a peer's snapshot of `slot`. The promise stays, and so does every accepted entry above that
        slot.
        """
        self.log.restart(slot, chain)
        self.doubtful = {other for other in self.doubtful if other > slot}
        self._chosen_written = max(self._chosen_written, slot)
