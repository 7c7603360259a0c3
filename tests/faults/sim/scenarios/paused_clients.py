# SPDX-License-Identifier: Apache-2.0
"""Scenario whose processes are paused past their leases, and then ask the group about their sessions."""

import random
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import ClassVar, Final

import dthreading
from dthreading._client.settings.config import PATIENCE_S
from dthreading._system.nonces import FIXED_BYTES, make_nonce, marked
from dthreading.errors import LockLost
from replicas.replica.core import Replica
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import LOSSES, PROGRAMS, Program
from tests.faults.sim.group.plan import Fault, Part, Plan
from tests.faults.sim.scenarios import user_programs
from tests.faults.sim.scenarios.user_programs import ProgramsSimulation

__all__ = ["PausedHoldersSimulation", "Standing", "plan_of"]

LOOK_US: Final = 5_000


class Standing(ProgramsSimulation):
    """A simulation whose clients identify their process and program, and check with the group after a pause."""

    def run(self) -> None:
        self.kernel.at(LOOK_US, self._look)
        super().run()

    def _play(self, part: Part) -> None:
        super()._play(part)
        process = self.everyone[-1]
        assert isinstance(process, Process)
        rng, number = self.kernel.rng(f"nonces {process.name}"), int(part.name[1:])
        # A replacement client is the same process running another program.
        fresh = partial(marked, began=1, stack=16 * process.node)
        process.line.dialer._new_nonce = lambda: make_nonce(fresh(rng.randbytes(FIXED_BYTES)), b"elsewhere", number)
        process.line._follows = process.line._follows or rng.random() < 0.7
        process.session._doubt_s = PATIENCE_S
        process.waits._sleep = process.sleep

    def _strike(self, kind: str, rng: random.Random) -> None:
        if kind == "breakpoint":
            rng.choice(self.clients).pause(int(rng.uniform(0.9, 2.5) * self.ttl_us))
        else:
            super()._strike(kind, rng)

    def _look(self) -> None:
        self.kernel.at(LOOK_US, self._look)
        for process in self.clients:
            if process.session.runs(process.now()):
                assert process.session.id in self.watch.reference.sessions, f"{process.name} relies on what has ended"
        for host in self.hosts.values():
            if isinstance(host.core, Replica) and host.core._context.leadership is not None:
                for session in host.core._context.leadership.grace.in_grace_period:
                    self.watch.streams.heard.pop(session, None)  # its silence need not end it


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


class PausedHoldersSimulation(Standing):
    """A simulation in which the holders of locks are paused."""

    kinds: ClassVar = {**PROGRAMS, "keeping": Keeping}


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: that of user programs, with half of its faults, and with pauses and kills."""
    rng, plan = random.Random(f"{seed}/standing"), user_programs.plan_of(seed)
    more = [
        Fault(f"s{number}", rng.randrange(user_programs.FAULTS_US), kind, rng.getrandbits(32))
        for number, kind in enumerate(["breakpoint"] * 8 + ["kill client"] * 3)
    ]
    uses = ("keeping", *rng.sample(("nested", "leaving", "changing"), seed % 2))
    return plan._replace(
        faults=(*plan.faults[::2], *more), clients=tuple(part._replace(uses=uses) for part in plan.clients)
    )
