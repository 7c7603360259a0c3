# SPDX-License-Identifier: Apache-2.0
"""Runs the methods of users' classes for the in-process group: in the thread that applies the log, by its clock."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

__all__ = ["LocalWorkers"]


class LocalWorkers:
    """A leader's executor and its workers, without processes.

    Args:
        machine: the group's state.
        clock: as `time.time`.
        apply: appends a command to the log and applies it.

    """

    def __init__(self, machine: Any, clock: Callable[[], float], apply: Callable[[bytes], None]) -> None:
        from replicas.replica.executor import Executor  # noqa: PLC0415 - a client never imports replicas by itself

        self._clock, self._apply = clock, apply
        self._proposed: deque[bytes] = deque()
        self._workers: dict[int, Any] = {}
        self._executor = Executor(self._proposed.append, self._send_to_worker, lambda *_: None)
        self._executor.start_leading(machine)

    @property
    def pause_s(self) -> float | None:
        """The time until the next alarm; None if there is none."""
        due_ms = self._executor.alarms.earliest
        return None if due_ms is None else min(max(0.001, due_ms / 1000 - self._clock()), 3600)

    def applied(self, effects: Any) -> None:
        """Takes the effects of an entry that was applied."""
        self._executor.applied(effects)

    def run_until_idle(self) -> None:
        """Runs workers and applies their proposals until nothing is left to do."""
        self._executor.now_ms = int(self._clock() * 1000)
        self._executor.tick()
        while self._proposed or (busy := [number for number, worker in self._workers.items() if worker.due]):
            if self._proposed:
                self._apply(self._proposed.popleft())
            else:
                self._executor.on_worker_message(busy[0], self._workers[busy[0]].take())

    def _send_to_worker(self, number: int, message: tuple[Any, ...] | None) -> None:
        if message is None:
            del self._workers[number]
        elif message[0] is None:
            from replicas.classes.library import Clock  # noqa: PLC0415
            from replicas.classes.worker import Worker  # noqa: PLC0415 - as above

            self._workers[number] = Worker(Clock(self._clock), lambda *_: None)
        else:
            self._workers[number].step(message)
