# SPDX-License-Identifier: Apache-2.0
"""Programs whose threads are interrupted, and whose tasks are cancelled, in the middle of an action."""

import _thread
import asyncio
import random
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final

from dthreading._client.transport.event_loops import running_loop
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.scenarios.coroutines import run_loop

if TYPE_CHECKING:
    from tests.faults.sim.core.virtual_threads import VirtualThread
    from tests.faults.sim.workloads.base import Scene

__all__ = ["Interrupt", "InterruptedProgram", "InterruptibleProcess", "cut_next_call_short"]

CUT_SHORT: Final = 0.25
"""The share of actions for which an interrupt or a cancellation is planned. Some are over before it comes."""
WAITS_MAX: Final = 8
"""How many of an action's calls may be answered before its interrupt."""
DELAYS_S: Final = (0.003, 0.02, 0.15)
"""The longest delays of an interrupt or a cancellation, which suit networks of different speeds."""


class Interrupt(BaseException):
    """Stands for KeyboardInterrupt."""


class InterruptibleProcess(Process):
    """A process whose threads can be interrupted while they wait for the group."""

    def __init__(self, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self._interrupts: dict[VirtualThread, tuple[int, float]] = {}
        """For each thread that will be interrupted: how many waits it has left, and how long the last one takes."""

    def plan_interrupt(self, waits: int, delay_s: float) -> None:
        """Interrupt the calling thread once: after so many `waits`, and at most `delay_s` into the next."""
        self._interrupts[self.thread()] = waits, delay_s

    def cancel_interrupt(self) -> bool:
        """Drop the calling thread's planned interrupt. Return whether it had one."""
        return self._interrupts.pop(self.thread(), None) is not None

    def sleep(self, seconds: float, wake: _thread.LockType | None = None) -> None:
        thread = self.thread()
        if wake is not None and thread in self._interrupts:
            waits, delay_s = self._interrupts.pop(thread)
            if waits == 0:
                super().sleep(delay_s if seconds < 0 else min(seconds, delay_s), wake)
                raise Interrupt
            self._interrupts[thread] = waits - 1, delay_s
        super().sleep(seconds, wake)


class InterruptedProgram(Program):
    """Repeats random actions in two threads of each process. A thread may run an event loop with two tasks instead."""

    loop_share: ClassVar[float] = 0.0
    """The share of threads that run a loop."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._proxies: dict[tuple[Process, type, str], Any] = {}

    def proxy(self, process: Process, cls: type, *arguments: Any, name: str, **options: Any) -> Any:
        """Return the process's proxy of that class and name. It is created on first use, which may be interrupted."""
        key = process, cls, name
        if key not in self._proxies:
            self._proxies[key] = cls(*arguments, name=name, **options)
        return self._proxies[key]

    def act(self, process: InterruptibleProcess, rng: random.Random) -> None:
        """Perform one action of a thread."""
        raise NotImplementedError

    async def act_in_task(self, process: InterruptibleProcess, rng: random.Random) -> None:
        """Perform one action of a task."""
        raise NotImplementedError

    def finish(self, process: InterruptibleProcess) -> None:
        """Run a thread's final checks, once the faults are over."""

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        assert isinstance(process, InterruptibleProcess)
        for _ in range(2):
            # A process that lists a program several times passes equal rngs.
            own_rng = random.Random(f"{rng.random()}/{self.scene.thread_number()}")
            yield partial(self._run, process, own_rng, think_s)

    def _run(self, process: InterruptibleProcess, rng: random.Random, think_s: float) -> None:
        if rng.random() < self.loop_share:
            run_loop(process, self._run_tasks(process, rng, think_s))
        else:
            self._run_thread(process, rng, think_s)
        self.finish(process)

    def _run_thread(self, process: InterruptibleProcess, rng: random.Random, think_s: float) -> None:
        while self.scene.busy():
            process.sleep(self.scene.thinks(rng, think_s).seconds)
            if rng.random() < CUT_SHORT:
                process.plan_interrupt(rng.randint(0, WAITS_MAX), _delay_s(rng))
            try:
                with suppress(*LOSSES):
                    self.act(process, rng)
            except Interrupt:
                process.saw("large: a thread was interrupted")
            process.cancel_interrupt()

    async def _run_tasks(self, process: InterruptibleProcess, rng: random.Random, think_s: float) -> None:
        await asyncio.gather(*[self._run_task(process, rng, 2 * think_s) for _ in range(2)])

    async def _run_task(self, process: InterruptibleProcess, rng: random.Random, think_s: float) -> None:
        while self.scene.busy():
            await asyncio.sleep(self.scene.thinks(rng, think_s).seconds)
            action = asyncio.create_task(self.act_in_task(process, rng))
            if rng.random() < CUT_SHORT:
                asyncio.get_running_loop().call_later(_delay_s(rng), action.cancel)
            try:
                with suppress(*LOSSES):
                    await action
            except asyncio.CancelledError:
                process.saw("large: a task was cancelled")


def cut_next_call_short(process: InterruptibleProcess, rng: random.Random) -> None:
    """Interrupt the calling thread, or cancel the calling task, soon after it has made its next call."""
    loop = running_loop()
    if loop is None:
        process.plan_interrupt(0, _delay_s(rng))
    else:
        loop.call_later(rng.uniform(0, min(DELAYS_S)), asyncio.current_task().cancel)


def _delay_s(rng: random.Random) -> float:
    return rng.uniform(0, rng.choice(DELAYS_S))
