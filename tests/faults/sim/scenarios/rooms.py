# SPDX-License-Identifier: Apache-2.0
"""Scenario in which producers outrun a consumer, in a group whose members have different room.

Each disk is at times too slow to save a snapshot, so that logs are full while leaders change. In the end, every replica
must keep to the smallest room. Without faults, the data must never outgrow that, and the consumer is never refused.
"""

import random
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final
from unittest import mock

import dthreading
from dthreading import queue
from dthreading.errors import LimitExceeded
from replicas.replica import snapshots
from replicas.replica.clients.quotas import Cutoff
from replicas.replica.core import Replica
from tests.faults.sim.checkers import MonitoredProgram
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.scenarios import user_programs

if TYPE_CHECKING:
    from tests.faults.sim.clients.processes import Process
    from tests.faults.sim.core.kernel import Kernel
    from tests.faults.sim.group.plan import Plan

__all__ = ["RoomsSimulation", "plan_of"]

ROOMS: Final = (80_000, 300_000, 5_000_000)
"""The rooms of the members, which each seed shuffles."""
JOB: Final = bytes(1500)
CHECK_US: Final = 100_000
SLOW_US: Final = 700_000
"""For how long a disk saves no snapshot, once in `SLOW_EVERY_US`."""
SLOW_EVERY_US: Final = 2_000_000
REFUSED_CONSUMER: Final = "rooms: a consumer is refused"


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: that of user programs, with the programs below. Every third has no faults."""
    plan = user_programs.plan_of(seed)._replace(replicas=3)
    if seed % 3 == 1:
        plan = plan._replace(faults=(), moments=())
    *producers, consumer = plan.clients
    parts = [part._replace(uses=("producing",), think_s=0.1) for part in producers]
    return plan._replace(clients=(*parts, consumer._replace(uses=("consuming",), think_s=0.3)))


class Producing(Program):
    """Puts jobs, whether or not the last one was refused."""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, queue.Queue(name="jobs"))

    def _turn(self, process: Process, jobs: queue.Queue[bytes]) -> None:
        try:
            with suppress(*LOSSES):
                jobs.put(JOB)
        except LimitExceeded:
            process.saw("rooms: a producer is refused")


class Consuming(Program):
    """Takes a new lock for each job, and passes a result through another queue."""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, queue.Queue(name="jobs"), queue.SimpleQueue(name="results"))

    def _turn(
        self, process: Process, rng: random.Random, jobs: queue.Queue[bytes], results: queue.SimpleQueue[bytes]
    ) -> None:
        with suppress(queue.Empty, *LOSSES):
            jobs.get(timeout=0.5)
            process.sleep(0.3)  # so that the producers take the room which the job has left
            try:
                with dthreading.Lock(name=f"customer {rng.randrange(2)}"):
                    results.put(b"done")
                    results.get(timeout=0.5)
                process.saw("rooms: a job is done")
            except LimitExceeded:
                process.saw(REFUSED_CONSUMER)
            finally:
                jobs.task_done()


class _Member(MonitoredProgram):
    room: int
    kernel: Kernel
    slow_from_us: int

    def _member(self, *arguments: Any) -> Replica:
        core = super()._member(*arguments)
        core.set_capacity(self.room)
        core.shell.is_snapshot_disk_behind = self._is_slow
        return core

    def _is_slow(self) -> bool:
        return (self.kernel.now_us - self.slow_from_us) % SLOW_EVERY_US < SLOW_US


class RoomsSimulation(user_programs.ProgramsSimulation):
    """A simulation whose replicas have `ROOMS`."""

    kinds: ClassVar = {"producing": Producing, "consuming": Consuming}

    def _make_program(self, number: int, rng: random.Random) -> _Member:
        program = _Member(self.watch, number, self.configuration, rng, **self._replica_settings())
        rooms = random.Random(f"{self.plan.seed}/rooms").sample(ROOMS, len(ROOMS))
        program.room = rooms[number - 1]
        program.kernel = self.kernel
        program.slow_from_us = rng.randrange(SLOW_EVERY_US)
        return program

    def run(self) -> None:
        self.later(CHECK_US, self._check_data)
        with mock.patch.object(snapshots, "LOG_CAPACITY_BYTES_MIN", 0):
            super().run()
        totals = {core.quotas.limits.total_bytes_max for core in self._cores()}
        assert totals == {min(ROOMS)}, f"the totals are {totals}, and not the room of the smallest member"
        assert self.plan.faults or not self.kernel.seen[REFUSED_CONSUMER], "a consumer was refused"

    def _cores(self) -> list[Replica]:
        return [host.core for host in self.hosts.values() if isinstance(host.core, Replica)]

    def _check_data(self) -> None:
        self.later(CHECK_US, self._check_data)
        for core in self._cores():
            if core.paxos.is_log_full:
                self.kernel.seen["rooms: a log is full"] += 1
            stored = core.machine.registry.total.bytes
            fits = stored <= min(ROOMS) * Cutoff.LAST // 100
            assert self.plan.faults or fits, f"{stored} bytes do not fit the smallest member"
