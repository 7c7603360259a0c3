# SPDX-License-Identifier: Apache-2.0
"""Scenario in which threads lead in `with election.leading()`, through outages about as long as their leases.

A standby gets no error, a leader that has a successor changes nothing any more, and its block ends with an error.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final
from unittest import mock

import dthreading
from dthreading._client.primitives import with_statement
from dthreading.errors import LockLost
from dthreading.objects import named, replicated
from dthreading.objects.ready import Election
from tests.faults.sim.classes import ALL_VERSIONS, OFFICE
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.group.plan import ClassInstall, Part, Plan
from tests.faults.sim.scenarios import user_programs
from tests.faults.sim.scenarios.user_classes import ClassesSimulation

__all__ = ["ElectionsSimulation", "plan_of"]

POLL_S: Final = 0.3
SharedOffice: Final = replicated(OFFICE.cls)


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: that of user programs, with only this program."""
    clients = tuple(Part(f"c{number}", ("candidates",), 0.0) for number in (1, 2))
    install = ClassInstall("office", 0, ALL_VERSIONS.index(OFFICE), seed)
    return user_programs.plan_of(seed)._replace(clients=clients, brings=(install,))


class Candidates(Program):
    """Two threads of each process lead again and again."""

    is_installed: Callable[[], bool]
    _highest_fence = 0

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        return [partial(self._run, process, rng)] * 2

    def _run(self, process: Process, rng: random.Random) -> None:
        election, beat = named("office", SharedOffice), dthreading.Event(name="beat")
        while self.scene.busy():
            process.sleep(POLL_S)
            if self.is_installed():
                self._lead(process, election, beat, rng.randrange(8))

    def _lead(self, process: Process, election: Any, beat: dthreading.Event, beats: int) -> None:
        fence = None
        try:
            with Election.leading(election, process.name) as fence:
                self._highest_fence = max(fence, self._highest_fence)
                for _ in range(beats):
                    process.sleep(POLL_S)
                    has_successor = fence < self._highest_fence
                    with contextlib.suppress(*LOSSES):
                        beat.set()
                        assert not has_successor, "a former leader has changed an object"
                has_successor = fence < self._highest_fence
        except LOSSES as error:
            assert fence is not None, f"a standby has got {error!r}"  # noqa: PT017
            if isinstance(error, LockLost):
                self.scene.saw("candidates: deposed")
        else:
            assert not has_successor, "a former leader was not told"


class ElectionsSimulation(ClassesSimulation, user_programs.ProgramsSimulation):
    """A simulation of threads that take part in an election."""

    def run(self) -> None:
        program = self._programs["candidates"] = Candidates(self.scene)
        program.is_installed = lambda: all(installer.over for installer in self.installers)
        with mock.patch.object(with_statement, "logger"):
            super().run()
