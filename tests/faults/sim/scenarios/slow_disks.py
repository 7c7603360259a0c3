# SPDX-License-Identifier: Apache-2.0
"""Scenario in which all disks are slow for longer than a lease, and progress is checked while they are.

A slow disk may make writes slow, but must cost nothing else. The leader stays, and its clients keep their sessions. A
leader that dies, or whose disk hangs, gets a successor within a few ballots. A snapshot's copy goes on after a pause.
"""

import random
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from dthreading._client.settings.config import LEASE_S
from replicas.paxos.messages import Accept
from replicas.replica.core import Replica
from replicas.replica.output import FinishSnapshot, KeepSnapshotPart, ServeSnapshot, SnapshotWork
from tests.faults.sim.checkers import MonitoredClient, MonitoredProgram
from tests.faults.sim.clients.connection import GreetedLine
from tests.faults.sim.core.host import Host
from tests.faults.sim.group.plan import Fault, Menu, Plan, drawn
from tests.faults.sim.group.simulation import Simulation
from tests.faults.sim.injectors.common import leads

__all__ = ["KINDS", "SlowDisksSimulation", "plan_of"]

KINDS: Final = ("leader lives", "leader dies", "leader hangs", "follower returns")
"""What happens while the disks are slow."""

SYNCS_MS: Final = ((900, 1100), (300, 500), (500, 1500), (1900, 2100), (100, 2000))
"""The ranges from which the duration of each sync is drawn."""
COPY_SYNC_MS: Final = (20, 40)
"""The range while a follower returns. It is enough to make a new segment of the log take seconds."""

CALM_US: Final = 3_000_000
"""The time before the disks become slow."""
ONSET_US: Final = 4_000_000
"""How long the disks are slow before anything else happens."""
LASTS_US: Final = 25_000_000
"""How long they stay slow after that, unless a successor may need longer."""

ELECTION_US: Final = 3_000_000
ELECTION_SYNCS: Final = 7
"""A dead leader has a successor after `ELECTION_US` and this many of the slowest syncs."""
HANG_SYNCS: Final = 10
"""The further syncs that it may take to tell a hanging disk from a slow one."""
BALLOTS_MAX: Final = 2
"""The rounds of ballots that it may take to replace a leader. The second is needed if two replicas stand at once, since
neither hears of the other before its own promise is synced. One more is allowed if both win their round: each is then
a leader that is refused, and raises its ballot. A hand-over to a recovered disk also adds one.

So does a candidate that learns from its promises that it needs a snapshot. The copy may take any time, so its voters
are right to elect one of themselves, which has the entries.
"""
COPIES_MAX: Final = 2
"""How often a follower may begin to copy a snapshot. It may change its source while that loses little."""

SEGMENT_SYNCS: Final = 64
"""The syncs with which the daemon zeroes the log's next segment, on the thread that also serves snapshots."""
PARTS_PER_SEGMENT: Final = 8
"""How many parts of a snapshot a replica serves between two new segments."""
PART_US: Final = 10_000
"""The time to read or write a part of a snapshot."""


def _sync_ms(seed: int, kind: str) -> tuple[int, int]:
    return COPY_SYNC_MS if kind == "follower returns" else SYNCS_MS[seed // len(KINDS) % len(SYNCS_MS)]


def _successor_within_us(seed: int, kind: str) -> int:
    syncs = ELECTION_SYNCS + HANG_SYNCS if kind == "leader hangs" else ELECTION_SYNCS
    _, slowest_ms = _sync_ms(seed, kind)
    return ELECTION_US + syncs * 1000 * slowest_ms


def _lasts_us(seed: int, kind: str) -> int:
    return max(LASTS_US, _successor_within_us(seed, kind))


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed. Forty seeds in a row have every kind with every range of syncs and size of group."""
    replicas = (3, 5)[seed // (len(KINDS) * len(SYNCS_MS)) % 2]
    plan = drawn(seed, Menu({}, {"lock:a": 1.0, "goods:g": 0.5}), replicas=replicas, clients=3)
    rng, kind = random.Random(f"{seed}/slow disks"), KINDS[seed % len(KINDS)]
    return plan._replace(
        faults_us=CALM_US + ONSET_US + _lasts_us(seed, kind) + 1,
        core_only=False,
        straggle=0.0,
        snapshot_every=1_000_000 if kind == "follower returns" else plan.snapshot_every,
        faults=(Fault("m0", CALM_US, kind, rng.getrandbits(32)),),
    )


class _Client(MonitoredClient):
    line_class = GreetedLine


class _Program(MonitoredProgram):
    """A replica whose work on snapshots takes time, and is done in order, as on the daemon's thread."""

    part_bytes = 16

    def __init__(self, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self.copies = 0
        """How often it has begun to copy a peer's snapshot."""
        self.rounds_won: set[int] = set()
        self.rounds_behind: set[int] = set()
        """The rounds in whose phase 1 it has begun such a copy, as the candidate."""
        self.zeroes_segments = False
        self._served = 0
        self._jobs: deque[tuple[SnapshotWork, Callable[[], None]]] = deque()

    def boot(self, now_ms: int) -> Any:
        self._jobs.clear()
        return super().boot(now_ms)

    def sent(self, message: Any) -> None:
        super().sent(message)
        if type(message) is Accept:
            self.rounds_won.add(message.ballot.round)

    def heal(self) -> None:
        super().heal()
        if self._jobs:
            self._end_job_after(PART_US)  # its syncs no longer hang

    def _submit(self, work: SnapshotWork, job: Callable[[], None]) -> None:
        if isinstance(work, KeepSnapshotPart) and work.part.offset == 0:
            self.copies += 1
            candidacy = self._watch.hosts[self.replica].core.paxos._candidacy
            if candidacy is not None and candidacy.preparing:
                self.rounds_behind.add(candidacy.ballot.round)
        self._jobs.append((work, job))
        if len(self._jobs) == 1:
            self._begin_job()

    def _begin_job(self) -> None:
        host = self._watch.hosts[self.replica]
        syncs_us = sum(self._rng.randint(*host.sync_us) for _ in range(self._syncs_of(self._jobs[0][0])))
        self._end_job_after(PART_US + syncs_us)

    def _end_job_after(self, delay_us: int) -> None:
        _, job = self._jobs[0]
        self._watch.kernel.at(delay_us, self._watch.hosts[self.replica].do, partial(self._end_job, job))

    def _syncs_of(self, work: SnapshotWork) -> int:
        if isinstance(work, FinishSnapshot) or (isinstance(work, KeepSnapshotPart) and work.part.last):
            return 2  # of the file, and of its directory
        if isinstance(work, ServeSnapshot) and self.zeroes_segments:
            self._served += 1
            if self._served % PARTS_PER_SEGMENT == 0:
                return SEGMENT_SYNCS
        return 0

    def _end_job(self, job: Callable[[], None], _: Replica) -> None:
        if self._jobs and self._jobs[0][1] is job:  # otherwise it has ended early, or the process has restarted
            self._jobs.popleft()
            job()
            if self._jobs:
                self._begin_job()


class SlowDisksSimulation(Simulation):
    """A simulation whose clients have the default lease, and whose only faults are those of `KINDS`."""

    ttl_us = int(LEASE_S * 1e6)
    client_class = _Client

    def _make_program(self, number: int, rng: random.Random) -> _Program:
        return _Program(self.watch, number, self.configuration, rng, **self._replica_settings())

    def _strike(self, kind: str, rng: random.Random) -> None:
        sync_ms = _sync_ms(self.plan.seed, kind)
        self.kernel.note(f"slow disks {sync_ms}: {kind}")
        for host in self.hosts.values():
            host.sync_us = (1000 * sync_ms[0], 1000 * sync_ms[1])
            host.inline = False  # as in the daemon after one slow sync
        match kind:
            case "leader lives":
                self._expect_leader_to_stay()
            case "leader dies":
                self.later(ONSET_US, self._kill_leader, rng)
            case "leader hangs":
                self.later(ONSET_US, self._hang_leader)
            case "follower returns":
                self._expect_leader_to_stay()
                self._leave_behind(rng.choice([host for host in self.hosts.values() if not leads(host)]))
        self.later(ONSET_US + LASTS_US, self.kernel.seen.update, [f"slow disks: {kind}"])

    def _leader(self) -> Host:
        leaders = [host for host in self.hosts.values() if leads(host)]
        assert leaders, "there is no leader while the disks are slow"
        return leaders[0]

    def _round(self) -> int:
        """Return the round of the highest ballot that a running replica has promised."""
        return max(int(host.core.paxos.promised.round) for host in self.hosts.values() if host.alive)

    # --- the leader lives

    def _expect_leader_to_stay(self) -> None:
        sessions = {client: client.session for client in self.clients}
        before = self._round()

        def check() -> None:
            assert self._round() == before, f"slow disks have cost {self._round() - before} ballots"
            for client, session in sessions.items():
                assert not session.over, f"{client.name} has lost its session to slow disks"

        self.later(ONSET_US + LASTS_US, check)

    # --- the leader is replaced

    def _kill_leader(self, rng: random.Random) -> None:
        """Kill the leader. Sometimes one disk recovers, whose replica then times out before the others can answer."""
        leader = self._leader()
        one_recovers = rng.random() < 0.5
        hand_overs = int(one_recovers)  # a slow successor may hand over to the quick replica
        self._expect_successor(leader, "leader dies", BALLOTS_MAX + hand_overs)
        leader.kill()
        if one_recovers:
            rng.choice([host for host in self.hosts.values() if host.alive]).heal()

    def _hang_leader(self) -> None:
        leader = self._leader()
        self._expect_successor(leader, "leader hangs", BALLOTS_MAX)
        lasts_us = _lasts_us(self.plan.seed, "leader hangs")
        leader.sync_us = (lasts_us, lasts_us)

    def _expect_successor(self, leader: Host, kind: str, ballots_max: int) -> None:
        before = self._round()
        within_us = _successor_within_us(self.plan.seed, kind)

        def check() -> None:
            others = [host for host in self.hosts.values() if host is not leader]
            assert any(map(leads, others)), f"the leader has no successor after {within_us / 1e6:.1f} s"
            winners = sum(before + 1 in host.program.rounds_won for host in others)
            allowed = ballots_max + 1 if winners > 1 else ballots_max
            if any(before < each < self._round() for host in others for each in host.program.rounds_behind):
                self.kernel.seen["slow disks: a candidate that needs a snapshot is passed over"] += 1
                allowed += 1
            assert self._round() - before <= allowed, f"a successor has cost {self._round() - before} ballots"

        self.later(within_us, check)
        self.later(_lasts_us(self.plan.seed, kind), check)

    # --- a follower returns

    def _leave_behind(self, follower: Host) -> None:
        """Stop a follower until the others have a snapshot in place of the entries that it lacks."""
        follower.kill()
        for host in self.hosts.values():
            host.program.zeroes_segments = True
            self.later(ONSET_US // 2, host.do, Replica.request_snapshot)
        self.later(ONSET_US, self.restart, follower)

        def check() -> None:
            copies = follower.program.copies
            assert copies <= COPIES_MAX, f"the copy of a snapshot has begun {copies} times"

        self.later(ONSET_US + LASTS_US, check)
