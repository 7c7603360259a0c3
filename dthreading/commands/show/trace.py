# SPDX-License-Identifier: Apache-2.0
"""`dthreading why --trace`: records the holds and waits of one object in a file that Perfetto opens.

`_Recorder` polls a replica for the object's changes, and `TraceWriter` writes them as trace events.

A *span* is one hold or one wait. It is named after its program, and Perfetto derives its colour from that name. The
object is one process in the trace, with a counter of waiters, rows of holds and rows of waits. The format calls a row a
thread. A row is reused once its span has ended.
"""

import argparse
import contextlib
import functools
import heapq
import itertools
import json
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, Literal

from dthreading._client.discovery import admin_client
from dthreading._client.settings.config import Settings
from dthreading.commands.common import CannotWrite, CommandRefused
from dthreading.commands.output import described, escaped, moment_of, print_error, print_json, say
from dthreading.commands.queries import NoAnswer
from dthreading.errors import DThreadingError
from dthreading.wire.admin.answers import ShownObject, SpanEnd, SpanStart, TracePart, is_start
from dthreading.wire.admin.status import ReplicaStatus

# --- Writing trace events

_PROCESS_FIELDS: Final = {"pid": 1}
"""Added to every event, since the trace has only one process."""

# The types ("phases") of trace events.
_METADATA: Final = "M"
_SPAN: Final = "X"
_INSTANT: Final = "i"
_COUNTER: Final = "C"

_GLOBAL_SCOPE: Final = "g"
"""Draws an instant event across all rows."""

_FIRST_ROW: Final = 1

type _Category = Literal["hold", "wait"]

_DETAILS: Final = ("session", "thread", "operation", "fence", "or_longer")
"""The fields of a holder or waiter that are shown with its span."""


class _Rows:
    """Assigns rows to spans. A row has the spans of one category, and at most one of them is open."""

    def __init__(self, file: _EventFile) -> None:
        self._file = file
        self._unused = itertools.count(_FIRST_ROW)
        self._free: dict[_Category, list[int]] = {"hold": [], "wait": []}
        """Heaps of the rows whose span has ended, so that the topmost is reused first."""

    def take(self, category: _Category) -> int:
        """Returns a free row. If there is none, adds one to the file."""
        if self._free[category]:
            return heapq.heappop(self._free[category])
        row = next(self._unused)
        self._file.write(ph=_METADATA, name="thread_name", tid=row, args={"name": f"{category}s"})
        return row

    def give_back(self, category: _Category, row: int) -> None:
        heapq.heappush(self._free[category], row)


class TraceWriter:
    """Writes each span when it has ended, so memory does not grow with the length of the recording.

    Args:
        path: the file to write. It is valid JSON only after `close`.
        title: the description of the object.
        first: the replica's first answer. Holds and waits that began earlier are drawn from their start, the earliest
            at time 0.

    """

    def __init__(self, path: str, title: str, first: TracePart) -> None:
        self._file = _EventFile(path)
        self._open_spans: dict[int, tuple[SpanStart, int]] = {}
        """The open spans by number, each with its row."""
        self._rows = _Rows(self._file)
        self._open_waits = 0
        self._now_us = 0
        """The time at which events are written, counted from `_zero_us`."""

        # How many of each have been written.
        self.holds = 0
        self.waits = 0
        self.gaps = 0

        changes = _backdate(first)
        self._zero_us = changes[0]["at_us"] if changes else first["now_us"]
        """The replica's time at the beginning of the trace."""
        age_s = (first["now_us"] - self._zero_us) / 1e6
        began = moment_of(time.time() - age_s)
        self._file.write(ph=_METADATA, name="process_name", args={"name": f"{title}, from {began}"})
        self.add({**first, "changes": changes})

    def add(self, answer: TracePart) -> None:
        """Adds the replica's next answer."""
        for change in answer["changes"]:
            self._now_us = change["at_us"] - self._zero_us
            if is_start(change):
                self._begin(change)
            else:
                self._end(change["span"])
        if answer["has_gap"]:
            self.gaps += 1
            self._file.write(
                ph=_INSTANT, s=_GLOBAL_SCOPE, name="changes are missing from here on", tid=_FIRST_ROW, ts=self._now_us
            )
        self._now_us = answer["now_us"] - self._zero_us

    def close(self) -> None:
        """Ends the open spans, and closes the file."""
        self._update_counter(change=0)  # extends the counter to the end of the trace
        for span in list(self._open_spans):
            self._end(span, goes_on=True)
        self._file.close()

    def _begin(self, start: SpanStart) -> None:
        row = self._rows.take(_category_of(start))
        self._open_spans[start["span"]] = start, row
        if start["waits"]:
            self._update_counter(change=1)

    def _end(self, span: int, *, goes_on: bool = False) -> None:
        """Writes a span and frees its row. `goes_on` says that only the recording has ended."""
        start, row = self._open_spans.pop(span)
        category = _category_of(start)
        self._rows.give_back(category, row)
        if start["waits"]:
            self.waits += 1
        else:
            self.holds += 1
        details = {field: start.get(field) for field in _DETAILS if start.get(field)}
        if goes_on:
            details["goes_on"] = True
        name = start["label"] or "?"
        began_us = start["at_us"] - self._zero_us
        self._file.write(
            ph=_SPAN, name=name, cat=category, tid=row, ts=began_us, dur=self._now_us - began_us, args=details
        )
        if start["waits"] and not goes_on:
            self._update_counter(change=-1)

    def _update_counter(self, *, change: int) -> None:
        self._open_waits += change
        self._file.write(ph=_COUNTER, name="waiting", ts=self._now_us, args={"calls": self._open_waits})


def _category_of(start: SpanStart) -> _Category:
    if start["waits"]:
        return "wait"
    return "hold"


def _backdate(first: TracePart) -> list[SpanStart | SpanEnd]:
    """Moves the start of each span that was already open back by its age, and returns the sorted changes."""
    for start in filter(is_start, first["changes"]):
        start["at_us"] -= int(start.get("for_s", 0) * 1e6)
    return sorted(first["changes"], key=lambda change: change["at_us"])


class _EventFile:
    """A JSON file with a list of trace events.

    A failed write closes the file, and raises `CannotWrite`: an OSError would be taken for an error of the connection.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        try:
            self._file = Path(path).open("w", encoding="utf-8")  # noqa: SIM115 - see `close`
        except OSError as error:
            raise ValueError(f"cannot write {path!r}: {error.strerror}") from None
        self._before_next_event = '{"traceEvents": [\n'
        """The opening of the list at first, and then the separator."""

    def write(self, **event: object) -> None:
        """Appends an event. `ph` is its type, `tid` its row, and `ts` and `dur` its time and length in microseconds."""
        try:
            self._file.write(self._before_next_event + json.dumps(event | _PROCESS_FIELDS))
        except OSError as error:
            with contextlib.suppress(OSError):  # closing flushes, which fails in the same way
                self._file.close()
            raise CannotWrite(self._path, error) from None
        self._before_next_event = ",\n"

    def close(self) -> None:
        """Ends the list, which must have at least one event."""
        try:
            with self._file:
                self._file.write("\n]}\n")
        except OSError as error:
            raise CannotWrite(self._path, error) from None


# --- Polling the replica

DEFAULT_DURATION_S: Final = 10.0
"""How long a recording lasts by default."""

POLL_S: Final = 0.25
"""How often changes are fetched. The replica buffers about one second of the busiest lock."""


def record(settings: Settings, replica: ReplicaStatus, entry: ShownObject, arguments: argparse.Namespace) -> None:
    """Records the object `entry` in the file `arguments.trace`, even if the replica is lost midway."""
    seconds = DEFAULT_DURATION_S if arguments.seconds is None else arguments.seconds
    recorder = _Recorder(replica["asked"], entry, arguments.trace, seconds)
    recorder.run(settings)
    if recorder.trace is not None:
        _print_result(recorder.trace, arguments)
    if recorder.failure is not None:
        raise recorder.failure


class _Recorder:
    """Polls `server` for the changes of the object `entry`, and writes them to the file at `path`."""

    def __init__(self, server: str, entry: ShownObject, path: str, duration_s: float) -> None:
        self._server = server
        self._entry = entry
        self._path = path
        self._duration_s = duration_s
        self._is_interrupted = False
        self.trace: TraceWriter | None = None
        """The recorded trace; None until the replica's first answer."""
        self.failure: NoAnswer | None = None
        """The error of the connection, if that has ended the recording."""

    def run(self, settings: Settings) -> None:
        """Records until the time is up, a signal comes or the connection fails. Then closes the file."""
        try:
            admin_client.with_connection(settings, self._server, self._poll)
        except (OSError, DThreadingError) as error:
            self.failure = NoAnswer.of(self._server, error)
        if self.trace is not None:
            self.trace.close()

    def _poll(self, ask: Callable[..., Any]) -> None:
        deadline_s = time.monotonic() + self._duration_s
        fetch_changes = functools.partial(ask, "trace", self._entry["namespace"], self._entry["name"])
        first: TracePart = fetch_changes()
        if "refused" in first:
            raise CommandRefused(first["refused"])
        self.trace = TraceWriter(self._path, described(self._entry), first)
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, self._on_signal)
        print_error(f"recording {described(self._entry)} for {self._duration_s:g} s; Ctrl-C ends it sooner")
        is_over = False
        while not is_over:
            time.sleep(max(0, min(POLL_S, deadline_s - time.monotonic())))
            # This is decided before fetching, so that the last answer covers the time up to the end.
            is_over = self._is_interrupted or time.monotonic() >= deadline_s
            try:
                changes = fetch_changes()
            except OSError as error:
                # If this were raised, `_poll` would run again at the host's next address, and overwrite the file.
                self.failure = NoAnswer.of(self._server, error)
                return
            self.trace.add(changes)

    def _on_signal(self, *_: object) -> None:
        """Only sets a flag, so that the last changes are still fetched, and no event is left half written."""
        self._is_interrupted = True


def _print_result(trace: TraceWriter, arguments: argparse.Namespace) -> None:
    if arguments.json:
        print_json({"file": arguments.trace, "holds": trace.holds, "waits": trace.waits, "gaps": trace.gaps})
    else:
        say(escaped(f"wrote {arguments.trace} (holds: {trace.holds}, waits: {trace.waits}) for ui.perfetto.dev"))
    if trace.gaps:
        print_error("Changes came faster than they could be fetched: the trace marks where something is missing")
