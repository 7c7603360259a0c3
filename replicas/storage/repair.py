# SPDX-License-Identifier: Apache-2.0
"""Repairs the end of a recovered log, so that it can be appended to.

What was read is first made durable: the previous process may have died between the write and the end of the sync, and
after a failed sync the kernel may believe that the disk has data which it does not.

A torn tail is zeroed again, so that zeros still mean "never written". A doubtful batch stays where it is: a new segment
begins with a batch of the same number, which holds what could be salvaged and names the doubtful slots, and the log
continues there. Either repair can be interrupted anywhere, and is then repeated at the next start.
"""

from replicas.storage import batches
from replicas.storage.files import SECTOR, Disk, File
from replicas.storage.records import Doubtful, encode_doubtful, encode_entry
from replicas.storage.recovery import DoubtfulBatch, LogState, WrittenBatch
from replicas.storage.segments import Segment, SegmentMaker, load_segment, segment_indexes, segment_name


def repair(disk: Disk, state: LogState, segment_bytes: int) -> tuple[File, SegmentMaker]:
    """Makes the disk match `state`. Returns the segment to append to, and the maker of the next.

    `state` must have no `rot`, which cannot be repaired. If a doubtful batch is replaced, `state` is updated too.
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
    saved = [encode_entry(entry) for entry in doubtful.saved]
    doubted = [encode_doubtful(record) for record in _ranges(doubtful.doubted)]
    body = b"".join(saved + doubted)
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
