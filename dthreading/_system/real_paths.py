# SPDX-License-Identifier: Apache-2.0
"""Gives each file one path, so that all programs derive the same namespace from it."""

# ruff: noqa: PTH110, PTH118, PTH206, PTH208 - pathlib is slow to import

import contextlib
import os

from dthreading._system.modules.lazy_import import loading
from dthreading._system.platforms import IS_LINUX

__all__ = ["real_path"]


def real_path(path: str) -> str:
    """Like `os.path.realpath`, but outside Linux it also spells each name as the folder's listing does.

    Those systems ignore the case of a file's name, and macOS also ignores whether its accents are composed.
    """
    path = os.path.realpath(path)
    if IS_LINUX:
        return path
    drive, rest = os.path.splitdrive(path)
    spelled = drive.upper() + os.sep
    for name in filter(None, rest.split(os.sep)):
        spelled = os.path.join(spelled, _as_listed(spelled, name))
    return spelled


def _as_listed(folder: str, name: str) -> str:
    """The spelling of `name` in the listing of `folder`; `name` itself if it is not found."""
    with contextlib.suppress(OSError):  # the folder cannot be listed
        names = os.listdir(folder)
        if name not in names and os.path.exists(os.path.join(folder, name)):
            return next((listed for listed in names if _folded(listed) == _folded(name)), name)
    return name


def _folded(name: str) -> str:
    with loading():
        import unicodedata  # noqa: PLC0415 - rarely needed
    return unicodedata.normalize("NFD", name).casefold()
