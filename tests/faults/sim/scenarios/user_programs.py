# SPDX-License-Identifier: Apache-2.0
"""Scenario in which user programs run through outages about as long as their leases."""

import random
from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import ClassVar, Final
from unittest import mock

from dthreading._client.transport import dialer, session_events
from replicas.replica.core import Replica
from tests.faults.sim import injectors
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import PROGRAMS, Program
from tests.faults.sim.group.plan import Fault, Part, Plan
from tests.faults.sim.group.simulation import RATES, Simulation

__all__ = ["ProgramsSimulation", "plan_of"]

FAULTS_US: Final = 30_000_000
EVERY_US: Final = 4_000_000
"""The longest interval between faults. Sessions need time to be lost, and new ones to acquire something."""


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed."""
    rng = random.Random(f"{seed}/programs")
    now_us, strikes = 0, []
    while (now_us := now_us + rng.randint(200_000, EVERY_US)) < FAULTS_US:
        (kind,) = rng.choices([*injectors.OUTAGES], [*injectors.OUTAGES.values()])
        strikes.append(Fault(f"m{len(strikes)}", now_us, kind, rng.getrandbits(32)))
    return Plan(
        seed=seed,
        replicas=rng.choice((1, 3, 3)),
        faults_us=FAULTS_US,
        core_only=False,
        delay_us=rng.choice(((50, 300), (100, 3_000), (1_000, 20_000))),
        straggle=0.0,
        snapshot_every=rng.choice((50, 1_000_000)),
        clients=tuple(Part(f"c{number}", tuple(PROGRAMS), rng.choice((0.1, 0.5))) for number in range(1, 4)),
        faults=tuple(strikes),
        moments=tuple(strike.at_us for strike in strikes),
    )


class ProgramsSimulation(Simulation):
    """A simulation whose clients run user programs."""

    kinds: ClassVar[Mapping[str, type[Program]]] = PROGRAMS
    keep_locks = False
    process_class = Process

    def __init__(self, plan: Plan, story: Callable[[str], None] | None = None) -> None:
        super().__init__(plan, story)
        self._programs: dict[str, Program] = {}

    def run(self) -> None:
        """Run, and end all threads afterwards."""
        told = SimpleNamespace(debug=self._told, info=self._told, warning=self._told, error=self._told)
        try:
            with (
                mock.patch.object(dialer, "logger", told),
                mock.patch.object(dialer, "logger", told),
                mock.patch.object(session_events, "logger", told),
            ):
                super().run()
        finally:
            for client in self.clients:
                assert isinstance(client, Process)
                client.end()

    def _told(self, text: str, *arguments: object) -> None:
        """Send a process's log messages to the trace."""
        self.kernel.note(text % arguments)

    def _wanted_by_nobody(self) -> list[str]:
        """Return the names of what spared sessions hold once all programs have ended.

        A killed holder whose connection stays open looks paused, and keeps its holds until they are wanted.
        """
        if not self.clients or not all(client.finished for client in self.clients):
            return []
        replicas = [host.core for host in self.hosts.values() if isinstance(host.core, Replica)]
        spared = [
            one._context.leadership.grace.in_grace_period for one in replicas if one._context.leadership is not None
        ]
        return sorted({name for sessions in spared for grace in sessions.values() for _, name in grace.objects})

    def _play(self, part: Part) -> None:
        life = sum(other.name.startswith(f"{part.name}.") for other in self.everyone)
        process = self.process_class(
            self.watch.told.takes_for_undone,
            self.kernel,
            self.network,
            1000 + len(self.everyone),
            [*self.hosts],
            ttl_ms=self.ttl_us // 1000,
            name=f"{part.name}.{life}",
            rate=RATES[0] if self._at_the_edge else None,
            keep_locks=self.keep_locks,
        )
        self.clients.append(process)
        self.everyone.append(process)
        self._parts[process] = part
        for use in part.uses:
            program = self._programs.get(use) or self._programs.setdefault(use, self.kinds[use](self.scene))
            for thread in program.threads(process, self.kernel.rng(f"{process.name} {use}"), part.think_s):
                process.run(thread, self.scene.thread_number())
