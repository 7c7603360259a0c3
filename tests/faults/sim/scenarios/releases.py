# SPDX-License-Identifier: Apache-2.0
"""Scenario in which programs release named objects that they do not hold, and exit with private permits.

The reference model checks what the replicas answer, and which permits stay taken.
"""

import random
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, ClassVar, Final

import dthreading
from dthreading._client.handles.proxy_handle import with_name
from dthreading._client.naming.names import Name
from dthreading.wire.messages import Lifetime
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.group.plan import Fault
from tests.faults.sim.scenarios import user_programs
from tests.faults.sim.scenarios.user_programs import ProgramsSimulation

if TYPE_CHECKING:
    from tests.faults.sim.clients.processes import Process
    from tests.faults.sim.group.plan import Plan

__all__ = ["ReleasesSimulation", "plan_of"]

LIMIT: Final = 2
PLACES: Final = 100
EXITS: Final = 4


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: that of user programs, with these programs, and with processes that exit."""
    plan, rng = user_programs.plan_of(seed), random.Random(f"{seed}/releases")
    exits = [Fault(f"e{n}", rng.randrange(plan.faults_us), "end client", rng.getrandbits(32)) for n in range(EXITS)]
    return plan._replace(
        clients=tuple(part._replace(uses=tuple(ReleasesSimulation.kinds)) for part in plan.clients),
        faults=tuple(sorted((*plan.faults, *exits), key=lambda fault: fault.at_us)),
    )


class Straying(Program):
    """One thread of each process releases whether or not its acquire has succeeded."""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        objects = [dthreading.Lock(name="stock"), dthreading.Semaphore(LIMIT, name="printers")]
        return lambda: self._turn(process, rng, rng.choice(objects))

    def _turn(self, process: Process, rng: random.Random, held: dthreading.Lock | dthreading.Semaphore) -> None:
        with suppress(*LOSSES):
            if rng.random() < 0.7 and held.acquire(timeout=0.1):
                process.sleep(rng.choice((0.0, 0.6)))
                held.release()
            else:
                self._release_without_hold(process, held)
            if isinstance(held, dthreading.Semaphore):
                assert held._value <= LIMIT, "a stray release has raised the limit"

    def _release_without_hold(self, process: Process, held: dthreading.Lock | dthreading.Semaphore) -> None:
        """It may succeed, if an earlier release was never sent."""
        try:
            held.release()
        except LOSSES:
            raise
        except (RuntimeError, ValueError) as error:
            process.saw(f"releases: a stray one raised {type(error).__name__}")


class Producing(Program):
    """Fills the places of a private semaphore, which nobody frees."""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        spaces = with_name(dthreading.Semaphore, Name("spaces~", Lifetime.PRIVATE), (PLACES,))
        return partial(self._turn, process, spaces)

    def _turn(self, process: Process, spaces: dthreading.Semaphore) -> None:
        with suppress(dthreading.ObjectGone, *LOSSES):
            spaces.acquire(blocking=False)
        process.sleep(1.0)


class ReleasesSimulation(ProgramsSimulation):
    """A simulation of these programs."""

    kinds: ClassVar = {"straying": Straying, "producing": Producing}
