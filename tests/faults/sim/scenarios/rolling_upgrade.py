# SPDX-License-Identifier: Apache-2.0
"""A base for scenarios whose group is upgraded from the previous machine version while their programs run.

All replicas run this code. Until its restart, a replica only does not report that it knows the new version.
"""

from typing import TYPE_CHECKING, Final

from dthreading.wire.versions import MACHINE_VERSION, OLDEST_SERVED
from replicas.objects.machine_limits import Limits
from tests.faults.sim.scenarios.user_programs import ProgramsSimulation

if TYPE_CHECKING:
    from tests.faults.sim.core.host import Host

__all__ = ["RollingUpgradeSimulation"]

RESTART_EVERY_US: Final = 1_500_000


class RollingUpgradeSimulation(ProgramsSimulation):
    """Restarts the replicas one by one, during the faults, and checks that the group ends at the newest version."""

    settings = Limits(machine_version=OLDEST_SERVED).to_settings()

    def run(self) -> None:
        for number, host in self.hosts.items():
            host.program.upgrades = False
            self.kernel.at(number * RESTART_EVERY_US, self._upgrade, host)
        super().run()

    def _upgrade(self, host: Host) -> None:
        assert self.watch.reference.machine_version < MACHINE_VERSION, "the group has not waited for this replica"
        host.program.upgrades = True
        if host.alive:
            host.kill()
        self.restart(host)

    def _has_recovered(self) -> bool:
        return super()._has_recovered() and self.watch.reference.machine_version == MACHINE_VERSION
