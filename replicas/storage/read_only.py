# SPDX-License-Identifier: Apache-2.0
"""A data directory that is only read, for the commands that must leave it as it is.

`Storage.open` repairs what a crash has left. It reads nothing that it has written, so on this disk, which discards all
changes, it finds the same state as a start would.
"""

import errno
import os
import sys
from pathlib import Path
from typing import Final

from replicas.storage.disk import LOCK_NAME, NO_FLOCK_ERRNOS, DirectoryFile, locked_by
from replicas.storage.files import File, StorageRefused

if sys.platform == "win32":
    from replicas.storage import windows_files as system
else:
    from replicas.storage import posix_files as system

__all__ = ["ReadOnlyDirectory", "ReadOnlyFile"]

_READ_FLAGS: Final[int] = os.O_RDONLY | getattr(os, "O_BINARY", 0) | getattr(os, "O_NOFOLLOW", 0)

_NO_DESCRIPTOR: Final = -1


class ReadOnlyFile(DirectoryFile):
    """A file whose writes are discarded."""

    __slots__ = ()

    def write(self, offset: int, data: bytes) -> None:
        pass

    def write_durable(self, offset: int, data: bytes) -> None:
        pass

    def try_to_allocate(self, offset: int, length: int) -> bool:  # noqa: ARG002 - nothing is allocated
        return True

    def sync(self) -> None:
        pass


class ReadOnlyDirectory:
    """An existing directory whose changes are discarded. It implements `files.Disk`, which documents the methods."""

    replaces_open_files = True

    def __init__(self, path: Path) -> None:
        self._path = path.absolute()
        self._lock = _NO_DESCRIPTOR

    @property
    def name(self) -> str:
        return str(self._path)

    def lock(self) -> None:
        """Keeps a replica out. A copy may have no lock file, or lie on a file system without locks."""
        try:
            self._lock = self._open(LOCK_NAME)
            system.lock_for_reading(self._lock)
        except FileNotFoundError:
            pass
        except BlockingIOError as error:
            locked = locked_by(self._lock, self.name)
            self.close()
            raise locked from error
        except OSError as error:
            self.close()
            if error.errno not in NO_FLOCK_ERRNOS:
                raise StorageRefused(f"{self._path / LOCK_NAME} cannot be read: {error.strerror}.") from error

    def names(self) -> list[str]:
        return sorted(os.listdir(self._path))  # noqa: PTH208 - names are wanted, not paths

    def open(self, name: str) -> File:
        return ReadOnlyFile(self._open(name))

    def _open(self, name: str) -> int:
        path = self._path / name
        if path.is_dir():  # a start fails on it, since only opening it for reading is allowed
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), str(path))
        return os.open(path, _READ_FLAGS)

    def create(self, name: str) -> File:  # noqa: ARG002 - no file is made
        return ReadOnlyFile(_NO_DESCRIPTOR)

    def rename(self, old: str, new: str) -> None:
        pass

    def remove(self, name: str) -> None:
        pass

    def sync(self) -> None:
        pass

    def close(self) -> None:
        if self._lock != _NO_DESCRIPTOR:
            os.close(self._lock)
            self._lock = _NO_DESCRIPTOR
