# SPDX-License-Identifier: Apache-2.0
"""Faults triggered by a message of a given kind, just before or just after it arrives.

Faults at random times seldom hit rare messages (a Withdraw, an undo, an acknowledgement, the reply that opens a
session), so these target them.
"""

import random
from collections.abc import Callable
from typing import TYPE_CHECKING

from tests.faults.sim.core.network import LinkConditions, Trigger
from tests.faults.sim.injectors.common import Injector, a_while_us, any_client, crash, silence, silence_client

if TYPE_CHECKING:
    from tests.faults.sim.clients.client import SimulatedClient
    from tests.faults.sim.core.host import Host
    from tests.faults.sim.group.simulation import Simulation

__all__ = ["INJECTORS"]

CLIENTS_WORDS = {
    "Acknowledge": 3.0,
    "Alive": 1.0,
    "Attach": 1.0,
    "Call": 1.0,
    "Close": 0.5,
    "Detach": 2.0,
    "Keepalive": 1.0,
    "Open": 1.0,
    "Opened": 2.0,
    "Reply": 2.0,
    "Resume": 2.0,
    "Resumed": 2.0,
    "Withdraw": 4.0,
}
"""The weights of the message types between clients and replicas."""

REPLICAS_WORDS = {
    "Accept": 1.0,
    "Accepted": 1.0,
    "Chosen": 1.0,
    "Forward": 4.0,
    "Prepare": 1.0,
    "Promise": 1.0,
    "SnapshotPart": 2.0,
    "SnapshotRequest": 0.5,
    "TakeOver": 1.0,
    "ConfirmKeepalive": 1.0,
    "KeepaliveConfirmed": 1.0,
}
"""The weights of the message types between replicas."""

PATIENCE_US = 5_000_000
"""How long a trigger waits for its message."""

AT_ONCE_MAX = 3
"""The most triggers that are set at once."""


def _client_of(simulation: Simulation, nodes: tuple[int, int]) -> SimulatedClient | None:
    return next((client for client in simulation.clients if client.node in nodes), None)


def _host_of(simulation: Simulation, nodes: tuple[int, int], rng: random.Random) -> Host | None:
    hosts = [simulation.hosts[node] for node in nodes if simulation.hosts.get(node) in simulation.fault_targets]
    return rng.choice(hosts) if hosts else None


def _disconnect(simulation: Simulation, nodes: tuple[int, int], rng: random.Random) -> None:
    if client := _client_of(simulation, nodes):
        client.disconnect(silently=rng.random() < 0.3, avoiding=rng.random() < 0.5)


def _silence_client(simulation: Simulation, nodes: tuple[int, int], rng: random.Random) -> None:
    if client := _client_of(simulation, nodes):
        silence_client(simulation, client, rng)


def _pause_client(simulation: Simulation, nodes: tuple[int, int], rng: random.Random) -> None:
    if client := _client_of(simulation, nodes):
        client.pause(rng.randint(100_000, 2 * simulation.ttl_us))


def _kill_client(simulation: Simulation, nodes: tuple[int, int], rng: random.Random) -> None:
    if client := _client_of(simulation, nodes):
        simulation.replace(client, client.kill)


def _interrupt(simulation: Simulation, nodes: tuple[int, int], rng: random.Random) -> None:
    if client := _client_of(simulation, nodes):
        client.interrupt(rng)


def _cut(simulation: Simulation, nodes: tuple[int, int], rng: random.Random) -> None:
    silence(simulation, nodes[:1], nodes[1:], rng.choice((1_000, rng.randint(1_000, 400_000), a_while_us(rng))))


def _crash(simulation: Simulation, nodes: tuple[int, int], rng: random.Random) -> None:
    if host := _host_of(simulation, nodes, rng):
        crash(simulation, host, rng)


def _kill(simulation: Simulation, nodes: tuple[int, int], rng: random.Random) -> None:
    host = _host_of(simulation, nodes, rng)
    if host is not None and host.alive:
        host.kill()
        simulation.kernel.at(rng.randint(10_000, 1_000_000), simulation.restart, host)


def _pause(simulation: Simulation, nodes: tuple[int, int], rng: random.Random) -> None:
    if host := _host_of(simulation, nodes, rng):
        host.pause(rng.randint(50_000, simulation.ttl_us))


def _nothing(simulation: Simulation, nodes: tuple[int, int], rng: random.Random) -> None:
    """Do nothing beyond losing the message."""


_Blow = Callable[["Simulation", tuple[int, int], random.Random], None]

_AT_CLIENTS: dict[_Blow, float] = {
    _disconnect: 3.0,
    _silence_client: 2.0,
    _pause_client: 0.5,
    _kill_client: 0.5,
    _interrupt: 1.0,
    _cut: 1.0,
    _crash: 0.5,
    _kill: 0.5,
    _pause: 1.0,
    _nothing: 1.0,
}
_AT_REPLICAS: dict[_Blow, float] = {_cut: 2.0, _crash: 1.0, _kill: 1.0, _pause: 1.0, _nothing: 3.0}


def _add_trigger(
    simulation: Simulation, rng: random.Random, words: dict[str, float], blows: dict[_Blow, float], nodes: list[int]
) -> None:
    for _ in range(rng.randint(1, AT_ONCE_MAX)):
        (kind,) = rng.choices([*words], [*words.values()])
        (blow,) = rng.choices([*blows], [*blows.values()])
        loses = blow is _nothing or rng.random() < 0.5
        until_us = simulation.kernel.now_us + PATIENCE_US

        def strike(source: int, target: int, blow: _Blow = blow) -> None:
            if not simulation.scene.recovering:
                blow(simulation, (source, target), rng)

        simulation.network.add_trigger(Trigger(kind, frozenset(nodes), loses, until_us, strike))


def _at_clients(simulation: Simulation, rng: random.Random) -> None:
    nodes = [client.node for client in simulation.clients]
    _add_trigger(simulation, rng, CLIENTS_WORDS, _AT_CLIENTS, nodes)


def _at_replicas(simulation: Simulation, rng: random.Random) -> None:
    _add_trigger(simulation, rng, REPLICAS_WORDS, _AT_REPLICAS, [*simulation.hosts])


def _fading(simulation: Simulation, rng: random.Random) -> None:
    """Delay a client's messages or their answers more and more, then cut the link, either right after the group has
    confirmed its session or at a random time.
    """
    client = any_client(simulation, rng)
    slow = rng.choice((rng.randint(20_000, 150_000), rng.randint(150_000, 300_000), rng.randint(300_000, 480_000)))
    last = rng.choice(("", "Alive", "Alive", "Opened", "Opened", "Resumed"))
    fades_us = rng.randint(slow, simulation.ttl_us)
    if client is None:
        return
    if last == "Opened":
        # A client gives up on a replica that takes more than a third of a second to open a session.
        slow = min(slow, 290_000)
        simulation.replace(client, client.kill)
        client = simulation.clients[-1]
    faded = client
    ways = [(host, client.node) for host in simulation.hosts]
    if last != "Opened" and rng.random() < 0.7:
        ways += [(client.node, host) for host in simulation.hosts]
    simulation.network.set_conditions(ways, LinkConditions(delay_us=(slow * 3 // 4, slow)))

    def fall_silent(*_: int) -> None:
        if not simulation.scene.recovering:
            silence(simulation, [faded.node], [*simulation.hosts], int(rng.uniform(1.05, 1.8) * simulation.ttl_us))
            simulation.network.set_conditions(ways, None)

    if last:
        trigger = Trigger(last, frozenset([client.node]), False, simulation.kernel.now_us + PATIENCE_US, fall_silent)
        simulation.later(fades_us if last == "Alive" else 0, simulation.network.add_trigger, trigger)
        simulation.later(PATIENCE_US, simulation.network.set_conditions, ways, None)
    else:
        simulation.later(fades_us, fall_silent)


INJECTORS: dict[str, tuple[float, Injector]] = {
    "ambush of clients": (3.0, _at_clients),
    "ambush of replicas": (2.0, _at_replicas),
    "fading client": (2.0, _fading),
}
