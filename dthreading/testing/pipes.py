# SPDX-License-Identifier: Apache-2.0
"""Exchanges lines of JSON with a helper process over its standard input and output."""

from __future__ import annotations

import contextlib
import json
import subprocess
from typing import Any, Final

__all__ = ["TEXT_PIPES", "close_pipes", "read_line", "write_json"]

TEXT_PIPES: Final[dict[str, Any]] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
"""The options of `subprocess.Popen` for such a process."""


def write_json(process: subprocess.Popen[str], value: object) -> None:
    assert process.stdin is not None
    process.stdin.write(json.dumps(value) + "\n")
    process.stdin.flush()


def read_line(process: subprocess.Popen[str]) -> str:
    """The next line of its output; "" once it has exited."""
    assert process.stdout is not None
    return process.stdout.readline()


def close_pipes(process: subprocess.Popen[Any]) -> None:
    for stream in (process.stdin, process.stdout, process.stderr):
        if stream is not None:
            with contextlib.suppress(BrokenPipeError):  # it has exited with input unread
                stream.close()
