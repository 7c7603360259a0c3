# SPDX-License-Identifier: Apache-2.0
"""`dthreading why --trace`: what a replica records of one object, written as the trace events that Perfetto opens.

The object is one process in the trace, with a counter of waiters, rows of holds and rows of waits. Each span is named
after its program, which gives it its colour.
"""

from __future__ import annotations

import argparse
import heapq
import json
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, TextIO

from dthreading._client.discovery import admin_client
from dthreading._client.settings.config import Settings
from dthreading.commands.failures import CommandRefused
from dthreading.commands.lookup import described
from dthreading.commands.printing import escaped, print_error, print_json, say
from dthreading.commands.queries import NoAnswer
from dthreading.errors import DThreadingError

__all__ = ["RECORDED_S", "record"]

RECORDED_S: Final = 10.0

POLL_S: Final = 0.25
"""The interval of fetching: the replica buffers about one second of the busiest lock."""

_PROCESS: Final = {"pid": 1}


def record(settings: Settings, replica: dict[str, Any], entry: dict[str, Any], arguments: argparse.Namespace) -> None:
    """Records that object and writes the file, even if the replica is lost midway."""
    seconds, server = RECORDED_S if arguments.seconds is None else arguments.seconds, replica["asked"]
    trace: _Trace | None = None
    failure: NoAnswer | None = None

    def follow(ask: Callable[..., Any]) -> None:
        nonlocal trace
        ends_s = time.monotonic() + seconds
        first = ask("trace", entry["namespace"], entry["name"])
        if "refused" in first:
            raise CommandRefused(first["refused"])
        try:
            file = Path(arguments.trace).open("w", encoding="utf-8")  # noqa: SIM115 - the trace closes it
        except OSError as error:
            raise ValueError(f"cannot write {arguments.trace!r}: {error.strerror}") from None
        trace = _Trace(file, described(entry), first)
        # Ctrl-C only brings the end forward: the last changes are still taken, and no event is cut in two.
        interrupts: list[int] = []
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda number, _: interrupts.append(number))
        print_error(f"recording {described(entry)} for {seconds:g} s; Ctrl-C ends it sooner")
        is_over = False
        while not is_over:
            time.sleep(max(0, min(POLL_S, ends_s - time.monotonic())))
            is_over = bool(interrupts) or time.monotonic() >= ends_s
            trace.add(ask("trace", entry["namespace"], entry["name"]))

    try:
        admin_client.with_connection(settings, server, follow)
    except (OSError, DThreadingError) as error:
        failure = NoAnswer.of(server, error)
    if trace is not None:
        trace.close()
        if arguments.json:
            print_json({"file": arguments.trace, "holds": trace.holds, "waits": trace.waits, "gaps": trace.gaps})
        else:
            say(escaped(f"wrote {arguments.trace} (holds: {trace.holds}, waits: {trace.waits}) for ui.perfetto.dev"))
        if trace.gaps:
            print_error("More has happened than was taken in time: the trace has marks where something is missing")
    if failure:
        raise failure


class _Trace:
    """Writes each span when it has ended, so a day takes no more memory than a second.

    Args:
        file: where to.
        title: the object, for people.
        first: the replica's first answer. Holds and waits that began earlier are drawn from their start, the earliest
            at time 0.

    """

    def __init__(self, file: TextIO, title: str, first: dict[str, Any]) -> None:
        self._file = file
        self._open: dict[int, tuple[dict[str, Any], int]] = {}
        """The open spans by number, each with its row."""
        self._free: dict[bool, list[int]] = {False: [], True: []}
        """The rows without an open span: those for holds (False), and those for waits (True)."""
        self._rows = self._waiting = self._now_us = 0
        self.holds = self.waits = self.gaps = 0
        for change in first["changes"]:
            change["at_us"] -= int(change.get("for_s", 0) * 1e6)
        changes = sorted(first["changes"], key=lambda change: change["at_us"])
        self._zero_us = changes[0]["at_us"] if changes else first["now_us"]
        began = time.strftime(
            "%Y-%m-%d %H:%M:%S %Z", time.localtime(time.time() - (first["now_us"] - self._zero_us) / 1e6)
        )
        named = {"ph": "M", "name": "process_name", **_PROCESS, "args": {"name": f"{title}, from {began}"}}
        file.write(f'{{"traceEvents": [\n{json.dumps(named)}')
        self.add({**first, "changes": changes})

    def add(self, answer: dict[str, Any]) -> None:
        """Adds the replica's next answer."""
        for change in answer["changes"]:
            self._now_us = change["at_us"] - self._zero_us
            if "session" in change:
                self._begin(change)
            else:
                self._end(change["span"])
        if answer["has_gap"]:
            self.gaps += 1
            self._write(ph="i", s="g", name="changes are missing from here on", tid=1, ts=self._now_us)
        self._now_us = answer["now_us"] - self._zero_us

    def close(self) -> None:
        """Ends the open spans, and closes the file."""
        with self._file:
            self._count(0)
            for span in list(self._open):
                self._end(span, goes_on=True)
            self._file.write("\n]}\n")

    def _begin(self, party: dict[str, Any]) -> None:
        waits = party["waits"]
        if not self._free[waits]:
            self._rows += 1
            self._free[waits].append(self._rows)
            self._write(ph="M", name="thread_name", tid=self._rows, args={"name": "waits" if waits else "holds"})
        self._open[party["span"]] = party, heapq.heappop(self._free[waits])
        if waits:
            self._count(1)

    def _end(self, span: int, *, goes_on: bool = False) -> None:
        party, row = self._open.pop(span)
        waits, began_us = party["waits"], party["at_us"] - self._zero_us
        heapq.heappush(self._free[waits], row)
        self.waits += waits
        self.holds += not waits
        about = {key: party[key] for key in ("session", "thread", "operation", "fence", "or_longer") if party.get(key)}
        self._write(
            ph="X",
            name=party["label"] or "?",
            cat="wait" if waits else "hold",
            tid=row,
            ts=began_us,
            dur=self._now_us - began_us,
            args=about | ({"goes_on": True} if goes_on else {}),
        )
        if waits and not goes_on:
            self._count(-1)

    def _count(self, more: int) -> None:
        self._waiting += more
        self._write(ph="C", name="waiting", ts=self._now_us, args={"calls": self._waiting})

    def _write(self, **event: Any) -> None:
        self._file.write(f",\n{json.dumps(event | _PROCESS)}")
