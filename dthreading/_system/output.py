# SPDX-License-Identifier: Apache-2.0
"""Writes to standard output and standard error without blocking, whatever their encoding and state.

A hung supervisor, a pager or a stopped terminal leaves a pipe full, and a replica that blocked on it would fall silent
to its peers. `dthreading lock` would neither renew its lease nor stop its command. So `LineWriter` writes from a thread
of its own, and drops lines if too many are waiting.
"""

import atexit
import codecs
import contextlib
import functools
import io
import os
import sys
import threading
from queue import SimpleQueue
from typing import Any, Final, TextIO

from dthreading._system.signal_masks import block_signals

WRITE_TIMEOUT_S: Final = 0.05
"""How long a line waits for a slow reader, a quarter of the heartbeat interval. The lines after it do not wait."""

WAITING_MAX: Final = 100
"""The most lines that are queued for a stalled reader. `write` drops further ones, and returns False."""

EXIT_TIMEOUT_S: Final = 1.0
"""How long the process waits at exit for its last lines, which may explain its exit code."""


class LineWriter:
    """Writes to a descriptor from a thread.

    Polling for room would not be enough: a terminal reports room, takes part of a line, and blocks; and other processes
    may write to the same place.
    """

    def __init__(self, descriptor: int, encoding: str) -> None:
        self._descriptor = descriptor
        self._encoding = encoding
        self._texts: SimpleQueue[bytes] = SimpleQueue()
        self._changed = threading.Condition()
        self._waiting = 0
        """Texts that are not written yet: those in the queue, and the one being written."""
        self._clogged = False
        """Whether a write has timed out since the queue was last empty. Callers do not wait then."""
        self._error: OSError | None = None
        """The error of the last text that the thread has handled. With nothing waiting, that is the newest text."""
        threading.Thread(target=self._work, name="dthreading-journal", daemon=True).start()
        atexit.register(self._finish)

    def write(self, text: str) -> bool:
        """Queues the text, and waits briefly for it to be written. Returns False if the queue is full.

        Raises:
            OSError: the write has failed, because the reader has gone, the disk is full, or the descriptor is
                non-blocking and has no room. The rest of the text is lost.

        """
        with self._changed:
            if self._waiting >= WAITING_MAX:
                return False
            if not self._waiting:
                self._clogged = False
            self._waiting += 1
            self._texts.put(text.encode(self._encoding, "backslashreplace"))
            if not self._clogged:
                is_written = self._changed.wait_for(self._is_done, WRITE_TIMEOUT_S)
                self._clogged = not is_written
            if self._error is not None and not self._waiting:
                raise self._error
        return True

    def _is_done(self) -> bool:
        return not self._waiting

    def _finish(self) -> None:
        with self._changed:
            self._changed.wait_for(self._is_done, EXIT_TIMEOUT_S)

    def _work(self) -> None:
        """Writes the queued texts, and records the outcome of each. Runs on the thread."""
        block_signals()
        while True:
            rest = self._texts.get()
            error = None
            try:
                while rest:
                    written = _write(self._descriptor, rest)
                    rest = rest[written:]
            except OSError as failure:
                error = failure
            with self._changed:
                self._waiting -= 1
                self._error = error
                self._changed.notify_all()


def _write(descriptor: int, data: bytes) -> int:
    """Like `os.write`, whose bytes a Windows console would read in its own code page. A file object converts them."""
    if sys.platform == "win32":
        with open(descriptor, "wb", buffering=0, closefd=False) as file:
            return file.write(data)
    return os.write(descriptor, data)


_shared_writer: Final = functools.cache(LineWriter)
"""One writer for each descriptor, so that lines keep their order."""


def writer_to(stream: TextIO | None) -> LineWriter | None:
    """Returns the writer for the stream's descriptor; None if there is no stream, descriptor or encoding."""
    if stream is None:
        return None
    try:
        return _shared_writer(stream.fileno(), stream.encoding)
    except AttributeError, OSError, ValueError:  # `sitecustomize` may have replaced it with any writable object
        return None


# --- Streams that accept any text


class _LossyStream(io.TextIOWrapper):
    """A text stream that drops what it cannot write, instead of raising an error."""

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
