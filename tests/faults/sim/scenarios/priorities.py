# SPDX-License-Identifier: Apache-2.0
"""Scenario in which urgent jobs keep failing in busy priority queues, while their group is upgraded.

The reference model checks which job each worker gets.
"""

import random
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, ClassVar, Final

from dthreading import queue
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.scenarios import user_programs
from tests.faults.sim.scenarios.rolling_upgrade import RollingUpgradeSimulation

if TYPE_CHECKING:
    from tests.faults.sim.clients.processes import Process
    from tests.faults.sim.group.plan import Plan

__all__ = ["PrioritiesSimulation", "plan_of"]

URGENT: Final = 0
ROUTINE: Final = 5
MAX_DELIVERIES: Final = 6


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: that of user programs, with the programs below."""
    plan = user_programs.plan_of(seed)
    clients = tuple(part._replace(uses=tuple(PrioritiesSimulation.kinds), think_s=0.1) for part in plan.clients)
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


class BackingOff(Program):
    """Jobs fail until their sixth attempt, in queues that leave the retries to the default, and so have backoffs."""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        queues: list[queue.Queue[int]] = [
            queue.PriorityQueue(3, name="sorted", retry_delay_max=0.3),
            queue.Queue(3, name="plain", retry_delay_max=0.3),
        ]
        return partial(self._turn, rng, queues)

    def _turn(self, rng: random.Random, queues: list[queue.Queue[int]]) -> None:
        jobs, other = rng.sample(queues, 2)
        timeout = rng.choice((0, 0.02, 0.5))
        with suppress(queue.Empty, queue.Full, JobError, *LOSSES):
            if rng.random() < 0.1:
                jobs.put(rng.choice((URGENT, ROUTINE)), block=False)
            if rng.random() < 0.3:
                with queue.task_from(jobs, other, timeout=timeout):
                    raise JobError
            with jobs.tasks(2, timeout=timeout):
                if jobs.attempt() < MAX_DELIVERIES:
                    raise JobError


class PrioritiesSimulation(RollingUpgradeSimulation):
    """A simulation of the programs above."""

    kinds: ClassVar = {"working": Working, "backing off": BackingOff}
