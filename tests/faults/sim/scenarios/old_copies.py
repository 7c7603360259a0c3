# SPDX-License-Identifier: Apache-2.0
"""Scenario in which the disks of all replicas are set back to images of an earlier moment, while programs run.

Only the clock shows that, unless a lone replica notices its copy. Fences must go on growing, and a holder whose grant
is lost must change nothing any more. The hosts' clocks differ by less than the time that the group is down.
"""

import random
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import Final
from unittest import mock

import dthreading
from dthreading._client.holds import interrupts
from dthreading._client.locks import with_statement
from dthreading._client.session.core import ClientSession
from dthreading._system import VERSION
from replicas.daemon.disk import data_directory
from replicas.machine.core import Machine
from replicas.objects.clock import HostClocks
from replicas.replica.core import Replica
from replicas.replica.members.known_peers import Admission
from replicas.storage import Storage
from tests.faults.sim.checkers import LogMonitor
from tests.faults.sim.clients.connection import SimulatedLink
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.core.disk import SimulatedDisk
from tests.faults.sim.group.plan import Fault, Part, Plan
from tests.faults.sim.group.replica import GroupProgram
from tests.faults.sim.scenarios import user_programs
from tests.replicas.machine.random_log import check as sound

__all__ = ["OldCopiesSimulation", "plan_of"]

EVERY_US: Final = 2_500_000
FAULTS: Final = {
    "take images": 3.0,
    "set back": 3.0,
    "crash": 1.0,
    "hand over": 1.0,
    "kill client": 0.5,
    "hang up": 0.5,
}

START_S: Final = 1_800_000_000
SKEW_US_MAX: Final = 400_000
DOWN_US: Final = (2 * SKEW_US_MAX + 100_000, 1_500_000)
LEASE_US: Final = 9_000_000
"""It outlasts the time in which the group is down, so that only the rules for copies end a session."""


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed."""
    rng = random.Random(f"{seed}/old copies")
    now_us, faults = 0, []
    while (now_us := now_us + rng.randint(100_000, EVERY_US)) < user_programs.FAULTS_US:
        (kind,) = rng.choices([*FAULTS], [*FAULTS.values()])
        faults.append(Fault(f"m{len(faults)}", now_us, kind, rng.getrandbits(32)))
    return user_programs.plan_of(seed)._replace(
        replicas=(1, 3)[seed % 2],
        clients=tuple(Part(f"c{number}", ("lock",), 0.3) for number in (1, 2, 3)),
        faults=tuple(faults),
        moments=tuple(fault.at_us for fault in faults),
    )


class Holding(Program):
    """Takes turns at a lock, and changes a Dict under it."""

    def __init__(self, simulation: OldCopiesSimulation) -> None:
        super().__init__(simulation.scene)
        self._simulation = simulation
        self._fences = {0}

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, dthreading.Lock(name="lock"), dthreading.Dict(name="notes"))

    def _turn(self, process: Process, rng: random.Random, lock: dthreading.Lock, notes: dthreading.Dict) -> None:
        highest = max(self._fences)
        # A lost release leaves the lock with a session that does not know of it, so the wait must end.
        with suppress(*LOSSES):
            if lock.acquire(timeout=2.0):
                with suppress(*LOSSES):  # no `finally`, in which the error of a release would hide a failed check
                    self._hold(process, rng, lock.fence, highest, notes)
                lock.release()

    def _hold(self, process: Process, rng: random.Random, fence: int, highest: int, notes: dthreading.Dict) -> None:
        assert fence > highest, f"the fence {fence} follows {highest}"
        assert fence not in self._fences, f"the fence {fence} was granted twice"
        self._fences.add(fence)
        if self._simulation.set_backs:
            self.scene.saw("old copies: a fence is granted afterwards")
        process.sleep(self.scene.until_fault(rng) + 0.1 if rng.random() < 0.3 else 0.0)
        simulation = self._simulation
        set_backs, is_grant_lost = simulation.set_backs, simulation.is_lost(fence)
        is_of_copy = process.session in simulation.sessions_of_copy
        if is_grant_lost:
            self.scene.saw("old copies: a holder's grant is lost")
        notes.update(fence=fence)
        if simulation.set_backs == set_backs:
            assert not is_grant_lost, "a holder whose grant is lost has changed an object"
            assert not is_of_copy, "a session has gone on although its replica has noticed the copy"


class Server(GroupProgram):
    """A replica with a wall clock, which treats a noticed copy with the daemon's own function."""

    wall_us: Callable[[], int]
    notices_copy = False

    def _member(self, storage: Storage, admission: Admission, now_ms: int) -> Replica:
        if self.notices_copy:
            with mock.patch.object(data_directory, "time", SimpleNamespace(time=lambda: self.wall_us() / 1e6)):
                data_directory.skip_lost_fences(storage, is_copy=True)
            self.notices_copy = False
        core = super()._member(storage, admission, now_ms)
        core.shell.raises_fences = True
        core._context.clocks = partial(self._with_wall_clock, core._context.clocks)
        return core

    def _with_wall_clock(self, read: Callable[[], HostClocks]) -> HostClocks:
        return read()._replace(wall_us=self.wall_us())


class _FinalStates(LogMonitor):
    """Checks only the final states, since the models follow one history."""

    def finish(self, machines: list[Machine]) -> None:
        for machine in machines:
            sound(machine)


class OldCopiesSimulation(user_programs.ProgramsSimulation):
    """A simulation of programs whose group is set back."""

    ttl_us = LEASE_US

    def __init__(self, plan: Plan, story: Callable[[str], None] | None = None) -> None:
        super().__init__(plan, story)
        self.set_backs = 0
        self.sessions_of_copy: list[ClientSession] = []
        """The sessions that were open at the last set-back, if the replica has noticed that."""
        self._images: tuple[dict[int, SimulatedDisk], int] | None = None
        """The disks, and the highest fence that they may have granted."""
        self._lost_fences = range(0)
        self._programs["lock"] = Holding(self)

    def _make_watch(self) -> LogMonitor:
        return _FinalStates(self.kernel)

    def _make_program(self, number: int, rng: random.Random) -> Server:
        server = Server(number, self.configuration, rng, **self._replica_settings())
        skew_us = rng.randint(-SKEW_US_MAX, SKEW_US_MAX)
        server.wall_us = lambda: START_S * 1_000_000 + self.kernel.now_us + skew_us
        return server

    def run(self) -> None:
        with (
            mock.patch.object(SimulatedLink, "release", VERSION),
            mock.patch.object(interrupts, "logger"),
            mock.patch.object(with_statement, "logger"),
        ):
            super().run()

    def is_lost(self, fence: int) -> bool:
        """Return whether the last set-back has undone that grant."""
        return fence in self._lost_fences

    def _strike(self, kind: str, rng: random.Random) -> None:
        if kind not in {"take images", "set back"}:
            super()._strike(kind, rng)
        elif not self.scene.recovering and all(host.alive for host in self.hosts.values()):
            self.kernel.note(f"mishap {kind}")
            if kind == "set back" and self._images is not None:
                self._set_back(*self._images, rng)
            else:
                self._take_images()

    def _last_fence(self) -> int:
        return max(host.core.machine.fence for host in self.hosts.values())

    def _take_images(self) -> None:
        """Copy all disks at one moment, if each stored entry is applied, so that their last fence is known."""
        cores = [host.core for host in self.hosts.values()]
        leaders = [core for core in cores if core.is_ready_leader]
        if len(leaders) == 1 and leaders[0].paxos.last_proposed == leaders[0].machine.applied:
            disks = {number: program.disk.clone(program.disk.rng) for number, program in self.programs.items()}
            self._images = disks, self._last_fence()

    def _set_back(self, disks: dict[int, SimulatedDisk], kept_fence: int, rng: random.Random) -> None:
        self.set_backs += 1
        self._lost_fences = range(kept_fence + 1, self._last_fence() + 1)
        is_noticed = len(self.hosts) == 1 and rng.random() < 0.5
        self.kernel.seen[f"old copies: {'noticed' if is_noticed else 'unnoticed'}"] += 1
        self.sessions_of_copy = [client.session for client in self.clients if is_noticed and client.session.id]
        for number, host in self.hosts.items():
            host.crash()
            server = self.programs[number]
            server.disk = disks[number].clone(server.disk.rng)
            server.disk.crash()
            server.notices_copy = is_noticed
            self.kernel.at(rng.randint(*DOWN_US), self.restart, host)

    def _start_recovery(self) -> None:
        """Let the replicas stay down for as long as their clocks require."""
        if any(not host.alive for host in self.hosts.values()):
            self.kernel.run_until(self.kernel.now_us + DOWN_US[1])
        super()._start_recovery()
