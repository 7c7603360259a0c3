# SPDX-License-Identifier: Apache-2.0
"""Scenario in which each process runs an event loop whose tasks are cancelled at random during faults.

The loop is asyncio's own, except for its clock and its sleep. The tasks and their invariants are in
tests/coroutines/cancelling.py.
"""

import _thread
import asyncio
import contextlib
import random
from collections.abc import Callable, Coroutine, Iterable
from types import SimpleNamespace
from typing import Any, ClassVar, Final
from unittest import mock

from dthreading._client.holds import async_cancellation
from dthreading._client.locks import with_statement
from dthreading._client.transport import event_loops
from tests.dthreading.asyncio.random_cancellation import Rounds
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import Program
from tests.faults.sim.core.virtual_threads import Gone
from tests.faults.sim.group.plan import Fault, Part, Plan
from tests.faults.sim.scenarios import user_programs
from tests.faults.sim.scenarios.user_programs import ProgramsSimulation

__all__ = ["CoroutinesSimulation", "plan_of", "run_loop"]

FAULTS_US: Final = 8_000_000

BRIEF: Final = ("hang up", "hang up", "hang up", "hand over")
"""Faults that a session survives, after which resent messages must keep their order."""


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: that of user programs, but shorter and with more disconnections."""
    plan, rng = user_programs.plan_of(seed), random.Random(f"{seed}/coroutines")
    strikes = [strike for strike in plan.faults if strike.at_us < FAULTS_US and seed % 2]
    strikes += [
        Fault(f"m{100 + number}", rng.randrange(FAULTS_US), rng.choice(BRIEF), rng.getrandbits(32))
        for number in range(20)
    ]
    return plan._replace(
        faults_us=FAULTS_US,
        delay_us=rng.choice(((100, 3_000), (1_000, 10_000))),
        clients=tuple(Part(f"c{number}", ("cancelling",), 0.0) for number in (1, 2)),
        faults=tuple(strikes),
    )


class _Loop(asyncio.BaseEventLoop):
    """An event loop that runs in the virtual time of a simulated process."""

    def __init__(self, process: Process) -> None:
        super().__init__()
        self._process = process
        self._woken = _thread.allocate_lock()
        self._woken.acquire()
        self._selector = SimpleNamespace(select=self._sleep)
        self._clock_resolution = 1e-6

    def time(self) -> float:
        return self._process.now()

    def _sleep(self, most_s: float | None) -> None:
        self._process.thread()
        if most_s != 0 and self._woken.locked():
            self._process.sleep(-1 if most_s is None else most_s, self._woken)
        self._woken.acquire(False)

    def _write_to_self(self) -> None:
        if self._woken.locked():
            self._woken.release()

    def _process_events(self, _: Any) -> None:
        pass

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Ignore the pending tasks of a killed process, and the errors of a round that does not count."""


def run_loop(process: Process, main: Coroutine[Any, Any, None]) -> None:
    """Like `asyncio.run`, in a thread of that process."""
    loop = _Loop(process)
    try:
        loop.run_until_complete(main)
    finally:
        for task in sorted(asyncio.all_tasks(loop), key=lambda task: int(task.get_name().partition("-")[2])):
            with contextlib.suppress(Gone, Exception):  # clean up while this process's globals are installed
                task.get_coro().close()
        loop.close()


class Cancelling(Program):
    """Runs rounds in which tasks are cancelled at random."""

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        rounds = Rounds(process.name, rng, 0.01, process.sleep)

        async def play() -> None:
            while self.scene.busy():
                await rounds.one()
                await asyncio.sleep(0.001)

        def run() -> None:
            try:
                run_loop(process, play())
            finally:
                for what, times in rounds.seen.items():
                    self.scene.saw(f"coroutines: {what}", times)

        yield run


class CoroutinesSimulation(ProgramsSimulation):
    """A simulation whose processes run event loops."""

    kinds: ClassVar = {"cancelling": Cancelling}

    def run(self) -> None:
        """Run without leaving the killed processes' unanswered calls for the real process to wait for at exit."""
        unheard = SimpleNamespace(warning=lambda *_, **__: None, error=lambda *_: None)
        with (
            mock.patch.multiple(event_loops, _unanswered=set(), logger=unheard),
            mock.patch.object(with_statement, "logger", unheard),
            mock.patch.object(async_cancellation, "logger", unheard),
        ):
            super().run()
