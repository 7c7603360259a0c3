# SPDX-License-Identifier: Apache-2.0
"""Reads a TOML file of settings: the client's or the server's."""

# ruff: noqa: UP020, UP029 - `io.open` is not affected when a user's test patches the builtin `open`
# ruff: noqa: PTH109, PTH116, PTH120 - pathlib takes longer than all that is imported here

from __future__ import annotations

import os
import stat
from collections.abc import Collection
from io import open
from typing import Any, Final

from dthreading._system.modules.lazy_import import loading
from dthreading._system.platforms import IS_POSIX
from dthreading._system.text import absolute, text_of

__all__ = ["folder_of", "read_settings", "warn_once"]

FILE_BYTES_MAX: Final = 1024 * 1024
"""Larger than any such file, so that a log or a device named by mistake fails at once."""

_warned: Final[set[str]] = set()


def read_settings(path: str, known: Collection[str]) -> dict[str, Any]:
    """The file's values by their keys, in lower case and with hyphens, however the file spells them.

    Raises:
        ValueError: it cannot be read, or has a key that is not in `known`. The message names the file.

    """
    with loading():
        import tomllib  # noqa: PLC0415 - takes milliseconds, and most programs have no such file

    try:
        with open(path, "rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
            why = _why_writable(path, os.fstat(file.fileno()))
    except OSError as error:
        raise ValueError(f"cannot read the configuration {path}: {error.strerror}") from None
    if why:
        warn_once(f"other users may change the settings in {path}: {why}")
    if len(data) > FILE_BYTES_MAX:
        raise ValueError(f"{path} is too large for a file of settings")
    try:
        table = tomllib.loads(text_of(data))
    except tomllib.TOMLDecodeError as error:
        raise ValueError(f'{path} is not a TOML file: {error}; its lines look like key = "value"') from None
    except ValueError as error:
        raise ValueError(f"{path} {error}") from None
    values = {}
    for written, value in table.items():
        key = written.lower().replace("_", "-")
        if key not in known:
            what = f"a table [{written}], and takes none" if isinstance(value, dict) else f"an unknown key {written!r}"
            raise ValueError(f"{path} has {what}; known are {', '.join(sorted(known))}")
        if key in values:
            raise ValueError(f"{path} has the key {key!r} twice, in different spellings")
        values[key] = value
    return values


def _why_writable(path: str, file: os.stat_result) -> str:
    """Why users other than this one and root may change or replace the file; "" if they may not."""
    if not IS_POSIX or not stat.S_ISREG(file.st_mode) or os.statvfs(path).f_flag & os.ST_RDONLY:
        return ""
    if _is_shared(file):
        return "run chmod go-w on it"
    folder = os.stat(folder_of(path))
    if _is_shared(folder) and not folder.st_mode & stat.S_ISVTX:
        return "run chmod go-w on its folder"
    return "" if os.geteuid() == 0 or file.st_uid in {0, os.geteuid()} else f"it belongs to the user {file.st_uid}"


def _is_shared(status: os.stat_result) -> bool:
    """Many systems give each user a group of their own, with the same number, and a umask that lets it write."""
    return bool(status.st_mode & (stat.S_IWOTH if status.st_gid == status.st_uid else stat.S_IWOTH | stat.S_IWGRP))


def warn_once(text: str) -> None:
    """Logs a warning about a file of settings, which a process reads many times."""
    if text in _warned:
        return
    _warned.add(text)  # first, since a log handler may use a lock, and so read the settings
    with loading():
        import logging  # noqa: PLC0415 - as `tomllib`

    logging.getLogger("dthreading").warning("%s", text)


def folder_of(path: str) -> str:
    """The base of the file's relative paths: its folder, or the working folder for a stream such as /dev/stdin."""
    folder = os.path.dirname(absolute(path))
    return os.getcwd() if folder in {"/dev", "/dev/fd", "/proc/self/fd"} else folder
