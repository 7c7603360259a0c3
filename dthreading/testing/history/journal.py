# SPDX-License-Identifier: Apache-2.0
"""A history on disk, line by line as it happens: whoever kills a process can judge what it had been told until then.

The first line says whose it is. Each other one says what an object is, or what is known of a call by then: the last
counts. Each is one write to the end of the file, so all threads may write, and a process may be killed at any moment.
"""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

from dthreading.testing.history.recorded import Call, from_plain, from_row, to_plain, to_row

__all__ = ["Journal", "read_journal"]


class Journal:
    """Where a `Recording` is written as it comes about.

    Raises:
        FileExistsError: the file belongs to another process, or an earlier run of this one.

    """

    def __init__(self, path: str | os.PathLike[str], process: str) -> None:
        self._file = os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC, 0o666)
        self._write({"process": process})

    def declare(self, name: str, kind: str, arguments: tuple[Any, ...]) -> None:
        """That object is of this kind."""
        self._write({"object": name, "is": [kind, *map(to_plain, arguments)]})

    def call(self, call: Call) -> None:
        """Writes what is known of the call now."""
        self._write(to_row(call))

    def forget(self, call: Call) -> None:
        """It was none."""
        self._write({"forget": call.number})

    def _write(self, row: dict[str, Any]) -> None:
        os.write(self._file, json.dumps(row).encode() + b"\n")


def read_journal(path: str | os.PathLike[str]) -> tuple[str, dict[str, list[Any]], list[Call]]:
    """The journal's process, objects and calls. A truncated last line is left out.

    Raises:
        ValueError: it is no journal.

    """
    objects: dict[str, list[Any]] = {}
    calls: dict[int, Call] = {}
    whole, _, _ = Path(path).read_text(encoding="utf-8").rpartition("\n")
    first, *rows = map(json.loads, whole.splitlines() or ["{}"])
    if "process" not in first:
        raise ValueError(f"{path} is no journal of a history")
    for row in rows:
        if "is" in row:
            objects[row["object"]] = [from_plain(part) for part in row["is"]]
        elif "forget" in row:
            calls.pop(row["forget"], None)
        else:
            calls[row["number"]] = from_row(row)
    return first["process"], objects, list(calls.values())
