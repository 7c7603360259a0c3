# SPDX-License-Identifier: Apache-2.0
"""Folders and files that are made for somebody: closed to others, and his whose place it is.

Root works in other people's places, too: `sudo` may keep their HOME, and a service's directory is recovered by root. If
what he makes there were his, they could not enter it afterwards.
"""

from __future__ import annotations

import contextlib
import os
import stat

from dthreading.wire.platforms import IS_POSIX

__all__ = ["give", "home_folder", "make_folders"]


def home_folder() -> str:
    """Where this user is local.

    Raises:
        RuntimeError: he has none: a number that no file names, as in a container.

    """
    home = os.path.expanduser("~")
    if home.startswith("~"):
        raise RuntimeError("this user has no home")
    return home


def make_folders(path: str | os.PathLike[str]) -> list[str]:
    """Makes that folder and those above it, where they are missing; which ones that were.

    (`os.makedirs` would leave it to the umask who may write there.)
    """
    missing, folder = [], os.fspath(path)
    while folder and not os.path.exists(folder):
        missing.append(folder)
        folder = os.path.dirname(folder)
    made = []
    for folder in reversed(missing):
        with contextlib.suppress(FileExistsError):  # somebody else was faster
            os.mkdir(folder, 0o700)
            made.append(folder)
            if not IS_POSIX:
                continue
            descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
            try:
                give(descriptor, os.path.dirname(folder))
            finally:
                os.close(descriptor)
    return made


def give(descriptor: int, folder: str | os.PathLike[str]) -> None:
    """What root has just made in `folder`, and has open, is from now on that folder's owner's."""
    if not IS_POSIX or os.geteuid() != 0:
        return
    owner, made = os.stat(folder or os.curdir), os.fstat(descriptor)
    # A second name would mean that somebody has put a file of root's there, to be given it.
    if owner.st_uid != made.st_uid == 0 and (made.st_nlink == 1 or stat.S_ISDIR(made.st_mode)):
        with contextlib.suppress(OSError):  # a file system without owners
            os.fchown(descriptor, owner.st_uid, owner.st_gid)
