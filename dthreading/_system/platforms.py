# SPDX-License-Identifier: Apache-2.0
"""What differs for a client between Linux, macOS and Windows."""

import os
import select
import sys
import time

try:
    import fcntl
except ImportError:
    fcntl = None  # type: ignore[assignment]

__all__ = [
    "BINARY",
    "IS_LINUX",
    "IS_POSIX",
    "LOCK_WAIT_S",
    "POLLIN",
    "POLLNVAL",
    "POLLOUT",
    "SLEEPLESS_CLOCK",
    "SO_COOKIE",
    "SO_NOSIGPIPE",
    "duplicate",
]

IS_POSIX = sys.platform != "win32" and fcntl is not None
"""False on Windows, where sockets are no file descriptors, `select` takes only sockets, and files have no modes."""

IS_LINUX = IS_POSIX and sys.platform == "linux"
"""Replicas, and so the embedded group, run only on Linux."""

SLEEPLESS_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
"""The clock that keeps running during system suspend. On macOS that is CLOCK_MONOTONIC, which `time.monotonic` does not
use. Windows has neither, and its `time.monotonic` keeps running.
"""

POLLIN: int = getattr(select, "POLLIN", 1)
POLLOUT: int = getattr(select, "POLLOUT", 4)
POLLNVAL: int = getattr(select, "POLLNVAL", 32)

SO_COOKIE = 57 if IS_LINUX and os.uname().machine in {"x86_64", "aarch64"} else 0
"""The socket option that returns a socket's unique id on Linux. Python has no name for it, and its number differs on
some other processors.
"""

SO_NOSIGPIPE = 0x1022 if sys.platform == "darwin" else 0
"""The option of a socket that does on macOS what MSG_NOSIGNAL does on Linux. Python has no name for it."""

BINARY: int = getattr(os, "O_BINARY", 0)
"""Without this flag Windows changes the line ends of what is written."""

LOCK_WAIT_S = -1.0 if IS_POSIX else 0.2
"""The longest single wait for a lock; -1: unlimited. On Windows Ctrl-C does not interrupt such a wait."""


def duplicate(number: int, lowest: int) -> int:
    """Another descriptor of that file, no lower than `lowest`. Not on Windows.

    Raises:
        OSError: the process may have none so high.

    """
    return fcntl.fcntl(number, fcntl.F_DUPFD_CLOEXEC, lowest)
