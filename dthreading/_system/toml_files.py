# SPDX-License-Identifier: Apache-2.0
"""Reads a TOML file of settings: the client's or the server's."""

# ruff: noqa: UP020, UP029 - `io.open` is not affected when a user's test patches the builtin `open`
# ruff: noqa: PTH109, PTH116, PTH120 - pathlib takes longer than all that is imported here

import os
import stat
import sys
from collections.abc import Collection
from io import open
from typing import Any, Final

from dthreading._system.file_errors import why_inaccessible
from dthreading._system.modules.lazy_import import loading
from dthreading._system.platforms import IS_POSIX
from dthreading._system.text import absolute, text_of

__all__ = ["folder_of", "parse_toml", "read_settings", "warn_once"]

FILE_BYTES_MAX: Final = 1024 * 1024
"""More than any file of settings needs. A log or a device that is named by mistake is refused at once."""

_warned: Final[set[str]] = set()


def read_settings(path: str, keys: Collection[str]) -> dict[str, Any]:
    """The file's values by their keys, in lower case and with hyphens, however the file spells them.

    Raises:
        ValueError: it cannot be read, or has a key that is not in `keys`. The message names the file.

    """
    values = {}
    for spelling, value in _load(path).items():
        key = _key_of(spelling)
        if key not in keys:
            if isinstance(value, dict):
                mistake = f"a table [{spelling}], and takes none"
            else:
                mistake = f"an unknown key {spelling!r}"
            raise ValueError(f"{path} has {mistake}; known are {', '.join(sorted(keys))}")
        if key in values:
            raise ValueError(f"{path} has the key {key!r} twice, in different spellings")
        values[key] = value
    return values


def _key_of(spelling: str) -> str:
    return spelling.lower().replace("_", "-")


def _load(path: str) -> dict[str, object]:
    """Parses the file, and warns if other users may change it."""
    try:
        with open(path, "rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
            hint = _permission_hint(path, os.fstat(file.fileno()))
    except OSError as error:
        raise ValueError(f"cannot read the configuration {path}: {why_inaccessible(error)}") from None
    if hint:
        warn_once(f"other users may change the settings in {path}: {hint}")
    if len(data) > FILE_BYTES_MAX:
        raise ValueError(f"{path} is too large for a file of settings")
    return parse_toml(data, path)


def parse_toml(data: bytes, path: str) -> dict[str, object]:
    """Parses the contents of a TOML file. Raises ValueError, whose message names `path`, if they are invalid."""
    with loading():
        import tomllib  # noqa: PLC0415 - takes milliseconds, and most programs have no such file

    try:
        return tomllib.loads(text_of(data))
    except tomllib.TOMLDecodeError as error:
        raise ValueError(f"{path} is not a TOML file: {error}") from None
    except ValueError as error:  # from `text_of`
        raise ValueError(f"{path} {error}") from None


def _permission_hint(path: str, file: os.stat_result) -> str:
    """If users other than this one and root may change or replace the file, the cause or its remedy; else ""."""
    if not IS_POSIX or not stat.S_ISREG(file.st_mode):
        return ""
    if os.statvfs(path).f_flag & os.ST_RDONLY:  # modes do not matter on a read-only file system
        return ""
    if _others_may_write(file):
        return "run chmod go-w on it"
    folder = os.stat(folder_of(path))
    is_sticky = folder.st_mode & stat.S_ISVTX  # as in /tmp, where users cannot replace each other's files
    if _others_may_write(folder) and not is_sticky:
        return "run chmod go-w on its folder"
    if os.geteuid() != 0 and file.st_uid not in {0, os.geteuid()}:
        return f"it belongs to the user {file.st_uid}"
    return ""


def _others_may_write(status: os.stat_result) -> bool:
    if status.st_mode & stat.S_IWOTH:
        return True
    # Many systems give each user a group of their own, with the same number, and a umask that lets it write.
    return bool(status.st_mode & stat.S_IWGRP) and status.st_gid != status.st_uid


def warn_once(text: str) -> None:
    """Logs a warning unless it was logged before, since a process reads its settings many times."""
    if text in _warned:
        return
    _warned.add(text)  # first, since a log handler may use a lock, and so read the settings
    try:
        with loading():
            import logging  # noqa: PLC0415 - needed only for a warning
    except ImportError:  # a program that has given up root may be unable to read the standard library
        print(text, file=sys.stderr)  # noqa: T201
    else:
        logging.getLogger("dthreading").warning("%s", text)


def folder_of(path: str) -> str:
    """The base of the file's relative paths: its folder, or the working folder for a stream such as /dev/stdin."""
    folder = os.path.dirname(absolute(path))
    if folder in {"/dev", "/dev/fd", "/proc/self/fd"}:
        return os.getcwd()
    return folder
