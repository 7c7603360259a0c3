# SPDX-License-Identifier: Apache-2.0
"""Makes folders and files that are closed to others and belong to the owner of the folder around them.

Root also works in other users' folders: `sudo` may keep their HOME, and root recovers a service's directory. If new
files there belonged to root, the user could not open them afterwards.
"""

from __future__ import annotations

import contextlib
import os
import stat

from dthreading._system.platforms import IS_POSIX

__all__ = ["chown_to_folder_owner", "home_folder", "make_folders"]


def home_folder() -> str:
    """The user's home directory.

    Raises:
        RuntimeError: there is none, as for a container's uid that is not in /etc/passwd.

    """
    home = os.path.expanduser("~")
    if home.startswith("~"):
        raise RuntimeError("this user has no home")
    return home


def make_folders(path: str | os.PathLike[str]) -> list[str]:
    """Makes that folder and its missing parents, and returns those that it made.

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
                chown_to_folder_owner(descriptor, os.path.dirname(folder))
            finally:
                os.close(descriptor)
    return made


def chown_to_folder_owner(descriptor: int, folder: str | os.PathLike[str]) -> None:
    """If root has just made this file in `folder`, gives it to the folder's owner."""
    if not IS_POSIX or os.geteuid() != 0:
        return
    owner, made = os.stat(folder or os.curdir), os.fstat(descriptor)
    # A second link could be a file of root's that somebody has planted to obtain it.
    if owner.st_uid != made.st_uid == 0 and (made.st_nlink == 1 or stat.S_ISDIR(made.st_mode)):
        with contextlib.suppress(OSError):  # a file system without owners
            os.fchown(descriptor, owner.st_uid, owner.st_gid)
