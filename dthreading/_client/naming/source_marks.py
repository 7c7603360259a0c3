# SPDX-License-Identifier: Apache-2.0
"""Lets processes find out that they have a private lock of the same name, without a group, a thread or a file of ours.

Each sets a *mark*: a read lock on one byte of the module's source file, at an offset that is a hash of the name. This
works only on Linux.
"""

import os
import struct
import zlib
from typing import Any, Final

from dthreading._client.settings.projects import place_of
from dthreading._system.descriptors import Descriptor, move_to_high_number
from dthreading._system.os_calls import os_fcntl
from dthreading._system.platforms import IS_LINUX

if IS_LINUX:
    import fcntl

__all__ = ["announce"]

FILES_MAX: Final = 32
"""The most source files that are kept open for their marks, since each uses one of the program's descriptors."""

_FLOCK: Final = struct.Struct("hhqqi4x")
"""`struct flock` of Linux: type, whence, start, length and pid."""

_sources: Final[dict[str, Descriptor]] = {}
"""The source files that are kept open for their locks, by path."""

_reported: Final[set[tuple[str, int]]] = set()
"""The file and the byte of each lock that this process or another one has warned of."""


def announce(module: dict[str, Any], dotted: str) -> bool:
    """Marks this process as having the lock that the module with these globals reaches by the name `dotted`.

    Returns whether the caller should warn: another process has that lock too, and no running process has warned of it.
    Raises OSError if the source file cannot be opened or locked.
    """
    if not IS_LINUX or not hasattr(fcntl, "F_OFD_SETLK"):
        return False
    place = place_of(module, code_file="")  # the module's own file, whichever code makes the lock
    source = _open_source(place.file)
    if source is None:
        return False
    # Each name has two adjacent bytes: one for the processes that have the lock, and one for those that have warned.
    identity = (place.namespace(named=False), os.getuid(), os.environ.get("DTHREADING_NAMESPACE"), dotted)
    presence_byte = 2 * zlib.crc32(ascii(identity).encode())
    warning_byte = presence_byte + 1
    _mark(source, presence_byte)
    if not _is_marked_by_another(source, presence_byte) or (place.file, warning_byte) in _reported:
        return False
    _reported.add((place.file, warning_byte))
    is_first = not _is_marked_by_another(source, warning_byte)
    _mark(source, warning_byte)
    return is_first


def _mark(source: Descriptor, byte: int) -> None:
    assert IS_LINUX
    os_fcntl(source.number, fcntl.F_OFD_SETLK, _flock(fcntl.F_RDLCK, byte))


def _is_marked_by_another(source: Descriptor, byte: int) -> bool:
    """Asks whether a write lock would conflict, which it does with any mark but this process's own."""
    assert IS_LINUX
    conflict = os_fcntl(source.number, fcntl.F_OFD_GETLK, _flock(fcntl.F_WRLCK, byte))
    lock_type, *_ = _FLOCK.unpack(conflict)
    return bool(lock_type != fcntl.F_UNLCK)


def _flock(lock_type: int, byte: int) -> bytes:
    """The `struct flock` for one byte. A lock of an open file description must have the pid 0."""
    return _FLOCK.pack(lock_type, os.SEEK_SET, byte, 1, 0)


def _open_source(path: str) -> Descriptor | None:
    """The descriptor that holds this process's marks in that file; None if too many files are open."""
    source = _sources.get(path)
    if source is not None and source.is_ours():  # the program may have closed it
        return source
    if len(_sources) >= FILES_MAX:
        return None
    opened = Descriptor(move_to_high_number(os.open(path, os.O_RDONLY)))
    if source is not None and _sources.get(path) is source:  # the one that the program has closed
        _sources.pop(path, None)
    # Racing threads must agree on one descriptor: a mark through a second one would look like another process's.
    source = _sources.setdefault(path, opened)
    if source is not opened:
        opened.close()
    return source


def _leave_to_parent() -> None:
    """Closes a forked child's inherited descriptors, through which its parent's marks would look like its own."""
    while _sources:
        _, source = _sources.popitem()
        source.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_leave_to_parent)
