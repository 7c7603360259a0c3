# SPDX-License-Identifier: Apache-2.0
"""Creates private files and folders, syncs and maps files, and explains why a file cannot be opened.

New files are closed to other users, and belong to the owner of the folder around them. Root also works in other users'
folders: `sudo` may keep their HOME, and root recovers a service's directory. If new files there belonged to root, the
user could not open them afterwards.
"""

import contextlib
import errno
import mmap
import os
import stat
import sys
from collections.abc import Iterator
from io import open  # noqa: UP029 - not affected when a user's test patches the builtin `open`
from typing import BinaryIO, Final

from dthreading._system.os_calls import urandom
from dthreading._system.platforms import BINARY, IS_POSIX

# --- Explaining an error


def why_inaccessible(error: OSError) -> str:
    """Explains why a file cannot be opened. For a lack of permission, it adds the owner, the mode and the remedy."""
    reason = error.strerror or str(error)
    if not IS_POSIX or error.errno != errno.EACCES or error.filename is None:
        return reason
    try:
        path, status = _deepest_visible(os.path.realpath(error.filename))
    except OSError:
        return reason
    rights = f"owner {status.st_uid}, group {status.st_gid} and mode {stat.S_IMODE(status.st_mode):04o}"
    process = f"this process has user {os.geteuid()} and group {os.getegid()}"
    if stat.S_ISDIR(status.st_mode):
        return f"{reason}: the folder {path} has {rights}, and {process}. Give that user access, or use another folder"
    return (
        f"{reason}: the file has {rights}, and {process}. Give the file to that user or group, with mode 0440;"
        " on Kubernetes, set the pod's `fsGroup`"
    )


def _deepest_visible(path: str) -> tuple[str, os.stat_result]:
    """Returns the path and its status, or those of the folder that keeps this process from seeing or making it."""
    while True:
        try:
            return path, os.stat(path)
        except OSError:
            folder = os.path.dirname(path)
            if folder == path:
                raise
            path = folder


# --- Making a file durable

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


# --- Making private files and folders


def make_folders(path: str | os.PathLike[str]) -> list[str]:
    """Makes the folder and its missing parents, and returns the paths of the new folders, outermost first.

    All get the mode 0o700, whereas `os.makedirs` would leave the mode of the parents to the umask.
    """
    missing = []
    folder = os.fspath(path)
    while folder != os.path.dirname(folder) and not os.path.exists(folder):  # on Windows, even a root may be missing
        missing.append(folder)
        folder = os.path.dirname(folder)
    created = []
    for folder in reversed(missing):
        with contextlib.suppress(FileExistsError):  # another process has made it meanwhile
            os.mkdir(folder, 0o700)
            created.append(folder)
            _chown_new_folder(folder)
    return created


def _chown_new_folder(folder: str) -> None:
    if not IS_POSIX:
        return
    # The parent's owner may have replaced the folder with a symbolic link, which root must not follow.
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        chown_to_folder_owner(descriptor, os.path.dirname(folder))
    finally:
        os.close(descriptor)


def chown_to_folder_owner(descriptor: int, folder: str | os.PathLike[str]) -> None:
    """If root has just made this file in `folder`, gives it to the folder's owner."""
    if not IS_POSIX or os.geteuid() != 0:
        return
    owner = os.stat(folder or os.curdir)  # the `dirname` of a bare name is empty
    file = os.fstat(descriptor)
    if file.st_uid != 0 or owner.st_uid == 0:  # only root's files in other users' folders are given away
        return
    if file.st_nlink != 1 and not stat.S_ISDIR(file.st_mode):
        return  # the folder's owner may have planted a hard link to one of root's files, in order to obtain it
    with contextlib.suppress(OSError):  # a file system without owners
        os.fchown(descriptor, owner.st_uid, owner.st_gid)


@contextlib.contextmanager
def atomic_write(path: str | os.PathLike[str], *, is_public: bool = False, replaces: bool = True) -> Iterator[BinaryIO]:
    """Yields a new file, which gets the name `path` only once the block has succeeded and the data is durable.

    Args:
        path: its folder must exist.
        is_public: whether other users may read the file.
        replaces: if false, an existing file is kept, and FileExistsError is raised.

    """
    temporary = f"{os.fspath(path)}.{urandom(4).hex()}.new"
    try:
        with open(temporary, "xb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:  # noqa: UP020
            chown_to_folder_owner(file.fileno(), os.path.dirname(temporary))
            if IS_POSIX and is_public:
                os.fchmod(file.fileno(), 0o644)
            yield file
            file.flush()
            sync_fully(file.fileno())
        if replaces:
            os.replace(temporary, path)
        else:
            os.link(temporary, path)
    finally:
        with contextlib.suppress(OSError):  # it may not exist, and this must not hide the reason for that
            os.unlink(temporary)


def make_output_private() -> None:
    """If standard output is redirected to a file, makes that private: the usual umask lets others read it."""
    if sys.stdout is None:  # it was closed
        return
    with contextlib.suppress(OSError, ValueError):  # the output has no descriptor, or is another user's file
        output = sys.stdout.fileno()
        if IS_POSIX and stat.S_ISREG(os.fstat(output).st_mode):
            os.fchmod(output, 0o600)


# --- Mapping a file


def map_file(path: bytes | str, size: int, *, writes: bool = False) -> memoryview:
    """Returns a view of a file that this process shares with others. It is read-only unless the process `writes`.

    The file is unmapped when the last view of it is collected.

    No descriptor stays open. A program may close all descriptors that it does not know (see `descriptors.Descriptor`).
    By default an `mmap` object keeps one, and would later close whichever file has that number by then.

    Raises:
        OSError: the file has another size, or cannot be mapped.

    """
    if os.stat(path).st_size != size:  # before it is opened, which could disturb a pipe or a device
        raise OSError(f"{os.fsdecode(path)} does not have {size} bytes")
    descriptor = os.open(path, (os.O_RDWR if writes else os.O_RDONLY) | BINARY)
    try:
        return map_descriptor(descriptor, size, writes=writes)
    finally:
        os.close(descriptor)


def map_descriptor(descriptor: int, size: int, *, writes: bool = False) -> memoryview:
    """Like `map_file`, but for a file that is open. The view stays valid when the descriptor is closed."""
    access = mmap.ACCESS_WRITE if writes else mmap.ACCESS_READ
    if sys.platform == "win32":
        return memoryview(mmap.mmap(descriptor, size, access=access))  # it keeps only a handle
    return memoryview(mmap.mmap(descriptor, size, access=access, trackfd=False))
