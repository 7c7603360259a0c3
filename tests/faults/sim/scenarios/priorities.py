# SPDX-License-Identifier: Apache-2.0
"""Scenario in which urgent jobs keep failing in busy priority queues, while their group is upgraded.

The reference model checks which job each worker gets, under the rules of both machine versions. Some seeds
begin at the versions of the first releases instead, which return and save the items of such a queue in other ways.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, ClassVar, Final

from dthreading import queue
from dthreading.wire.versions import CLASSES_SINCE, KEPT_PRIORITIES_SINCE, PRIMITIVES_SINCE, WORKERS_SINCE
from replicas.objects.machine_limits import Limits
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.group.simulation import NEW_SEEDS
from tests.faults.sim.scenarios import user_programs
from tests.faults.sim.scenarios.rolling_upgrade import RollingUpgradeSimulation

if TYPE_CHECKING:
    from tests.faults.sim.clients.processes import Process
    from tests.faults.sim.group.plan import Plan

__all__ = ["PrioritiesSimulation", "plan_of"]

URGENT: Final = 0
ROUTINE: Final = 5
MAX_DELIVERIES: Final = 6
OLD_GROUP_SEEDS: Final = NEW_SEEDS[1::2]
OLD_VERSIONS: Final = (PRIMITIVES_SINCE, CLASSES_SINCE, WORKERS_SINCE)


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: that of user programs, with one of the programs below."""
    plan = user_programs.plan_of(seed)
    use = "getting" if seed in OLD_GROUP_SEEDS else "working"
    clients = tuple(part._replace(uses=(use,), think_s=0.1) for part in plan.clients)
    return plan._replace(clients=clients, snapshot_every=50)


class JobError(Exception):
    """The failure of a job."""


class Working(Program):
    """Urgent jobs always fail. Each routine job puts another, so that the queues never become empty."""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        queues: list[queue.PriorityQueue[int]] = [
            queue.PriorityQueue(name=f"jobs {delay}", max_deliveries=MAX_DELIVERIES, retry_delay=delay)
            for delay in (0.001, None)
        ]
        return partial(self._turn, rng, queues)

    def _turn(self, rng: random.Random, queues: list[queue.PriorityQueue[int]]) -> None:
        (jobs,) = rng.choices(queues, weights=(4, 1))
        with suppress(queue.Empty, JobError, *LOSSES):
            if rng.random() < 0.15:
                jobs.put_many([URGENT, ROUTINE])
            with jobs.task(timeout=0.1) as job:
                if job == URGENT:
                    raise JobError
                jobs.put(ROUTINE)


class Getting(Program):
    """Makes only calls that the first release had. Its jobs last into faults, so that some are delivered again."""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, queue.PriorityQueue(name="jobs", redeliver=True))

    def _turn(self, process: Process, rng: random.Random, jobs: queue.PriorityQueue[int]) -> None:
        with suppress(queue.Empty, *LOSSES):
            for _ in range(rng.choice((0, 1, 3))):
                jobs.put(rng.randrange(100))
            jobs.get(timeout=0.1)
            process.sleep(self.scene.until_fault(rng))
            jobs.task_done()


class PrioritiesSimulation(RollingUpgradeSimulation):
    """A simulation of the programs above."""

    kinds: ClassVar = {"working": Working, "getting": Getting}
    settings = Limits(machine_version=KEPT_PRIORITIES_SINCE - 1).to_settings()

    def __init__(self, plan: Plan, story: Callable[[str], None] | None = None) -> None:
        if plan.seed in OLD_GROUP_SEEDS:
            self.settings = Limits(machine_version=OLD_VERSIONS[plan.seed % len(OLD_VERSIONS)]).to_settings()
            self.restart_every_us = plan.faults_us * 2 // 3 // plan.replicas
        super().__init__(plan, story)
