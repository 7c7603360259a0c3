# SPDX-License-Identifier: Apache-2.0
"""Network faults: partitions of all shapes, slow or flapping links, and delayed bytes."""

import random
from itertools import combinations
from typing import TYPE_CHECKING

from tests.faults.sim.core.network import LinkConditions
from tests.faults.sim.injectors.common import Injector, a_while_us, any_host

if TYPE_CHECKING:
    from collections.abc import Iterable

    from tests.faults.sim.group.simulation import Simulation

__all__ = ["INJECTORS"]

Pair = tuple[int, int]


def _nodes(simulation: Simulation) -> list[int]:
    return [*simulation.hosts, *(client.node for client in simulation.clients)]


def _cut_between(simulation: Simulation, pairs: Iterable[Pair]) -> None:
    for one, other in pairs:
        simulation.network.cut(one, other)
        simulation.network.cut(other, one)


def _cut(simulation: Simulation, rng: random.Random) -> None:
    simulation.network.cut_off(rng.sample(_nodes(simulation), rng.randint(1, len(simulation.hosts))))


def _cut_one_way(simulation: Simulation, rng: random.Random) -> None:
    source = any_host(simulation, rng).number
    for other in _nodes(simulation):
        if other != source and rng.random() < 0.5:
            simulation.network.cut(*((source, other) if rng.random() < 0.5 else (other, source)))


def _ring(simulation: Simulation, rng: random.Random) -> None:
    """Let each replica reach only its two neighbours. With three replicas, cut one pair apart."""
    ring = rng.sample([*simulation.hosts], len(simulation.hosts))
    seen = {frozenset(pair) for pair in zip(ring, ring[1:] + ring[:1], strict=True)}
    apart = [pair for pair in combinations(ring, 2) if frozenset(pair) not in seen]
    _cut_between(simulation, apart or [(ring[0], ring[-1])])


def _bridge(simulation: Simulation, rng: random.Random) -> None:
    """Split the group into halves that only one replica bridges. Clients are in either half or reach everything."""
    order = rng.sample([*simulation.hosts], len(simulation.hosts))
    half = len(order) // 2
    left, right = order[:half], order[half + 1 :]
    sides = {client.node: rng.choice((left, right, ())) for client in simulation.clients}
    _cut_between(simulation, [(one, other) for one in left for other in right])
    _cut_between(simulation, [(node, other) for node, cut in sides.items() for other in cut])


def _swizzle(simulation: Simulation, rng: random.Random) -> None:
    """Cut the links of some nodes one by one, and heal them in a different order, as FoundationDB does."""
    some = rng.sample(_nodes(simulation), rng.randint(1, len(simulation.hosts)))
    links = [pair for pair in simulation.network.links if pair[0] in some or pair[1] in some]
    span_us, pause_us = a_while_us(rng), a_while_us(rng)
    for step, link in enumerate(rng.sample(links, len(links))):
        simulation.later(step * span_us // len(links), simulation.network.cut, *link)
    for step, link in enumerate(rng.sample(links, len(links))):
        simulation.later(span_us + pause_us + step * span_us // len(links), simulation.network.mend, (link,))


def _repair(simulation: Simulation, rng: random.Random) -> None:
    simulation.network.mend()


def _reset(simulation: Simulation, rng: random.Random) -> None:
    simulation.network.reset(rng.choice(list(simulation.hosts)))


def _reset_late(simulation: Simulation, rng: random.Random) -> None:
    """Break connections with much in flight, which still arrives alongside the new connections' messages."""
    node = any_host(simulation, rng).number
    links = [pair for pair in simulation.network.links if node in pair]
    slow = rng.randint(20_000, 1_000_000)
    simulation.network.set_conditions(links, LinkConditions(delay_us=(slow // 2, slow)))

    def reset() -> None:
        simulation.network.set_conditions(links, None)
        simulation.network.reset(node, lingering=True)

    simulation.later(rng.randint(10_000, slow), reset)


def _set_conditions(
    simulation: Simulation, links: list[Pair], link_conditions: LinkConditions, rng: random.Random
) -> None:
    simulation.network.set_conditions(links, link_conditions)
    simulation.later(a_while_us(rng), simulation.network.set_conditions, links, None)


def _some_links(simulation: Simulation, rng: random.Random) -> list[Pair]:
    return [pair for pair in simulation.network.links if rng.random() < 0.3]


def _flaky(simulation: Simulation, rng: random.Random) -> None:
    """Make some links stall and break repeatedly."""
    link_conditions = LinkConditions(
        delay_us=(100, 5_000), straggle=rng.choice((0.0, 0.05)), lose=rng.choice((0.01, 0.1))
    )
    _set_conditions(simulation, _some_links(simulation, rng), link_conditions, rng)


def _slow(simulation: Simulation, rng: random.Random) -> None:
    """Make some links slow."""
    delay_us = rng.choice(((10_000, 50_000), (50_000, 300_000)))
    _set_conditions(simulation, _some_links(simulation, rng), LinkConditions(delay_us=delay_us), rng)


INJECTORS: dict[str, tuple[float, Injector]] = {
    "cut": (2.0, _cut),
    "cut one way": (1.0, _cut_one_way),
    "ring": (0.7, _ring),
    "bridge": (0.7, _bridge),
    "swizzle": (0.5, _swizzle),
    "mend": (8.0, _repair),
    "reset": (1.0, _reset),
    "late bytes": (0.7, _reset_late),
    "flaky links": (0.7, _flaky),
    "slow links": (0.7, _slow),
}
