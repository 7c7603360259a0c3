# SPDX-License-Identifier: Apache-2.0
"""Scenario in which threads follow a method while leaders fail, and connections break or are full.

A follower gets only states that the log has had, never goes back, and gets the last one. No replica counts a
follower that has left.
"""

import contextlib
import random
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final
from unittest import mock

from dthreading.coordination import _follow, follow
from dthreading.objects import named
from dthreading.wire.classes.data import DataCodec
from replicas.replica.leases import reads
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.group.plan import Part, Plan
from tests.faults.sim.scenarios import elections, user_programs
from tests.faults.sim.scenarios.elections import POLL_S, SharedOffice, VirtualWake
from tests.faults.sim.scenarios.user_classes import ClassesSimulation

__all__ = ["FollowersSimulation", "plan_of"]

DATA: Final = DataCodec({})
CHECK_US: Final = 50_000
FULL_SHARE: Final = 0.2
NAME: Final = "followed"


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: that of elections, with only this program."""
    clients = tuple(Part(f"c{number}", ("followers",), 0.0) for number in (1, 2))
    return elections.plan_of(seed)._replace(clients=clients)


class Followers(Program):
    """In each process, one thread leads and resigns again and again, and another follows the election."""

    is_installed: Callable[[], bool]
    chosen: Callable[[], list[Any]]
    """Returns the states that the log has given the election so far."""

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        return [partial(self._write, process, rng)]

    def _write(self, process: Process, rng: random.Random) -> None:
        while not self.is_installed():
            process.sleep(POLL_S)
        election = named(NAME, SharedOffice)
        follower = follow(election.sight)
        seen: list[Any] = []
        process.run(partial(self._follow, follower, seen), self.scene.thread_number())
        while self.scene.busy():
            with contextlib.suppress(*LOSSES):
                election.lead(process.name)
            process.sleep(rng.random() * POLL_S)
            with contextlib.suppress(*LOSSES):
                election.resign()
            process.sleep(rng.random() * POLL_S)
        self._wait_for_last_state(process, election, seen)
        follower.close()

    def _wait_for_last_state(self, process: Process, election: Any, seen: list[Any]) -> None:
        """Leads once more, until the follower has seen that. If it never does, the simulation does not end."""
        while True:
            with contextlib.suppress(*LOSSES):
                fence = election.lead(process.name)
                while fence not in seen and election.leader() == (process.name, fence):
                    process.sleep(POLL_S)
                if fence in seen:
                    self.scene.saw("followers: got the last state")
                    election.resign()
                    return

    def _follow(self, follower: Any, seen: list[Any]) -> None:
        for state in follower:
            _, leader = state
            if leader is not None:
                assert DATA.dumps(state) in self.chosen(), f"a follower has got {state}, which is not chosen"
                _, fence = leader
                assert fence >= max(seen, default=0), "a follower has gone back to an earlier state"
                seen.append(fence)


class FollowersSimulation(ClassesSimulation, user_programs.ProgramsSimulation):
    """A simulation of threads that follow a method."""

    def run(self) -> None:
        program = self._programs["followers"] = Followers(self.scene)
        program.is_installed = lambda: all(installer.over for installer in self.installers)
        program.chosen = self._chosen
        self._check_and_fill(self.kernel.rng("full connections"))
        with (
            mock.patch.object(_follow, "new_wake", VirtualWake),
            mock.patch.object(reads, "GATHERED_MIN", 1),
        ):
            super().run()

    def _check_and_fill(self, rng: random.Random) -> None:
        """Checks each replica's unlogged followers, and has some of its connections be full until the next call."""
        for host in self.hosts.values():
            if not host.alive:
                continue
            core = host.core
            for obj in core.machine.registry.objects.values():
                for follower in obj.unlogged_waiters():
                    self.scene.saw("followers: waited without the log")
                    assert core.is_ready_leader, "a former leader counts a follower"
                    session = core.machine.sessions.get(follower.session)
                    assert session is not None, "a follower has outlived its session"
                    logged = session.call_slots.get(follower.call_slot)
                    assert logged is None or logged.number != follower.number, "a follower is logged or withdrawn too"
            for connection in core.clients.connections:
                core.set_client_full(connection, is_full=rng.random() < FULL_SHARE)
        self.kernel.at(CHECK_US, self._check_and_fill, rng)

    def _chosen(self) -> list[Any]:
        _, views = self.watch.told.views.get(("simulated", NAME), ([], []))
        return [state for view in views for state in view]
