# SPDX-License-Identifier: Apache-2.0
"""Measures a replica's *room*: how many bytes of data fit both its memory and its disk.

`replicas/replica/members/group_room.py` makes the group's total of the members' rooms.
"""

import shutil
from pathlib import Path
from typing import Final

from replicas.daemon.disk.data_directory import disk_bytes
from replicas.daemon.process.memory_limit import MB, fitting_mb, machine_mb, memory_limit_mb
from replicas.daemon.settings.options import Options
from replicas.replica.clients.quota_limits import NO_LIMIT
from replicas.storage.direct import file_system_of

__all__ = ["room_bytes"]

DISK_RESERVED_MB: Final = 100
"""The space for the log's preallocated segments, and for the entries that are not applied yet."""

DISK_FACTOR: Final = 5
"""A disk holds the last snapshot, the next one, one that a peer is sending, and the log."""

IN_MEMORY: Final = frozenset({"tmpfs", "ramfs"})
"""The file systems whose files take memory. It counts against the limit of the process that has written them."""

EMBEDDED_SHARE: Final = 0.75
"""The part of the memory on which the embedded group counts, since it shares that with its programs."""

LEAST_MB: Final = 8
"""The room of the smallest replica. It fits into the reserves, and lets locks work on a disk that is nearly full."""


def room_bytes(options: Options, *, is_single: bool) -> int:
    """The room at this moment, or the value of `--total-mb-max`. `is_single`: the group has no other member."""
    if options.total_mb_max is not None:
        return options.total_mb_max * MB or NO_LIMIT
    fitting = []
    if memory_mb := memory_limit_mb() or machine_mb():
        if options.embedded:
            memory_mb = int(memory_mb * EMBEDDED_SHARE)
        files_factor = 0
        if not options.memory and file_system_of(options.data_dir) in IN_MEMORY:
            memory_mb -= DISK_RESERVED_MB
            files_factor = DISK_FACTOR
        fitting.append(
            fitting_mb(memory_mb, is_single=is_single, has_disk=not options.memory, files_factor=files_factor)
        )
    if not options.memory and (disk_mb := _usable_disk_mb(options.data_dir)) is not None:
        fitting.append((disk_mb - DISK_RESERVED_MB) // DISK_FACTOR)
    return max(min(fitting), LEAST_MB) * MB if fitting else NO_LIMIT


def _usable_disk_mb(directory: Path) -> int | None:
    """The space that is free or the replica's own. None if that is unknown, as where a file system reports no size."""
    try:
        usage = shutil.disk_usage(directory)
    except OSError:
        return None
    return (usage.free + disk_bytes(directory)) // MB if usage.total else None
