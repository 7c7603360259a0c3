# SPDX-License-Identifier: Apache-2.0
"""The rows of the table of faults: each kind of file in a data directory, with each kind of damage."""

import os
import shutil
from pathlib import Path
from typing import NamedTuple

from replicas.storage import batches
from replicas.storage.files import SECTOR

DAMAGES = ("flipped", "zeroed", "cut", "emptied", "deleted", "unreadable")
BLOCK_BYTES = 4096

REPLACEMENTS = ("foreign", "older")
"""The file is replaced by another group's, or by an older copy of itself. `source_of` says where those are kept."""

ESSENTIAL_FILES = ("identity", "snapshot", "older segment", "last segment")
DISPENSABLE_FILES = ("end", "lock", "journal")
"""These have no permanent data. Only the embedded group has a journal, and only after it was killed."""

MARKED_VALUE = b"value-060"
"""Where an older segment is damaged. It was written after the snapshot, and well before the last segment began."""


class Fault(NamedTuple):
    file: str
    damage: str

    def __str__(self) -> str:
        return f"{self.file}-{self.damage}".replace(" ", "_")

    def apply(self, directory: Path) -> None:
        path, offset = _place(directory, self.file)
        data = bytearray(path.read_bytes())
        match self.damage:
            case "flipped":
                data[offset] ^= 0x20
                path.write_bytes(data)
            case "zeroed":
                size = SECTOR if self.file == "last write" else BLOCK_BYTES
                block = slice(offset - offset % size, offset - offset % size + size)
                data[block] = bytes(len(data[block]))
                path.write_bytes(data)
            case "cut":
                os.truncate(path, offset)
            case "emptied":
                os.truncate(path, 0)
            case "deleted":
                path.unlink()
            case "unreadable":
                path.chmod(0)
            case "older" if self.file == "last segment":  # it is preallocated, so an older copy ends in zeros
                path.write_bytes(data[: offset - offset % SECTOR].ljust(len(data), b"\0"))
            case "foreign" | "older":
                shutil.copyfile(source_of(directory, self.damage) / path.name, path)


def source_of(directory: Path, replacement: str) -> Path:
    return directory.with_name(f"{directory.name}-{replacement}")


def faults_of(*files: str) -> list[Fault]:
    return [Fault(file, damage) for file in files for damage in DAMAGES]


LAST_WRITE = [Fault("last write", damage) for damage in DAMAGES[:3]]
OLDER_END = Fault("last segment", "older")
END_OF_LOG = [*faults_of("last segment"), OLDER_END, *LAST_WRITE]
"""The faults that may look like a power cut."""

REPLACED = [Fault(file, damage) for file in ("identity", "snapshot", "end") for damage in REPLACEMENTS]
"""Another group's log is missing here, since it is not noticed."""

ALL = [*faults_of(*ESSENTIAL_FILES, "end", "lock"), *REPLACED, OLDER_END, *LAST_WRITE]


def _place(directory: Path, file: str) -> tuple[Path, int]:
    """The file of that kind, and the offset at which to damage it."""
    segments = [path for path in sorted(directory.glob("log-*")) if any(path.read_bytes())]
    if file == "older segment":
        (path,) = [path for path in segments[:-1] if MARKED_VALUE in path.read_bytes()]
        return path, path.read_bytes().index(MARKED_VALUE)
    if file in {"last segment", "last write"}:
        data = segments[-1].read_bytes()
        starts = [at for at in batches.written_sectors(data) if batches.read(data, at)]
        start = starts[-1] if file == "last write" else starts[len(starts) // 2]
        return segments[-1], start + batches.STAMP_BYTES + batches.HEADER_BYTES + 10  # in the first record
    return directory / file, (directory / file).stat().st_size // 2
