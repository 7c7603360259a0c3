# SPDX-License-Identifier: Apache-2.0
"""Scenario with membership changes: operators add and remove machines, and the final members are checked.

All faults are healed at the end. Then every operator has an outcome, every removed replica that can learn of its
removal has exited, each client is connected to a member and knows all members, and the members' states are equal.
"""

import random
from typing import TYPE_CHECKING, Any

from replicas.machine.core import Machine
from replicas.paxos.values import Member
from replicas.replica.core import Replica
from replicas.replica.members import learners
from tests.faults.sim.checkers.invariants.members import MEMBERS_MAX, NEAR_ENTRIES, Learner, MembersMonitor
from tests.faults.sim.core.disk import SimulatedDisk
from tests.faults.sim.group.join_requests import Asking, node_of
from tests.faults.sim.group.membership_replica import Join, MembershipProgram, Neighbourhood
from tests.faults.sim.group.operator_actions import steps_of
from tests.faults.sim.group.operators import OperatorTask, Steps
from tests.faults.sim.group.simulation import NOBODY, Simulation
from tests.faults.sim.injectors.common import leads

if TYPE_CHECKING:
    from tests.faults.sim.core.host import Host
    from tests.faults.sim.group.replica import GroupProgram

__all__ = ["MembershipSimulation"]

OPERATORS = 5_000
"""The first network node of the operators."""
CALM_US = 3_000_000
"""The time after which a leader certainly knows that a replica has lost its disk."""
OFF = "switched off by its operator"


class MembershipSimulation(Simulation):
    """A simulation in which operators change the members."""

    monitor_class = MembersMonitor
    watch: MembersMonitor
    hosts: dict[int, Host]
    programs: dict[int, MembershipProgram]  # type: ignore[assignment]

    # --- machines

    def _make_watch(self) -> MembersMonitor:
        self.operator_tasks: list[OperatorTask] = []
        return self.monitor_class(self.kernel, self.configuration)

    def _make_program(self, number: int, rng: random.Random, join: Join | None = None) -> MembershipProgram:
        around = Neighbourhood(self.kernel, self.programs, self._redial)
        return MembershipProgram(
            self.watch, number, self.configuration, rng, around=around, join=join, **self._replica_settings()
        )

    def _install(self, number: int, program: GroupProgram, rng: random.Random) -> Host:
        host = super()._install(number, program, rng)
        assert isinstance(program, MembershipProgram)

        def became(core: Any) -> None:
            host.core = core

        program.became, program.now_ms = became, host.now_ms
        return host

    def _redial(self, source: int, target: int) -> None:
        if (source, target) in self.network.links:
            self.network.mend(self.network.cut_each([(source, target)]))

    def start_machine(self, rng: random.Random, replaces: str = "") -> Host:
        """Start a new machine, whose replica asks to join."""
        number = max(self.hosts) + 1
        own_rng = self.kernel.rng(f"replica {number}")
        host = self._install(number, self._make_program(number, own_rng, self._join("", rng, replaces)), own_rng)
        self.fault_targets.append(host)
        self.kernel.note(f"machine {number} joins")
        host.start()
        return host

    def move_to_new_group(self, host: Host, rng: random.Random, replaces: str = "") -> bool:
        """Restart a machine that has lost its data on an empty disk. Return False if that was already done."""
        program = self.programs[host.number]
        if not program.damaged:
            return False
        self.kernel.note(f"machine {host.number} begins anew")
        host.crash()
        program.move_in(SimulatedDisk(random.Random(rng.random())), self._join(program.address, rng, replaces))
        host.gone = ""
        host.start()
        return True

    def _join(self, own: str, rng: random.Random, replaces: str) -> Join:
        servers = [address for address in self._member_addresses if address != own] or ["r1"]
        return Join(tuple(rng.sample(servers, rng.randint(1, len(servers)))), replaces)

    @property
    def running(self) -> int:
        """The number of machines that are not permanently gone."""
        return sum(not host.gone for host in self.hosts.values())

    def switch_off(self, replica: int) -> None:
        """Switch off a replica's machine permanently."""
        host = self.host_of(replica)
        if host is not None and not host.gone:
            self.kernel.note(f"switch off {host.number}")
            host.crash()
            host.gone = OFF

    def put_away(self, host: Host | None, span_us: int) -> None:
        """Take a machine down for that long, whatever happens meanwhile."""
        if host is not None and host.alive and not self.scene.recovering:
            self.kernel.note(f"away {host.number} {span_us}")
            self.kernel.seen["members: one was away while others came or went"] += 1
            host.crash()
            self.later(span_us, self.restart, host)

    # --- what operators know

    @property
    def members(self) -> dict[int, Member]:
        """The members according to the log, by id."""
        return {member.id: member for member in self.watch.members.configuration.members}

    def host_of(self, replica: int) -> Host | None:
        """Return the machine of a replica, unless another replica has taken it over."""
        return next((self.hosts[node] for node, one in self.programs.items() if one.replica == replica), None)

    @property
    def leader(self) -> int:
        """The id of the leader, or 0 if there is none."""
        leaders = [host for host in self.hosts.values() if leads(host)]
        return self.programs[leaders[-1].number].replica if leaders else 0

    def learner(self, host: Host) -> tuple[str, bytes] | None:
        """Return the address and incarnation that a listening machine would report."""
        program = self.programs[host.number]
        join_request = program.join_request
        if (
            isinstance(program.core, Asking)
            and join_request is not None
            and not self._are_members(join_request.servers, program.address)
        ):
            # All the members that it knew have been replaced. It logs that, and its operator restarts it.
            self.kernel.seen["members: a learner knew nobody any more"] += 1
            host.crash()
            assert program.join is not None
            program.join = program.join._replace(servers=self._member_addresses)
            self.restart(host)
        return (program.address, program.incarnation) if program.incarnation else None

    @property
    def _member_addresses(self) -> tuple[str, ...]:
        """The addresses of the members that can answer."""
        hosts = {member.address: self.host_of(member.id) for member in self.members.values()}
        return tuple(address for address, host in hosts.items() if host is not None and not host.gone)

    def _are_members(self, addresses: list[str], own: str) -> bool:
        return any(address in self._member_addresses and address != own for address in addresses)

    def is_lost(self, host: Host) -> bool:
        """Return whether this machine can never become a member, or is one whose incarnation is no longer known."""
        program = self.programs[host.number]
        gone = bool(host.gone) and (program.replica not in self.members or not program.incarnation)
        return gone or any(
            learner.address == program.address and not self._has_place(learner)
            for learner in self.watch.members.learners.values()
        )

    def _has_place(self, learner: Learner) -> bool:
        """Return whether a learner has a place. In a full group, another may have taken it."""
        return len(self.members) < MEMBERS_MAX or learner.replaces in self.members

    def is_learner(self, host: Host) -> bool:
        """Return whether the log has a learner at that machine's address."""
        address = self.programs[host.number].address
        return any(learner.address == address for learner in self.watch.members.learners.values())

    # --- lost disks

    @property
    def lost(self) -> set[int]:
        """The ids of the replicas whose data is gone."""
        lost = {replica for program in self.programs.values() for replica in program.former}
        return lost | {program.replica for program in self.programs.values() if program.damaged}

    @property
    def calm(self) -> bool:
        """Whether enough time has passed for a leader to know which replicas are permanently gone."""
        return self.kernel.now_us - max(program.damaged_us for program in self.programs.values()) > CALM_US

    def may_lose(self, host: Host) -> bool:
        """Return whether a majority of the members would remain, whatever change is in progress."""
        replica = self.programs[host.number].replica
        if replica not in self.members or any(async_call.removes for async_call in self.operator_tasks):
            return False
        if any(one.core.paxos.changing for one in self.hosts.values() if isinstance(one.core, Replica)):
            return False
        if self.watch.top <= self.watch.members.slot:
            return False  # the last change is chosen but not complete, so only the old majority may know it
        lost = {one for one in self.lost if one in self.members} | {replica}
        return len(lost) <= (len(self.members) - 1) // 2

    def lose(self, host: Host) -> None:
        """Destroy a machine's data and crash its process."""
        self.kernel.note(f"lose {host.number}")
        program = self.programs[host.number]
        program.damaged = True
        host.crash()
        program.lose_disk()

    # --- a run

    def run(self) -> None:
        for action in self.plan.actions:
            self.kernel.at(action.at_us, self.act, action.kind, random.Random(action.seed))
        near, learners.NEAR_ENTRIES = learners.NEAR_ENTRIES, NEAR_ENTRIES  # type: ignore[misc]
        try:
            super().run()
        finally:
            learners.NEAR_ENTRIES = near  # type: ignore[misc]

    def act(self, kind: str, rng: random.Random) -> None:
        """Start an operator action of that kind."""
        if self.scene.recovering:
            return
        self.kernel.note(f"action {kind}")
        self.kernel.seen[f"action: {kind}"] += 1
        number = len(self.operator_tasks)
        steps = self._steps_of(kind, rng)
        self.operator_tasks.append(
            OperatorTask(
                self.kernel,
                self.network,
                OPERATORS + number,
                f"{number} ({kind})",
                steps,
                lambda: self._member_addresses,
                rng,
                self.watch.members.check_answer,
            )
        )

    def _steps_of(self, kind: str, rng: random.Random) -> Steps:
        return steps_of(self, kind, rng)

    def _addresses(self, rng: random.Random) -> list[int]:
        """Return a server list: either one member and some former ones, or every machine there ever was."""
        nodes = [node_of(address) for address in self._member_addresses]
        former = [node for node in self.hosts if node not in nodes]
        if rng.random() < 0.5:
            return [rng.choice(nodes), *rng.sample(former, min(len(former), 2)), NOBODY]
        return [*nodes, *former]

    # --- recovery

    def _start_recovery(self) -> None:
        super()._start_recovery()
        for async_call in self.operator_tasks:
            async_call.finish()

    def _machines(self) -> list[Machine | None]:
        """Return the state machines of the members that still have their data."""
        hosts = [self.host_of(replica) for replica in self.members if replica not in self.lost]
        cores = [host.core if host is not None else None for host in hosts]
        epoch = self.watch.members.configuration.epoch
        return [
            core.machine if isinstance(core, Replica) and core.paxos.configuration.epoch == epoch else None
            for core in cores
        ]

    def _has_recovered(self) -> bool:
        self._replace_the_stranded()
        return (
            all(async_call.over for async_call in self.operator_tasks)
            and not any(self._is_coming(learner) for learner in self.watch.members.learners)
            and not any(self._lingers(program) for program in self.programs.values())
            and all(self._has_followed(client) for client in self.clients)
            and super()._has_recovered()
        )

    def _is_coming(self, learner: int) -> bool:
        """Return whether a learner is about to become a member."""
        host = self.host_of(learner)
        return host is not None and host.alive and self._has_place(self.watch.members.learners[learner])

    def _lingers(self, program: MembershipProgram) -> bool:
        """Return whether a removed replica is still serving although a member could tell it to stop."""
        known = self.watch.members
        replica = program.replica
        if not isinstance(program.core, Replica) or replica in self.members or replica in known.learners:
            return False
        told = {node_of(address) for address in program.links.values()}
        join_request = program.join_request
        asks = (
            join_request is not None
            and not join_request.over
            and self._are_members(join_request.servers, program.address)
        )
        return asks or any(node_of(address) in told for address in self._member_addresses)

    def _has_followed(self, client: Any) -> bool:
        """Return whether a client is connected to a member and knows all members."""
        if client.session.over or (client.finished and not client.session.id):
            return True
        program = self.programs.get(client.line.replica)
        knows = all(client.line.knows(member.address) for member in self.members.values())
        return program is not None and program.replica in self.members and knows

    def _replace_the_stranded(self) -> None:
        """Replace the clients that can never find the group, because every member that they knew was replaced."""
        addresses = self._member_addresses
        for client in [*self.clients]:
            lost = not client.session.over and not any(map(client.line.knows, addresses))
            if lost and not client.session.ready:
                self.kernel.seen["client: knew nobody any more"] += 1
                self.replace(client, client.kill)

    def describe(self) -> str:
        """Describe the members, machines and operators too, for a failure message."""
        known = self.watch.members
        lines = [f"members {known.configuration.ids}, learners {known.learners}, lost {self.lost}"]
        lines += [f"machine {node} lingers" for node, program in self.programs.items() if self._lingers(program)]
        lines += [f"{client.name} lags" for client in self.clients if not self._has_followed(client)]
        lines += [f"machine {node} is replica {program.replica}" for node, program in self.programs.items()]
        return "\n".join([*lines, *map(str, self.operator_tasks), super().describe()])
