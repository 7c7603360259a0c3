# SPDX-License-Identifier: Apache-2.0
"""A replica's output: log lines (plain or JSON) on standard error, and sd_notify messages to systemd.

The only place that formats a log record. Unauthenticated peers can make a replica log, so lines about them pass
`LogLimiter`: bad bytes arriving a thousand times a second must not fill a disk.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import json
import logging
import os
import re
import select
import signal
import socket
import sys
import threading
import time
from collections import Counter
from queue import SimpleQueue
from typing import Final, TextIO

__all__ = ["LogLimiter", "configure_logging", "log", "notify_supervisor", "say"]

log: Final = logging.getLogger("dthreading.server")

LIMITED_BURST: Final = 10
"""Lines about unauthenticated peers that are written in full within one `LIMITED_PERIOD_S`."""

LIMITED_PERIOD_S: Final = 10.0
"""After this the next line says how many were left out."""

REPEATED_PERIOD_S: Final = 600.0
"""An identical line gets one burst in this time: a member with the wrong secret reconnects every second."""


PATIENCE_S: Final = 0.05
"""How long a line waits for a slow reader, a quarter of the heartbeat interval. The lines after it do not wait."""


SUPERVISOR_S: Final = 0.5
"""How long sending to a busy supervisor may block."""


WAITING_MAX: Final = 100
"""The most lines that are queued for a stalled reader. Further ones are dropped, and counted."""

LAST_S: Final = 1.0
"""How long the process waits at exit for its last lines, if the descriptor has room for them."""


class LogLimiter:
    """Lets a burst of lines through, counts the rest, and logs the count with the first line of the next period."""

    __slots__ = ("_left_out", "_period_ends_s", "_repeated", "_repeated_ends_s", "_written")

    def __init__(self) -> None:
        self._period_ends_s = 0.0
        self._written = 0
        self._left_out = 0
        self._repeated: Counter[str] = Counter()
        self._repeated_ends_s = 0.0

    def warn(self, now_s: float, text: str, level: int = logging.WARNING) -> None:
        """Write `text`, or count it as left out."""
        if now_s >= self._repeated_ends_s:
            self._repeated_ends_s = now_s + REPEATED_PERIOD_S
            self._repeated.clear()
        line = re.sub(r":\d+(?=:? )", "", text, count=1)  # each connection comes from another port
        if self._repeated[line] >= LIMITED_BURST:
            self._left_out += 1
            return
        if now_s >= self._period_ends_s:
            self._period_ends_s = now_s + LIMITED_PERIOD_S
            if self._left_out:
                log.log(level, "%d more lines like those before were left out", self._left_out)
            self._written = self._left_out = 0
        if self._written >= LIMITED_BURST:
            self._left_out += 1
            return
        self._written += 1
        self._repeated[line] += 1
        log.log(level, "%s", text)


class _Plain(logging.Formatter):
    """`2026-11-20T12:00:00.123Z WARNING replica 2: text`, one line whatever the text holds."""

    converter = staticmethod(time.gmtime)

    def __init__(self, replica: int) -> None:
        super().__init__(f"%(asctime)s.%(msecs)03dZ %(levelname)s replica {replica}: %(message)s", "%Y-%m-%dT%H:%M:%S")

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802 - the name in logging
        return super().formatMessage(record).replace("\n", "\\n")


class _Json(logging.Formatter):
    """One object a line: time (seconds since 1970), level, replica, text, and the traceback where there is one."""

    def __init__(self, replica: int) -> None:
        super().__init__()
        self._replica = replica

    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, object] = {
            "time": round(record.created, 3),
            "level": record.levelname.lower(),
            "replica": self._replica,
            "text": record.getMessage(),
        }
        if record.exc_info:
            line["traceback"] = self.formatException(record.exc_info)
        return json.dumps(line, ensure_ascii=False)


class _Writer:
    """Writes to a descriptor without blocking the caller. A hung supervisor, a pager or a stopped terminal leaves a
    pipe full, and a replica that blocked on it would fall silent to its peers.

    A thread does the writing. Polling for room is not enough: a terminal reports room, takes part of a line, and
    blocks; and other processes may write to the same place.
    """

    def __init__(self, descriptor: int, encoding: str) -> None:
        self._descriptor = descriptor
        self._encoding = encoding
        self._texts: SimpleQueue[bytes] = SimpleQueue()
        self._changed = threading.Condition()
        self._waiting = 0
        """Texts that are not written yet: those in the queue, and the one being written."""
        self._clogged = False
        self._error: OSError | None = None
        # The signals that end us are for the main thread, which may block them in the end.
        former = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        try:
            threading.Thread(target=self._work, name="dthreading-journal", daemon=True).start()
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, former)
        atexit.register(self._finish)

    def write(self, text: str) -> bool:
        """Queues the text. False: `WAITING_MAX` others are waiting, and it was dropped.

        Raises:
            OSError: there is nobody, or no room, to write it to.

        """
        with self._changed:
            if self._waiting >= WAITING_MAX:
                return False
            self._waiting += 1
            self._clogged = self._clogged and self._waiting > 1
            self._texts.put(text.encode(self._encoding, "backslashreplace"))
            if not self._clogged:
                self._clogged = not self._changed.wait_for(self._is_done, PATIENCE_S)
            if self._error is not None and not self._waiting:
                raise self._error
        return True

    def _is_done(self) -> bool:
        return not self._waiting

    def _finish(self) -> None:
        """At the end of the process: on a busy machine the thread may not have had its turn yet."""
        room = select.poll()
        room.register(self._descriptor, select.POLLOUT)
        with self._changed:
            if self._waiting and room.poll(0):
                self._changed.wait_for(self._is_done, LAST_S)

    def _work(self) -> None:
        while True:
            rest, error = self._texts.get(), None
            try:
                while rest:
                    rest = rest[os.write(self._descriptor, rest) :]
            except OSError as failure:
                error = failure
            with self._changed:
                self._waiting -= 1
                self._error = error
                self._changed.notify_all()


class _Handler(logging.Handler):
    """Drops the lines that `_Writer` cannot take, and reports later how many they were."""

    def __init__(self, writer: _Writer) -> None:
        super().__init__()
        self._writer = writer
        self._left_out = 0

    def emit(self, record: logging.LogRecord) -> None:
        try:
            text = self.format(record) + "\n"
            if self._left_out:
                about = ("%d lines were left out, since nobody read what stood here", (self._left_out,))
                note = log.makeRecord(log.name, logging.WARNING, "", 0, *about, None)
                text = f"{self.format(note)}\n{text}"
            self._left_out = 0 if self._writer.write(text) else self._left_out + 1
        except Exception:  # noqa: BLE001 - as every handler does: it is reported, if that is possible
            self.handleError(record)


_shared_writer: Final = functools.cache(_Writer)
"""One writer for each descriptor, so that lines keep their order."""


def _writer_to(stream: TextIO | None) -> _Writer | None:
    """None if the stream has no descriptor, or there is no stream."""
    try:
        return None if stream is None else _shared_writer(stream.fileno(), stream.encoding)
    except (OSError, ValueError):
        return None


def say(text: str, stream: TextIO | None) -> None:
    """Writes one line for the process that started us. Errors are ignored: it may have exited, or never read it."""
    writer = _writer_to(stream)
    with contextlib.suppress(OSError):
        if writer is not None:
            writer.write(f"{text}\n")
        elif stream is not None:
            print(text, file=stream, flush=True)


def configure_logging(*, replica: int, level: str, as_json: bool) -> None:
    """Send the server's records to standard error."""
    writer = _writer_to(sys.stderr)
    handler = logging.StreamHandler(sys.stderr) if writer is None else _Handler(writer)
    handler.setFormatter(_Json(replica) if as_json else _Plain(replica))
    root = logging.getLogger("dthreading")
    root.handlers[:] = [handler]
    root.setLevel(level.upper())
    root.propagate = False
    # asyncio's own warnings (a callback that raised) belong in the same stream.
    logging.getLogger("asyncio").handlers[:] = [handler]


def notify_supervisor(state: str) -> None:
    """Sends systemd a state such as READY=1, if it has set NOTIFY_SOCKET. Failures are ignored."""
    path = os.environ.get("NOTIFY_SOCKET", "")
    if not path or path[0] not in "/@":
        return
    address = "\0" + path[1:] if path[0] == "@" else path
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as supervisor:
            supervisor.settimeout(SUPERVISOR_S)
            supervisor.sendto(state.encode(), address)
    except OSError as error:
        log.debug("sd_notify to %s failed: %s", path, os.strerror(error.errno or 0))
