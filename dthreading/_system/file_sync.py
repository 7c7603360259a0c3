# SPDX-License-Identifier: Apache-2.0
"""Makes a file or folder durable, on every system."""

import errno
import os
from typing import Final

from dthreading._system.platforms import IS_POSIX

__all__ = ["sync_fully"]

if IS_POSIX:
    import fcntl

    _FULL_SYNC: Final[int | None] = getattr(fcntl, "F_FULLFSYNC", None)
    """The command that flushes the drive's cache. Only macOS has it, and needs it: its fsync does not do that."""

_UNSUPPORTED: Final = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL, errno.ENOSYS})
"""How a file system, such as a network share, says that it has no full sync."""


def sync_fully(descriptor: int) -> None:
    """Like `os.fsync`, but flushes the drive's cache on macOS too."""
    if not IS_POSIX or _FULL_SYNC is None:
        os.fsync(descriptor)
        return
    try:
        fcntl.fcntl(descriptor, _FULL_SYNC)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise  # a second sync could succeed although the data is lost
        os.fsync(descriptor)
