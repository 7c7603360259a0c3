# SPDX-License-Identifier: Apache-2.0
"""Elections over high-latency links with the default timeouts of `dthreading-server`.

A live leader is not deposed, and a dead one is replaced promptly.
"""

import random
from heapq import heappop, heappush

import pytest

from replicas.paxos.consensus import Timing
from replicas.paxos.core import Paxos
from replicas.paxos.messages import PeerMessage
from replicas.paxos.values import Durable
from tests.replicas.paxos.harness import configuration, drain

TIMING = Timing(heartbeat_ms=200, election_ms=600)
RESENT_MS = 200
"""TCP waits at least this long, plus a round trip, before it retransmits."""
HOUR_MS = 3_600_000
DISTANCES_MS = [1, 10, 75]
"""One-way latencies: between rooms, between zones, and the most that operations.md supports with the defaults."""


class DistantGroup:
    """Three idle replicas on slow links."""

    def __init__(self, one_way_ms: int, lose: float) -> None:
        self.one_way_ms = one_way_ms
        self.lose = lose
        self.now_ms = 0
        self.rng = random.Random(one_way_ms)
        self.replicas = {
            number: Paxos(
                replica=number,
                configuration=configuration((1, 2, 3)),
                durable=Durable(),
                timing=TIMING,
                rng=self.rng.random,
                now_ms=0,
            )
            for number in (1, 2, 3)
        }
        self._flight: list[tuple[int, int, int, int, PeerMessage]] = []
        self._last_ms: dict[tuple[int, int], int] = {}
        self._sent = 0

    def run(self, span_ms: int) -> None:
        """Runs for that long, or until the leader changes."""
        end_ms = self.now_ms + span_ms
        while self.now_ms < end_ms:
            self.step()

    def step(self) -> None:
        """Processes the next event."""
        wake_ms, woken = min((paxos.wake_ms, number) for number, paxos in self.replicas.items())
        if self._flight and self._flight[0][0] <= wake_ms:
            at_ms, _, source, target, message = heappop(self._flight)
            self.now_ms = max(self.now_ms, at_ms)
            if target in self.replicas:
                self.replicas[target].tick(self.now_ms)
                self.replicas[target].step(source, message)
                self._say(target)
        else:
            self.now_ms = max(self.now_ms, wake_ms)
            self.replicas[woken].tick(self.now_ms)
            self._say(woken)

    def _say(self, source: int) -> None:
        for target, message in drain(self.replicas[source]):
            at_ms = self.now_ms + self.one_way_ms
            while self.rng.random() < self.lose:
                at_ms += RESENT_MS + 2 * self.one_way_ms
            link = source, target
            self._last_ms[link] = at_ms = max(at_ms, self._last_ms.get(link, 0))
            self._sent += 1
            heappush(self._flight, (at_ms, self._sent, source, target, message))

    def leader(self) -> int:
        """Runs until a leader is ready, and returns its id."""
        while not (ready := [number for number, paxos in self.replicas.items() if paxos.ready]):
            self.step()
        return ready[0]


def keeps_its_leader(one_way_ms: int, lose: float, span_ms: int) -> None:
    far = DistantGroup(one_way_ms, lose)
    leader = far.replicas[far.leader()]
    ballot = leader.ballot
    far.run(span_ms)
    assert leader.ready
    assert leader.ballot == ballot


@pytest.mark.slow
@pytest.mark.parametrize("one_way_ms", DISTANCES_MS)
def test_idle_group_keeps_leader_despite_packet_loss(one_way_ms: int) -> None:
    """One packet in a hundred is lost, and delays everything behind it on its connection."""
    keeps_its_leader(one_way_ms, 0.01, HOUR_MS // 4)


@pytest.mark.deep
def test_no_election_during_idle_day() -> None:
    keeps_its_leader(10, 0.001, 24 * HOUR_MS)


@pytest.mark.parametrize("one_way_ms", DISTANCES_MS)
def test_dead_leader_is_replaced_within_two_seconds(one_way_ms: int) -> None:
    far = DistantGroup(one_way_ms, 0.0)
    for _ in range(20):
        died = far.leader()
        began_ms, dead = far.now_ms, far.replicas.pop(died)
        far.leader()
        assert far.now_ms - began_ms <= 2000
        far.replicas[died] = dead
        far.run(2000)  # until it knows that it was deposed
