# SPDX-License-Identifier: Apache-2.0
"""Scenario in which Ctrl-C interrupts `get` and `task_done`, while the process has other unfinished tasks."""

import random
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import ClassVar, Final

from dthreading import queue
from tests.faults.sim.clients.preempter import Preempter
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.group.plan import Part, Plan
from tests.faults.sim.scenarios import user_programs
from tests.internals import resolve_name, status_of, taken_record

__all__ = ["InterruptedTasksSimulation", "plan_of"]

FAULTS_US: Final = 15_000_000
UNDO_S: Final = 0.01
"""Lets the service thread send the undo of an interrupted call, before the thread's next call."""


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed."""
    plan = user_programs.plan_of(seed)
    faults = tuple(fault for fault in plan.faults if fault.at_us < FAULTS_US)
    return plan._replace(
        faults_us=FAULTS_US,
        clients=tuple(Part(name, ("tasks",), 0.02) for name in ("c1", "c2")),
        faults=faults,
        moments=tuple(fault.at_us for fault in faults),
    )


class Tasks(Program):
    """One thread works on a queue of its own. After each interrupt, its record must have what the group says it has."""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        jobs: queue.Queue[int] = queue.Queue(name=f"jobs of {process.name}")
        resolve_name(jobs)  # this takes a real lock, under which no thread may be suspended
        return partial(self._turn, process, rng, jobs)

    def _turn(self, process: Process, rng: random.Random, jobs: queue.Queue[int]) -> None:
        count = taken_record(jobs).count(process.session.id)
        stops = Preempter(process, rng)
        with suppress(queue.Empty, *LOSSES):
            if count > rng.randint(1, 4):
                with stops.watching(strikes=True):
                    jobs.task_done(rng.choice((1, 2)))
            else:
                jobs.put_many([1, 2])
                with stops.watching(strikes=True):
                    jobs.get_many(rng.choice((1, 2)), timeout=0.5)
        if stops.has_struck:
            with suppress(*LOSSES):
                self._check_record(process, jobs)

    @staticmethod
    def _check_record(process: Process, jobs: queue.Queue[int]) -> None:
        losses = process.losses
        process.sleep(UNDO_S)
        jobs.put(0)  # the group applies this after the interrupted call and its undo, which a read could overtake
        status = status_of(jobs)
        if process.losses == losses:
            in_group = status.unfinished - status.size
            on_record = taken_record(jobs).count(process.session.id)
            assert on_record == in_group, f"{process.name} has {in_group} tasks, and {on_record} are on record"
            process.saw("tasks: the record was right after an interrupt")


class InterruptedTasksSimulation(user_programs.ProgramsSimulation):
    """A simulation whose processes are interrupted while they take and finish tasks."""

    kinds: ClassVar[Mapping[str, type[Program]]] = {"tasks": Tasks}
