# SPDX-License-Identifier: Apache-2.0
"""Direct writes (O_DIRECT and O_DSYNC), durable when they return: one system call instead of two, a tenth faster.

Databases write their logs this way, and it is only as safe as the file system. Linux accepts the flags for any that
supports direct I/O, but 9p and FUSE may not honour them, so only those in `TRUSTED` are used.
"""

import contextlib
import errno
import mmap
import os
from functools import cache
from pathlib import Path
from typing import Final

from dthreading._system.platforms import IS_LINUX

__all__ = ["DirectWriter", "direct_writer", "file_system_of", "is_trusted"]

TRUSTED: Final = frozenset({"ext4", "xfs"})

_CLOSED: Final = -1
"""Stands for no descriptor."""

ROOM_BYTES: Final = 1024 * 1024
"""The largest direct write. It holds the largest command of a `put_many`; only the pages that were used take memory."""


class DirectWriter:
    """Writes to an open file through a second descriptor, which was opened for direct I/O.

    Writes must lie within the file's size, in whole sectors. A closed writer declines every write.
    """

    __slots__ = ("_buffer", "_descriptor", "_view")

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._buffer = mmap.mmap(-1, ROOM_BYTES)  # direct I/O needs a page-aligned buffer
        self._view = memoryview(self._buffer)

    def write(self, offset: int, data: bytes) -> bool:
        """Writes `data` durably and returns True, or returns False if the caller must write it in another way."""
        size = len(data)
        # Outside Linux a writer is always closed, but the type checker needs `IS_LINUX`: Windows has no `os.pwrite`.
        if not IS_LINUX or size > ROOM_BYTES or self._descriptor == _CLOSED:
            return False
        self._buffer[:size] = data
        try:
            return os.pwrite(self._descriptor, self._view[:size], offset) == size
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            self.close()  # the device's sectors are larger than ours
            return False

    def close(self) -> None:
        if self._descriptor != _CLOSED:
            os.close(self._descriptor)
            self._descriptor = _CLOSED


def direct_writer(descriptor: int) -> DirectWriter:
    """A writer for that open file. It declines every write where direct I/O is unavailable or not trusted."""
    direct_descriptor = _CLOSED
    with contextlib.suppress(OSError):  # there is no /proc, or no descriptor to spare
        if IS_LINUX and hasattr(os, "O_DIRECT") and is_trusted(descriptor):
            direct_descriptor = os.open(
                f"/proc/self/fd/{descriptor}", os.O_WRONLY | os.O_DIRECT | os.O_DSYNC | os.O_CLOEXEC
            )
    return DirectWriter(direct_descriptor)


def is_trusted(descriptor: int) -> bool:
    """Whether the open file is known to be on a file system in `TRUSTED`."""
    return file_system_of(descriptor) in TRUSTED


def file_system_of(file: Path | int) -> str:
    """Returns the type of the file system that has this path or open file, such as "ext4", or "" if it is unknown."""
    if IS_LINUX:
        with contextlib.suppress(OSError):  # there is no /proc, or no descriptor to spare
            return _file_system(os.stat(file).st_dev)  # noqa: PTH116 - it may be a descriptor
    return ""


@cache
def _file_system(device: int) -> str:
    """The type of the device's file system; "" if unknown. See proc_pid_mountinfo(5) for the format."""
    assert IS_LINUX
    wanted = f"{os.major(device)}:{os.minor(device)}"
    for line in Path("/proc/self/mountinfo").read_text(errors="replace").splitlines():
        mount, _, source = line.partition(" - ")
        _mount_id, _parent_id, mounted_device, *_ = mount.split(" ")
        if mounted_device == wanted:
            file_system, *_ = source.split(" ")
            return file_system
    return ""
