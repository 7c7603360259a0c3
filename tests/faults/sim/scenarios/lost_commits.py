# SPDX-License-Identifier: Apache-2.0
"""Scenario in which the database loses commits, and the leader may not be there to write them back.

Then the group is renewed, as docs/postgres.md says: all sessions end, fences jump, and the last calls may be undone.
If commits did not wait for a standby, the servers first exit, and an operator accepts the loss. No lock is granted
while a former session's lease may last. The programs check that nothing else changes. The faults that the manual calls
undetectable are left out, so a standby or a backup lacks no change of leader.
"""

import random
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import replace
from functools import partial
from types import ModuleType, SimpleNamespace
from typing import Final, NamedTuple
from unittest import mock

import dthreading
from dthreading import queue
from dthreading._client.holds import interrupts
from dthreading._client.locks import with_statement
from dthreading.objects import named
from dthreading.objects.ready import Election
from replicas.machine.core import Machine
from replicas.objects.clock import HostClocks
from replicas.postgres.consensus.requests import NO_LEADER, Doubt, Save
from replicas.replica.output import ReplicaOutput
from tests.faults.sim import injectors
from tests.faults.sim.checkers.renewals import RenewalMonitor
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.core.fake_database import Rows
from tests.faults.sim.core.host import Host, Killed
from tests.faults.sim.group.plan import Fault, Part, Plan
from tests.faults.sim.injectors.common import crash
from tests.faults.sim.scenarios import database, elections, user_programs
from tests.faults.sim.workloads.base import Scene

__all__ = ["LostCommitsSimulation", "plan_of"]

FAULTS_US: Final = 30_000_000
EVERY_US: Final = 2_000_000
THINK_S: Final = 0.3
CALLS_BETWEEN: Final = 30
"""The fewest calls between two losses. Without them, the group would hardly serve, and have nothing to lose."""

OWN: Final = {"failover": 6.0, "restore backup": 2.0}
OTHERS: Final = ("crash", "pause replica", "hand over", "kill client", "hang up", "cut connection")

LEASES_US: Final = (2_000_000, 9_000_000, 20_000_000)
"""The first ends before the servers stop waiting for the last leader. The last outlasts that and a default lease."""
SKEW: Final = 0.95
"""The least part of a lease that has passed when a server's clock says that all of it has."""
PAUSE_US_MAX: Final = 12_000_000
"""A leader that is paused at a failover returns before, during or after the renewal."""

OPERATOR_US_MAX: Final = 1_000_000
"""How long it takes an operator to accept a loss."""

START_S: Final = 1_800_000_000
"""The wall clock at the start. Fences continue from that clock after a loss."""


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed."""
    rng = random.Random(f"{seed}/lost commits")
    weights = dict.fromkeys(OTHERS, 1.0) | OWN
    now_us, faults = 0, []
    while (now_us := now_us + rng.randint(100_000, EVERY_US)) < FAULTS_US:
        (kind,) = rng.choices([*weights], [*weights.values()])
        faults.append(Fault(f"m{len(faults)}", now_us, kind, rng.getrandbits(32)))
    return elections.plan_of(seed)._replace(
        replicas=rng.choice((1, 2, 3, 3)),
        faults_us=FAULTS_US,
        clients=tuple(Part(f"c{number}", ("lock", "election", "jobs"), THINK_S) for number in (1, 2)),
        faults=tuple(faults),
        moments=tuple(fault.at_us for fault in faults),
    )


def _saved_states() -> ModuleType:
    from replicas.postgres import snapshots as saved_states  # it needs psycopg, which the other scenarios do not

    return saved_states


class _Answer(NamedTuple):
    session: int
    at_us: int


def _last_answer(process: Process, scene: Scene) -> _Answer:
    """Return the session and the time of the call from which this thread has just returned."""
    return _Answer(process.thread().asked[-1].session.id, scene.kernel.now_us)


@contextmanager
def _locked() -> Iterator[int]:
    lock = dthreading.Lock(name="lock")
    with lock:
        yield lock.fence


def _leading() -> AbstractContextManager[int]:
    return Election.leading(named("office", elections.SharedOffice))


class Holding(Program):
    """Takes turns at a lock or as the leader. Fences only grow, and there is never a second holder."""

    def __init__(self, simulation: LostCommitsSimulation, hold: Callable[[], AbstractContextManager[int]]) -> None:
        super().__init__(simulation.scene)
        self._simulation = simulation
        self._hold = hold
        self._fences = {0}
        self._inside: list[tuple[Process, int, int]] = []
        """Each holder's process, how many sessions that had lost, and its session."""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng)

    def _turn(self, process: Process, rng: random.Random) -> None:
        if not self._simulation.is_installed:
            return
        highest, losses = max(self._fences), process.losses
        with suppress(*LOSSES), self._hold() as fence:
            assert fence > highest, f"the fence {fence} follows {highest}"
            assert fence not in self._fences, f"the fence {fence} was granted twice"
            self._fences.add(fence)
            if self._simulation.watch.renewals:
                self.scene.saw("lost commits: a fence is granted after a renewal")
            if not self._simulation.watch.has_renewal_ended(process.session.id):
                assert self.scene.kernel.now_us >= self._simulation.leased_until_us, "a former lease may still last"
            holder = process, losses, process.session.id
            self._inside.append(holder)
            try:
                self._check_holders()
                process.sleep(self.scene.until_fault(rng) if rng.random() < 0.2 else 0.0)
            finally:
                self._inside.remove(holder)

    def _check_holders(self) -> None:
        sessions = [session for process, losses, session in self._inside if process.alive and process.losses == losses]
        assert len(sessions) <= 1, f"the sessions {sessions} are all holders"


class Jobs(Program):
    """Puts and finishes jobs. Only a call in the lost entries may be undone, so that a job is lost or done again."""

    def __init__(self, simulation: LostCommitsSimulation) -> None:
        super().__init__(simulation.scene)
        self._simulation = simulation
        self._watch = simulation.watch
        self._made = 0
        self._put: dict[int, _Answer] = {}
        self._done: dict[int, _Answer] = {}
        self._taken: set[int] = set()

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        (put_jobs,) = super().threads(process, rng, think_s)

        def put_and_work() -> None:
            put_jobs()
            self._work(process, rng)  # the other workers may have left before the last job

        return put_and_work, partial(self._work, process, rng)

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._put_job, process, queue.Queue(name="jobs"))

    def _put_job(self, process: Process, jobs: queue.Queue[int]) -> None:
        self._made = job = self._made + 1
        with suppress(*LOSSES):
            jobs.put(job)
            self._put[job] = _last_answer(process, self.scene)
            if self.scene.kernel.now_us < self._simulation.leased_until_us:
                self.scene.saw("lost commits: a job is put while no lock is granted")

    def _work(self, process: Process, rng: random.Random) -> None:
        """Work until all jobs that must have been kept are taken. So the simulation does not recover if one is lost."""
        jobs: queue.Queue[int] = queue.Queue(name="jobs")
        while self.scene.busy() or self._missing():
            losses = process.losses
            with suppress(queue.Empty, *LOSSES):
                with jobs.task(timeout=1.0) as job:
                    self._taken.add(job)
                    session = _last_answer(process, self.scene).session
                    if process.losses == losses and not self._watch.has_renewal_ended(session):
                        self._check_is_open(job)
                    process.sleep(self.scene.until_fault(rng) / 2)
                jobs.qsize()  # the block's end is not awaited, but later calls of its session follow it
                answer = _last_answer(process, self.scene)
                if answer.session == session:
                    self._done[job] = answer

    def _check_is_open(self, job: int) -> None:
        if job in self._done:
            assert self._watch.may_be_undone(*self._done.pop(job)), f"job {job} was finished, and is delivered again"
            self.scene.saw("lost commits: a finished job is delivered again")

    def _missing(self) -> list[int]:
        return [job for job in self._put.keys() - self._taken if not self._watch.may_be_undone(*self._put[job])]


class Server(database.Server):
    """A server with a wall clock, which renews the group with the daemon's own functions."""

    _simulation: LostCommitsSimulation

    def _clocks(self) -> HostClocks:
        steady_us = self._simulation.hosts[self.replica].now_ms() * 1000
        return HostClocks(boot=self.id, steady_us=steady_us, host=self.replica, wall_us=self._simulation.wall_us())

    def _raise_fence_floor(self, settings: bytes) -> bytes:
        return _saved_states().raise_fence_floor(settings, self.core.machine.fence)

    def handle(self, output: ReplicaOutput) -> None:
        log, simulation = self.core.paxos, self._simulation
        rows = simulation.database.rows
        if (rows.doubt, rows.recorded) == (Doubt.NONE, simulation.database.here):
            simulation.needs_operator = False
        if log.has_lost_commits:
            assert not simulation.database.synchronous, "a server exits although commits have waited for a standby"
            self._seen["lost commits: a server waits for an operator"] += 1
            simulation.kernel.at(self._rng.randint(0, OPERATOR_US_MAX), simulation.accept_loss)
            raise Killed(log.exit_reason)
        if log.exit_reason and not log.is_damaged and self._simulation.may_have_lost:
            # It has stopped waiting for a leader that was back, but had not yet written anything back.
            self._seen["lost commits: a server exits"] += 1
            raise Killed(log.exit_reason)
        super().handle(output)

    def _save(self, task: Save) -> None:
        simulation = self._simulation
        if task.doubt < Doubt.LOSS:
            super()._save(task)
            return
        assert simulation.may_have_lost, "all sessions are ended although no data was lost"
        assert not simulation.needs_operator, "the group goes on without commits, and no operator has accepted that"
        rows, kept_slot = simulation.database.rows, self._storage.snapshot.slot
        header, contents = _saved_states().snapshot_to_save(self._storage, task.doubt)
        if simulation.database.save(task.term, self.id, header, contents, renews=True):
            last_slot = max([rows.header.slot, *(batch.last for batch in rows.log)])
            assert kept_slot >= last_slot, "a renewal drops entries that the database has"
            simulation.watch.renewed(kept_slot, Machine.restore([contents]))
            simulation.leased_until_us = simulation.lost_at_us + int(simulation.ttl_us * SKEW)
            self._seen[f"lost commits: renewed {'from a longer log' if kept_slot > last_slot else 'as stored'}"] += 1
            self._seen["lost commits: a copy is renewed"] += task.doubt is Doubt.COPIED


class LostCommitsSimulation(database.DatabaseSimulation, user_programs.ProgramsSimulation):
    """A simulation of programs whose database fails over or is restored. Every second has synchronous standbys."""

    watch: RenewalMonitor

    def __init__(self, plan: Plan, story: Callable[[str], None] | None = None) -> None:
        super().__init__(plan, story)
        self.ttl_us = LEASES_US[plan.seed % len(LEASES_US)]
        self.database.synchronous = plan.seed % 2 == 0
        self.may_have_lost = False
        self.needs_operator = False
        """Whether an asynchronous standby has taken over, and neither a leader nor an operator has dealt with it."""
        self.lost_at_us = 0
        self.leased_until_us = 0
        """Until when a session that the last renewal has ended would rely on its holds, had its client been cut off."""
        self._next_loss_at_calls = 0
        self.is_installed = False
        """Whether every standby and backup has the election's class, which simulated programs cannot send again."""
        self._programs |= {"lock": Holding(self, _locked), "election": Holding(self, _leading), "jobs": Jobs(self)}

    def _make_watch(self) -> RenewalMonitor:
        return RenewalMonitor(self.kernel)

    def _make_program(self, number: int, rng: random.Random) -> Server:
        return Server(self, number, rng, **self._replica_settings())

    def wall_us(self) -> int:
        """Return the time on all servers' wall clocks."""
        return START_S * 1_000_000 + self.kernel.now_us

    def accept_loss(self) -> None:
        """Follow the advice of a server that has exited."""
        if self.database.accept_loss():
            self.needs_operator = False

    def run(self) -> None:
        """Run with the simulation's own clock and ids of groups."""
        clock = SimpleNamespace(time=lambda: self.wall_us() / 1e6)
        ids = SimpleNamespace(token_hex=lambda size: self._rng.randbytes(size).hex())
        with (
            mock.patch.multiple(_saved_states(), time=clock, secrets=ids),
            mock.patch.object(interrupts, "logger"),
            mock.patch.object(with_statement, "logger"),
        ):
            super().run()

    def _strike(self, kind: str, rng: random.Random) -> None:
        if not self.is_installed:
            self.is_installed = all(installer.over for installer in self.installers)
            self.past.clear()
        if kind not in OWN:
            super()._strike(kind, rng)
            return
        calls, leader = len(self.watch.told.calls), self._settled_leader()
        if self.scene.recovering or not self.is_installed or leader is None or calls < self._next_loss_at_calls:
            return
        self._next_loss_at_calls = calls + CALLS_BETWEEN
        self.kernel.note(f"mishap {kind}")
        if kind == "failover":
            self._fail_over_with(leader, rng)
        else:
            self._restore_backup(rng)

    def _start_recovery(self) -> None:
        """Also cut pauses short. They last several leases, and the wait for former holders may still follow."""
        super()._start_recovery()
        for host in self.hosts.values():
            host.moves_by(self.kernel.now_us + PAUSE_US_MAX)

    def _earlier_rows(self, rng: random.Random) -> Rows:
        """Choose a state of the database from the time since its leader began."""
        self.may_have_lost = True
        self.lost_at_us = self.kernel.now_us
        rows = self.database.rows
        return rng.choice([rows, *(past for past in self.past if (past.term, past.doubt) == (rows.term, Doubt.NONE))])

    def _fail_over_with(self, leader: Host, rng: random.Random) -> None:
        """Promote a standby, while the leader or all servers fail too. It may lag even if commits wait for one."""
        self._fail_over(self._earlier_rows(rng))
        self.needs_operator = not self.database.synchronous
        match rng.choice(("crash", "crash all", "pause", "pause")):
            case "crash":
                crash(self, leader, rng)
            case "crash all":
                injectors.strike(self, "crash all", rng)
            case _:
                leader.pause(rng.randint(0, PAUSE_US_MAX))

    def _restore_backup(self, rng: random.Random) -> None:
        """Stop all servers, restore a backup, and mark it with the statement that the manual gives."""
        rows = self._earlier_rows(rng)
        injectors.strike(self, "crash all", rng)
        self._fail_over(replace(rows, recorded=rows.recorded._replace(system="restored"), leader=NO_LEADER))
