# SPDX-License-Identifier: Apache-2.0
"""A base for scenarios whose processes are paused past their leases, and then ask the group about their sessions."""

from __future__ import annotations

import random
from functools import partial
from typing import Final

from dthreading._client.settings.config import PATIENCE_S
from dthreading._system.nonces import FIXED_BYTES, make_nonce, marked
from replicas.replica.core import Replica
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.group.plan import Part
from tests.faults.sim.scenarios.user_programs import ProgramsSimulation

__all__ = ["Standing"]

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
        process._service._sleep = process.sleep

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
            if isinstance(host.core, Replica) and host.core._leadership is not None:
                for session in host.core._leadership.grace.in_grace_period:
                    self.watch.streams.heard.pop(session, None)  # its silence need not end it
