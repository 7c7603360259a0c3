# SPDX-License-Identifier: Apache-2.0
"""Exchanges lines of JSON with a helper process over its standard input and output."""

import contextlib
import json
import selectors
import subprocess
import sys
import time
from typing import Any, Final

if sys.platform == "win32":
    from dthreading._system import windows


TEXT_PIPES: Final[dict[str, Any]] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
"""The options of `subprocess.Popen` for a helper process."""

POLL_S: Final = 0.05
"""How often a pipe is checked on Windows, which cannot wait for one."""


def wait_readable(pipe: int, timeout_s: float) -> bool:
    """Waits until the pipe has data or is closed. Returns False if the time runs out first.

    `pipe` is a file descriptor, so data that a stream has already buffered does not count. `timeout_s` may be infinite
    only on Windows.
    """
    if sys.platform == "win32":
        deadline = time.monotonic() + timeout_s
        while not windows.is_readable(pipe) and time.monotonic() < deadline:
            time.sleep(POLL_S)
        return windows.is_readable(pipe)
    with selectors.DefaultSelector() as selector:
        selector.register(pipe, selectors.EVENT_READ)
        return bool(selector.select(timeout_s))


def write_json(process: subprocess.Popen[str], value: object) -> None:
    """Writes `value` to the process as one line."""
    assert process.stdin is not None
    process.stdin.write(json.dumps(value) + "\n")
    process.stdin.flush()


def read_line(process: subprocess.Popen[str]) -> str:
    """Returns the next line that the process prints, or "" once it has exited."""
    assert process.stdout is not None
    return process.stdout.readline()


def close_pipes(process: subprocess.Popen[Any]) -> None:
    """Closes our ends of the standard streams of the process."""
    for stream in (process.stdin, process.stdout, process.stderr):
        if stream is not None:
            with contextlib.suppress(BrokenPipeError):  # it has exited with input unread
                stream.close()
