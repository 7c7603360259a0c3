# SPDX-License-Identifier: Apache-2.0
"""The workers that run users' classes for one simulated replica: the real code, with delays, pauses and crashes."""

import random
from collections import deque
from typing import TYPE_CHECKING, Any, Final

from replicas.classes.library import Clock
from replicas.classes.worker import Worker
from replicas.classes.worker_messages import MAKING, Done, Key, WorkerFailed, pack, unpack
from replicas.replica.output import StartWorker, StopWorker
from tests.faults.sim.classes import DATA

if TYPE_CHECKING:
    from tests.faults.sim.scenarios.user_classes import ClassesSimulation

__all__ = ["ClassWorkers"]

DIES: Final = 0.01
"""The probability that a worker dies in an iteration during the fault phase."""
PAUSES: Final = 0.02
PAUSE_US: Final = 600_000
CRASHED: Final = DATA.dumps("crashed")
"""The answer of a call that stands for a crash of its worker."""
SLOW_US: Final = 250_000
"""A replica considers a worker slow after a pause this long."""


class _Process:
    def __init__(self, clock: Clock) -> None:
        self.running: tuple[int, Key] = (0, MAKING)
        self.worker = Worker(clock, self._begins)
        self.inbox: deque[bytes] = deque()
        self.is_busy = False

    def _begins(self, run: int, key: Key, _: str) -> None:
        self.running = run, key


class ClassWorkers:
    """The workers on one replica's machine, across restarts."""

    def __init__(self, simulation: ClassesSimulation, node: int) -> None:
        self._simulation, self._node = simulation, node
        self._rng = random.Random(f"{simulation.plan.seed}/hosts {node}")
        self._processes: dict[int, _Process] = {}
        self._core: Any = None

    def tell(self, core: Any, messages: list[tuple[int, Any]]) -> None:
        """Pass the core's messages to its workers, as the daemon does."""
        if core is not self._core:
            self._core, self._processes = core, {}
        for number, message in messages:
            if isinstance(message, StopWorker):
                self._processes.pop(number, None)
            elif isinstance(message, StartWorker):
                self._processes[number] = _Process(self._new_clock())
            elif (process := self._processes.get(number)) is not None:
                process.inbox.append(pack(message))
                self._wake(number, process)

    def _new_clock(self) -> Clock:
        """Without a time of day on its machine, a worker has one clock, which only the leader's messages move."""
        clocks = self._simulation.programs[self._node].clocks
        return Clock(lambda: 0.0) if clocks is None else Clock(clocks.wall_s, steady=clocks.steady_s)

    def _wake(self, number: int, process: _Process) -> None:
        if not process.is_busy:
            process.is_busy = True
            self._simulation.kernel.at(self._rng.randint(20, 2_000), self._turn, number, process)

    def _turn(self, number: int, process: _Process) -> None:
        if self._processes.get(number) is not process:
            return
        kernel, rng = self._simulation.kernel, self._rng
        while process.inbox:
            process.worker.step(unpack(process.inbox.popleft()))
        if not process.worker.due:
            process.is_busy = False
            return
        has_faults = kernel.now_us < self._simulation.plan.faults_us
        said = process.worker.take()
        if crashed := [key for _, key, value in said.steps if value == CRASHED]:
            kernel.seen["worker: a call ended it"] += 1
            self._died(number, WorkerFailed(said.load_id, crashed[0], "runtime", "has ended its worker"))
        elif has_faults and rng.random() < DIES:
            kernel.seen["worker: it died with its answers"] += 1
            self._died(number, WorkerFailed(0, MAKING, "", ""))
        else:
            delay_us = rng.randint(20, PAUSE_US if has_faults and rng.random() < PAUSES else 2_000)
            if delay_us > SLOW_US:
                kernel.seen["worker: it was slow"] += 1
                running = process.running
                kernel.at(SLOW_US, self._do, lambda core: core.on_slow_worker(number, *running, SLOW_US // 1000))
                self._simulation.hosts[self._node].last_fault_us = kernel.now_us + delay_us
            kernel.at(delay_us, self._answers, number, process, pack(said))

    def _answers(self, number: int, process: _Process, said: bytes) -> None:
        if self._processes.get(number) is process:
            self._do(lambda core: core.on_worker_message(number, Done(*unpack(said))))
            process.is_busy = False
            self._wake(number, process)

    def _died(self, number: int, failure: WorkerFailed) -> None:
        del self._processes[number]
        self._do(lambda core: core.on_worker_message(number, failure))

    def _do(self, action: Any) -> None:
        machine = self._simulation.hosts[self._node]
        if machine.core is self._core:
            machine.do(action)
