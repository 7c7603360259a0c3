# SPDX-License-Identifier: Apache-2.0
"""Writes a replica's log lines to standard error, as plain text or as JSON.

No other module formats a log record. Unauthenticated peers can make a replica log, so lines about them go through a
`LogLimiter`: bad bytes that arrive a thousand times a second must not fill a disk.
"""

import contextlib
import json
import logging
import os
import re
import sys
import time
from collections import Counter
from typing import Final, TextIO

from dthreading._system.output import LineWriter, writer_to

log: Final = logging.getLogger("dthreading.server")

LIMITED_BURST: Final = 10
"""The number of lines about unauthenticated peers that are written within one `LIMITED_PERIOD_S`."""

LIMITED_PERIOD_S: Final = 10.0
"""The period of one burst. The first line of the next period is preceded by the number of lines left out."""

REPEATED_PERIOD_S: Final = 600.0
"""An identical line gets one burst in this time: a member with the wrong secret reconnects every second."""

_PORT: Final = re.compile(r":\d+(?=:? )")
"""A peer's port in a line. It differs for each connection, so it is ignored when lines are compared."""


class LogLimiter:
    """Lets a burst of lines through, counts the rest, and logs the count with the first line of the next period."""

    __slots__ = ("_left_out", "_period_ends_s", "_repeat_period_ends_s", "_times_written", "_written_in_period")

    def __init__(self) -> None:
        self._period_ends_s = 0.0
        self._written_in_period = 0  # lines in the present `LIMITED_PERIOD_S`
        self._left_out = 0  # lines that were dropped and are not reported yet
        self._times_written: Counter[str] = Counter()  # by line, in the present `REPEATED_PERIOD_S`
        self._repeat_period_ends_s = 0.0

    def warn(self, now_s: float, text: str, level: int = logging.WARNING) -> None:
        """Logs `text`, unless this line has been repeated too often or the period's burst is used up."""
        if now_s >= self._repeat_period_ends_s:
            self._repeat_period_ends_s = now_s + REPEATED_PERIOD_S
            self._times_written.clear()
        without_port = _PORT.sub("", text, count=1)
        if self._times_written[without_port] >= LIMITED_BURST:
            self._left_out += 1
            return
        if now_s >= self._period_ends_s:
            self._period_ends_s = now_s + LIMITED_PERIOD_S
            if self._left_out:
                log.log(level, "%d more lines like those before were left out", self._left_out)
            self._written_in_period = 0
            self._left_out = 0
        if self._written_in_period >= LIMITED_BURST:
            self._left_out += 1
            return
        self._written_in_period += 1
        self._times_written[without_port] += 1
        log.log(level, "%s", text)


class _PlainFormatter(logging.Formatter):
    """Formats a record as `2026-11-20T12:00:00.123Z WARNING replica 2: text`, on one line whatever the text holds."""

    converter = staticmethod(time.gmtime)

    def __init__(self, replica: int) -> None:
        super().__init__(f"%(asctime)s.%(msecs)03dZ %(levelname)s replica {replica}: %(message)s", "%Y-%m-%dT%H:%M:%S")

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802 - the name in logging
        return super().formatMessage(record).replace("\n", "\\n")


class _JsonFormatter(logging.Formatter):
    """Formats a record as one line of JSON: the time in seconds since 1970, level, replica, text and any traceback."""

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


class _Handler(logging.Handler):
    """Drops the lines that `LineWriter` cannot take, and reports later how many they were."""

    def __init__(self, writer: LineWriter) -> None:
        super().__init__()
        self._writer = writer
        self._left_out = 0

    def emit(self, record: logging.LogRecord) -> None:
        try:
            text = self.format(record) + "\n"
            if self._left_out:
                text = f"{self.format(self._note_of_left_out())}\n{text}"
            is_queued = self._writer.write(text)
            if is_queued:
                self._left_out = 0
            else:
                self._left_out += 1
        except Exception:  # noqa: BLE001 - logging must not raise in its caller
            self.handleError(record)

    def _note_of_left_out(self) -> logging.LogRecord:
        template = "%d lines were left out, since the output was not being read"
        return log.makeRecord(
            log.name, logging.WARNING, fn="", lno=0, msg=template, args=(self._left_out,), exc_info=None
        )


def say(text: str, stream: TextIO | None) -> None:
    """Writes one line for the process that started us. That process may have exited, so errors are ignored."""
    writer = writer_to(stream)
    with contextlib.suppress(OSError):
        if writer is not None:
            writer.write(f"{text}\n")
        elif stream is not None:
            print(text, file=stream, flush=True)


def outputs_are_merged() -> bool:
    """Whether standard output and standard error are known to go to the same file, pipe or terminal."""
    try:
        output, errors = os.fstat(sys.stdout.fileno()), os.fstat(sys.stderr.fileno())
    except AttributeError, OSError, ValueError:  # a stream is None, has no descriptor, or is closed
        return False
    return output.st_ino != 0 and os.path.samestat(output, errors)  # on Windows, every pipe has the number 0


def configure_logging(*, replica: int, level: str, as_json: bool) -> None:
    """Sends the server's records to standard error."""
    writer = writer_to(sys.stderr)
    handler = logging.StreamHandler(sys.stderr) if writer is None else _Handler(writer)
    formatter = _JsonFormatter(replica) if as_json else _PlainFormatter(replica)
    handler.setFormatter(formatter)
    root = logging.getLogger("dthreading")
    root.handlers[:] = [handler]
    root.setLevel(level.upper())
    root.propagate = False
    # asyncio's own warnings (a callback that raised) belong in the same stream.
    logging.getLogger("asyncio").handlers[:] = [handler]
