# SPDX-License-Identifier: Apache-2.0
"""Faults of client processes: killed, closed, exited, stopped, forked, interrupted, or wrong about a connection."""

import random
from typing import TYPE_CHECKING

from tests.faults.sim.core.network import LinkConditions
from tests.faults.sim.injectors.common import Injector, any_client

if TYPE_CHECKING:
    from tests.faults.sim.clients.client import SimulatedClient
    from tests.faults.sim.group.simulation import Simulation

__all__ = ["INJECTORS"]


def _kill(simulation: Simulation, rng: random.Random) -> None:
    if client := any_client(simulation, rng):
        simulation.replace(client, client.kill)


def _close(simulation: Simulation, rng: random.Random) -> None:
    """Make a client exit cleanly."""
    closing = rng.random() < 0.5
    if client := any_client(simulation, rng):
        simulation.replace(client, lambda: client.leave(closing=closing))


def _pause(simulation: Simulation, rng: random.Random) -> None:
    """Pause a client for up to several leases, after which it must not assume that it holds anything."""
    if client := any_client(simulation, rng):
        client.pause(rng.randint(10_000, 5 * simulation.ttl_us))


def _jump(simulation: Simulation, rng: random.Random) -> None:
    """Make a client's clock jump forward. It gives up holds early, which harms no other client."""
    if client := any_client(simulation, rng):
        client.jump(rng.randint(10_000, 3 * simulation.ttl_us))


def _disconnect(simulation: Simulation, rng: random.Random) -> None:
    if client := any_client(simulation, rng):
        client.disconnect()


def _half_open(simulation: Simulation, rng: random.Random) -> None:
    """Drop a connection at one end without telling the other."""
    client = any_client(simulation, rng)
    at_replica = rng.random() < 0.5
    if client is None or not client.line.connection:
        return
    if at_replica:
        host, connection = simulation.hosts.get(client.line.replica), client.line.connection
        if host is not None:
            host.do(lambda _: host.program.drop(connection))
    else:
        client.disconnect(silently=True)


def _resend_elsewhere(simulation: Simulation, rng: random.Random) -> None:
    """Make a client resend its messages to another replica while the originals are still in flight."""
    client = any_client(simulation, rng)
    slow = rng.randint(20_000, 1_500_000)
    after_us, healed_us = rng.randint(5_000, slow), rng.randint(slow, 3_000_000)
    if client is None or not client.line.connection:
        return
    way = [(client.node, client.line.replica)]
    if way[0] not in simulation.network.links:
        return
    simulation.network.set_conditions(way, LinkConditions(delay_us=(slow // 2, slow)))
    simulation.later(after_us, _leave, client)
    simulation.later(healed_us, simulation.network.set_conditions, way, None)


def _leave(client: SimulatedClient) -> None:
    client.disconnect(silently=True, avoiding=True)


def _interrupt(simulation: Simulation, rng: random.Random) -> None:
    """Deliver one or more Ctrl-Cs during calls, or just as their answers arrive."""
    late = rng.random() < 0.3
    moments = [int(rng.expovariate(1 / 10_000)) for _ in range(rng.randint(1, 4))]
    for client in rng.sample(simulation.clients, len(simulation.clients)):
        if late:
            client.interrupt_answers += len(moments)
            return
        if client.interrupt(rng):
            for moment in moments[1:]:
                simulation.later(moment, client.interrupt, rng)
            return


def _fork(simulation: Simulation, rng: random.Random) -> None:
    if client := any_client(simulation, rng):
        simulation.fork(client)


INJECTORS: dict[str, tuple[float, Injector]] = {
    "kill client": (0.7, _kill),
    "end client": (0.7, _close),
    "pause client": (1.0, _pause),
    "jump of a client's clock": (0.3, _jump),
    "hang up": (1.0, _disconnect),
    "half open": (1.0, _half_open),
    "two roads": (1.0, _resend_elsewhere),
    "interrupt": (2.0, _interrupt),
    "fork": (0.3, _fork),
}
