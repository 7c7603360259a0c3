# SPDX-License-Identifier: Apache-2.0
"""A base for scenarios whose group is upgraded from the previous machine version while their programs run.

All replicas run this code. Until its restart, a replica only does not report that it knows the new version.
"""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Any

from dthreading.wire.versions import MACHINE_VERSION
from replicas.objects.machine_limits import Limits
from tests.faults.sim.checkers import MonitoredProgram
from tests.faults.sim.scenarios.user_programs import ProgramsSimulation

if TYPE_CHECKING:
    from replicas.replica.core import Replica
    from tests.faults.sim.core.host import Host

__all__ = ["RollingUpgradeSimulation"]


class _UpgradableReplica(MonitoredProgram):
    is_upgraded = False

    def _member(self, *arguments: Any) -> Replica:
        core = super()._member(*arguments)
        if self.is_upgraded:
            core.upgrading.wanted = MACHINE_VERSION
        return core


class RollingUpgradeSimulation(ProgramsSimulation):
    """Restarts the replicas one by one, during the faults, and checks that the group ends at the newest version."""

    settings = Limits(machine_version=MACHINE_VERSION - 1).to_settings()
    restart_every_us = 1_500_000

    def _make_program(self, number: int, rng: random.Random) -> _UpgradableReplica:
        return _UpgradableReplica(self.watch, number, self.configuration, rng, **self._replica_settings())

    def run(self) -> None:
        for number, host in self.hosts.items():
            self.kernel.at(number * self.restart_every_us, self._upgrade, host)
        super().run()

    def _upgrade(self, host: Host) -> None:
        assert isinstance(host.program, _UpgradableReplica)
        assert self.watch.reference.machine_version < MACHINE_VERSION, "the group has not waited for this replica"
        host.program.is_upgraded = True
        if host.alive:
            host.kill()
        self.restart(host)

    def _has_recovered(self) -> bool:
        return super()._has_recovered() and self.watch.reference.machine_version == MACHINE_VERSION
