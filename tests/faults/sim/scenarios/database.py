# SPDX-License-Identifier: Apache-2.0
"""Scenario in which a database stores the log, with the usual clients, workloads and checkers.

The database replies late, drops connections, restarts, and loses the tail of its log while the leader is alive.
Nothing acknowledged may be lost here. lost_commits.py has the failovers in which it may.
"""

import random
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final

from replicas.machine.core import Machine
from replicas.objects.clock import HostClocks
from replicas.objects.fence_floors import fence_floor
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import NO_BALLOT
from replicas.postgres.consensus.database_log import DatabaseLog
from replicas.postgres.consensus.requests import ConnectionLost, DatabaseRequest, Doubt, Save, SnapshotTask
from replicas.replica.core import Replica
from replicas.storage import MemoryStorage, SnapshotHeader
from tests.faults.sim import injectors, workloads
from tests.faults.sim.classes import VERSIONS
from tests.faults.sim.core.fake_database import Database, Rows
from tests.faults.sim.core.host import Host
from tests.faults.sim.group.plan import Menu, Plan, drawn
from tests.faults.sim.group.replica import GroupProgram
from tests.faults.sim.group.simulation import NEW_SEEDS
from tests.faults.sim.injectors.common import leads
from tests.faults.sim.scenarios.user_classes import ClassesSimulation

__all__ = ["DatabaseSimulation", "Server", "plan_of"]

FAULTS_US: Final = 25_000_000

OF_ALL_SIMULATIONS: Final = (
    "crash", "crash all", "kill replica", "pause replica", "hand over", "kill client", "end client", "pause client",
    "hang up", "half open", "interrupt",
)  # fmt: skip

OWN: Final = {"cut connection": 3.0, "late answers": 1.5, "restart database": 1.0, "lossy failover": 3.0}

LAG_MAX: Final = 40
"""The most statements by which a standby may lag."""


def plan_of(seed: int) -> Plan:
    weights = {kind: injectors.FAULT_WEIGHTS[kind] for kind in OF_ALL_SIMULATIONS} | OWN
    menu = Menu(weights, workloads.OBJECTS, classes=workloads.CLASSES, versions=len(VERSIONS))
    return drawn(seed, menu, replicas=(2, 3, 2, 1)[seed % 4], faults_us=FAULTS_US, core_only=False)


class Server(GroupProgram):
    """A simulated `DatabaseDaemon` with its `Link`. Each start is a new replica."""

    _clocks: Callable[[], HostClocks] | None = None

    def __init__(
        self, simulation: DatabaseSimulation, number: int, rng: random.Random, **replica_settings: Any
    ) -> None:
        super().__init__(number, simulation.configuration, rng, **replica_settings)
        self._simulation = simulation
        self.id = 0
        self._connection = 0
        self._asked = self._broken = False

    def _opened(self) -> Any:
        return MemoryStorage()

    def _beginning(self, storage: Any, now_ms: int) -> Replica:
        simulation, header = self._simulation, self._simulation.database.rows.header
        self.id, self._asked, self._broken = simulation.kernel.fresh(), False, False
        log = DatabaseLog(
            replica=self.id,
            address=f"r{self.replica}",
            slot=header.slot,
            chain=header.chain,
            configuration=header.configuration,
            promised=header.promised,
            raise_fence_floor=self._raise_fence_floor,
            timing=self._timing,
            rng=self._rng.random,
            now_ms=now_ms,
        )
        machine = self._load()
        return Replica(paxos=log, machine=machine, namespace_term_ms=5_000, now_ms=now_ms, life=0, clocks=self._clocks)

    def _raise_fence_floor(self, settings: bytes) -> bytes:
        """Return the settings with which fences leap after a failover. Earlier seeds were found without that."""
        if self._simulation.plan.seed not in NEW_SEEDS:
            return settings
        self._seen["database: fences leap"] += 1
        floor = fence_floor(self.core.machine.fence, now_s=0)
        return replace(Limits.from_settings(settings), fence_floor=floor).to_settings()

    def _load(self) -> Machine:
        rows = self._simulation.database.rows
        if rows.header.slot:
            self._storage.install(rows.header, rows.contents)
        machine = Machine.restore([rows.contents])
        self._simulation.watch.machine(self.replica, machine)
        return machine

    def _gone(self) -> None:
        self.cut()
        super()._gone()

    def handle(self, output: Any) -> None:
        assert not output.send_now, "a database server has no peers"
        super().handle(output)
        core, host = self.core, self._simulation.hosts[self.replica]
        log = core.paxos
        assert not log.exit_reason, log.exit_reason
        if log.wants_snapshot:
            log.wants_snapshot = False
            core.request_snapshot()
        if log.snapshot_task is not None:
            self._simulation.kernel.at(self._simulation.delay_us() * 5, self._do, core, log.snapshot_task)
            log.snapshot_task = None
        if log.request is not None:
            request, log.request, self._asked = log.request, None, True
            self._simulation.kernel.at(self._simulation.delay_us(), self._arrives, self._connection, self.id, request)
        if core.due:
            host.turn_soon()

    def _arrives(self, connection: int, replica: int, request: DatabaseRequest) -> None:
        simulation = self._simulation
        if connection != self._connection:
            # A request in flight may still arrive, but not at a new primary.
            if connection >= simulation.born and self._rng.random() < 0.5:
                simulation.database.answer(replica, request)
                self._seen["database: a request came after its connection had ended"] += 1
        elif self._broken or simulation.kernel.now_us < simulation.away_until_us:
            self.cut()
        else:
            simulation.database.connected[replica] = f"r{self.replica}"
            answer = simulation.database.answer(replica, request)
            simulation.past.append(simulation.database.rows)
            simulation.kernel.at(simulation.delay_us(), lambda: connection == self._connection and self._tell(answer))

    def cut(self) -> None:
        """Break its connection, which fails its current or next request."""
        self._broken = not self._asked and self._simulation.database.connected.get(self.id) is not None
        self._simulation.database.connected.pop(self.id, None)
        self._connection = self._simulation.kernel.fresh()
        if self._asked:
            self._tell(ConnectionLost("cut"))

    def fail_over(self) -> None:
        asked = self._asked
        self.cut()
        self._broken = not asked

    def _tell(self, answer: Any) -> None:
        def hear(core: Replica) -> None:
            core.paxos.on_answer(answer)
            core.check_leader()

        self._asked = False
        self._simulation.hosts[self.replica].do(hear)

    def _do(self, core: Replica, task: SnapshotTask) -> None:
        simulation = self._simulation

        def done(core: Replica) -> None:
            header = simulation.database.rows.header
            if simulation.kernel.now_us < simulation.away_until_us:
                pass
            elif isinstance(task, Save):
                self._save(task)
            elif header.slot:
                core.snapshot_installed(header.slot, header.configuration, header.chain, header.promised, self._load())
                self._seen["database: a snapshot is loaded"] += 1
            core.paxos.on_task_finished()

        if core is self.core:
            simulation.hosts[self.replica].do(done)

    def _save(self, task: Save) -> None:
        assert task.doubt < Doubt.LOSS, "all sessions are ended although no data was lost"
        if self._simulation.database.save(task.term, self.id, self._storage.snapshot, *self._storage.whole_snapshot()):
            self._seen[f"database: a snapshot is {'saved' if self.core.paxos.ready else 'given back'}"] += 1


class DatabaseSimulation(ClassesSimulation):
    """A simulation whose log is kept in a database."""

    def __init__(self, plan: Plan, story: Callable[[str], None] | None = None) -> None:
        super().__init__(plan, story)
        genesis = self.configuration._replace(members=())
        self.database = Database(SnapshotHeader(0, genesis, 0, b"", NO_BALLOT), Machine(genesis).dump())
        self.past: deque[Rows] = deque(maxlen=LAG_MAX)
        self.born = self.away_until_us = 0
        """The first connection number of the current primary."""
        self._late_until_us = 0
        self._awaited: tuple[Any, int] | None = None  # the leader that must restore lost entries, and its last term
        self._rng = self.kernel.rng("database")

    def _make_program(self, number: int, rng: random.Random) -> GroupProgram:
        return Server(self, number, rng, **self._replica_settings())

    def delay_us(self) -> int:
        is_late = self.kernel.now_us < self._late_until_us and self._rng.random() < 0.3
        return self._rng.randint(100, 900_000 if is_late else 3_000)

    def _with_faults(self, span_us: int) -> None:
        for host in self.hosts.values():
            host.last_fault_us = max(host.last_fault_us, self.kernel.now_us + span_us)

    def _strike(self, kind: str, rng: random.Random) -> None:
        if self._awaited is not None:
            log, term = self._awaited
            if not log.ready or log.ballot.round == term:
                return  # only that leader has all entries
            self._awaited = None
        if self.scene.recovering or kind not in OWN:
            super()._strike(kind, rng)
            return
        self.kernel.note(f"mishap {kind}")
        span_us = rng.randint(0, 3_000_000)
        match kind:
            case "cut connection":
                self._with_faults(0)
                rng.choice([*self.programs.values()]).cut()
            case "late answers":
                self._with_faults(span_us + 5_000_000)
                self._late_until_us = self.kernel.now_us + span_us
            case "restart database":
                self._with_faults(span_us)
                self.away_until_us = self.kernel.now_us + span_us
                self._replace_primary()
            case _:
                self._lose_the_end(rng)

    def _lose_the_end(self, rng: random.Random) -> None:
        rows, leader = self.database.rows, self._settled_leader()
        if leader is not None:
            self._awaited = leader.core.paxos, rows.term
            self._fail_over(rng.choice([rows, *(past for past in self.past if past.term == rows.term)]))

    def _settled_leader(self) -> Host | None:
        """Return the leader of the database's term, if it is healthy and has no change of leader under way."""
        rows = self.database.rows
        for host in self.hosts.values():
            is_well = host.well_since_us is not None and host.well_since_us < self.kernel.now_us
            if is_well and leads(host) and host.core.paxos.ballot == (rows.term, rows.leader):
                return None if host.core.paxos.hands_over or host._inbox else host
        return None

    def _fail_over(self, rows: Rows) -> None:
        self._with_faults(0)
        self.database.fail_over(rows)
        self.past.clear()
        self._replace_primary()

    def _replace_primary(self) -> None:
        self.born = self.kernel.fresh()
        for server in self.programs.values():
            server.fail_over()
