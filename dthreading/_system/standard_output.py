# SPDX-License-Identifier: Apache-2.0
"""Lets a command print any text, whatever the encoding and the state of its standard streams."""

import codecs
import contextlib
import io
import os
import sys
from typing import Any

from dthreading._system.line_writer import LineWriter, writer_to

__all__ = ["escape_unencodable_output", "ignore_stderr_failures", "stop_waiting_for_stderr"]


class _LossyStream(io.TextIOWrapper):
    writer: LineWriter | None = None

    def write(self, text: str) -> int:
        with contextlib.suppress(OSError):
            if self.writer is None:
                super().write(text)
            else:
                self.writer.write(text.replace("\n", os.linesep))
        return len(text)


def ignore_stderr_failures() -> None:
    """Makes `sys.stderr` drop what it cannot write. Text left in a buffer would change the exit code to 120."""
    if (stream := sys.stderr) is None:  # it is closed, and `print` would use standard output instead
        sys.stderr = open(os.devnull, "w", errors="ignore")  # noqa: PTH123, SIM115
    elif isinstance(stream, io.TextIOWrapper) and stream is sys.__stderr__:
        unbuffered: Any = getattr(stream.buffer, "raw", stream.buffer)
        sys.stderr = _LossyStream(unbuffered, stream.encoding, stream.errors, line_buffering=True)


def stop_waiting_for_stderr() -> None:
    """After `ignore_stderr_failures`, keeps a full pipe from blocking any thread. It starts a thread."""
    if isinstance(sys.stderr, _LossyStream):
        sys.stderr.writer = writer_to(sys.stderr)


def escape_unencodable_output() -> None:
    """Makes `sys.stdout` escape the characters that its encoding lacks, instead of raising UnicodeEncodeError.

    This matters mostly on Windows, where output to a pipe or a file uses a legacy code page.
    """
    output = sys.stdout
    if isinstance(output, io.TextIOWrapper) and codecs.lookup(output.encoding).name != "utf-8":
        output.reconfigure(errors="backslashreplace")
