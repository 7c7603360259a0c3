# SPDX-License-Identifier: Apache-2.0
"""Scenario in which partial partitions last longer than a lease, and progress is checked while they do.

In every partition some replica can talk with a majority, so there must be a leader. A client that reaches the leader,
or a replica that does, must keep its session, and only the call that the partition catches may be slow. The
session is promised for groups of up to five replicas, so a client of a larger one may lose it if it has more to try.
"""

import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import combinations, permutations, product
from typing import Any, Final

from dthreading._client.session import calls
from dthreading._client.settings.config import LEASE_S
from tests.faults.sim.checkers import MonitoredClient
from tests.faults.sim.clients.client import Ask, SimulatedClient, Sleep, Thread
from tests.faults.sim.clients.connection import GreetedLine
from tests.faults.sim.group.plan import Fault, Menu, Part, Plan, drawn
from tests.faults.sim.group.simulation import Simulation
from tests.faults.sim.injectors.common import leads
from tests.faults.sim.workloads.base import target

__all__ = ["SHAPES", "PartitionsSimulation", "plan_of"]

CALM_US: Final = 2_000_000
"""The time without faults before each partition."""
STALE_US: Final = 1_500_000
"""How long the centre of a star is cut off before the star begins."""
LASTS_US: Final = 15_000_000
ELECTED_US: Final = 4_000_000
"""From this time after the start of a partition on, there must be a leader."""
SLOW_US: Final = 1_000_000
LOOK_US: Final = 100_000
LEADERLESS_MAX: Final = 2
"""The most replicas without a leader in a group of five. Each that a client reaches costs it a sixth of its lease."""

Cuts = list[tuple[int, int]]
"""Links that lose everything, as (source, target)."""


def _both_ways(pairs: Iterable[tuple[int, int]]) -> Cuts:
    return [link for one, other in pairs for link in ((one, other), (other, one))]


# Each shape gets the replicas in a random order, the leader first, and the clients.


def _bridge(replicas: list[int], clients: list[int], rng: random.Random) -> Cuts:
    """Two halves that only one replica joins. Each client is in one of them, and reaches the bridge."""
    half = len(replicas) // 2
    halves = replicas[:half], replicas[half + 1 :]
    return _both_ways([*product(*halves), *(pair for node in clients for pair in product([node], rng.choice(halves)))])


def _ring(replicas: list[int], clients: list[int], rng: random.Random) -> Cuts:
    """Each replica reaches only its nearest neighbours, with which it makes a majority. Three become a chain."""
    size, reach = len(replicas), (len(replicas) // 2 + 1) // 2
    apart = [(one, other) for one, other in combinations(range(size), 2) if reach < other - one < size - reach]
    return _both_ways((replicas[one], replicas[other]) for one, other in apart or [(0, 1)])


def _star(replicas: list[int], clients: list[int], rng: random.Random) -> Cuts:
    """The leader reaches no replica, and the others only the last one, which has missed the latest entries."""
    return _both_ways([*combinations(replicas[:-1], 2), (replicas[0], replicas[-1])])


def _one_way(replicas: list[int], clients: list[int], rng: random.Random) -> Cuts:
    """Many links work in one direction only, but not those between one replica and a majority."""
    hub, *spokes = rng.sample(replicas, len(replicas) // 2 + 1)
    whole = _both_ways(product([hub], spokes))
    return [link for link in permutations(replicas, 2) if link not in whole and rng.random() < 0.4]


def _one_follower(replicas: list[int], clients: list[int], rng: random.Random) -> Cuts:
    """Each client reaches only one follower."""
    leader, *followers = replicas
    return _both_ways(
        (node, other) for node in clients for other in (leader, *rng.sample(followers, len(followers))[1:])
    )


def _all_followers(replicas: list[int], clients: list[int], rng: random.Random) -> Cuts:
    """The clients reach all but the leader, which some followers do not reach either."""
    leader, *followers = replicas
    return _both_ways(product([leader], [*clients, *followers[: rng.randint(0, min(2, len(replicas) // 2))]]))


SHAPES: Final[dict[str, Callable[[list[int], list[int], random.Random], Cuts]]] = {
    "bridge": _bridge,
    "one follower": _one_follower,
    "star": _star,
    "all followers": _all_followers,
    "ring": _ring,
    "one way": _one_way,
}


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: two partitions. Nine seeds in a row have every shape with every size of group."""
    plan = drawn(seed, Menu({}, {"lock:a": 1.0, "goods:g": 0.5}), replicas=(5, 3, 7)[seed // 3 % 3], clients=3)
    rng, shapes, every_us = random.Random(f"{seed}/partitions"), [*SHAPES], CALM_US + STALE_US + LASTS_US
    faults = tuple(
        Fault(f"m{n}", CALM_US + n * every_us + rng.randrange(STALE_US), shapes[seed % 3 * 2 + n], rng.getrandbits(32))
        for n in range(2)
    )
    return plan._replace(faults_us=2 * every_us + STALE_US + LOOK_US, core_only=False, straggle=0.0, faults=faults)


class _Client(MonitoredClient):
    line_class = GreetedLine


@dataclass
class _Partition:
    """A partition that is in force."""

    shape: str
    cuts: Cuts
    began_us: int
    sessions: dict[SimulatedClient, Any]
    """The sessions that must survive it: those of the clients that have had a path to the leader so far."""

    def joins(self, one: int, other: int) -> bool:
        return (one, other) not in self.cuts and (other, one) not in self.cuts


class PartitionsSimulation(Simulation):
    """A simulation whose clients have the default lease, and each a thread whose calls never have to wait."""

    ttl_us = int(LEASE_S * 1e6)
    client_class = _Client

    def __init__(self, plan: Plan, story: Callable[[str], None] | None = None) -> None:
        super().__init__(plan, story)
        self._calling_since_us: dict[SimulatedClient, int] = {}

    def _play(self, part: Part) -> None:
        super()._play(part)
        self.clients[-1].spawn(self._probe(self.clients[-1]))

    def _probe(self, client: SimulatedClient) -> Thread:
        lock, number = target("Lock", f"lock of {client.name}"), self.scene.thread_number()
        while self.scene.busy():
            self._calling_since_us[client] = self.kernel.now_us
            outcome = yield Ask(lock, "acquire", (True, number), calls.ACQUIRE)
            if outcome.session is client.session:
                yield Ask(lock, "release", (outcome.value,), calls.RELEASE)
            del self._calling_since_us[client]
            yield Sleep(0.3)

    def _strike(self, kind: str, rng: random.Random) -> None:
        replicas = sorted(rng.sample([*self.hosts], len(self.hosts)), key=lambda number: not leads(self.hosts[number]))
        cuts = SHAPES[kind](replicas, [client.node for client in self.clients], rng)
        if kind == "star":
            self.network.cut_each(_both_ways(product(replicas[:-1], replicas[-1:])))
        self.later(STALE_US if kind == "star" else 0, self._begin, kind, cuts)

    def _begin(self, shape: str, cuts: Cuts) -> None:
        self.kernel.note(f"partition {shape} {cuts}")
        self.network.mend()
        self.network.cut_each(cuts)
        sessions = {client: client.session for client in self.clients if client.session.ready}
        self.later(ELECTED_US, self._look, _Partition(shape, cuts, self.kernel.now_us, sessions))

    def _look(self, partition: _Partition) -> None:
        now_us, shape = self.kernel.now_us, partition.shape
        leaders = [number for number, host in self.hosts.items() if leads(host)]
        assert leaders, f"there is no leader in the partition {shape!r}"
        serving = [number for number in self.hosts if partition.joins(number, leaders[0])]
        for client, session in list(partition.sessions.items()):
            if not any(partition.joins(client.node, number) for number in serving):
                del partition.sessions[client]
                continue
            leaderless = [one for one in self.hosts if one not in serving and partition.joins(client.node, one)]
            if session.over and len(leaderless) > LEADERLESS_MAX:
                self.kernel.seen["partition: too many replicas to try within a lease"] += 1
                del partition.sessions[client]
                continue
            assert not session.over, f"{client.name} has lost its session in the partition {shape!r}"
            since_us = self._calling_since_us.get(client, now_us)
            if since_us >= partition.began_us + SLOW_US:
                assert now_us < since_us + SLOW_US, f"{client.name} stalls again in the partition {shape!r}"
                is_reached = partition.joins(client.node, client.line.replica)
                assert is_reached, f"{client.name} has left a working connection in the partition {shape!r}"
        if now_us < partition.began_us + LASTS_US:
            self.later(LOOK_US, self._look, partition)
        else:
            self.kernel.seen[f"served in a partition: {shape}"] += len(partition.sessions)
            self.network.mend()
