# SPDX-License-Identifier: Apache-2.0
"""A *journal*: a copy of a recording on disk, which is complete however its process ends.

It has lines of JSON. The first names the process. Each further line declares an object, removes a call, or gives what
is known of a call by then; the last line about a call counts. Each line is appended by one write, so all threads may
record, and the process may be killed at any moment.
"""

import json
import os
import weakref
from pathlib import Path
from typing import Any, NamedTuple

from dthreading.testing.history.recorded import Call, Declaration, from_row, to_plain, to_row

__all__ = ["Journal", "JournalContents", "read_journal"]


class Journal:
    """Writes the journal of `process` to the new file `path`, which stays open as long as this object exists."""

    def __init__(self, path: str | os.PathLike[str], process: str) -> None:
        self._file = os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_APPEND, 0o666)
        weakref.finalize(self, os.close, self._file).atexit = False  # daemon threads may write during the exit
        self._append({"process": process})

    def declare(self, name: str, declaration: Declaration) -> None:
        self._append({"object": name, "is": [declaration.kind, *map(to_plain, declaration.arguments)]})

    def write(self, call: Call) -> None:
        self._append(to_row(call))

    def forget(self, call: Call) -> None:
        self._append({"forget": call.number})

    def _append(self, row: dict[str, object]) -> None:
        os.write(self._file, json.dumps(row).encode() + b"\n")


class JournalContents(NamedTuple):
    """What a journal says."""

    process: str
    objects: dict[str, list[Any]]
    """By name, each object's kind followed by its arguments, as `to_plain` gives them."""
    calls: list[Call]


def read_journal(path: str | os.PathLike[str]) -> JournalContents:
    """Reads a journal. Raises ValueError if the file is not one."""
    whole_lines, _, _ = Path(path).read_text(encoding="utf-8").rpartition("\n")  # the last may be truncated
    rows = map(json.loads, whole_lines.splitlines())
    header: dict[str, str] = next(rows, {})
    if "process" not in header:
        raise ValueError(f"{path} is not the journal of a history")
    objects: dict[str, list[Any]] = {}
    calls: dict[int, Call] = {}
    for row in rows:
        if "is" in row:
            objects[row["object"]] = row["is"]
        elif "forget" in row:
            calls.pop(row["forget"], None)
        else:
            calls[row["number"]] = from_row(row)
    return JournalContents(header["process"], objects, list(calls.values()))
