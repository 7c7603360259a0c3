# SPDX-License-Identifier: Apache-2.0
"""A group without faults or other traffic, whose heartbeats and keepalives are minutes apart.

Steady traffic hides a call that waits for a heartbeat, since each entry tells the followers of the one before. Here
such a call takes minutes. A test drives this simulation step by step, so it is not in the list of scenarios.
"""

import random
from collections.abc import Callable
from typing import Any, Final
from unittest import mock

from dthreading.coordination import _follow
from dthreading.wire.versions import MACHINE_VERSION
from replicas.objects.machine_limits import Limits
from replicas.paxos.consensus import Timing
from replicas.replica.core import Replica
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.group.class_workers import ClassWorkers
from tests.faults.sim.group.plan import Plan
from tests.faults.sim.group.replica import GroupProgram
from tests.faults.sim.injectors.common import leads
from tests.faults.sim.scenarios.elections import VirtualWake
from tests.faults.sim.scenarios.user_programs import ProgramsSimulation

__all__ = ["QuietGroup"]

HEARTBEAT_MS: Final = 600_000
LEASE_MS: Final = 3_600_000
ITERATION_US: Final = 1_000


class _Program(GroupProgram):
    """A replica without the checkers, which have no models of most ready-made classes.

    Like the daemon, it gives the core each iteration that it wants. Other simulations leave that to their traffic.
    """

    iterate_soon: Callable[[], None]

    def handle(self, output: Any) -> None:
        super().handle(output)
        if isinstance(self.core, Replica) and self.core.wants_iteration:
            self.iterate_soon()


class QuietGroup(ProgramsSimulation):
    """Three replicas. `run` elects a leader, and then calls `steps` with the simulation."""

    settings = Limits(machine_version=MACHINE_VERSION, session_ttl_ms_max=LEASE_MS).to_settings()

    def __init__(self, steps: Callable[[QuietGroup], None]) -> None:
        plan = Plan(
            seed=0,
            replicas=3,
            faults_us=0,
            core_only=False,
            delay_us=(100, 300),
            straggle=0.0,
            snapshot_every=1_000_000,
            clients=(),
            faults=(),
        )
        super().__init__(plan)
        self._steps = steps

    def _replica_settings(self) -> dict[str, Any]:
        timing = Timing(heartbeat_ms=HEARTBEAT_MS, election_ms=3 * HEARTBEAT_MS)
        return super()._replica_settings() | {"timing": timing}

    def _make_program(self, number: int, rng: random.Random) -> GroupProgram:
        program = _Program(number, self.configuration, rng, **self._replica_settings())
        program.iterate_soon = lambda: self.kernel.at(ITERATION_US, self.hosts[number].turn_soon)
        program.class_workers = ClassWorkers(self, number)
        return program

    def _run_phases(self) -> None:
        for host in self.hosts.values():
            host.start()
        while not any(map(leads, self.hosts.values())):
            self.pass_s(1)
        self.pass_s(1)
        began_us = self.kernel.now_us
        with mock.patch.object(_follow, "new_wake", VirtualWake):
            self._steps(self)
        assert self.kernel.now_us - began_us < HEARTBEAT_MS * 1000 // 2, "a heartbeat may have helped the last steps"

    @property
    def now_s(self) -> float:
        """The simulated time."""
        return self.kernel.now_us / 1e6

    def pass_s(self, seconds: float) -> None:
        """Let the simulated time pass."""
        self.kernel.run_until(self.kernel.now_us + int(seconds * 1e6))

    def replicas(self) -> list[int]:
        """Return the leader, and then the followers."""
        return sorted(self.hosts, key=lambda number: not leads(self.hosts[number]))

    def change_leader(self) -> None:
        """Have the leader hand over. It goes on as a follower, and sends no client away."""
        former, *_ = self.replicas()
        self.hosts[former].do(_hand_over)
        self.pass_s(1)
        leader, *_ = self.replicas()
        assert leader != former

    def start_process(self, *replicas: int) -> Process:
        """Start a process that knows only these replicas, and never moves to the leader by itself."""
        node = 1000 + len(self.clients)
        process = Process(
            lambda _: None, self.kernel, self.network, node, [*replicas], ttl_ms=LEASE_MS, name=f"p{node}"
        )
        process.line._follows = False
        self.clients.append(process)
        return process

    def start_thread(self, process: Process, function: Callable[[], object]) -> list[float]:
        """Start a thread. The returned list gets the time at which `function` returns."""
        ended: list[float] = []

        def run() -> None:
            function()
            ended.append(self.now_s)

        process.run(run, self.scene.thread_number())
        return ended


def _hand_over(replica: Replica) -> None:
    replica.paxos.hand_over()
