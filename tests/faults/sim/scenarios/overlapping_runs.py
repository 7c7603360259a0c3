# SPDX-License-Identifier: Apache-2.0
"""Scenario in which runs of one threaded script overlap at its unnamed queue, and are killed and started again.

The reference model checks who is admitted, refused or made to wait. The scripts check what that is for: no run gets the
job of a living owner, and a refused run neither puts nor gets again.
"""

import random
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from types import SimpleNamespace
from typing import ClassVar, Final
from unittest import mock

from dthreading import queue
from dthreading._client.handles import proxy
from dthreading._client.naming.names import Name
from dthreading._client.queues import calls, roles
from dthreading.errors import AmbiguousName, TasksLost
from dthreading.wire.messages import Lifetime
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.group.plan import Plan
from tests.faults.sim.scenarios import user_programs
from tests.faults.sim.workloads.base import Scene
from tests.internals import implementation_of

__all__ = ["OverlappingSimulation", "plan_of"]

FAULTS_US: Final = 12_000_000
QUEUE_US: Final = 1_200_000
"""How long new runs use the same queue. A backlog that a killed run has left would otherwise refuse all later ones."""
RESTART_US: Final = (50_000, 400_000)
"""The shortest and the longest interval after which the oldest run is replaced."""


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed. Odd seeds have no faults besides the kills."""
    plan = user_programs.plan_of(seed)
    strikes = tuple(strike for strike in plan.faults if strike.at_us < FAULTS_US and seed % 2 == 0)
    return plan._replace(
        faults_us=FAULTS_US,
        delay_us=(100, 3_000),
        snapshot_every=50,
        clients=tuple(part._replace(uses=("script",)) for part in plan.clients),
        faults=strikes,
        moments=tuple(strike.at_us for strike in strikes),
    )


class Run:
    """One run of the script. Its main thread puts jobs and joins, and its worker thread gets them."""

    def __init__(self, script: Script, process: Process, rng: random.Random) -> None:
        self.process = process
        self.is_owner: bool | None = None
        """Whether the first job that it has received was its own, which proves that it owns the queue."""
        self.is_refused = False
        self._script = script
        self._rng = rng
        self._name = f"jobs {script.scene.kernel.now_us // QUEUE_US}"
        self._jobs: queue.Queue[int] | None = None

    def _begin(self) -> queue.Queue[int]:
        if self._jobs is None:
            self._jobs = queue.Queue(4, name=self._name)
            proxy = implementation_of(self._jobs)
            proxy.set_name(Name(self._name, Lifetime.AUTOMATIC), proxy.target.arguments)
            proxy.resolve()  # this takes a real lock, under which no thread may be suspended
            proxy.named = proxy.named._replace(attribute="jobs")
        self.process.sleep(self._rng.choice((0.001, 0.05, 0.3)))
        return self._jobs

    @contextmanager
    def _calling(self) -> Iterator[None]:
        """Enclose a put or get, which must fail if the run was refused before it began."""
        was_refused = self.is_refused
        try:
            yield
        except AmbiguousName:
            self.is_refused = True
        except (queue.Empty, *LOSSES):
            pass
        else:
            assert not was_refused or self.process.losses, f"{self.process.name} goes on after its refusal"

    def main(self) -> None:
        jobs = self._begin()
        for _ in range(6):
            job = next(self._script.numbers)
            if self.is_owner:
                self._script.owners[job] = self
            self._script.putters[job] = self
            with self._calling():
                jobs.put(job)
            self.process.sleep(0.02)
        with suppress(AmbiguousName, TasksLost, *LOSSES):
            jobs.join()

    def work(self) -> None:
        jobs = self._begin()
        timeout = self._rng.choice((None, None, 0.1))
        while self._script.scene.busy() and not self.is_refused:
            with self._calling():
                self._receive(jobs.get(timeout=timeout))
                with suppress(ValueError):  # after a lost session, its task has ended already
                    jobs.task_done()

    def _receive(self, job: int) -> None:
        if self.is_owner is None:
            self.is_owner = self._script.putters[job] is self
        owner = self._script.owners.get(job)
        if owner is self:
            self.process.saw("owners: an owner has received its job")
        elif owner is not None and owner.process.alive:  # roles are declared for a session, and end with it
            assert owner.process.losses or self.process.losses, f"{self.process.name} has a job of {owner.process.name}"


class Script(Program):
    """All runs, and who has put each job."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self.numbers = count()
        self.putters: dict[int, Run] = {}
        self.owners: dict[int, Run] = {}
        """The putters that are known to have owned the queue at the put."""
        self._runs: list[Run] = []
        """Keeps their proxies alive, since garbage collection is not deterministic."""

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        if not self.scene.busy():
            return ()
        process._own[roles, "_describe_process"] = partial(tuple, (process.name, 0))
        run = Run(self, process, rng)
        self._runs.append(run)
        return run.main, run.work


class OverlappingSimulation(user_programs.ProgramsSimulation):
    """A simulation whose processes declare their roles as they would on the embedded group."""

    kinds: ClassVar[Mapping[str, type[Program]]] = {"script": Script}

    def run(self) -> None:
        rng = self.kernel.rng("restarts")
        self.kernel.at(rng.randint(*RESTART_US), self._restart_oldest, rng)
        with (
            mock.patch.multiple(
                roles,
                ON_SERVERS=0,
                logger=SimpleNamespace(warning=self._told, error=self._told),
                unpatched=SimpleNamespace(current_thread=partial(SimpleNamespace, daemon=False)),
            ),
            mock.patch.object(proxy, "note_unnamed"),
            mock.patch.object(calls, "monotonic", lambda: self.kernel.now_us / 1e6),  # noqa: PT008 - the time changes
        ):
            super().run()

    def _restart_oldest(self, rng: random.Random) -> None:
        """Also ends the runs that wait for ever. Their successors do nothing once the faults are over."""
        if self.scene.busy() or not all(client.finished for client in self.clients):
            self.kernel.at(rng.randint(*RESTART_US), self._restart_oldest, rng)
            self.replace(self.clients[0], self.clients[0].kill)
