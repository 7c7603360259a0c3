# SPDX-License-Identifier: Apache-2.0
"""Runs a group simulation from its plan: replicas with disks, clients with sessions, a fault phase, then recovery.

After recovery every call must be answered, nothing may be outstanding, and all replicas must be equal. If only a
quorum is healed (`Plan.core_only`), this is required of those that the quorum can reach.
"""

import random
from collections.abc import Callable
from functools import partial
from typing import Any

from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine.core import Machine
from replicas.objects.machine_limits import Limits
from replicas.paxos.consensus import Timing
from replicas.paxos.values import Configuration, Member
from replicas.replica.core import Replica
from tests.faults.sim import injectors, workloads
from tests.faults.sim.checkers import LogMonitor, MonitoredClient, MonitoredProgram
from tests.faults.sim.clients.client import SimulatedClient
from tests.faults.sim.core.host import Host
from tests.faults.sim.core.kernel import NEW_SEEDS, Kernel
from tests.faults.sim.core.network import LinkConditions, Network
from tests.faults.sim.group import thresholds
from tests.faults.sim.group.plan import Part, Plan
from tests.faults.sim.group.replica import GroupProgram
from tests.faults.sim.injectors import permanent

RECOVERY_US = 60_000_000
LOOK_EVERY_US = 20_000
"""How often the recovery phase checks whether the group has recovered."""
TTL_MS = 2_000
SUPERVISOR_US = 100_000
"""The minimum time before an exited daemon is restarted."""
NOBODY = 999
"""A nonexistent replica that is in some clients' server lists."""
CLIENTS_MAX = 12
"""Clients stop forking at this number, which keeps simulations cheap."""
RATES = (0.995, 1.005)
"""Clocks run within one percent of each other (`CLOCK_RATE_MARGIN`)."""


class Simulation:
    """Replicas, clients and their workloads, as planned."""

    ttl_us = TTL_MS * 1000
    client_class = MonitoredClient
    settings = Limits(machine_version=MACHINE_VERSION).to_settings()
    """The group's initial settings."""

    def __init__(self, plan: Plan, story: Callable[[str], None] | None = None) -> None:
        self.plan = plan
        self.kernel = kernel = Kernel(plan.seed, story)
        link_conditions = LinkConditions(delay_us=plan.delay_us, straggle=plan.straggle)
        self.network = Network(kernel, link_conditions, kernel.rng("network"))
        members = tuple(Member(i, f"r{i}", bytes([i])) for i in range(1, plan.replicas + 1))
        configuration = Configuration("simulated", 1, members, self.settings)
        self.configuration = configuration
        """The group's initial configuration."""
        self.thresholds = self._draw_thresholds(kernel.rng("thresholds"))
        self.watch = self._make_watch()
        self._at_the_edge = kernel.rng("clocks").random() < 0.5
        """Whether all replicas' clocks run at the fastest rate and all clients' at the slowest, the worst case for
        leases.
        """
        self.programs: dict[int, GroupProgram] = {}
        self.hosts: dict[int, Host] = {}
        for member in members:
            rng = kernel.rng(f"replica {member.id}")
            self._install(member.id, self._make_program(member.id, rng), rng)
        self.watch.hosts, self.watch.network = self.hosts, self.network
        self.fault_targets = [*self.hosts.values()]
        """The replicas that faults may target."""
        self.core = self.fault_targets
        """The replicas that are healed at the end, unless they have lost their data."""
        self.scene = workloads.Scene(kernel, whole=not plan.core_only, moments=plan.moments)
        self.workloads: dict[str, workloads.Workload] = {}
        self.clients = self.scene.clients
        self.everyone: list[SimulatedClient] = []
        """All clients, including those that were killed."""
        self._parts: dict[SimulatedClient, Part] = {}

    def _draw_thresholds(self, rng: random.Random) -> list[thresholds.Threshold]:
        return thresholds.draw_neutral(rng) if self.plan.seed in NEW_SEEDS else []

    def _make_watch(self) -> LogMonitor:
        return LogMonitor(self.kernel)

    def _make_program(self, number: int, rng: random.Random) -> GroupProgram:
        return MonitoredProgram(self.watch, number, self.configuration, rng, **self._replica_settings())

    def _replica_settings(self) -> dict[str, Any]:
        """Return the settings common to all replicas."""
        return {"timing": Timing(), "snapshot_every": self.plan.snapshot_every, "seen": self.kernel.seen}

    def _install(self, number: int, program: GroupProgram, rng: random.Random) -> Host:
        """Create a host for that program."""
        self.programs[number] = program
        self.hosts[number] = host = Host(self.kernel, self.network, number, program, rng)
        host.rate = rng.choice((*RATES, rng.uniform(*RATES)))
        host.rate = RATES[1] if self._at_the_edge else host.rate
        host.died = partial(self._fell, host)
        return host

    # --- a run

    def run(self) -> None:
        """Run the fault phase and the recovery phase, raising at the first violation."""
        with thresholds.lowered(self.thresholds):
            self._run_phases()

    def _run_phases(self) -> None:
        for host in self.hosts.values():
            host.start()
        for part in self.plan.clients:
            self._play(part)
        for fault in self.plan.faults:
            rng = random.Random(fault.seed)
            self.kernel.at(fault.at_us, self._strike, fault.kind, rng)
        self.kernel.run_until(self.plan.faults_us)
        self._start_recovery()
        self._wait_for_all()
        for workload in self.workloads.values():
            workload.check()
        machines = [machine for machine in self._machines() if machine is not None]
        self.watch.finish(machines)
        self._replicas_agree(machines)

    def _play(self, part: Part) -> None:
        life = sum(other.name.startswith(f"{part.name}.") for other in self.everyone)
        client = self.client_class(
            self.watch,
            self.kernel,
            self.network,
            1000 + len(self.everyone),
            self._addresses(self.kernel.rng(f"list {part.name}.{life}")),
            ttl_ms=self.ttl_us // 1000,
            name=f"{part.name}.{life}",
            rate=RATES[0] if self._at_the_edge else None,
        )
        self.clients.append(client)
        self.everyone.append(client)
        self._parts[client] = part
        for use in part.uses:
            workload = self.workloads.get(use)
            if workload is None:
                workload = self.workloads[use] = workloads.workload(use, self.scene)
            for thread in workload.threads(client, self.kernel.rng(f"{client.name} {use}"), part.think_s):
                client.spawn(thread)

    def _addresses(self, rng: random.Random) -> list[int]:
        """Return the server list for a new client."""
        return [*self.hosts, *([NOBODY] if rng.random() < 0.15 else [])]

    def _strike(self, kind: str, rng: random.Random) -> None:
        if not self.scene.recovering:
            injectors.strike(self, kind, rng)

    # --- for fault injectors

    def later(self, delay_us: int, action: Callable[..., object], *arguments: Any) -> None:
        """Schedule a fault's next step. It is skipped if recovery, which heals everything, has begun by then."""
        self.kernel.at(delay_us, lambda: self.scene.recovering or action(*arguments))

    def restart(self, host: Host) -> None:
        """Restart a host, unless it is running or permanently refuses to start."""
        if not host.alive and not host.gone:
            host.start()

    def may_lose(self, host: Host) -> bool:
        """Return whether this replica may lose its data, leaving a majority with everything that they promised."""
        lost = {other for other in self.hosts.values() if other.program.damaged} | {host}
        return len(lost) <= (len(self.hosts) - 1) // 2

    def replace(self, client: SimulatedClient, end: Callable[[], None]) -> None:
        """End a client's process with `end`, and start another in its place. Its unfinished items are redelivered."""
        end()
        self.clients.remove(client)
        for workload in self.workloads.values():
            workload.gone(client)
        self._play(self._parts[client])

    def fork(self, client: SimulatedClient) -> None:
        """Start a child process that holds nothing and runs the same workloads as its parent."""
        if len(self.clients) < CLIENTS_MAX:
            self.kernel.note(f"fork {client.name}")
            self.kernel.seen["client: forked"] += 1
            self._play(self._parts[client])

    def _fell(self, host: Host) -> None:
        """Schedule the restart of a host that died by itself, as a supervisor would."""
        self.kernel.at(max(SUPERVISOR_US, host.down_us), self.restart, host)

    # --- recovery

    def _start_recovery(self) -> None:
        self.scene.recovering = True
        self.kernel.note("peace")
        self.network.mend()
        self.network.link_conditions = LinkConditions()
        rng = self.kernel.rng("core")
        if self.plan.core_only:
            self.core = permanent.core_of(self, rng)
        self.fault_targets = [host for host in self.hosts.values() if host not in self.core]
        for host in self.core:
            host.heal()
            self.restart(host)
        if self.fault_targets:
            permanent.break_for_ever(self, rng)

    def _wait_for_all(self) -> None:
        end_us = self.kernel.now_us + RECOVERY_US
        while not self._has_recovered():
            assert self.kernel.now_us < end_us, f"the simulation did not recover in time\n{self.describe()}"
            self.kernel.run_until(self.kernel.now_us + LOOK_EVERY_US)

    def _has_recovered(self) -> bool:
        return (
            all(client.finished for client in self.clients)
            and all(workload.settled() for workload in self.workloads.values())
            and None not in (machines := self._machines())
            and len({machine.applied for machine in machines if machine is not None}) == 1
        )

    def _machines(self) -> list[Machine | None]:
        """Return the machines of the healed replicas that still have their data, with None for one that is starting."""
        hosts = [host for host in self.core if not host.gone]
        return [host.core.machine if isinstance(host.core, Replica) else None for host in hosts]

    def _replicas_agree(self, machines: list[Machine]) -> None:
        assert len({machine.digest for machine in machines}) == 1, "the replicas have different digests"
        assert len({machine.dump() for machine in machines}) == 1, "replicas are in different states"

    def describe(self) -> str:
        """Describe the workloads, replicas and clients, for a failure message."""
        lines = [f"{use} is {'settled' if one.settled() else 'not settled'}" for use, one in self.workloads.items()]
        for number, host in self.hosts.items():
            lines.append(f"replica {number}: {host.core.status() if host.core is not None else host.gone or 'down'}")
        for client in self.clients:
            state = client.session.state.name
            lines.append(f"{client.name}: session {client.session.id} {state} waits in {client.waits_in}")
        if self.thresholds:
            lines.append(f"thresholds: {', '.join(f'{name}={value}' for name, value, _ in self.thresholds)}")
        return "\n".join(lines)
