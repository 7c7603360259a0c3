# SPDX-License-Identifier: Apache-2.0
"""`dthreading why --trace`: polls a replica for the holds and waits of one object, and records them in a file."""

import argparse
import functools
import signal
import time
from collections.abc import Callable
from typing import Any, Final

from dthreading._client.discovery import admin_client
from dthreading._client.settings.config import Settings
from dthreading.commands.failures import CommandRefused
from dthreading.commands.phrases import described
from dthreading.commands.printing import escaped, print_error, print_json, say
from dthreading.commands.queries import NoAnswer
from dthreading.commands.show.trace_writer import TraceWriter
from dthreading.errors import DThreadingError
from dthreading.wire.admin.answers import ShownObject
from dthreading.wire.admin.status import ReplicaStatus
from dthreading.wire.admin.traces import TracePart

__all__ = ["DEFAULT_DURATION_S", "record"]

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
        """What was recorded; None until the replica's first answer."""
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
