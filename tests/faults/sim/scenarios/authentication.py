# SPDX-License-Identifier: Apache-2.0
"""Scenario with clients that connect over the network and authenticate.

Under load, the group's secret is rotated in the three steps of docs/security.md, one grant expires, and another
is revoked.
"""

import random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final
from unittest import mock

from dthreading._client.transport import dialer
from dthreading.wire.auth.keys import Keys
from replicas.daemon.sockets import clients, revocation
from tests.faults.sim.checkers.invariants.access_rights import SERVED_ON_US, AccessMonitor, AccessRights
from tests.faults.sim.clients.network_clients import EPOCH_S, Guest
from tests.faults.sim.group.authenticating_replica import GUESTS, Clock, GuardedProgram
from tests.faults.sim.group.simulation import TTL_MS, Simulation

if TYPE_CHECKING:
    from tests.faults.sim.core.host import Host
    from tests.faults.sim.group.replica import GroupProgram

LOOK_US: Final = 200_000
"""How often the operator checks whether all replicas have read their files."""


class GuardedSimulation(Simulation):
    """A simulation with authenticating clients, whose secrets and grants change."""

    watch: AccessMonitor

    def _make_watch(self) -> AccessMonitor:
        self.clock = Clock()
        return AccessMonitor(self.kernel)

    def _make_program(self, number: int, rng: random.Random) -> GuardedProgram:
        program = GuardedProgram(self.watch, number, self.configuration, rng, **self._replica_settings())
        program.kernel, program.clock = self.kernel, self.clock
        return program

    def _install(self, number: int, program: GroupProgram, rng: random.Random) -> Host:
        host = super()._install(number, program, rng)
        assert isinstance(program, GuardedProgram)
        program.host = host
        return host

    def run(self) -> None:
        """Run with the daemon's clock and randomness replaced by the simulation's."""
        rng = self._rng = self.kernel.rng("guard")
        faults_us = self.plan.faults_us
        ends_s = EPOCH_S + rng.randint(faults_us // 4, faults_us) // 1_000_000
        self.access_rights = self.watch.access_rights = AccessRights(self.kernel, self.hosts, rng, ends_s)
        for program in self.programs.values():
            assert isinstance(program, GuardedProgram)
            program.access_rights = self.access_rights
        self.guests = [self._guest(number) for number in range(len(self.plan.visits))]
        self._revoked: frozenset[str] = frozenset()
        self._settled_us: int | None = None
        access_rights = self.access_rights
        self._steps = [
            (access_rights.first, access_rights.second),
            (access_rights.second, access_rights.first),
            (access_rights.second,),
        ]
        self._secrets: tuple[bytes, ...] = (access_rights.first,)
        self.kernel.at(rng.randint(1_000_000, faults_us // 2), self._change_secret)
        self.kernel.at(rng.randint(1_000_000, faults_us), self._revoke)
        chance = SimpleNamespace(urandom=self.kernel.rng("nonces").randbytes)
        with (
            mock.patch.object(clients, "time", self.clock),
            mock.patch.object(revocation, "time", self.clock),
            mock.patch.object(clients, "os", chance),
            mock.patch.object(dialer, "logger", SimpleNamespace(warning=self._told)),
            mock.patch.object(dialer, "logger", SimpleNamespace(debug=self._told, warning=self._told)),
        ):
            super().run()

    def _guest(self, number: int) -> Guest:
        name, kind, seed = self.plan.visits[number]
        network: Any = self.network
        return Guest(
            kind, seed, self.access_rights, self._is_settled, self.kernel, network, GUESTS + number, [*self.hosts],
            ttl_ms=TTL_MS, name=name,
        )  # fmt: skip

    def _told(self, text: str, *arguments: Any) -> None:
        """Send a guest's log messages to the trace, since the many refusals are expected."""
        self.kernel.note(text % arguments)

    # --- the operator

    def _write(self) -> None:
        """Copy the secret file to the replicas one by one."""
        delay_us = 0
        for replica in self.hosts:
            self.kernel.at(delay_us, self._copy_to, replica)
            delay_us += self._rng.randint(0, 100_000)
        self._written_us = self.kernel.now_us + delay_us

    def _copy_to(self, replica: int) -> None:
        """Copy the file as it is now, so that a late copy cannot undo a newer change."""
        self.access_rights.write(replica, Keys.of(*self._secrets)._replace(revoked=self._revoked))

    def _revoke(self) -> None:
        self._revoked = frozenset(guest.name for guest in self.guests if guest.what == "a grant that is revoked")
        self.kernel.note("the grant is revoked")
        self._write()

    def _change_secret(self) -> None:
        if not self._steps:
            self._settled_us = self.kernel.now_us
            return
        self._secrets = self._steps.pop(0)
        self.kernel.note("the next step to another secret")
        self._write()
        self.kernel.at(LOOK_US, self._look)

    def _look(self) -> None:
        """Continue once every running replica has read the file. One that is down reads it when it starts."""
        guards = [program.guard for program in self.programs.values() if isinstance(program, GuardedProgram)]
        keys = Keys.of(*self._secrets).all
        has_read = all(
            guard is None or (guard.file.keys is not None and guard.file.keys.all == keys) for guard in guards
        )
        if self.kernel.now_us < self._written_us or not has_read:
            self.kernel.at(LOOK_US, self._look)
            return
        self.access_rights.present = self._secrets[0]
        self.kernel.at(self._rng.randint(LOOK_US, 3_000_000), self._change_secret)

    # --- recovery

    def _is_settled(self) -> bool:
        """Whether all access rights are final, and have been for a while."""
        since_us = max(self._settled_us or 0, int((self.access_rights.ends_s - EPOCH_S) * 1e6))
        settled = self._settled_us is not None and self.kernel.now_us > since_us + 2 * SERVED_ON_US
        return self.scene.recovering and settled

    def _has_recovered(self) -> bool:
        return all(guest.finished for guest in self.guests) and super()._has_recovered()

    def describe(self) -> str:
        """Describe the simulation and its guests."""
        guests = [f"{guest.name} has {guest.what}, and waits in {guest.waits_in}" for guest in self.guests]
        return "\n".join([super().describe(), *guests])
