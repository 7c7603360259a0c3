# SPDX-License-Identifier: Apache-2.0
"""Helpers shared by the fault injectors: choosing a target and a duration."""

import random
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from replicas.replica.core import Replica

if TYPE_CHECKING:
    from tests.faults.sim.clients.client import SimulatedClient
    from tests.faults.sim.core.host import Host
    from tests.faults.sim.group.simulation import Simulation

Injector = Callable[["Simulation", random.Random], None]

_RESTART_AFTER_US = 800_000
"""The mean downtime, which is sometimes too short to notice and sometimes longer than an election."""


def leads(host: Host) -> bool:
    """Return whether the host is a ready leader."""
    return isinstance(host.core, Replica) and host.core.paxos.ready


def any_host(simulation: Simulation, rng: random.Random) -> Host:
    """Choose a host, preferring the leader."""
    leaders = [host for host in simulation.fault_targets if leads(host)]
    if leaders and rng.random() < 0.4:
        return leaders[-1]
    return rng.choice(simulation.fault_targets)


def any_client(simulation: Simulation, rng: random.Random) -> SimulatedClient | None:
    """Choose a client, or return None if the simulation has none."""
    return rng.choice(simulation.clients) if simulation.clients else None


def down_us(rng: random.Random) -> int:
    """Draw the downtime of a replica."""
    return int(rng.expovariate(1 / _RESTART_AFTER_US))


def a_while_us(rng: random.Random) -> int:
    """Draw the duration of a temporary fault: a few elections or a few leases."""
    return rng.choice((rng.randint(100_000, 2_000_000), rng.randint(2_000_000, 10_000_000)))


def crash(simulation: Simulation, host: Host, rng: random.Random) -> None:
    """Cut a host's power, and restart it later."""
    if host.alive:
        host.crash()
        simulation.kernel.at(down_us(rng), simulation.restart, host)


def some_follower(simulation: Simulation, rng: random.Random) -> Host | None:
    """Choose a live follower, preferably one with clients, or return None."""
    serving = {client.line.replica for client in simulation.clients}
    others = [host for host in simulation.fault_targets if host.alive and not leads(host)]
    with_clients = [host for host in others if host.number in serving]
    return rng.choice(with_clients or others) if others else None


def silence(simulation: Simulation, nodes: Collection[int], others: Collection[int], span_us: int) -> None:
    """Cut the links between two sets of nodes for a time. Links that were already cut stay cut."""
    pairs = [(one, other) for one in nodes for other in others if one != other]
    pairs += [(other, one) for one, other in pairs]
    fresh = simulation.network.cut_each(pairs)
    simulation.later(span_us, simulation.network.mend, fresh)


def silence_client(simulation: Simulation, client: SimulatedClient, rng: random.Random) -> None:
    """Cut a client off for about a lease, which is often long enough for its session to expire."""
    silence(simulation, [client.node], [*simulation.hosts], int(rng.uniform(0.7, 1.7) * simulation.ttl_us))
