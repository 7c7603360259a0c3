# SPDX-License-Identifier: Apache-2.0
"""Faults for consensus simulations: single ones, and multi-step schemes that reach the protocol's corner cases.

The schemes know the protocol but not the code: a leader with a backlog is partitioned and returns after others
have led; replies are delayed beyond a leader change; a disk returns with doubtful slots just before an election;
members change during a partition; a replica lags until it needs a snapshot.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

from replicas.paxos.core import Paxos
from tests.faults.sim.consensus.fault_plan import draw_conditions
from tests.faults.sim.core.host import POINTS, SYNC_US, Armed, Host
from tests.faults.sim.core.network import LinkConditions, Trigger

if TYPE_CHECKING:
    from tests.faults.sim.consensus.simulation import ConsensusSimulation


class FaultInjector:
    """Injects the faults of one simulation, until `over` is set."""

    def __init__(self, simulation: ConsensusSimulation) -> None:
        self._simulation = simulation
        self._kernel = simulation.kernel
        self._rng = simulation.kernel.random
        self._network = simulation.network
        self._faults = faults = simulation.faults
        self._election_us = faults.timing.election_ms * 1_000
        self.over = False
        kinds: list[tuple[float, Callable[[], None]]] = [
            (faults.mend, self._network.mend),
            (faults.crash, self._crash_one),
            (faults.crash_all, self._crash_all),
            (faults.partition, self._partition),
            (faults.one_way, self._cut_one_way),
            (faults.deafen, self._deafen),
            (faults.reset, self._reset),
            (faults.slow_disk, self._slow_disk),
            (faults.hung_disk, self._hang_disk),
            (faults.pause, self._pause),
            (faults.hand_over, self._hand_over),
            (faults.membership, lambda: self._any_leader().do(self._change_members)),
            (faults.link_conditions, self._change_conditions),
            (faults.slow_answers, self._slow_answers),
            (faults.backlog, self._isolate_with_backlog),
            (faults.depose, self._depose_one_after_the_other),
            (faults.doubt_and_elect if faults.doubt else 0.0, self._doubt_and_elect),
            (faults.change_and_split if faults.membership else 0.0, self._change_and_split),
            (faults.leave_behind, self._leave_behind),
            (faults.stall, self._stall),
            (faults.half_an_election, self._half_an_election),
        ]
        self._kinds = [kind for weight, kind in kinds if weight]
        self._weights = [weight for weight, _ in kinds if weight]
        for host in simulation.hosts.values():
            host.died = lambda host=host: self._restart_later(host)

    def begin(self) -> None:
        """Start injecting faults."""
        self._kernel.at(self._kernel.between(*self._faults.every_us), self._inject_repeatedly)
        # The last fault shows best what does not heal by itself, since no later fault hides it.
        last = self._kernel.rng("the last mishap").choice((self._inject, self._stall, self._half_an_election))
        if len(self._kinds) == 1:
            last = self._inject  # a fault-free simulation stays so
        self._then(max(0, self._faults.faults_us - self._election_timeouts_us(0.5, 6.0)), last)

    def _inject_repeatedly(self) -> None:
        if not self.over:
            self._inject()
            self._kernel.at(self._kernel.between(*self._faults.every_us), self._inject_repeatedly)

    def _inject(self) -> None:
        self._rng.choices(self._kinds, self._weights)[0]()

    def _then(self, delay_us: int, action: Callable[[], None]) -> None:
        """Schedule the next step of a scheme, unless the fault phase is over by then."""

        def act() -> None:
            if not self.over:
                action()

        self._kernel.at(delay_us, act)

    def _election_timeouts_us(self, least: float = 0.2, most: float = 4.0) -> int:
        """Return a uniformly random duration between `least` and `most` election timeouts."""
        return int(self._election_us * self._rng.uniform(least, most))

    def _any(self) -> Host:
        return self._simulation.hosts[self._rng.choice(list(self._simulation.hosts))]

    def _any_leader(self) -> Host:
        leader = self._simulation.leader()
        return self._any() if leader is None else self._simulation.hosts[leader]

    # --- machines

    def _crash(self, host: Host, *, doubt: bool) -> None:
        """Crash a host, now or at one of its next crash points."""
        if not host.alive:
            return
        self._simulation.programs[host.number].doubt_next = doubt and self._may_doubt()
        if self._rng.random() < 0.5:
            host.armed = Armed(self._rng.choice(POINTS), self._rng.randint(0, 3))
        else:
            host.crash()
            self._restart_later(host)

    def _restart_later(self, host: Host) -> None:
        quick = self._rng.random() < 0.4
        span_us = self._rng.randint(500, 20_000) if quick else int(self._rng.expovariate(0.7 / self._election_us))
        self._kernel.at(span_us, self._simulation.restart, host)

    def _may_doubt(self) -> bool:
        """Return whether another replica may lose slots.

        If too many do, no quorum knows them and the group rightly stalls.
        """
        programs = self._simulation.programs.values()
        return self._simulation.fewest_members >= 3 and not any(p.disk.doubtful or p.doubt_next for p in programs)

    def _crash_one(self) -> None:
        host = self._any_leader() if self._rng.random() < 0.4 else self._any()
        self._crash(host, doubt=self._rng.random() < self._faults.doubt)

    def _crash_all(self) -> None:
        for host in self._simulation.hosts.values():
            self._crash(host, doubt=self._rng.random() < self._faults.doubt)

    def _slow_disk(self) -> None:
        self._any().sync_us = self._rng.choice((SYNC_US, (50, 500), (1_000, 50_000), (50_000, 300_000)))

    def _hang_disk(self) -> None:
        host, election_us = self._any_leader(), self._election_us
        host.sync_us = (4 * election_us, 8 * election_us)
        self._kernel.at(10_000, setattr, host, "sync_us", SYNC_US)

    def _pause(self) -> None:
        host = self._any_leader() if self._rng.random() < 0.5 else self._any()
        host.pause(self._kernel.between(1_000, 6 * self._election_us))

    # --- the network

    def _reset(self) -> None:
        self._network.reset(self._any().number, lingering=self._rng.random() < 0.5)

    def _change_conditions(self) -> None:
        self._network.link_conditions = draw_conditions(self._rng, self._election_us)

    def _partition(self) -> None:
        numbers = list(self._simulation.hosts)
        self._split(self._rng.sample(numbers, self._rng.randint(1, len(numbers))))

    def _split(self, nodes: list[int]) -> None:
        self._kernel.note(f"partition {nodes}")
        self._network.cut_off(nodes)

    def _cut_one_way(self) -> None:
        source = self._any_leader().number if self._rng.random() < 0.5 else self._any().number
        for target in self._simulation.hosts:
            if target != source and self._rng.random() < 0.7:
                direction = (source, target) if self._rng.random() < 0.5 else (target, source)
                self._network.cut(*direction)

    def _deafen(self) -> None:
        """Cut all links to one replica, or all links from it, for a while."""
        host = self._any_leader() if self._rng.random() < 0.5 else self._any()
        links = self._links_to(host.number) if self._rng.random() < 0.5 else self._links_from(host.number)
        for link in links:
            self._network.cut(*link)
        self._then(self._election_timeouts_us(), lambda: self._network.mend(links))

    def _links_to(self, number: int) -> list[tuple[int, int]]:
        return [(other, number) for other in self._simulation.hosts if other != number]

    def _links_from(self, number: int) -> list[tuple[int, int]]:
        return [(number, other) for other in self._simulation.hosts if other != number]

    # --- leaders and members

    def _hand_over(self) -> None:
        target = self._rng.choice([None, *self._simulation.hosts])
        leader = self._any_leader()

        def hand_over(core: Paxos) -> None:
            if not self.over:  # the machine was paused in between
                self._simulation.programs[leader.number].hand_over(core, target)

        leader.do(hand_over)

    def _change_members(self, core: Paxos) -> None:
        if self.over:
            return  # the machine was paused in between
        old = core.configuration
        everybody, now = self._simulation.members, list(old.members)
        if self._rng.random() < 0.5:
            members = self._rng.sample(everybody, self._rng.randint(self._simulation.fewest_members, len(everybody)))
        else:
            others = [member for member in everybody if member not in now]
            if others and self._rng.random() < 0.6:
                now.append(self._rng.choice(others))
            if len(now) > self._simulation.fewest_members and self._rng.random() < 0.6:
                now.remove(self._rng.choice(now))
            members = now
        new = old._replace(epoch=old.epoch + 1, members=tuple(members))
        self._simulation.agreement.intended.add(new)
        core.reconfigure(new)

    def _change_and_split(self) -> None:
        """Propose a membership change that only some replicas receive, so that they disagree on the members for a
        while.
        """
        leader = self._any_leader()
        numbers = list(self._simulation.hosts)
        leader.do(self._change_members)
        nodes = self._rng.sample(numbers, self._rng.randint(1, len(numbers)))

        def split() -> None:
            self._split(nodes)
            self._simulation.burst(leader.number)

        self._then(self._rng.choice((0, 100, 1_000, 5_000, 20_000)), split)
        self._then(self._election_timeouts_us(1.0, 6.0), self._network.mend)

    # --- schemes

    def _slow_answers(self) -> None:
        """Delay the messages to a leader by about an election timeout, then cut its outgoing links before it can
        notice.
        """
        number = self._any_leader().number
        numbers = [other for other in self._simulation.hosts if other != number]
        slow = self._rng.sample(numbers, self._rng.randint(len(numbers) // 2, len(numbers)))
        links = [(other, number) for other in slow]
        beat_us = self._faults.timing.heartbeat_ms * 1_000
        streams = self._rng.random() < 0.7

        def slower(delay_us: int, steps: int) -> None:
            """Add delay gradually, so that no replica is considered lost meanwhile."""
            self._network.set_conditions(links, LinkConditions(streams=streams, delay_us=(delay_us, delay_us + 1_000)))
            if steps:
                self._then(beat_us, lambda: slower(delay_us + beat_us, steps - 1))
            else:
                self._then(delay_us + self._rng.randint(0, 2 * beat_us), cut)

        def cut() -> None:
            self._simulation.burst(number)
            for link in self._links_from(number):
                self._network.cut(*link)
            for half in range(1, 9):
                self._then(half * self._election_us // 2, lambda: self._simulation.read(number))
            self._then(
                self._election_timeouts_us(1.0, 5.0), lambda: self._network.mend(links + self._links_from(number))
            )

        slower(beat_us, self._rng.randint(1, 5 * self._election_us // beat_us))

    def _isolate_with_backlog(self) -> None:
        """Isolate a leader with proposals that few others have received, and reconnect it after others have led."""
        leader = self._any_leader().number
        self._simulation.burst(leader)
        numbers = [number for number in self._simulation.hosts if number != leader]
        company = self._rng.sample(numbers, self._rng.randint(0, max(0, len(numbers) // 2)))

        def isolate() -> None:
            self._split([leader, *company])
            for _ in range(self._rng.randint(0, 2)):
                self._simulation.burst(leader)

        self._then(self._rng.choice((0, 0, 300, 1_000, 3_000)), isolate)
        self._then(self._election_timeouts_us(1.0, 6.0), self._network.mend)

    def _depose_one_after_the_other(self) -> None:
        """Cut off successive leaders, each with entries that at most one other replica has (Raft's figure 8)."""
        self._depose(self._rng.randint(2, 6), [])

    def _depose(self, rounds: int, before: list[int]) -> None:
        if not rounds:
            self._network.mend()
            return
        leader = self._simulation.leader()
        if leader is None or leader in before:
            self._then(self._election_timeouts_us(0.2, 0.6), lambda: self._depose(rounds - 1, before))
            return
        self._network.mend()
        friends = [number for number in self._simulation.hosts if number != leader]
        friend = self._rng.choice([[], [self._rng.choice(friends)]]) if friends else []
        for target in friends:
            if target not in friend:
                self._network.cut(leader, target)
        self._simulation.burst(leader)

        def leave() -> None:
            self._split([leader])
            if self._rng.random() < 0.3:
                self._crash(self._simulation.hosts[leader], doubt=False)
            self._then(self._election_timeouts_us(1.0, 2.5), lambda: self._depose(rounds - 1, [leader]))

        self._then(self._rng.randint(0, 10_000), leave)

    def _doubt_and_elect(self) -> None:
        """Damage a disk's last batch, remove another replica that had it, and force an election."""
        leader = self._any_leader()
        others = [number for number in self._simulation.hosts if number != leader.number]
        self._rng.shuffle(others)
        quorum = len(self._simulation.hosts) // 2 + 1
        know, ignorant = others[: quorum - 1], others[quorum - 1 :]
        for number in ignorant:
            self._network.cut(leader.number, number)
        self._simulation.burst(leader.number)
        doubter = (
            leader if self._rng.random() < 0.6 else self._simulation.hosts[self._rng.choice(know or others or [1])]
        )
        gone = know if doubter is leader else [leader.number, *(number for number in know if number != doubter.number)]

        def strike() -> None:
            if doubter.alive and self._may_doubt():
                self._simulation.programs[doubter.number].doubt_next = True
                doubter.crash()
                self._kernel.at(self._rng.randint(500, 5_000), self._simulation.restart, doubter)
            self._network.mend()
            self._split(gone)

        self._then(self._rng.randint(0, 8_000), strike)
        self._then(self._election_timeouts_us(1.0, 5.0), self._network.mend)

    def _stall(self) -> None:
        """Silence a leader for about an election timeout, so that it returns just as the others start to vote."""
        leader = self._any_leader()
        self._simulation.burst(leader.number)
        span_us = self._election_timeouts_us(0.8, 2.2)
        if self._rng.random() < 0.3:
            leader.pause(span_us)
            return
        links = self._links_from(leader.number)
        links = self._rng.sample(links, self._rng.randint(len(links) // 2, len(links)))
        for link in links:
            self._network.cut(*link)

        def heard_again() -> None:
            self._network.mend(links)
            self._simulation.burst(leader.number)

        self._then(span_us, heard_again)

    def _half_an_election(self) -> None:
        """Pause a leader and deliver a Prepare to just one replica, which promises a ballot that nobody leads."""
        leader, numbers = self._any_leader(), frozenset(self._simulation.hosts)
        self._simulation.burst(leader.number)
        leader.pause(self._election_timeouts_us(1.2, 3.0))

        def strike(candidate: int, _target: int) -> None:
            if not self.over:
                self._split([candidate])
                self._simulation.burst(leader.number)

        until_us = self._kernel.now_us + 3 * self._election_us
        self._network.add_trigger(Trigger("Prepare", numbers, self._rng.random() < 0.2, until_us, strike))
        self._then(self._election_timeouts_us(3.0, 6.0), self._network.mend)

    def _leave_behind(self) -> None:
        """Isolate a replica until the others have truncated what it needs, and remove the leader as it returns."""
        away = self._any().number
        self._split([away])

        def come_back() -> None:
            leader = self._any_leader()
            self._network.mend()
            ways = (
                lambda: leader.pause(self._election_timeouts_us(1.0, 3.0)),
                lambda: self._crash(leader, doubt=False),
                lambda: self._split([leader.number]),
                lambda: self._split([leader.number, away]),
            )
            self._then(self._rng.randint(1_000, self._election_us // 2), self._rng.choice(ways))

        for part in range(3):
            self._then(part * self._election_us // 2, self._burst_at_the_leader)
        self._then(self._election_timeouts_us(1.0, 4.0), come_back)

    def _burst_at_the_leader(self) -> None:
        self._simulation.burst(self._any_leader().number)
