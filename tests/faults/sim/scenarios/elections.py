# SPDX-License-Identifier: Apache-2.0
"""Scenario in which threads lead in `with election.leading()`, through outages about as long as their leases.

A standby gets no error, a leader that has a successor changes nothing any more, and its block ends with an error.
Followers of the leader, and of the Dict in which leaders note their terms, get no error and never go back in time.
"""

import contextlib
import itertools
import random
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final
from unittest import mock

import dthreading
from dthreading._client.holds import interrupts
from dthreading._client.locks import with_statement
from dthreading._client.transport import runtime
from dthreading._client.transport.life_cycle import new_wake
from dthreading.coordination import _follow, follow
from dthreading.errors import LockLost
from dthreading.objects import named, replicated
from dthreading.objects.ready import Election
from tests.faults.sim.classes import ALL_VERSIONS, OFFICE
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.group.plan import ClassInstall, Part, Plan
from tests.faults.sim.scenarios import user_programs
from tests.faults.sim.scenarios.user_classes import ClassesSimulation

__all__ = ["ElectionsSimulation", "VirtualWake", "plan_of"]

POLL_S: Final = 0.3
SharedOffice: Final = replicated(OFFICE.cls)


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: that of user programs, with only this program."""
    clients = tuple(Part(f"c{number}", ("candidates",), 0.0) for number in (1, 2))
    install = ClassInstall("office", 0, ALL_VERSIONS.index(OFFICE), seed)
    return user_programs.plan_of(seed)._replace(clients=clients, brings=(install,))


class Candidates(Program):
    """Two threads of each process lead again and again, and two follow them."""

    is_installed: Callable[[], bool]
    _highest_fence = 0

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        followers: list[Any] = []
        watchers = [partial(self._watch, process, followers, of_dict=of_dict) for of_dict in (False, True)]
        return [*[partial(self._run, process, rng)] * 2, *watchers, partial(self._close, process, followers)]

    def _watch(self, process: Process, followers: list[Any], *, of_dict: bool) -> None:
        while self.scene.busy() and not self.is_installed():
            process.sleep(POLL_S)
        if not self.scene.busy():
            return
        if of_dict:
            followers.append(follow(dthreading.Dict(name="terms"), "term"))
            fences = (terms["term"] for terms in followers[-1] if terms)
        else:
            followers.append(follow(named("office", SharedOffice).leader))
            fences = (fence for _, fence in filter(None, followers[-1]))
        for earlier, later in itertools.pairwise(fences):
            assert earlier <= later, "a follower has gone back to an earlier term"
            self.scene.saw(f"candidates: followed {'the dict' if of_dict else 'the leader'}")

    def _close(self, process: Process, followers: list[Any]) -> None:
        while self.scene.busy():
            process.sleep(POLL_S)
        for follower in followers:
            follower.close()

    def _run(self, process: Process, rng: random.Random) -> None:
        election, terms = named("office", SharedOffice), dthreading.Dict(name="terms")
        while self.scene.busy():
            process.sleep(POLL_S)
            if self.is_installed():
                self._lead(process, election, terms, rng.randrange(8))

    def _lead(self, process: Process, election: Any, terms: Any, beats: int) -> None:
        fence = None
        try:
            with Election.leading(election, process.name) as fence:
                self._highest_fence = max(fence, self._highest_fence)
                for beat in range(beats):
                    process.sleep(POLL_S)
                    has_successor = fence < self._highest_fence
                    with contextlib.suppress(*LOSSES):
                        terms.update(term=fence, beat=beat)
                        assert not has_successor, "a former leader has changed an object"
                has_successor = fence < self._highest_fence
        except LOSSES as error:
            assert fence is not None, f"a standby has got {error!r}"  # noqa: PT017
            if isinstance(error, LockLost):
                self.scene.saw("candidates: deposed")
        else:
            assert not has_successor, "a former leader was not told"


class VirtualWake:
    """The lock on which a follower sleeps, in virtual time."""

    def __init__(self) -> None:
        self._lock = new_wake()
        self.release = self._lock.release

    def acquire(self, _blocking: bool, seconds: float) -> bool:
        if self._lock.locked():
            runtime.client()._process.sleep(seconds, self._lock)
        return self._lock.acquire(False)


class ElectionsSimulation(ClassesSimulation, user_programs.ProgramsSimulation):
    """A simulation of threads that take part in an election."""

    def run(self) -> None:
        program = self._programs["candidates"] = Candidates(self.scene)
        program.is_installed = lambda: all(installer.over for installer in self.installers)
        with (
            mock.patch.object(interrupts, "logger"),
            mock.patch.object(with_statement, "logger"),
            mock.patch.object(_follow, "new_wake", VirtualWake),
        ):
            super().run()
