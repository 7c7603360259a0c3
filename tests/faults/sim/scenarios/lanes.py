# SPDX-License-Identifier: Apache-2.0
"""Scenario in which jobs have ids and lanes, through outages, crashes and frequent snapshots.

The reference model checks every answer. There are few ids and lanes, so that the jobs keep meeting.
"""

import random
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, ClassVar, Final
from unittest import mock

import dthreading
from dthreading import queue
from dthreading._client.queues import calls
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.scenarios import transactions
from tests.faults.sim.scenarios.user_programs import ProgramsSimulation

if TYPE_CHECKING:
    from tests.faults.sim.clients.processes import Process
    from tests.faults.sim.group.plan import Plan
    from tests.faults.sim.workloads.base import Scene

__all__ = ["LanesSimulation", "plan_of"]

IDS: Final = (1, "1", 2, 3, "four")
LANES: Final = (("ann", 1), ("ann", 1), ("bob", 2), ("bob", 1), ("eve", None))
"""Each with its limit. Two versions of a program may give one lane different limits."""


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: the faults of the scenario of transactions, with two threads in each process."""
    plan = transactions.plan_of(seed)
    clients = tuple(part._replace(uses=tuple(LanesSimulation.kinds), think_s=0.05) for part in plan.clients)
    return plan._replace(clients=clients, snapshot_every=50)


class _JobFailed(Exception):
    """What a job raises."""


class Jobs(Program):
    """Puts, replaces, cancels and runs the jobs of the queues that `open` returns."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._numbers = count()

    def open(self) -> list[queue.Queue[int]]:
        """Return a thread's queues."""
        return [queue.Queue(6, name="jobs", max_deliveries=3, retry_delay=0.05)]

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, self.open())

    def _turn(self, process: Process, rng: random.Random, queues: list[queue.Queue[int]]) -> None:
        jobs = rng.choice(queues)
        calls: dict[Callable[[], object], float] = {
            partial(self._put, rng, jobs): 10,
            partial(self._put_many, rng, jobs): 1,
            partial(self._work, process, rng, jobs): 10,
            partial(self._get, jobs): 1,
            partial(jobs.cancel, rng.choice(IDS)): 2,
            partial(jobs.state, rng.choice(IDS)): 2,
            partial(jobs.retry_failed, 2): 0.5,
            jobs.clear: 0.2,
        }
        (call,) = rng.choices([*calls], [*calls.values()])
        with suppress(*LOSSES, queue.Empty, queue.Full, dthreading.Conflict, _JobFailed):
            call()

    def _lane(self, rng: random.Random, jobs: queue.Queue[int]) -> dict[str, Any]:
        if isinstance(jobs, queue.LifoQueue | queue.PriorityQueue) or rng.random() < 0.3:
            return {}
        lane, limit = rng.choice(LANES)
        return {"lane": lane, "lane_limit": limit}

    def _keywords(self, rng: random.Random, jobs: queue.Queue[int]) -> dict[str, Any]:
        keywords = self._lane(rng, jobs) | {"delay": rng.choice((None, None, None, 0.1))}
        if rng.random() < 0.7:
            keywords |= {"id": rng.choice(IDS), "replace": rng.random() < 0.5}
        return keywords

    def _put(self, rng: random.Random, jobs: queue.Queue[int]) -> None:
        jobs.put(next(self._numbers), timeout=0.1, **self._keywords(rng, jobs))

    def _put_many(self, rng: random.Random, jobs: queue.Queue[int]) -> None:
        batch = [next(self._numbers) for _ in range(3)]
        jobs.put_many(batch, timeout=0.1, delay=rng.choice((None, 0.1)), **self._lane(rng, jobs))

    def _get(self, jobs: queue.Queue[int]) -> None:
        with suppress(ValueError):  # there are lanes; or the item has gone back with a lost session
            jobs.get(timeout=0.2)
            jobs.task_done()

    def _work(self, process: Process, rng: random.Random, jobs: queue.Queue[int]) -> None:
        with jobs.tasks(rng.choice((1, 1, 3)), timeout=0.1):
            process.sleep(self.scene.until_fault(rng) if rng.random() < 0.03 else rng.uniform(0, 0.1))
            if rng.random() < 0.3:
                assert jobs.attempt() >= 1
            if rng.random() < 0.3:
                self._put(rng, jobs)
            if rng.random() < 0.4:
                raise rng.choice((_JobFailed(), _JobFailed(), queue.Postpone(0.1), queue.Fail("no use")))
            if rng.random() < 0.3:
                with dthreading.Transaction(finish=jobs, timeout=0.1) as t:
                    for _ in range(rng.randint(1, 2)):
                        t.put(jobs, next(self._numbers), **self._keywords(rng, jobs))


class OtherJobs(Jobs):
    """The same on queues of other kinds, and without limits or delays of retries."""

    def open(self) -> list[queue.Queue[int]]:
        redelivering: queue.Queue[int] = queue.Queue(8, name="redelivering", redeliver=True)
        return [redelivering, redelivering, queue.LifoQueue(4, name="stack"), queue.PriorityQueue(4, name="sorted")]


class LanesSimulation(ProgramsSimulation):
    """A simulation of the programs above."""

    kinds: ClassVar = {"jobs": Jobs, "other jobs": OtherJobs}

    def run(self) -> None:
        with mock.patch.object(calls, "monotonic", side_effect=lambda: self.kernel.now_us / 1e6):
            super().run()
