# SPDX-License-Identifier: Apache-2.0
"""Provides the system calls that `disk.py` needs, on Linux and macOS. `windows_files.py` defines the same names."""

import fcntl
import os
import sys
from pathlib import Path
from typing import Final

from dthreading._system.files import sync_fully

assert sys.platform != "win32"


REPLACES_OPEN_FILES: Final = True
"""Whether a rename may replace a file that is open."""

if sys.platform == "linux":
    sync_file = getattr(os, "fdatasync", os.fsync)
else:
    sync_file = sync_fully


def read_at(descriptor: int, length: int, offset: int) -> bytes:
    return os.pread(descriptor, length, offset)


def write_at(descriptor: int, data: bytes | memoryview, offset: int) -> int:
    return os.pwrite(descriptor, data, offset)


def lock(descriptor: int) -> None:
    """Locks the file until it is closed. Raises BlockingIOError if it is locked already."""
    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)


def lock_for_reading(descriptor: int) -> None:
    """Like `lock`, for a file that is open only for reading. NFS allows no exclusive lock on such a file."""
    fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)


def open_folder(path: Path) -> _Folder:
    """Opens a directory. Raises NotADirectoryError if `path` is a file."""
    return _Folder(path)


class _Folder:
    """An open directory. Names refer to it even after it was moved."""

    def __init__(self, path: Path) -> None:
        self._descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)

    def open(self, name: str, flags: int) -> int:
        return os.open(name, flags, 0o600, dir_fd=self._descriptor)

    def rename(self, old: str, new: str) -> None:
        os.rename(old, new, src_dir_fd=self._descriptor, dst_dir_fd=self._descriptor)

    def remove(self, name: str) -> None:
        os.unlink(name, dir_fd=self._descriptor)

    def sync(self) -> None:
        sync_fully(self._descriptor)

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1
