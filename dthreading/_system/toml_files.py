# SPDX-License-Identifier: Apache-2.0
"""Reads a TOML file of settings: the client's or the server's."""

# ruff: noqa: UP020, UP029 - `io.open` is not affected when a user's test patches the builtin `open`
# ruff: noqa: PTH109, PTH120 - pathlib takes longer than all that is imported here

from __future__ import annotations

import os
from io import open
from typing import TYPE_CHECKING, Any, Final

from dthreading._system.modules.lazy_import import loading
from dthreading._system.text import absolute, text_of

if TYPE_CHECKING:
    from collections.abc import Collection

__all__ = ["folder_of", "read_settings"]

FILE_BYTES_MAX: Final = 1024 * 1024
"""Larger than any such file, so that a log or a device named by mistake fails at once."""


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
    except OSError as error:
        raise ValueError(f"cannot read the configuration {path}: {error.strerror}") from None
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


def folder_of(path: str) -> str:
    """The base of the file's relative paths: its folder, or the working folder for a stream such as /dev/stdin."""
    folder = os.path.dirname(absolute(path))
    return os.getcwd() if folder in {"/dev", "/dev/fd", "/proc/self/fd"} else folder
