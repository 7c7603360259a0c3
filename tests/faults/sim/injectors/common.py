# SPDX-License-Identifier: Apache-2.0
"""Helpers shared by the fault injectors: choosing a target and a duration."""

from __future__ import annotations

import random
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from replicas.replica.core import Replica

if TYPE_CHECKING:
    from tests.faults.sim.clients.client import SimulatedClient
    from tests.faults.sim.core.host import Host
    from tests.faults.sim.group.simulation import Simulation

Strike = Callable[["Simulation", random.Random], None]

_RESTART_AFTER_US = 800_000
"""On average: sometimes before the others have noticed, sometimes after they have elected somebody."""


def leads(host: Host) -> bool:
    """Whether it is a leader that serves."""
    return isinstance(host.core, Replica) and host.core.paxos.ready


def any_host(simulation: Simulation, rng: random.Random) -> Host:
    """Leaders are struck more often than others."""
    leaders = [host for host in simulation.fair_game if leads(host)]
    if leaders and rng.random() < 0.4:
        return leaders[-1]
    return rng.choice(simulation.fair_game)


def any_client(simulation: Simulation, rng: random.Random) -> SimulatedClient | None:
    """There may be a simulation without."""
    return rng.choice(simulation.clients) if simulation.clients else None


def down_us(rng: random.Random) -> int:
    """How long a replica is down."""
    return int(rng.expovariate(1 / _RESTART_AFTER_US))


def a_while_us(rng: random.Random) -> int:
    """How long something that mends itself lasts: some elections, or some leases."""
    return rng.choice((rng.randint(100_000, 2_000_000), rng.randint(2_000_000, 10_000_000)))


def crash(simulation: Simulation, host: Host, rng: random.Random) -> None:
    """The power goes, and comes again."""
    if host.alive:
        host.crash()
        simulation.kernel.at(down_us(rng), simulation.restart, host)


def some_follower(simulation: Simulation, rng: random.Random) -> Host | None:
    """A replica that serves clients and does not lead, if there is one; else any that lives."""
    serving = {client.line.replica for client in simulation.clients}
    others = [host for host in simulation.fair_game if host.alive and not leads(host)]
    with_clients = [host for host in others if host.number in serving]
    return rng.choice(with_clients or others) if others else None


def silence(simulation: Simulation, nodes: Collection[int], others: Collection[int], span_us: int) -> None:
    """Nothing passes between these nodes and those for so long; what was cut already is not mended by it."""
    pairs = [(one, other) for one in nodes for other in others if one != other]
    pairs += [(other, one) for one, other in pairs]
    fresh = simulation.network.cut_each(pairs)
    simulation.later(span_us, simulation.network.mend, fresh)


def silence_client(simulation: Simulation, client: SimulatedClient, rng: random.Random) -> None:
    """It hears nothing and is not heard for about a lease: long enough, often, for the group to give up its session."""
    silence(simulation, [client.node], [*simulation.hosts], int(rng.uniform(0.7, 1.7) * simulation.ttl_us))
