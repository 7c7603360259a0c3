# SPDX-License-Identifier: Apache-2.0
"""Scenario in which programs' threads share one ReadWriteLock through outages about as long as their leases."""

import random
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, ClassVar

import dthreading
from tests.faults.sim.checkers.invariants.documented_errors import heard
from tests.faults.sim.clients.programs import LOSSES, NEVER, Program, acquire_within
from tests.faults.sim.scenarios import user_programs
from tests.faults.sim.scenarios.user_programs import ProgramsSimulation

if TYPE_CHECKING:
    from dthreading._client.locks.public import Side
    from dthreading._client.session.core import ClientSession
    from tests.faults.sim.clients.processes import Process
    from tests.faults.sim.group.plan import Plan
    from tests.faults.sim.workloads.base import Scene

__all__ = ["ReadWriteSimulation", "plan_of"]


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: that of user programs, with only this program."""
    plan = user_programs.plan_of(seed)
    return plan._replace(clients=tuple(part._replace(uses=("sharing",)) for part in plan.clients))


class Sharing(Program):
    """No thread believes that it is writing while another believes that it holds the lock, each by its own clock."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._inside: dict[object, tuple[Process, ClientSession, bool]] = {}

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        for _ in range(2):
            yield from super().threads(process, rng, think_s)

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, dthreading.ReadWriteLock(name="shared"))

    def _turn(self, process: Process, rng: random.Random, lock: dthreading.ReadWriteLock) -> None:
        writes, limit = rng.random() < 0.35, rng.choice((NEVER, NEVER, 0.05, 1.0))
        held = [lock.writer if writes else lock.reader]
        if not acquire_within(process, held[0], limit):
            process.saw("read-write: waited in vain")
            return
        with suppress(*LOSSES):
            self._stay(process, rng, held[0], writes=writes)
            if rng.random() < 0.4:
                with heard(process, "`acquire` of an `RLock` by the thread that holds it"):
                    assert lock.reader.acquire()
                held.append(lock.reader)
                held.pop(0).release()
                process.saw("read-write: went on as a reader" if writes else "read-write: read again")
                self._stay(process, rng, held[0], writes=False)
        for side in held:
            with suppress(*LOSSES), heard(process, "`release` of a lock"):
                side.release()

    def _stay(self, process: Process, rng: random.Random, side: Side, *, writes: bool) -> None:
        assert side.fence is not None  # or it raises LockLost
        others = [
            other_writes
            for other, session, other_writes in self._inside.values()
            if other.alive and session.settle_lease(other.now())
        ]
        assert not (others if writes else any(others)), f"{process.name} enters, and others are inside: {others}"
        self.scene.saw("read-write: readers met", bool(others))
        self._inside[side] = process, process.session, writes
        process.sleep(self.scene.until_fault(rng) / rng.choice((1, 10)))
        del self._inside[side]


class ReadWriteSimulation(ProgramsSimulation):
    """A simulation of programs that share a ReadWriteLock."""

    kinds: ClassVar = {"sharing": Sharing}
