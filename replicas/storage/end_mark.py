# SPDX-License-Identifier: Apache-2.0
"""Keeps the *end mark*, a file that names the last durable batch, so that a log which has lost its end is noticed.

Suppose that a faulty disk or an incomplete copy loses the last batches. Such a log looks as if a power cut had
interrupted a write that nobody relied on, so the replica would start without entries that it has acknowledged. The mark
is written after each batch is durable, and is never synced itself. So whatever a power cut leaves of it, it is never
ahead of an undamaged log.

    the fields of `LogEnd` | CRC32 of the incarnation and the fields

A replica whose log is behind its mark refuses to start. There are two exceptions for a lone replica, so the mark
records whether the replica had peers, which a shortened log may not show:

- If its snapshot covers the lost slots, it has lost nothing, and starts.
- It may have run while its log, and then its mark, were copied. So it warns and starts, unless it has stopped cleanly,
  or the marked segment is missing or short. The embedded replica's exit when idle does not count as a clean stop, since
  it may happen during any copy. Fences then jump, as after a restore (`daemon/disk/data_directory.py`).

A mark that is missing, unreadable or unwritable is ignored. So is one that a former replica left in the directory.
Releases up to 0.10.0 leave the mark as it is, which only makes it older. Without a current mark, only a segment that is
cut short shows a loss. A replica with peers then refuses to start, and a lone one warns.
"""

import struct
from contextlib import closing, suppress
from typing import Final, NamedTuple
from zlib import crc32

from replicas.storage.files import Disk, File
from replicas.storage.recovery import LogState
from replicas.storage.segments import Segment

END_MARK_NAME: Final = "end"

_FIELDS: Final = struct.Struct(">QQQQ??")
CRC_BYTES: Final = 4


class LogEnd(NamedTuple):
    """The contents of the end mark. The log must reach at least this far."""

    number: int
    """The number of a batch that was durable."""
    last_slot: int
    segment: int
    """The index of that batch's segment."""
    segment_bytes: int
    has_peers: bool
    """Whether other replicas may rely on the batch. A log that has lost its end may not show that any more."""
    is_closed: bool
    """Whether the replica has stopped cleanly after that batch."""

    def is_beyond(self, state: LogState) -> bool:
        """Whether the log has lost something that mattered."""
        found = state.number if state.doubtful_batch is None else state.number + 1
        if self.number <= found:
            return False
        # A lone replica's promises bind nobody else, so it has lost nothing if its snapshot covers the batches.
        return self.has_peers or self.last_slot > state.last

    def may_be_of_a_copy(self, sizes: dict[int, int]) -> bool:
        """Whether a lone replica may have run while its log, and then this mark, were copied.

        `sizes` has the size of each segment, by index. A copy has whole segments, since they are preallocated.
        """
        if self.has_peers or self.is_closed:
            return False
        if self.segment < min(sizes):  # a release that keeps no mark has since run on the copy
            return True
        return sizes.get(self.segment, 0) >= self.segment_bytes


def read_end_mark(disk: Disk, incarnation: bytes) -> LogEnd | None:
    """Returns what the mark says; None if this replica has no readable mark."""
    try:
        with closing(disk.open(END_MARK_NAME)) as file:
            data = file.read(0, _FIELDS.size + CRC_BYTES)
    except OSError:
        return None
    fields = data[: _FIELDS.size]
    if len(fields) < _FIELDS.size or data != with_checksum(fields, incarnation):
        return None
    return LogEnd(*_FIELDS.unpack(fields))


def with_checksum(fields: bytes, incarnation: bytes) -> bytes:
    """Appends a checksum that also covers the replica's incarnation, so that another replica's file is invalid."""
    return fields + crc32(incarnation + fields).to_bytes(CRC_BYTES)


class EndMark:
    """The writer of the mark. The former mark stays until the first batch is written."""

    def __init__(self, disk: Disk, incarnation: bytes, *, has_peers: bool) -> None:
        self.has_peers = has_peers
        """The value of `LogEnd.has_peers` for the next marks."""
        self.records_stop = True
        self._disk = disk
        self._incarnation = incarnation
        self._file: File | None = None
        self._latest: tuple[int, int, int, int, bool] | None = None  # the fields of `LogEnd` up to `has_peers`

    def advance(self, number: int, last_slot: int, segment: Segment) -> None:
        """Records that this batch is durable."""
        self._latest = (number, last_slot, segment.index, segment.size, self.has_peers)
        self._write(is_closed=False)

    def record_stop(self) -> None:
        """Records that no batch follows."""
        if self._latest is not None and self.records_stop:
            self._write(is_closed=True)

    def close(self) -> None:
        if self._file is not None:
            with suppress(OSError):  # NFS reports a failed write here
                self._file.close()

    def _write(self, *, is_closed: bool) -> None:
        assert self._latest is not None
        try:
            if self._file is None:
                self._file = self._disk.create(END_MARK_NAME)
            self._file.write(0, with_checksum(_FIELDS.pack(*self._latest, is_closed), self._incarnation))
        except OSError:
            pass  # the log is preallocated, and must go on when the disk is full; an older mark is still true
