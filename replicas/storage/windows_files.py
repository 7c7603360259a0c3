# SPDX-License-Identifier: Apache-2.0
"""Provides the system calls that `disk.py` needs, on Windows. `posix_files.py` defines the same names."""

import contextlib
import errno
import os
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from dthreading._system import windows

assert sys.platform == "win32"


REPLACES_OPEN_FILES: Final = False
"""Whether a rename may replace a file that is open."""

LOCKED_BYTE: Final = 1 << 30
"""The offset of the byte that `lock` locks. Others cannot read a locked byte, so it lies far beyond the contents."""

RETRIES_MAX: Final = 100
RETRY_S: Final = 0.02
"""The pause between two attempts. A virus scanner or an indexer may keep a file from being used for a moment."""

_position_lock: Final = threading.Lock()
"""Held from a seek to its read or write, since two threads may use one descriptor."""

sync_file = os.fsync


def read_at(descriptor: int, length: int, offset: int) -> bytes:
    with _position_lock:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.read(descriptor, length)


def write_at(descriptor: int, data: bytes | memoryview, offset: int) -> int:
    with _position_lock:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.write(descriptor, data)


def lock(descriptor: int) -> None:
    """Locks the file until it is closed. Raises BlockingIOError if it is locked already."""
    windows.lock_byte(descriptor, LOCKED_BYTE)


lock_for_reading = lock
"""Windows needs no write access for a lock."""


def open_folder(path: Path) -> _Folder:
    """Opens a directory. Raises NotADirectoryError if `path` is a file."""
    if path.is_file():  # `open_shared` would open it too
        raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR))
    return _Folder(path)


class _Folder:
    """An open directory."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._descriptor = windows.open_shared(path)

    def open(self, name: str, flags: int) -> int:
        return _with_retries(lambda: windows.open_shared(self._path / name, flags))

    def rename(self, old: str, new: str) -> None:
        _with_retries(lambda: (self._path / old).replace(self._path / new))

    def remove(self, name: str) -> None:
        _with_retries((self._path / name).unlink)

    def sync(self) -> None:
        os.fsync(self._descriptor)

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


def _with_retries[T](call: Callable[[], T]) -> T:
    """Returns the result of `call`, retrying after each PermissionError. The error of the last attempt is raised."""
    for _ in range(RETRIES_MAX):
        with contextlib.suppress(PermissionError):
            return call()
        time.sleep(RETRY_S)
    return call()
