# SPDX-License-Identifier: Apache-2.0
"""Resolves the paths in the server's options, and refuses one whose data may be elsewhere.

Up to version 0.2.0 every path was relative to the working folder, and `~` was a folder's name. A replica that ignored
its data there would found an empty group, or make a new secret.
"""

import os
import re
import sys
from pathlib import Path
from typing import Final

from dthreading._system.spellings import expanded
from replicas.daemon.process.log_output import say
from replicas.daemon.settings.address import BadOptions
from replicas.storage.identity_file import IDENTITY_NAME

__all__ = ["resolve_path"]

_VARIABLE: Final = re.compile(r"\$[{(]?[A-Za-z_]|%(?![0-9A-Fa-f]{2}\w*%[0-9A-Fa-f]{2})[A-Za-z_]\w+%")
"""Matches `$HOME`, `${HOME}`, `$(HOME)` and `%USERPROFILE%`, but no percent-encoded bytes."""


def resolve_path(where: str, written: str, folder: str = "") -> str:
    """Expands `~` in a path, and resolves it against `folder`.

    Args:
        where: the option, the variable, or the file and key, for messages.
        written: the path as it was given. An empty one stays empty.
        folder: the base of a relative path; "" leaves it relative.

    Raises:
        BadOptions: the home folder is unknown, or there is data where version 0.2.0 would have looked.

    """
    try:
        path = expanded(written)
    except ValueError as error:
        raise BadOptions(f"{where} {written!r} {error}") from None
    if not path:
        return path
    if path != path.strip():  # stripping or refusing it would part a running replica from its data
        say(
            f"dthreading-server: {where} {written!r} begins or ends with white space, which is taken literally: write"
            " the path without it, and move any data there",
            sys.stderr,
        )
    path = os.path.join(folder, path)  # noqa: PTH118 - keeps the spelling of an absolute path
    if _VARIABLE.search(written):  # expanding or refusing it would part a running replica from its data
        say(
            f"dthreading-server: {where} {written!r} is taken literally, since variables are not expanded: write the"
            " full path, or ~ for the home folder, and move any data there",
            sys.stderr,
        )
    for former in Path(written), Path(folder, written):  # the likely working folders: ours, and the TOML file's
        if _has_data(former) and os.path.realpath(former) != os.path.realpath(path):
            raise BadOptions(
                f"{where} {written!r} means {path}, but there is data in {os.path.realpath(former)}: move it, or write"
                " the full path"
            )
    return path


def _has_data(path: Path) -> bool:
    """Whether the path is a file, or a data directory that a replica has used."""
    return os.path.isfile(path) or os.path.exists(path / IDENTITY_NAME)  # noqa: PTH110, PTH113 - these raise nothing
