# SPDX-License-Identifier: Apache-2.0
"""Partial recovery: only a quorum of replicas, the core, is healed, and the rest stay faulty for ever.

Everything works within the core, and between it and all clients. Each other replica has a permanent fault that a
group must tolerate: it is down, unreachable in part or in one direction, slow, or flapping. Every call must still
be answered, and the core's replicas must converge (the liveness check of TigerBeetle's VOPR).
"""

import random
from collections.abc import Callable
from typing import TYPE_CHECKING

from tests.faults.sim import injectors
from tests.faults.sim.core.network import LinkConditions
from tests.faults.sim.injectors.disks import HANGING_US, SLOW_US

if TYPE_CHECKING:
    from tests.faults.sim.core.host import Host
    from tests.faults.sim.group.simulation import Simulation

__all__ = ["break_for_ever", "core_of"]

GO_ON = ("crash", "kill replica", "crash at a point", "pause replica", "hand over", "failing disk", "slow disk")
"""The faults that keep hitting the replicas outside the core, and that affect only those."""

EVERY_US = 1_500_000


def core_of(simulation: Simulation, rng: random.Random) -> list[Host]:
    """Choose a quorum among the replicas whose data is intact."""
    sound = [host for host in simulation.hosts.values() if not host.gone and not host.program.damaged]
    quorum = len(simulation.hosts) // 2 + 1
    chosen = rng.sample(sound, quorum)
    return [host for host in simulation.hosts.values() if host in chosen]


def break_for_ever(simulation: Simulation, rng: random.Random) -> None:
    """Give each replica outside the core a permanent fault, and keep injecting further faults into them."""
    for host in simulation.fault_targets:
        name = rng.choice([*_FAULTS])
        simulation.kernel.note(f"for ever {name} {host.number}")
        simulation.kernel.seen[f"for ever: {name}"] += 1
        if name != "down":
            simulation.restart(host)
        _FAULTS[name](simulation, host, rng)
    _go_on(simulation, rng)


def _go_on(simulation: Simulation, rng: random.Random) -> None:
    kind, after_us = rng.choice(GO_ON), rng.randint(1, 2 * EVERY_US)
    injectors.strike(simulation, kind, rng)
    simulation.kernel.at(after_us, _go_on, simulation, rng)


def _others(simulation: Simulation, host: Host) -> list[int]:
    return [
        node for node in (*simulation.hosts, *(client.node for client in simulation.clients)) if node != host.number
    ]


def _down(simulation: Simulation, host: Host, rng: random.Random) -> None:
    host.crash()
    host.gone = host.gone or "down for ever"


def _cut_off(simulation: Simulation, host: Host, rng: random.Random) -> None:
    simulation.network.cut_off([host.number])


def _cut_off_in_part(simulation: Simulation, host: Host, rng: random.Random) -> None:
    """Cut some of its links, in both directions."""
    for other in _others(simulation, host):
        if rng.random() < 0.5:
            simulation.network.cut(host.number, other)
            simulation.network.cut(other, host.number)


def _cut_off_one_way(simulation: Simulation, host: Host, rng: random.Random) -> None:
    for other in _others(simulation, host):
        if rng.random() < 0.6:
            simulation.network.cut(*rng.choice(((host.number, other), (other, host.number))))


def _deaf(simulation: Simulation, host: Host, rng: random.Random) -> None:
    for other in _others(simulation, host):
        simulation.network.cut(other, host.number)


def _mute(simulation: Simulation, host: Host, rng: random.Random) -> None:
    for other in _others(simulation, host):
        simulation.network.cut(host.number, other)


def _slow(simulation: Simulation, host: Host, rng: random.Random) -> None:
    links = [pair for pair in simulation.network.links if host.number in pair]
    slow = rng.randint(10_000, 200_000)
    simulation.network.set_conditions(links, LinkConditions(delay_us=(slow // 4, slow)))
    host.lag_us = (1_000, rng.randint(2_000, 100_000))
    host.sync_us = SLOW_US


def _stops(simulation: Simulation, host: Host, rng: random.Random) -> None:
    """Pause it repeatedly."""
    host.pause(rng.randint(10_000, 2_000_000))
    simulation.kernel.at(rng.randint(10_000, 4_000_000), _stops, simulation, host, rng)


def _hangs(simulation: Simulation, host: Host, rng: random.Random) -> None:
    host.sync_us = HANGING_US


def _flaps(simulation: Simulation, host: Host, rng: random.Random) -> None:
    """Keep cutting and healing its links, one at a time."""
    links = [pair for pair in simulation.network.links if host.number in pair]
    link = rng.choice(links)
    if rng.random() < 0.5:
        simulation.network.cut(*link)
    else:
        simulation.network.mend((link,))
    simulation.kernel.at(rng.randint(1_000, 300_000), _flaps, simulation, host, rng)


_FAULTS: dict[str, Callable[[Simulation, Host, random.Random], None]] = {
    "down": _down,
    "cut off": _cut_off,
    "cut off in part": _cut_off_in_part,
    "cut off one way": _cut_off_one_way,
    "deaf": _deaf,
    "mute": _mute,
    "slow": _slow,
    "stops": _stops,
    "hanging disk": _hangs,
    "flaps": _flaps,
}
