# SPDX-License-Identifier: Apache-2.0
"""Keeps the credentials that a connector has last loaded, for the time during which their files are unusable.

The files are read for each connection. A renewal may be half done just then, and a program that cannot reconnect loses
its locks.
"""

import os
from collections.abc import Callable, Hashable

from dthreading._system.os_calls import getpid
from dthreading._system.platforms import IS_POSIX
from dthreading.errors import NotAuthenticated

__all__ = ["LastLoaded"]


class LastLoaded[T]:
    """Credentials, by the files that they were loaded from. A forked child has to be able to read the files itself."""

    def __init__(self) -> None:
        self._loaded: dict[tuple[int, Hashable], tuple[T, int]] = {}
        """By pid and files, the credentials and the user that loaded them."""

    def get(self, files: Hashable) -> T | None:
        """What this process has last loaded from the files, if anything."""
        credentials, _ = self._loaded.get((getpid(), files), (None, 0))
        return credentials

    def load(self, files: Hashable, load: Callable[[], T], warn: Callable[[str], None] | None) -> T:
        """Returns the result of `load`. If that raises NotAuthenticated, warns and returns its last result, if any.

        A process that has changed its user gets no warning, since it has given up the files on purpose.
        """
        key = getpid(), files
        try:
            credentials = load()
        except NotAuthenticated as error:
            if key not in self._loaded:
                raise
            credentials, user = self._loaded[key]
            if warn is not None and user == _user():
                warn(f"this process goes on with the credentials that it loaded last, because {error}")
        else:
            self._loaded[key] = credentials, _user()
        return credentials


def _user() -> int:
    return os.geteuid() if IS_POSIX else 0
