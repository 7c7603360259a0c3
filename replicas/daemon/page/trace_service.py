# SPDX-License-Identifier: Apache-2.0
"""Records the changes of an object's holders and waiters, for `dthreading why --trace`.

A connection's first query `trace` starts a recording, and each query returns what was recorded since the last one. The
recording ends with the connection.
"""

import time
from typing import Final

from dthreading.wire.admin.traces import TracePart, is_start
from dthreading.wire.messages import Query, QueryAnswer
from replicas.daemon.server import Daemon
from replicas.machine.reports.trace_recorder import Recording
from replicas.replica.core import Replica

__all__ = ["TraceService"]

RECORDINGS_MAX: Final = 8
"""The most traces at one time: each inspects its object after every entry."""


class TraceService:
    """The recordings in progress."""

    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._recordings: dict[int, Recording] = {}
        """By the operator's connection."""

    def on_query(self, connection: int, query: Query, core: Replica) -> None:
        """Answers the query `trace`, whose arguments are the object's namespace and name."""
        if connection in self._recordings:  # the first query has chosen the object
            part = _take_changes(self._recordings[connection], core)
        else:
            part = self._start_recording(connection, core, *query.arguments)
        self._daemon.clients.send(connection, QueryAnswer(query.number, part))

    def on_disconnected(self, connection: int) -> None:
        """Ends the connection's recording, and removes the core's hook if that was the last one."""
        if connection not in self._recordings:
            return
        del self._recordings[connection]
        if not self._recordings and self._daemon.core is not None:
            self._daemon.core.after_entry.remove(self._on_entry)

    def _start_recording(self, connection: int, core: Replica, namespace: str, name: str) -> TracePart:
        """Returns the object's present holders and waiters as the first part of the trace, or a refusal."""
        if len(self._recordings) >= RECORDINGS_MAX:
            return {"refused": f"{RECORDINGS_MAX} objects are being recorded already (RECORDINGS_MAX)"}
        recording = Recording(namespace, name)
        if not self._recordings:
            core.after_entry.append(self._on_entry)
        self._recordings[connection] = recording
        part = _take_changes(recording, core)
        _add_ages(part, core)
        return part

    def _on_entry(self) -> None:
        """Updates all recordings. While there are any, the core calls this after each entry that it applies."""
        core = self._daemon.core
        assert core is not None
        now_us = time.monotonic_ns() // 1000
        for recording in self._recordings.values():
            recording.on_applied(core.machine, now_us)


def _take_changes(recording: Recording, core: Replica) -> TracePart:
    """Brings the recording up to date, and removes and returns what it has recorded."""
    now_us = time.monotonic_ns() // 1000
    recording.on_applied(core.machine, now_us)
    part = recording.take()
    part["now_us"] = now_us
    return part


def _add_ages(part: TracePart, core: Replica) -> None:
    """Adds how long each holder and waiter had been there when the recording began."""
    observer = core.observer()
    for start in filter(is_start, part["changes"]):
        timed = start.copy()  # `add_times` removes the fence, which the trace shows
        observer.add_times([timed])
        start.update(timed)
