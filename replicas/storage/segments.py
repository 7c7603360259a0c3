# SPDX-License-Identifier: Apache-2.0
"""Names, preallocates and loads the *segments*, which are the numbered files of the log.

A segment gets its name only when all of it is zeroed and durable. So a write to the log never grows a file, and
recovery can take a sector of zeros for one that was never written. Segments are removed oldest first, once a snapshot
covers them.

The zeros are usually written, so that a later sync changes no metadata. While batches are large, that costs more than
it saves, and the blocks are only allocated. They read as zeros all the same, also after a power cut.
"""

import re
import threading
from contextlib import closing
from dataclasses import dataclass
from typing import Final

from replicas.storage.files import SECTOR, Disk, File

FIRST_INDEX: Final = 1
"""The index of a new log's first segment."""

SEGMENT_BYTES: Final = 16 * 1024 * 1024
"""The default size: large enough that making a segment is rare, small enough to read in one piece."""

SEGMENT_BYTES_MIN: Final = 8 * SECTOR

ZEROING_SLICE_BYTES: Final = 256 * 1024
"""How much is zeroed and synced in one step: a batch's sync may have to wait for it, for a millisecond or two."""

SEGMENT_ASIDE: Final = "log.next"
"""The temporary name of a segment while it is being zeroed."""
_NAME: Final = re.compile(r"log-(?P<index>\d{10})")


@dataclass(slots=True)
class Segment:
    """A file of the log. It can be dropped once a snapshot covers `last_slot`, the highest slot written in it."""

    index: int
    size: int
    last_slot: int = 0
    used: int = 0
    """The number of bytes that are filled with batches."""

    @property
    def name(self) -> str:
        return segment_name(self.index)


def segment_name(index: int) -> str:
    return f"log-{index:010}"


def segment_indexes(names: list[str]) -> list[int]:
    """The indexes of the segments among these files, in order."""
    matches = map(_NAME.fullmatch, names)
    return sorted(int(match["index"]) for match in matches if match)


def load_segment(disk: Disk, index: int) -> bytes:
    """Reads all whole sectors of a segment from the device."""
    with closing(disk.open(segment_name(index))) as file:
        file.forget_cached()  # after a sync that failed, the cache shows what the disk never got
        return file.read(0, file.size() // SECTOR * SECTOR)


class SegmentMaker:
    """Makes the next segment, slice by slice, on whatever thread calls it."""

    def __init__(self, disk: Disk, size: int, next_index: int) -> None:
        assert size % SECTOR == 0
        assert size >= SEGMENT_BYTES_MIN
        self._disk = disk
        self._size = size
        self._index = next_index
        # Held during a slice. A sync that needs the segment waits for that slice, and then makes the rest itself.
        self._making = threading.Lock()
        self._file: File | None = None
        self._zeroed = 0  # in bytes
        self.are_batches_large = False
        """Whether the latest batches average a slice, so that zeroing would take more syncs than they do."""
        self._ready = False  # whether the file is completely zeroed, and has the segment's name

    def adopt(self, file: File) -> None:
        """Reuses a complete, unused segment of this maker's index that was found on the disk."""
        assert self._file is None
        self._file = file
        self._zeroed = file.size() // SECTOR * SECTOR
        self._ready = True

    def step(self) -> bool:
        """Zeroes one slice of the next segment. Returns whether more remains to be done."""
        with self._making:
            if not self._ready:
                self._zero_slice(self._size)
            return not self._ready

    def take(self, bytes_needed: int) -> tuple[Segment, File]:
        """Returns the next segment and its open file, with room for `bytes_needed`.

        Blocks to finish the segment, unless `step` has already done so.
        """
        with self._making:
            sectors = (bytes_needed + SECTOR - 1) // SECTOR
            size = max(self._size, sectors * SECTOR)
            if self._ready and self._zeroed < size:
                # Too small for this batch. A named segment never grows, so it is renamed until it is complete again.
                self._disk.rename(segment_name(self._index), SEGMENT_ASIDE)
                self._ready = False
            while not self._ready:
                # In one slice, since the only sync that could be delayed is the caller's.
                self._zero_slice(size, slice_bytes=size)
            assert self._file is not None
            taken = Segment(self._index, self._zeroed), self._file
            self._index += 1
            self._file = None
            self._zeroed = 0
            self._ready = False
            return taken

    def close(self) -> None:
        """Closes the file, unless a slice is being written: the disk may hang, and exiting closes it anyway."""
        if self._making.acquire(blocking=False):
            if self._file is not None:
                self._file.close()
                self._file = None
            self._making.release()

    def _zero_slice(self, size: int, slice_bytes: int = ZEROING_SLICE_BYTES) -> None:
        """Zeroes up to `slice_bytes`, or allocates the rest. Once the file has `size` bytes, gives it its name."""
        if self._file is None:
            self._file = self._disk.create(SEGMENT_ASIDE)
        if self._zeroed < size:
            length = size - self._zeroed
            if not (self.are_batches_large and self._file.try_to_allocate(self._zeroed, length)):
                length = min(slice_bytes, length)
                self._file.write(self._zeroed, bytes(length))
            self._file.sync()
            self._zeroed += length
        if self._zeroed >= size:
            self._disk.rename(SEGMENT_ASIDE, segment_name(self._index))
            self._disk.sync()
            self._ready = True
