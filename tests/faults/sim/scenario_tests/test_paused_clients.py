# SPDX-License-Identifier: Apache-2.0
"""Simulations in which programs pause for longer than their leases, and re-execute themselves with exec().

All the usual guarantees hold, and no program relies on a session that the log has ended.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial

import pytest

import dthreading
from dthreading.errors import LockLost
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import LOSSES, PROGRAMS, Program
from tests.faults.sim.group.plan import Fault, Plan
from tests.faults.sim.scenarios.paused_clients import Standing
from tests.faults.sim.scenarios.user_programs import FAULTS_US, plan_of
from tests.scale import SCALE

SEEDS = range(4 * SCALE)


class Keeping(Program):
    """Holds a lock for a long time: usually an uncontended one, and sometimes one that all processes want."""

    def __init__(self, *arguments: object) -> None:
        super().__init__(*arguments)  # type: ignore[arg-type]
        self._latest: dict[str, int] = {}
        """The latest fence of each lock."""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        own = process.name.partition(".")[0]
        return partial(self._turn, process, rng, dthreading.Lock(name=own), dthreading.Lock(name="wanted"))

    def _turn(self, process: Process, rng: random.Random, own: dthreading.Lock, wanted: dthreading.Lock) -> None:
        lock = own if rng.random() < 0.6 else wanted
        with suppress(*LOSSES):
            if not lock.acquire(rng.random() < 0.7):
                return
            try:
                fence = lock.fence
                assert fence is not None
                assert fence > self._latest.get(lock.name, 0), "a grant was used after it had ended"
                self._latest[lock.name], still_s = fence, process.stood_still_s
                process.sleep(rng.uniform(0.5, 3.0))
                assert lock.fence == fence == self._latest[lock.name], "two holders"
                if process.stood_still_s - still_s > process._ttl_ms / 1000:
                    process.saw("went on with its lock")
            except LockLost:
                process.saw("lost its lock")
            lock.release()


@pytest.fixture(autouse=True)
def _programs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(PROGRAMS, "keeping", Keeping)


def _plan(seed: int) -> Plan:
    rng, plan = random.Random(f"{seed}/standing"), plan_of(seed)
    more = [
        Fault(f"s{number}", rng.randrange(FAULTS_US), kind, rng.getrandbits(32))
        for number, kind in enumerate(["breakpoint"] * 8 + ["kill client"] * 3)
    ]
    uses = ("keeping", *rng.sample(("nested", "leaving", "changing"), seed % 2))
    return plan._replace(
        faults=(*plan.faults[::2], *more), clients=tuple(part._replace(uses=uses) for part in plan.clients)
    )


def _simulations() -> Iterator[Counter[str]]:
    for seed in SEEDS:
        simulation = Standing(_plan(seed))
        try:
            simulation.run()
        except AssertionError as error:
            error.add_note(f"in the simulation of seed {seed}")
            raise
        yield simulation.kernel.seen


def test_paused_holder_keeps_or_loses_lock_without_second_holder() -> None:
    seen = sum(_simulations(), start=Counter[str]())
    assert seen["went on with its lock"]
    assert seen["lost its lock"]
