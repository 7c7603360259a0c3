# SPDX-License-Identifier: Apache-2.0
"""Scenario in which workers wait without a timeout at queues that are mostly empty, so that leaders hold their calls.

The reference model checks every answer. `HoldChecker` checks that no call is held for too long, or to anybody's cost.
"""

import random
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, ClassVar, Final

from dthreading import queue
from dthreading.errors import TasksLost
from replicas.objects.queues.simple_queue import SimpleQueue
from replicas.replica.clients.held_commands import GET_HOLD_MS, QueueCall
from replicas.replica.core import Replica
from tests.faults.sim.checkers import MonitoredProgram
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.scenarios import user_programs

if TYPE_CHECKING:
    from dthreading.wire.messages import Call
    from tests.faults.sim.clients.processes import Process
    from tests.faults.sim.group.plan import Plan
    from tests.faults.sim.group.replica import GroupProgram
    from tests.faults.sim.workloads.base import Scene

__all__ = ["IdleWorkersSimulation", "plan_of"]

BLOCKS: Final = "blocks"
REDELIVERED: Final = "redelivered"
PLAIN: Final = "plain"


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: that of user programs, with one client for each queue, on a network that is quick."""
    plan = user_programs.plan_of(seed)
    clients = tuple(
        part._replace(uses=(name,), think_s=0.2)
        for part, name in zip(plan.clients, IdleWorkersSimulation.kinds, strict=True)
    )
    return plan._replace(clients=clients, delay_us=(50, 1_000))


class JobError(Exception):
    """The failure of a job."""


class Working(Program):
    """A producer and one or two workers. Every job is begun, unless a plain `get` may have lost it."""

    name: ClassVar[str]

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._numbers = count()
        self._submitted: set[int] = set()
        self._begun: set[int] = set()

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        yield partial(self._produce, process, rng, think_s)
        for _ in range(rng.choice((1, 1, 2))):
            yield partial(self._work, process, rng)

    def _queue(self) -> queue.Queue[int]:
        return queue.Queue(name=self.name, redeliver=self.name == REDELIVERED)

    def _produce(self, process: Process, rng: random.Random, think_s: float) -> None:
        jobs = self._queue()
        while self.scene.busy():
            process.sleep(rng.uniform(0, rng.choice((0.02, think_s))))
            number = next(self._numbers)
            with suppress(TasksLost, queue.ShutDown, *LOSSES):
                # Only one queue has delays: the model does not know in which order a `Time` entry wakes objects.
                jobs.put(number, delay=rng.choice((0, 0, 0.03)) if self.name == BLOCKS else 0)
                self._submitted.add(number)
                if rng.random() < 0.2:
                    jobs.join()
        while True:
            with suppress(TasksLost, *LOSSES):
                submitted = set(self._submitted)
                jobs.join()
                jobs.shutdown()
                assert self.name == PLAIN or submitted <= self._begun, "a job was lost"
                return

    def _work(self, process: Process, rng: random.Random) -> None:
        jobs = self._queue()
        with suppress(queue.ShutDown):
            while True:
                with suppress(JobError, *LOSSES):
                    if self.name == BLOCKS:
                        with jobs.tasks(rng.choice((1, 5))) as numbers:
                            self._run(process, rng, numbers)
                            if rng.random() < 0.1:
                                raise JobError
                    else:
                        self._run(process, rng, [jobs.get()])
                        jobs.task_done()

    def _run(self, process: Process, rng: random.Random, numbers: list[int]) -> None:
        self._begun.update(numbers)
        process.sleep(rng.uniform(0, 0.005))


class HoldChecker(MonitoredProgram):
    """A replica whose held calls are checked after each iteration."""

    def __init__(self, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self._since_ms: dict[int, tuple[QueueCall, int]] = {}
        """By `id`, each held call, and when it was first seen."""

    def handle(self, output: Any) -> None:
        super().handle(output)
        core = self.core
        if not isinstance(core, Replica):
            return
        held = [each for each in core._leader.rounds.releases.held if isinstance(each, QueueCall)]
        self._since_ms = {id(each): self._since_ms.get(id(each), (each, core._context.now_ms)) for each in held}
        for each, since_ms in self._since_ms.values():
            self._watch.kernel.seen[f"idle workers: held {each.call.operation}"] += 1
            due_ms = max(since_ms + GET_HOLD_MS, core._leader.rounds.gathering.until_ms, core._context.now_ms)
            assert core.wake_ms <= due_ms, f"{each.call} is held from {since_ms} until {core.wake_ms}"
            assert core._context.now_ms < due_ms or not core._leader.rounds.is_holding, (
                f"{each.call} is held since {since_ms}"
            )
            _check_that_nobody_waits(core, each.call)


def _check_that_nobody_waits(core: Replica, call: Call) -> None:
    jobs = core.machine.attached(call.session, call.handle)
    assert isinstance(jobs, SimpleQueue)
    contents = jobs.contents
    assert not contents.size, f"{call} is held, although an item is ready"
    assert not contents.joiners, f"{call} is held, although join waits"
    assert not contents.is_shutdown, f"{call} is held after a shutdown"
    taker = contents.deliveries.takers.get(call.session)
    is_unacknowledged = jobs.name == PLAIN and taker is not None and taker.unacknowledged
    assert not is_unacknowledged, f"{call} is held with the acknowledgement of a plain get"


class IdleWorkersSimulation(user_programs.ProgramsSimulation):
    """A simulation of the program above, on each of the three queues."""

    kinds: ClassVar = {name: type(name, (Working,), {"name": name}) for name in (BLOCKS, REDELIVERED, PLAIN)}

    def _make_program(self, number: int, rng: random.Random) -> GroupProgram:
        return HoldChecker(self.watch, number, self.configuration, rng, **self._replica_settings())
