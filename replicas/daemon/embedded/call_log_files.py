# SPDX-License-Identifier: Apache-2.0
"""Creates, reads and removes the files of the shared call logs, in the embedded group's folder.

A call log is a file to which clients append their calls of a busy queue, instead of sending them.
`replicas/replica/clients/call_logs.py` decides when a file is opened and closed, and describes the methods that
`CallLogFiles` implements.

If a file cannot be created, calls are merely slower. But an open file holds calls that have already returned to their
callers. So any error in closing or reading it ends the replica, and the next replica tries again.
"""

import contextlib
import os
from pathlib import Path
from typing import Final

from dthreading._system.embedded_folder import EmbeddedFolder
from dthreading._system.platforms import IS_LINUX
from dthreading.wire.call_log import FILE_BYTES
from replicas.storage.disk import file_system_of

LOCAL_FILE_SYSTEMS: Final = frozenset({"btrfs", "ext2", "ext3", "ext4", "f2fs", "overlay", "tmpfs", "xfs", "zfs"})
"""The file systems on which appends are known to be atomic and in order. Those of NFS, for example, are not."""

_UNFINISHED: Final = "new"
"""The temporary name of a file while its first bytes are being written."""


class CallLogFiles:
    """Implements `CallLogFolder` for the group in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._folder = Path(EmbeddedFolder(directory).call_logs)
        self._is_usable = IS_LINUX and file_system_of(directory) in LOCAL_FILE_SYSTEMS
        self._descriptors: dict[str, int] = {}
        self._has_folder = False

    def names(self) -> list[str]:
        if not self._folder.is_dir():
            return []
        return sorted(path.name for path in self._folder.iterdir() if path.name != _UNFINISHED)

    def create(self, name: str, start: bytes) -> bool:
        if not self._is_usable:
            return False
        unfinished, descriptor = f"{self._folder}/{_UNFINISHED}", None
        with contextlib.suppress(OSError):
            if not self._has_folder:
                self._folder.mkdir(mode=0o700, exist_ok=True)
                self._has_folder = True
            descriptor = os.open(unfinished, os.O_RDWR | os.O_CREAT, 0o600)
            # O_TRUNC would make ext4 write the file to the disk. So a longer one that was left behind is removed below.
            if os.write(descriptor, start) == len(start) == os.fstat(descriptor).st_size:
                os.rename(unfinished, f"{self._folder}/{name}")  # noqa: PTH104 - quicker than pathlib
                self._descriptors[name] = descriptor
                return True
        if descriptor is not None:
            os.close(descriptor)
            Path(unfinished).unlink(missing_ok=True)
        return False

    def read(self, name: str, count: int, offset: int) -> bytes:
        assert IS_LINUX
        return os.pread(self._descriptors[name], count, offset)

    def close(self, name: str) -> None:
        if name not in self._descriptors:  # an earlier replica has created it
            self._descriptors[name] = os.open(self._folder / name, os.O_RDWR)
        os.ftruncate(self._descriptors[name], FILE_BYTES)

    def remove(self, name: str) -> None:
        os.close(self._descriptors.pop(name))
        with contextlib.suppress(FileNotFoundError):
            os.unlink(f"{self._folder}/{name}")  # noqa: PTH108 - quicker than pathlib
