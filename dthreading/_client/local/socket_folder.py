# SPDX-License-Identifier: Apache-2.0
"""The private folder that holds a `ParentSocket` outside Linux, where a Unix socket needs a path.

The parent holds a file lock on the folder, from which its forked descendants can tell that it still listens. They
cannot conclude from a refused connection that it has ended, since macOS also refuses one when the backlog is full.

A parent does not remove its folder, since children may connect while its last exit handler waits for them. Instead,
each process that makes a folder first removes the same user's folders that are no longer locked.
"""

# ruff: noqa: PTH102, PTH106, PTH108, PTH120, PTH208 - pathlib is slow to import

import contextlib
import os
from collections.abc import Iterator
from typing import Final

from dthreading._system.descriptors import Descriptor, move_to_high_number
from dthreading._system.os_calls import urandom
from dthreading._system.platforms import IS_POSIX

__all__ = ["BASE", "is_listening", "reserve_address", "try_lock"]

BASE: Final = "/tmp"  # noqa: S108 - the names in it are random, and their owners are checked
"""The directory of all such folders. TMPDIR may be too long for a socket's path, or be removed while a program runs."""

_PREFIX: Final = "dthreading-fork-"
_SOCKET_NAME: Final = "socket"
_RANDOM_BYTES: Final = 16


@contextlib.contextmanager
def reserve_address() -> Iterator[bytes]:
    """Makes a folder, and yields the path for the socket. The folder is locked until the block ends."""
    _remove_abandoned()
    folder = f"{BASE}/{_PREFIX}{urandom(_RANDOM_BYTES).hex()}"
    os.mkdir(folder, 0o700)
    # The descriptor stays open for long, so it gets a high number, away from those that the program uses.
    lock = Descriptor(move_to_high_number(_open_folder(folder)))
    with contextlib.closing(lock):
        if not try_lock(lock.number):
            raise BlockingIOError(f"another process has locked {folder}")
        yield os.fsencode(f"{folder}/{_SOCKET_NAME}")


def is_listening(address: bytes, user: int) -> bool:
    """Whether the parent, which runs as `user`, still listens at `address`.

    The owner is checked because another user can make a folder of the same name once the parent's is removed.

    Raises:
        PermissionError: the folder is the parent's, and this process has become another user.

    """
    folder = os.path.dirname(os.fsdecode(address))
    try:
        return os.lstat(folder).st_uid == user and _is_locked(folder)
    except FileNotFoundError:
        return False


def try_lock(descriptor: int, *, shared: bool = False) -> bool:
    """Locks a file or folder until the descriptor is closed. Returns False if a conflicting lock is held."""
    assert IS_POSIX  # here and below, for type checkers: Windows lacks these names, and never forks
    import fcntl  # noqa: PLC0415 - not every system has it

    mode = fcntl.LOCK_SH if shared else fcntl.LOCK_EX
    try:
        fcntl.flock(descriptor, mode | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _open_folder(folder: str) -> int:
    assert IS_POSIX
    return os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)


def _is_locked(folder: str) -> bool:
    descriptor = _open_folder(folder)
    try:
        return not try_lock(descriptor, shared=True)  # shared, so that concurrent checks do not conflict
    finally:
        os.close(descriptor)


def _remove_abandoned() -> None:
    for name in os.listdir(BASE):
        if name.startswith(_PREFIX):
            with contextlib.suppress(OSError):  # another process has removed it first
                _remove_if_abandoned(f"{BASE}/{name}")


def _remove_if_abandoned(folder: str) -> None:
    assert IS_POSIX
    if os.lstat(folder).st_uid != os.geteuid():
        return
    address = f"{folder}/{_SOCKET_NAME}"
    # A folder without a socket is new, and may not be locked yet.
    if os.path.lexists(address) and not _is_locked(folder):
        os.unlink(address)
        os.rmdir(folder)
