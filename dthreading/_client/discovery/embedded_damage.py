# SPDX-License-Identifier: Apache-2.0
"""Remembers that the embedded group's data is damaged, since another start is useless until its files change."""

# ruff: noqa: PTH116, PTH119, PTH208 - pathlib is slow to import

import contextlib
import os

from dthreading._system.embedded_folder import EmbeddedFolder

__all__ = ["KnownDamage"]


class KnownDamage:
    """A replica's refusal to start on the data of the group in `directory`, as that data is now."""

    def __init__(self, directory: str, message: str) -> None:
        self.message = message
        self._folder = EmbeddedFolder(directory)
        self._versions = _file_versions(self._folder)

    def may_be_repaired(self) -> bool:
        """Whether a file has been added, removed, replaced or written since the refusal."""
        return _file_versions(self._folder) != self._versions


def _file_versions(folder: EmbeddedFolder) -> dict[str, tuple[int, ...]]:
    """What changes with each file, by name. The lock is left out, since every start writes it."""
    versions: dict[str, tuple[int, ...]] = {}
    with contextlib.suppress(OSError):  # the directory is being moved
        for name in set(os.listdir(folder.data)) - {os.path.basename(folder.lock)}:
            found = os.stat(f"{folder.data}/{name}", follow_symlinks=False)
            versions[name] = (found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns)
    return versions
