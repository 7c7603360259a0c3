# SPDX-License-Identifier: Apache-2.0
"""Runs the methods of users' classes for the in-process group: in the thread that applies the log, by its clock."""

from collections import deque
from collections.abc import Callable
from typing import Final

lazy from replicas.classes.library import Clock
lazy from replicas.classes.worker import Worker
lazy from replicas.machine.core import Machine
lazy from replicas.machine.effects import Effects
lazy from replicas.objects.clock import HostClocks
lazy from replicas.replica.executor import MethodExecutor
lazy from replicas.replica.worker_requests import StartWorker, StopWorker, WorkerRequest

__all__ = ["PAUSE_MAX_S", "LocalWorkers"]

PAUSE_MIN_S: Final = 0.001
"""The resolution of alarms. A shorter pause would only spin."""

PAUSE_MAX_S: Final = 3600
"""Limits a pause, since the time until a distant alarm could overflow a timeout."""


class LocalWorkers:
    """A leader's executor and its workers, without processes.

    Args:
        machine: the group's state.
        wall: as `time.time`.
        steady: as `time.monotonic`.
        apply: appends a command to the log and applies it.

    """

    def __init__(
        self, machine: Machine, wall: Callable[[], float], steady: Callable[[], float], apply: Callable[[bytes], None]
    ) -> None:
        self._host_clocks = HostClocks
        self._wall = wall
        self._steady = steady
        self._apply = apply
        self._proposed: deque[bytes] = deque()
        self._workers: dict[int, Worker] = {}
        self._executor = MethodExecutor(
            propose=self._proposed.append, send_to_worker=self._send_to_worker, answer=_ignore
        )
        self._executor.split_clocks(machine, self._set_clock(), group_us=0)
        self._executor.start_leading(machine)

    def _set_clock(self) -> HostClocks:
        """Gives the executor the present time, and returns that reading."""
        host = self._host_clocks(0, round(self._steady() * 1e6), 1, round(self._wall() * 1e6))
        self._executor.set_clock(host.steady_us // 1000, host, logged_ms=0)
        return host

    @property
    def pause_s(self) -> float | None:
        """The time until the next alarm; None if there is none."""
        due_ms = self._executor.alarms.earliest
        if due_ms is None:
            return None
        remaining_s = (due_ms - self._executor.ahead_ms) / 1000 - self._steady()
        return min(max(PAUSE_MIN_S, remaining_s), PAUSE_MAX_S)

    def applied(self, effects: Effects) -> None:
        """Passes the effects of an applied log entry to the executor, which may give the workers calls to run."""
        self._executor.on_applied(effects)

    def run_until_idle(self) -> None:
        """Runs workers and applies their proposals until nothing is left to do."""
        self._set_clock()
        self._executor.tick()
        while True:
            while self._proposed:
                self._apply(self._proposed.popleft())
            busy = next((number for number, worker in self._workers.items() if worker.due), None)
            if busy is None:
                return
            self._executor.on_worker_message(busy, self._workers[busy].take())

    def _send_to_worker(self, number: int, request: WorkerRequest) -> None:
        match request:
            case StopWorker():
                del self._workers[number]
            case StartWorker():
                self._start_worker(number)
            case _:
                self._workers[number].step(request)

    def _start_worker(self, number: int) -> None:
        self._workers[number] = Worker(Clock(self._wall, steady=self._steady), on_user_code=_ignore)


def _ignore(*_: object) -> None:
    """Stands for the callbacks that only a real replica needs: here all reads are logged, and no call is timed."""
