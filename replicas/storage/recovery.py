# SPDX-License-Identifier: Apache-2.0
"""Reads the log at a start, tells an interrupted write from damage, and repairs the log's end.

`read_log` changes nothing on the disk. It follows the batches by number and chain hash, from segment to segment, up to
the first that cannot be read. A segment may end early: the log then continues in the later one that begins with the
next batch. `find_doubtful` examines what follows the last whole batch. `batches.py` explains how it tells these cases
apart:

- A batch is *torn* if a crash has interrupted its write. It was never acknowledged, so it counts as nothing.
- A last batch is *doubtful* if it was written in full, and so may have been acknowledged. Consensus is told which slots
  are lost, and does not count this replica's promise for them.
- *Rot* is any other damage to durable data, and cannot be repaired.

Invariant: **recovery never drops an entry or a promise that may have been acknowledged without saying so.** Suppose
that only this replica and a dead leader had a chosen entry. If this replica took it for torn, the next leader would
choose another entry for that slot.

`repair` then makes the log ready for appending.
"""

import itertools
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from replicas.paxos.values import NO_BALLOT, Ballot, Entry
from replicas.storage import batches
from replicas.storage.batches import (
    CHAIN_START,
    NO_OWNER,
    Batch,
    Doubtful,
    Header,
    Outcome,
    decode_all,
    encode_doubtful,
    encode_entry,
)
from replicas.storage.files import SECTOR, Disk, File
from replicas.storage.segments import FIRST_INDEX, Segment, SegmentMaker, load_segment, segment_indexes, segment_name

# --- Examining the end of the log


class RotError(Exception):
    """Durable data of the log is damaged or missing. The message says what, as the end of a sentence."""


class BatchPlace(NamedTuple):
    """A position in a segment at which a batch may begin."""

    segment: int
    data: bytes
    """The contents of that segment."""
    position: int


class _Sector(NamedTuple):
    """A written sector beyond the last whole batch."""

    segment: int
    position: int
    stamp: int
    """The batch number that the sector carries."""


def find_doubtful(
    places: Iterable[BatchPlace], *, number: int, previous: bytes, last_segment: int
) -> batches.Batch | None:
    """Returns the header and the salvaged body of batch `number` if it is doubtful; None if it is torn or absent.

    Args:
        places: where that batch may begin, in the order of the log.
        number: the number of the first batch that could not be read.
        previous: the chain hash of the batch before it.
        last_segment: the index of the segment in which reading has ended, for messages.

    Raises:
        RotError: the batch is damaged beyond repair.

    """
    start, others = _scan(places, number)
    outcome = Outcome.TORN
    header = None
    if start is not None:
        outcome, header = batches.classify(start.data, start.position, number)
        if header is not None and (header.previous, header.segment) != (previous, start.segment):
            raise RotError(f"{segment_name(last_segment)} is followed by data from another log")
    if _was_durable(number, others, start, header):
        raise RotError(f"batch {number} of its log was durable and cannot be read in {segment_name(last_segment)}")
    if start is None or outcome is Outcome.TORN:
        return None
    if outcome is Outcome.ROT:
        where = f"number {number}, in {segment_name(start.segment)}"
        raise RotError(
            f"the last batch of its log ({where}) has no readable header, so the votes that it recorded are lost"
        )
    assert header is not None
    return batches.Batch(header, batches.salvage(start.data, start.position, header))


def _scan(places: Iterable[BatchPlace], number: int) -> tuple[BatchPlace | None, list[_Sector]]:
    """Returns the first place where a batch was begun, if any, and the written sectors without the stamp `number`."""
    start = None
    others = []
    for place in places:
        for at in batches.written_sectors(place.data, place.position):
            if at == place.position and start is None:
                start = place
            stamp = batches.stamp_at(place.data, at)
            if stamp != number:
                others.append(_Sector(place.segment, at, stamp))
    return start, others


def _was_durable(number: int, others: list[_Sector], start: BatchPlace | None, header: Header | None) -> bool:
    """Whether something was written after batch `number`, which proves that this batch had become durable.

    `others` are the written sectors that lack its stamp. If its `start` and `header` are known, any of them outside the
    batch is proof. Otherwise only the stamp of a later batch is, since a power cut may have left any part of it.
    """
    if start is None or header is None:
        return any(sector.stamp > number for sector in others)
    extent = range(start.position, start.position + header.sectors * SECTOR)
    return any(sector.segment != start.segment or sector.position not in extent for sector in others)


# --- Reading the log


class WrittenBatch(NamedTuple):
    """The bytes of a whole batch, and their position in its segment."""

    position: int
    sectors: bytes


class DoubtfulBatch(NamedTuple):
    """The remains of a doubtful last batch."""

    header: Header
    intact: list[Entry]
    """The entries whose records are intact."""
    lost_slots: list[int]
    """The slots that the batch may have written, and whose records are lost."""


@dataclass(slots=True)
class LogState:
    """The contents of the log above the slot `floor`, as recovery has read them.

    Invariants: batch `number + 1` belongs at `position` in the last of `segments`; a slot is not doubtful if a later
    batch wrote it.
    """

    floor: int = 0
    segments: list[Segment] = field(default_factory=list)
    position: int = 0
    number: int = 0
    """The number of the last whole batch. `chain` is its chain hash."""
    chain: bytes = CHAIN_START
    promised: Ballot = NO_BALLOT
    chosen: int = 0
    entries: dict[int, Entry] = field(default_factory=dict)
    doubtful: set[int] = field(default_factory=set)
    owners: set[bytes] = field(default_factory=set)
    """The owners that its batches name."""
    last_batch: WrittenBatch | None = None
    """The last whole batch, whose sync may never have completed."""
    doubtful_batch: DoubtfulBatch | None = None
    """The doubtful batch at the end of the log, if there is one."""
    doubtful_segment: int = 0
    """The index of the segment with the latest doubtful batch, even if that batch has been replaced."""
    rot: str | None = None
    """A description of the damage, as the end of a sentence. None if there is none."""

    @property
    def last(self) -> int:
        """The highest slot that was written."""
        return max(self.entries.keys() | self.doubtful, default=self.floor)

    def add_skipped_segments(self, *, before: int) -> None:
        """Lists the segments between the last one and the index `before`, which hold only a replaced doubtful batch.

        They get the last slot of their predecessor, so that they are dropped along with it.
        """
        last = self.segments[-1]
        self.segments += [Segment(index, size=0, last_slot=last.last_slot) for index in range(last.index + 1, before)]

    def apply(self, batch: Batch) -> set[int]:
        """Applies a batch's header and its intact records. Returns the slots that those records cover."""
        covered: set[int] = set()
        if batch.owner != NO_OWNER:
            self.owners.add(batch.owner)
        self.promised = max(self.promised, batch.header.promised)
        self.chosen = max(self.chosen, batch.header.chosen)
        for record in decode_all(batch.body):
            match record:
                case Entry(slot=slot):
                    covered.add(slot)
                    if slot > self.floor:
                        self.entries[slot] = record
                        self.doubtful.discard(slot)
                case Doubtful(first=first, last=last):
                    slots = range(first, last + 1)
                    covered.update(slots)
                    self.doubtful_segment = batch.header.segment - 1  # a replacement begins the next segment
                    self.doubtful.update(slot for slot in slots if slot > self.floor)
        return covered

    def apply_doubtful(self, batch: Batch) -> None:
        """Applies what was salvaged of a doubtful last batch, and marks the batch's other slots as doubtful."""
        # A slot occurs at most once in a batch, so an intact record is that slot's latest, whatever follows it.
        covered = self.apply(batch)
        header = batch.header
        self.doubtful_segment = header.segment
        slots = range(header.first, header.last + 1) if header.last else range(0)  # 0: the batch wrote no slot
        self.doubtful.update(slot for slot in slots if slot not in covered and slot > self.floor)
        intact = [self.entries[slot] for slot in sorted(covered - self.doubtful) if slot > self.floor]
        self.doubtful_batch = DoubtfulBatch(header, intact, lost_slots=sorted(self.doubtful.intersection(slots)))


def read_log(disk: Disk, indexes: list[int], floor: int) -> LogState:
    """Reads the segments with these indexes, leaving out the entries at or below slot `floor`."""
    state = LogState(floor=floor)
    try:
        _check_contiguous(indexes)
        _Reader(disk, indexes, state).read()
    except RotError as error:
        state.rot = str(error)
    return state


def _check_contiguous(indexes: list[int]) -> None:
    if not indexes:
        raise RotError("its log is gone: no file is named log-*")
    for index, following in itertools.pairwise(indexes):
        if following != index + 1:
            raise RotError(f"the file {segment_name(index + 1)} is missing")


class _Reader:
    """Fills a `LogState` from the segments of these indexes, with one segment in memory at a time."""

    def __init__(self, disk: Disk, indexes: list[int], state: LogState) -> None:
        self._disk = disk
        self._state = state
        self._index = indexes[0]
        """The index of the current segment."""
        self._data = load_segment(disk, self._index)
        """The contents of the current segment."""
        self._last_index = indexes[-1]

    @property
    def _later_indexes(self) -> range:
        return range(self._index + 1, self._last_index + 1)

    def read(self) -> None:
        """Follows the batches to the end of the log, and examines what comes after them. Raises RotError for damage."""
        state = self._state
        if self._index == FIRST_INDEX:
            self._read_segment()
        else:
            self._read_oldest_kept()
        while self._move_to_continuation():
            self._read_segment()
        doubtful = find_doubtful(
            self._tail_places(), number=state.number + 1, previous=state.chain, last_segment=self._index
        )
        if doubtful is not None:
            state.apply_doubtful(doubtful)

    def _read_oldest_kept(self) -> None:
        """Reads the first segment of a log whose older segments were dropped. Its first batch starts the chain."""
        self._skip_replaced()
        damage = f"{segment_name(self._index)} is damaged at its beginning"
        # Older segments are dropped only after this one holds a durable batch, so its first batch cannot be torn.
        # A batch of another segment is damage too: the log would begin there, and lose all earlier batches.
        opening = batches.read(self._data, 0)
        if opening is None or opening.header.segment != self._index:
            raise RotError(damage)
        # Its predecessor is gone, so the state takes that batch's number and hash from this header.
        self._state.number = opening.header.number - 1
        self._state.chain = opening.header.previous
        self._read_segment()
        if self._has_older_batches():
            raise RotError(damage)

    def _skip_replaced(self) -> None:
        """Moves past the replaced segments at the start of the log.

        A doubtful batch at the start of a segment is replaced by a batch of the same number at the start of the next
        segment (`repair`). If the removal of old segments was interrupted, the replaced segment can be the oldest.
        """
        for index in self._later_indexes:
            if batches.read(self._data, 0) is not None:
                return
            data = load_segment(self._disk, index)
            opening = batches.read(data, 0)
            if opening is None or opening.header.segment != index or not self._is_replaced_by(opening.header):
                return
            self._state.segments.append(Segment(self._index, size=0))
            self._index = index
            self._data = data

    def _is_replaced_by(self, replacement: Header) -> bool:
        """Whether the current segment holds nothing but a damaged batch that has the same place as `replacement`."""
        data = self._data
        _, header = batches.classify(data, 0, replacement.number)
        # A header that names another segment is a misplaced sector of that segment.
        if header is None or (header.segment, header.previous) != (self._index, replacement.previous):
            return False
        # A damaged segment that is still needed also holds lower numbers.
        return all(batches.stamp_at(data, at) == replacement.number for at in batches.written_sectors(data))

    def _has_older_batches(self) -> bool:
        """Whether older batches follow the last one read, which means that a later one was misplaced at the beginning.

        An older sector inside the next batch does not count: it has damaged only that batch, which was replaced.
        """
        state = self._state
        data = self._data
        _, header = batches.classify(data, state.position, state.number + 1)
        start = state.position
        if header is not None and header.previous == state.chain:
            start += header.sectors * SECTOR
        return any(0 < batches.stamp_at(data, at) <= state.number for at in range(start, len(data), SECTOR))

    def _read_segment(self) -> None:
        """Adds the current segment to the state, with its batches for as long as they continue the log."""
        state = self._state
        segment = Segment(self._index, len(self._data))
        state.segments.append(segment)
        state.position = 0
        while (batch := self._next_batch_at(BatchPlace(self._index, self._data, state.position))) is not None:
            header = batch.header
            end = state.position + header.sectors * SECTOR
            state.number = header.number
            state.chain = header.chain
            state.apply(batch)
            state.last_batch = WrittenBatch(state.position, self._data[state.position : end])
            state.position = end
            segment.last_slot = max(segment.last_slot, header.last)
            segment.used = end

    def _next_batch_at(self, place: BatchPlace) -> Batch | None:
        """Returns the batch at `place` if it is whole, belongs to that segment, and succeeds the last one read."""
        batch = batches.read(place.data, place.position)
        if batch is None:
            return None
        header = batch.header
        expected = (self._state.number + 1, self._state.chain, place.segment)
        if (header.number, header.previous, header.segment) == expected:
            return batch
        return None

    def _move_to_continuation(self) -> bool:
        """Moves to the later segment that opens with the next batch. Returns False if there is none."""
        for index in self._later_indexes:
            data = load_segment(self._disk, index)
            if self._next_batch_at(BatchPlace(index, data, 0)) is not None:
                self._state.add_skipped_segments(before=index)
                self._index = index
                self._data = data
                return True
        return False

    def _tail_places(self) -> Iterator[BatchPlace]:
        """Yields where the next batch may begin: after the last whole batch, and at the start of each later segment."""
        yield BatchPlace(self._index, self._data, self._state.position)
        for index in self._later_indexes:
            yield BatchPlace(index, load_segment(self._disk, index), 0)


# --- Repairing its end


def repair(disk: Disk, state: LogState, segment_bytes: int) -> tuple[File, SegmentMaker]:
    """Makes the disk match `state`. Returns the segment to append to, and the maker of the next.

    `state` must have no `rot`, which cannot be repaired. If a doubtful batch is replaced, `state` is updated too.

    What was read is first made durable. The previous process may have died between the write and the end of the sync,
    and after a failed sync the kernel may believe that the disk has data which it does not.

    A torn batch is zeroed again, so that zeros still mean "never written". A doubtful batch stays where it is. A new
    segment begins with a batch of the same number, which holds the intact entries and names the doubtful slots, and the
    log continues there. Either repair can be interrupted anywhere, and is then repeated at the next start.
    """
    assert state.rot is None
    segment = state.segments[-1]
    file = disk.open(segment.name)
    if state.last_batch is not None:  # written again, since its sync may never have completed
        file.write_durable(state.last_batch.position, state.last_batch.sectors)
    doubtful = state.doubtful_batch
    if doubtful is not None:
        file.close()
        _remove_after(disk, doubtful.header.segment)
        maker = SegmentMaker(disk, segment_bytes, doubtful.header.segment + 1)
        return _replace_doubtful(state, doubtful, maker), maker
    _zero_from(file, state.position)
    return file, _maker_after(disk, segment, segment_bytes)


def _zero_from(file: File, position: int) -> None:
    """Zeroes whatever was written from `position` on."""
    data = file.read(position, file.size() - position)
    offsets = batches.written_sectors(data)
    for at in offsets:
        file.write(position + at, bytes(SECTOR))
    if offsets:
        file.sync()


def _maker_after(disk: Disk, segment: Segment, segment_bytes: int) -> SegmentMaker:
    """Returns the maker of the segment after `segment`.

    If that segment was preallocated and is still blank, the maker reuses it. All other later segments are removed.
    """
    next_index = segment.index + 1
    maker = SegmentMaker(disk, segment_bytes, next_index)
    if next_index in segment_indexes(disk.names()):
        data = load_segment(disk, next_index)
        if len(data) >= segment_bytes and not data.strip(b"\0"):
            _remove_after(disk, next_index)
            maker.adopt(disk.open(segment_name(next_index)))
            return maker
        _remove_after(disk, segment.index)
    return maker


def _remove_after(disk: Disk, index: int) -> None:
    """Removes the later segments, newest first and each durably, so that a crash cannot leave a gap."""
    for later in reversed(segment_indexes(disk.names())):
        if later > index:
            disk.remove(segment_name(later))
            disk.sync()


def _replace_doubtful(state: LogState, doubtful: DoubtfulBatch, maker: SegmentMaker) -> File:
    """Writes the replacement of the doubtful batch to a new segment, and updates `state`. Returns the new file."""
    index = doubtful.header.segment + 1
    intact = [encode_entry(entry) for entry in doubtful.intact]
    lost = [encode_doubtful(record) for record in _ranges(doubtful.lost_slots)]
    body = b"".join(intact + lost)
    sectors, chain = batches.encode(
        body,
        batches.sectors_for(len(body)),
        number=state.number + 1,
        segment=index,
        promised=state.promised,
        chosen=state.chosen,
        first=doubtful.header.first,
        last=doubtful.header.last,
        previous=state.chain,
    )
    segment, file = maker.take(len(sectors))
    assert segment.index == index
    file.write_durable(0, sectors)
    segment.last_slot = doubtful.header.last
    segment.used = len(sectors)
    state.add_skipped_segments(before=index)
    state.segments.append(segment)
    state.position = segment.used
    state.number += 1
    state.chain = chain
    state.last_batch = WrittenBatch(0, sectors)
    state.doubtful_batch = None
    return file


def _ranges(slots: list[int]) -> list[Doubtful]:
    """One record for each run of consecutive slots in the ascending list."""
    ranges: list[Doubtful] = []
    for slot in slots:
        if ranges and ranges[-1].last == slot - 1:
            ranges[-1] = ranges[-1]._replace(last=slot)
        else:
            ranges.append(Doubtful(slot, slot))
    return ranges
