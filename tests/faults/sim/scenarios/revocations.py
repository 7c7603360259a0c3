# SPDX-License-Identifier: Apache-2.0
"""Scenario in which a grant is revoked in the secret file of only one replica, which tells the group.

Once the log has the revocation, the operator removes the line again. A replica that has applied it must neither admit
nor serve the grant, also after a restart or a snapshot, and in the end every replica must have it.
"""

import random
from itertools import count
from typing import TYPE_CHECKING, Any

from dthreading.wire.auth.keys import Keys
from tests.faults.sim.group.plan import GUARDED_EVERY, GUARDED_FIRST, Plan
from tests.faults.sim.scenarios import general
from tests.faults.sim.scenarios.authentication import LOOK_US, GuardedSimulation

if TYPE_CHECKING:
    from tests.faults.sim.group.authenticating_replica import GuardedProgram


def plan_of(seed: int) -> Plan:
    """Return one of the general plans that have guests."""
    plans = map(general.plan_of, count(seed * GUARDED_EVERY + GUARDED_FIRST, GUARDED_EVERY))
    return next(plan for plan in plans if plan.visits)._replace(seed=seed)


class RevocationsSimulation(GuardedSimulation):
    """A simulation with guests, whose replicas log the revocations in their files."""

    _told_replica: int | None = None
    """The replica whose file has the line."""

    def _make_program(self, number: int, rng: random.Random) -> GuardedProgram:
        program = super()._make_program(number, rng)
        program.logs_revocations = True
        return program

    def _copy_to(self, replica: int) -> None:
        revoked = self._revoked if replica == self._told_replica else frozenset()
        self.access_rights.write(replica, Keys.of(*self._secrets)._replace(revoked=revoked))

    def _revoke(self) -> None:
        self._told_replica = self._rng.choice(list(self.hosts))
        super()._revoke()
        self.kernel.at(LOOK_US, self._remove_line_once_logged)

    def _remove_line_once_logged(self) -> None:
        if self._revoked <= self.access_rights.revoked_at.keys():
            self.kernel.seen["revocation: its line was removed"] += 1
            self._told_replica = None
            self._write()
            return
        if self.scene.recovering:  # the replica may be one that stays down
            self._told_replica = self._rng.choice(list(self.hosts))
            self._write()
        self.kernel.at(10 * LOOK_US, self._remove_line_once_logged)

    def _has_recovered(self) -> bool:
        return self._told_replica is None and super()._has_recovered()

    def _replicas_agree(self, machines: list[Any]) -> None:
        super()._replicas_agree(machines)
        assert all(machine.revoked.keys() == self._revoked for machine in machines), "the group has lost a revocation"
