# SPDX-License-Identifier: Apache-2.0
"""Makes folders and files that are closed to others and belong to the owner of the folder around them.

Root also works in other users' folders: `sudo` may keep their HOME, and root recovers a service's directory. If new
files there belonged to root, the user could not open them afterwards.
"""

import contextlib
import os
import stat
import sys
from collections.abc import Iterator
from io import open  # noqa: UP029 - not affected when a user's test patches the builtin `open`
from typing import BinaryIO

from dthreading._system.file_sync import sync_fully
from dthreading._system.os_calls import urandom
from dthreading._system.platforms import IS_POSIX

__all__ = ["atomic_write", "chown_to_folder_owner", "make_folders", "make_output_private"]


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
