# SPDX-License-Identifier: Apache-2.0
"""The real disk: one locked directory, with the few file operations that storage needs.

Errors in an open directory are raised as `OSError`, and storage turns them into a fatal error. Only what an operator
can fix at the start (no such path, not writable, in use) is refused here, in one sentence.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from pathlib import Path
from typing import Final

from dthreading._system.private_files import chown_to_folder_owner, make_folders
from replicas.storage.direct import DirectWriter, direct_writer
from replicas.storage.files import StorageLocked, StorageRefused, advice

__all__ = ["LOCK_NAME", "Directory", "DirectoryFile"]

LOCK_NAME: Final = "lock"
"""The file stays when the server exits: only the lock on it counts, and the pid inside is for people."""


def _sync_fully(descriptor: int) -> None:
    """On macOS, whose fsync leaves the data in the drive's cache."""
    fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)  # type: ignore[attr-defined]  # as no other system has it


_sync_file: Final = _sync_fully if hasattr(fcntl, "F_FULLFSYNC") else getattr(os, "fdatasync", os.fsync)


class DirectoryFile:
    """One file of a `Directory`."""

    __slots__ = ("_descriptor", "_direct")

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._direct: DirectWriter | None = None  # opened on first use

    def size(self) -> int:
        return os.fstat(self._descriptor).st_size

    def read(self, offset: int, length: int) -> bytes:
        data = b""
        while len(data) < length and (part := os.pread(self._descriptor, length - len(data), offset + len(data))):
            data += part
        return data

    def write(self, offset: int, data: bytes) -> None:
        written = os.pwrite(self._descriptor, data, offset)
        while written < len(data):
            written += os.pwrite(self._descriptor, memoryview(data)[written:], offset + written)

    def write_durable(self, offset: int, data: bytes) -> None:
        if self._direct is None:
            self._direct = direct_writer(self._descriptor)
        if not self._direct.write(offset, data):
            self.write(offset, data)
            _sync_file(self._descriptor)

    def sync(self) -> None:
        _sync_file(self._descriptor)

    def forget_cached(self) -> None:
        if hasattr(os, "posix_fadvise"):
            os.posix_fadvise(self._descriptor, 0, 0, os.POSIX_FADV_DONTNEED)

    def close(self) -> None:
        if self._direct is not None:
            self._direct.close()
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


class Directory:
    """A directory on this machine, made when it is missing (its parents too), readable by its user only."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self._path = Path(path).absolute()
        self._lock = -1
        try:
            self._make()
            self._descriptor = os.open(self._path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        except OSError as error:
            why = f"{error.strerror}{advice(error, str(self._path))}"
            raise StorageRefused(f"{self._path} cannot be used as a data directory: {why}.") from error

    def _make(self) -> None:
        for path in make_folders(self._path):
            with contextlib.suppress(PermissionError):  # a parent that may be written but not read cannot be synced
                _sync_directory(Path(path).parent)

    @property
    def name(self) -> str:
        return str(self._path)

    def lock(self) -> None:
        assert self._lock < 0
        try:
            self._lock = os.open(LOCK_NAME, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600, dir_fd=self._descriptor)
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            chown_to_folder_owner(self._lock, self._path)
            os.ftruncate(self._lock, 0)
            os.pwrite(self._lock, f"{os.getpid()}\n".encode(), 0)
        except BlockingIOError as error:
            holder = os.pread(self._lock, 20, 0).decode("ascii", "replace").strip() or "unknown"
            self.close()
            raise StorageLocked(f"{self.name} is in use by another process (pid {holder}): it runs already.") from error
        except OSError as error:
            self.close()
            raise StorageRefused(f"{self.name} is not writable: {error.strerror}{advice(error, self.name)}.") from error

    def names(self) -> list[str]:
        return sorted(os.listdir(self._path))  # noqa: PTH208 - names are wanted, not paths

    def open(self, name: str) -> DirectoryFile:
        return self._file(name, os.O_RDWR)

    def create(self, name: str) -> DirectoryFile:
        return self._file(name, os.O_RDWR | os.O_CREAT | os.O_TRUNC)

    def _file(self, name: str, flags: int) -> DirectoryFile:
        descriptor = os.open(name, flags | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600, dir_fd=self._descriptor)
        if flags & os.O_CREAT:
            chown_to_folder_owner(descriptor, self._path)
        return DirectoryFile(descriptor)

    def rename(self, old: str, new: str) -> None:
        os.rename(old, new, src_dir_fd=self._descriptor, dst_dir_fd=self._descriptor)

    def remove(self, name: str) -> None:
        os.unlink(name, dir_fd=self._descriptor)

    def sync(self) -> None:
        os.fsync(self._descriptor)

    def close(self) -> None:
        for descriptor in (self._descriptor, self._lock):
            if descriptor >= 0:
                os.close(descriptor)
        self._descriptor = self._lock = -1


def _sync_directory(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
