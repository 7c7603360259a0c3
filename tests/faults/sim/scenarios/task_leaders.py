# SPDX-License-Identifier: Apache-2.0
"""Scenario in which tasks lead inside `async with lock` through outages about as long as their leases.

A leader that has a successor changes nothing any more, and leaves its block soon, even if it makes no call.
"""

import asyncio
import contextlib
import random
from collections.abc import Callable, Iterable
from typing import ClassVar, Final

import dthreading.asyncio
from dthreading.errors import Busy, LockLost
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.group.plan import Part, Plan
from tests.faults.sim.scenarios import user_programs
from tests.faults.sim.scenarios.coroutines import CoroutinesSimulation, run_loop

__all__ = ["LeadersSimulation", "plan_of"]

POLL_S: Final = 0.2

STALE_POLLS_MAX: Final = 12
"""After a pause the lease is in doubt for `patience`, and the block runs on until the answer."""


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: that of user programs, with only this program."""
    clients = tuple(Part(f"c{number}", ("leading",), 0.0) for number in (1, 2, 3))
    return user_programs.plan_of(seed)._replace(clients=clients)


class Leading(Program):
    """Each process repeatedly tries to lead."""

    _terms = 0

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        async def play() -> None:
            lock, beat = dthreading.asyncio.Lock(name="leader"), dthreading.asyncio.Event(name="beat")
            while self.scene.busy():
                await asyncio.sleep(POLL_S)
                with contextlib.suppress(Busy, *LOSSES):
                    await self._lead(lock.within(rng.choice((None, 0, 1))), beat if rng.random() < 0.5 else None)

        yield lambda: run_loop(process, play())

    async def _lead(self, block: contextlib.AbstractAsyncContextManager[None], beat: asyncio.Event | None) -> None:
        try:
            async with block:
                term = self._terms = self._terms + 1
                stale_polls = 0
                while self.scene.busy():
                    await asyncio.sleep(POLL_S)
                    stale_polls += term < self._terms
                    assert stale_polls <= STALE_POLLS_MAX, "two tasks lead at the same time"
                    if beat is not None:
                        await beat.set()
                        assert not stale_polls, "a former leader has changed an object"
        except LockLost:
            self.scene.saw("leaders: lost")
            raise


class LeadersSimulation(CoroutinesSimulation):
    """A simulation of tasks that lead while they hold a lock."""

    kinds: ClassVar = {"leading": Leading}
