# SPDX-License-Identifier: Apache-2.0
"""One seeded simulation of consensus alone: a fault phase, then a recovery phase with agreement and progress.

The faults are in fault_injection.py, and the final checks in liveness.py.
"""

import contextlib
import functools
from collections.abc import Callable, Iterator
from typing import Any
from unittest import mock

from replicas.paxos import leader, log, values
from replicas.paxos.core import Paxos
from replicas.paxos.values import Configuration, Member
from tests.faults.sim.consensus.agreement import Agreement
from tests.faults.sim.consensus.fault_injection import FaultInjector
from tests.faults.sim.consensus.fault_plan import Faults, draw_conditions
from tests.faults.sim.consensus.liveness import Recovery
from tests.faults.sim.consensus.paxos_lemmas import ROOMY, LemmaChecker, Limits
from tests.faults.sim.consensus.program import ConsensusProgram, ReplicaSettings
from tests.faults.sim.core.host import Host
from tests.faults.sim.core.kernel import Kernel
from tests.faults.sim.core.network import LinkConditions, Network

SIZES = (3, 5, 3, 4, 5, 3, 2, 3, 5, 7, 3, 6, 1)
"""The group size for each seed: mostly the usual ones, plus the other even and odd sizes."""

VALUE_BYTES_MAX = 300

WORK_MAX = 300
"""The approximate number of bursts of client requests in one simulation."""


class ConsensusSimulation:
    """Bare consensus in a simulation drawn from `seed`."""

    def __init__(
        self, seed: int, *, replicas: int, faults: Faults | None = None, story: Callable[[str], None] | None = None
    ) -> None:
        self.kernel = Kernel(seed, story)
        rng = self.kernel.random
        self.faults = faults = faults if faults is not None else Faults.drawn(rng)
        election_us = faults.timing.election_ms * 1_000
        self.network = Network(
            self.kernel, draw_conditions(rng, election_us) if faults.link_conditions else LinkConditions()
        )
        self.limits = self._limits_drawn() if rng.random() < 0.5 else ROOMY
        learners = rng.choice((0, 1, 2)) if faults.membership else 0
        self.members = [Member(i, f"r{i}", bytes([i])) for i in range(1, replicas + learners + 1)]
        self.fewest_members = replicas
        if faults.membership:
            self.fewest_members = min(replicas, 3 if faults.doubt else 1)
        configuration = Configuration("simulated", 1, tuple(self.members[:replicas]), b"")
        self.agreement = Agreement(configuration, LemmaChecker(self.limits))
        self.replica_settings = ReplicaSettings(
            timing=faults.timing,
            snapshot_every=rng.choice((5, 20, 200, 1_000_000)),
            keep=rng.choice((0, 10, 100)),
            save_us=rng.choice(((0, 0), (100, 5_000), (1_000, election_us))),
        )
        self.programs: dict[int, ConsensusProgram] = {}
        self.hosts: dict[int, Host] = {}
        for member in self.members:
            self._install(member.id, configuration)
        self._proposals = 0
        self._work_every_us = max(rng.choice((5_000, 20_000, 100_000)), faults.faults_us // WORK_MAX)
        self._work_burst = rng.choice((1, 4, 30))
        self._reads = rng.choice((0.1, 0.3, 0.8))
        self._large = rng.choice((0.0, 0.1, 0.5))
        self._working = True
        self.ballots_under_faults = 0

    def _install(self, number: int, configuration: Configuration) -> None:
        program = ConsensusProgram(number, configuration, self.agreement, self.kernel.random, self.replica_settings)
        host = Host(self.kernel, self.network, number, program)

        def later(delay_us: int, action: Callable[[], None]) -> None:
            self.kernel.at(delay_us, host.do, lambda _: action())

        program.later = later
        self.programs[number], self.hosts[number] = program, host

    def _limits_drawn(self) -> Limits:
        """Draw pages and windows so small that their limits are reached constantly."""
        rng = self.kernel.random
        return Limits(
            page_entries=rng.choice((1, 3, 20)),
            page_bytes=rng.choice((100, 1_000, 100_000)),
            pages=rng.choice((1, 2, 4)),
            window_entries=rng.choice((3, 10, 50)),
            window_bytes=rng.choice((300, 3_000, 100_000)),
            overhead_bytes=values.ENTRY_OVERHEAD_BYTES,
        )

    # --- a run

    def run(self) -> None:
        """Run the fault phase and the recovery phase, raising at the first violation."""
        with self._limited():
            self._run()

    @contextlib.contextmanager
    def _limited(self) -> Iterator[None]:
        if self.limits is ROOMY:
            yield
            return
        with (
            mock.patch.object(log, "PAGE_ENTRIES", self.limits.page_entries),
            mock.patch.object(log, "PAGE_BYTES", self.limits.page_bytes),
            mock.patch.object(leader, "PAGE_ENTRIES", self.limits.page_entries),
            mock.patch.object(leader, "PAGE_BYTES", self.limits.page_bytes),
            mock.patch.object(leader, "PAGES_IN_FLIGHT", self.limits.pages),
            mock.patch.object(leader, "WINDOW_ENTRIES", self.limits.window_entries),
            mock.patch.object(leader, "WINDOW_BYTES", self.limits.window_bytes),
        ):
            yield

    def _run(self) -> None:
        for host in self.hosts.values():
            host.start()
        self._work()
        injector, recovering = FaultInjector(self), Recovery(self)
        injector.begin()
        self.kernel.run_until(self.faults.faults_us)
        injector.over = True
        self.ballots_under_faults = self.agreement.ballots_in_force
        self._working = False
        self.kernel.note("peace")
        quorum_first = self.kernel.chance(0.5)
        if quorum_first and self._may_lose_some() and not self.faults.membership:
            recovering.for_a_quorum()
        recovering.for_all()
        if not quorum_first and self._may_lose_some() and self.kernel.chance(0.7):
            recovering.for_a_quorum(calm=True)
            recovering.after_all_but_some()
        if self._may_lose_some():
            recovering.one_comes_back_in_doubt()
        self.agreement.kept()

    def _may_lose_some(self) -> bool:
        """Return whether a minority may be taken down: no replica is in doubt, and there are at least three members."""
        doubt = any(program.disk.doubtful or program.doubt_next for program in self.programs.values())
        return not doubt and len(self.agreement.configuration.members) >= 3

    def restart(self, host: Host) -> None:
        """Start a host, unless it is running."""
        if not host.alive:
            host.start()

    # --- clients

    def _work(self) -> None:
        """Send a burst of client requests, mostly to the leader but sometimes to a former leader or another replica."""
        rng = self.kernel.random
        if not self._working:
            return
        numbers, leaders, leader = list(self.hosts), self._leaders(), self.leader()
        for _ in range(rng.randint(1, self._work_burst)):
            number = rng.choice(numbers)
            if rng.random() < self._reads:
                self.read(rng.choice(leaders or numbers))
            else:
                self.propose((rng.random() < 0.8 and leader) or number)
        self.kernel.at(self.kernel.between(0, 2 * self._work_every_us), self._work)

    def propose(self, number: int) -> bytes:
        """Give a new command to that replica."""
        self._proposals += 1
        rng = self.kernel.random
        value = b"%d" % self._proposals
        if rng.random() < self._large:
            value += b" " * rng.randint(0, VALUE_BYTES_MAX)
        self.hosts[number].do(functools.partial(self._propose, number, value))
        return value

    def _propose(self, number: int, value: bytes, core: Paxos) -> None:
        self.programs[number].propose(core, value)

    def read(self, number: int) -> None:
        """Give that replica a read, which only a leader may answer."""
        self.hosts[number].do(self.programs[number].read)

    def burst(self, number: int) -> None:
        """Give that replica several commands and a read at once."""
        for _ in range(self.kernel.random.randint(1, 8)):
            self.propose(number)
        self.read(number)

    def _leaders(self) -> list[int]:
        """Return all replicas that believe they lead."""
        return [number for number, host in self.hosts.items() if host.core is not None and host.core.ready]

    def leader(self) -> int | None:
        """Return the ready leader with the highest ballot."""
        ready = [self.hosts[number].core for number in self._leaders()]
        best: Any = max(ready, key=lambda core: core.ballot, default=None)
        return None if best is None else int(best.replica)

    def describe(self) -> str:
        """Describe the state of each replica, for a failure message."""
        lines = []
        for number, host in self.hosts.items():
            core = host.core
            lines.append(
                f"{number}: down" if core is None else
                f"{number}: {core.role.name} promised {tuple(core.promised)} chosen {core.chosen} epoch"
                f" {core.configuration.epoch} of {core.configuration.ids} leader {core.leader} ready {core.ready}"
            )  # fmt: skip
        return "\n".join(lines)
