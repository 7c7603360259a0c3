# SPDX-License-Identifier: Apache-2.0
"""Outages in which clients cannot reach the group for about a lease or longer, with or without being paused."""

import random
from typing import TYPE_CHECKING

from tests.faults.sim.injectors.common import Injector, any_client, silence

if TYPE_CHECKING:
    from tests.faults.sim.group.simulation import Simulation

__all__ = ["INJECTORS"]


def _span_us(simulation: Simulation, rng: random.Random) -> int:
    return int(rng.choice((rng.uniform(0.3, 1.0), rng.uniform(0.9, 2.0))) * simulation.ttl_us)


def _out_of_reach(simulation: Simulation, rng: random.Random) -> None:
    """Cut all clients off from all replicas."""
    silence(simulation, [client.node for client in simulation.clients], [*simulation.hosts], _span_us(simulation, rng))


def _away(simulation: Simulation, rng: random.Random) -> None:
    """Pause all replicas."""
    span_us = _span_us(simulation, rng)
    for host in simulation.hosts.values():
        host.pause(span_us)


def _both_away(simulation: Simulation, rng: random.Random) -> None:
    """Pause all replicas and some clients, each client for a slightly different time."""
    _away(simulation, rng)
    for client in simulation.clients:
        if rng.random() < 0.6:
            client.pause(_span_us(simulation, rng))


def _close_laptop(simulation: Simulation, rng: random.Random) -> None:
    """Cut a client off, and soon afterwards pause it for about its lease or longer, like a closed laptop."""
    client = any_client(simulation, rng)
    after_us, span_us = rng.randint(100_000, 500_000), int(rng.uniform(0.8, 1.5) * simulation.ttl_us)
    if client is None:
        return
    silence(simulation, [client.node], [*simulation.hosts], after_us + span_us)
    client.disconnect(silently=rng.random() < 0.5)
    simulation.later(after_us, client.pause, span_us)


INJECTORS: dict[str, tuple[float, Injector]] = {
    "out of reach": (2.0, _out_of_reach),
    "group away": (1.0, _away),
    "both away": (1.5, _both_away),
    "lid": (2.0, _close_laptop),
}
