# SPDX-License-Identifier: Apache-2.0
"""Prints a warning to standard error, without running any of the program's code.

It is for advice that a correct program may get too, which must not make it fail. `warnings.warn` raises under
`-W error`. A log handler may need a lock that the caller holds, or use the object that the warning is about.
"""

import contextlib
import io
import os
import sys
from typing import Final, TextIO

from dthreading._client.process.logger import WARNING, logger

__all__ = ["warn", "warn_once", "write_line"]

WARNINGS_MAX: Final = 1000
"""The most warnings that a process prints and remembers, since a program may make objects and classes without end."""

_printed: Final[dict[str, object]] = {}
"""The warnings so far. It is a dict because `setdefault` tests and adds in one step."""


def warn_once(message: str) -> None:
    """As `warn`, unless the message is a repetition."""
    claim = object()
    is_new = len(_printed) < WARNINGS_MAX and _printed.setdefault(message, claim) is claim
    if is_new:
        warn(message)


def warn(message: str) -> None:
    """Prints the message, unless the level of the logger `dthreading` hides warnings."""
    if logger.is_enabled(WARNING):
        write_line(message)


def write_line(message: str) -> None:
    """Prints the message, whatever the level of the logger."""
    with contextlib.suppress(Exception):  # standard error may be closed or broken
        _write(f"dthreading: {message}\n")


def _write(line: str) -> None:
    """Writes to `sys.stderr` if that is an ordinary stream. Any other object may pass its text on to a logger."""
    stream, original = sys.stderr, sys.__stderr__
    if stream is None:
        return
    is_ordinary = getattr(type(stream), "write", None) in (io.TextIOWrapper.write, io.StringIO.write)
    if is_ordinary and stream is not original:
        stream.write(line)
        stream.flush()
    elif _is_only_way_into_notebook(stream):
        stream.write(line)  # it flushes by itself soon, whereas `flush` would wait for another thread
    elif original is not None:
        # A program that has replaced `sys.stderr` may have closed the descriptor, and opened a data file that has got
        # its number. Such a file is not inheritable, unlike a standard stream or one that was put there by `dup2`.
        if stream is not original and not os.get_inheritable(original.fileno()):
            return
        # If the write fails, text that is left in the stream's buffer would change the exit status to 120.
        os.write(original.fileno(), line.encode(original.encoding, "backslashreplace"))


def _is_only_way_into_notebook(stream: TextIO) -> bool:
    """Whether this is the stream of an ipykernel that does not capture the descriptors, as on Windows."""
    if type(stream).__module__ != "ipykernel.iostream":
        return False
    try:
        stream.fileno()
    except io.UnsupportedOperation:
        return True
    return False
