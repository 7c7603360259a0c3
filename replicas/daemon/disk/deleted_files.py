# SPDX-License-Identifier: Apache-2.0
"""Notices that a file of a running replica was deleted. It goes on through its open descriptors, but cannot restart."""

from pathlib import Path

from replicas.storage import MemoryStorage, Storage

__all__ = ["deleted_file"]


def deleted_file(storage: Storage | MemoryStorage, directory: Path) -> str:
    """The name of a file that the next start needs, and that the directory lacks; "" if there is none."""
    for name in storage.needed_files():
        # The second call tells a deleted segment from one that the snapshot's thread has just dropped.
        if _is_missing(directory / name) and name in storage.needed_files():
            return name
    return ""


def _is_missing(path: Path) -> bool:
    """Looks the name up, since a listing of the directory may omit a file that is being replaced."""
    try:
        path.lstat()
    except FileNotFoundError:
        return True
    except OSError:  # which says nothing about the file
        return False
    return False
