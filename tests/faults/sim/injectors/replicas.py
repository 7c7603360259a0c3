# SPDX-License-Identifier: Apache-2.0
"""Faults of a replica's process and machine: crashes at any point, pauses, slowness, and a slow clock."""

import random
from typing import TYPE_CHECKING

from tests.faults.sim.core.host import LAG_US, POINTS, Armed, Killed
from tests.faults.sim.group.replica import PLACES
from tests.faults.sim.injectors.common import (
    Injector,
    a_while_us,
    any_host,
    crash,
    down_us,
    leads,
    silence,
    some_follower,
)

if TYPE_CHECKING:
    from tests.faults.sim.group.simulation import Simulation

__all__ = ["INJECTORS", "UNSUPPORTED"]


def _crash_one(simulation: Simulation, rng: random.Random) -> None:
    crash(simulation, any_host(simulation, rng), rng)


def _crash_all(simulation: Simulation, rng: random.Random) -> None:
    for host in simulation.fault_targets:
        crash(simulation, host, rng)


def _kill(simulation: Simulation, rng: random.Random) -> None:
    """Kill a replica. Unlike after a crash, its unsynced writes survive."""
    host = any_host(simulation, rng)
    if host.alive:
        host.kill()
        simulation.kernel.at(down_us(rng), simulation.restart, host)


def _crash_at(simulation: Simulation, rng: random.Random) -> None:
    """Cut a replica's power at one of its crash points."""
    host = any_host(simulation, rng)
    if host.alive:
        host.down_us = down_us(rng)
        host.armed = Armed(rng.choice(POINTS), rng.randrange(8))


def _cut_power(simulation: Simulation, rng: random.Random) -> None:
    """Cut a replica's power between two disk operations or during one."""
    host, place = any_host(simulation, rng), rng.choice(PLACES)
    if place == "recovery":
        crash(simulation, host, rng)
    host.down_us = down_us(rng)
    # Snapshots are rare, so use a wider range that also reaches their last operations, above all the rename.
    host.program.cuts[place] = rng.randrange(12 if "snapshot" in place else 6)


def _kill_and_crash(simulation: Simulation, rng: random.Random) -> None:
    """Kill a replica, let the new process build on its unsynced writes, and then cut the power."""
    host = any_host(simulation, rng)
    if not host.alive:
        return
    again_us = rng.choice((1_000, 20_000, 300_000))
    if rng.random() < 0.5:
        host.kill()
    else:  # with an unacknowledged write
        host.down_us = again_us
        host.armed = Armed("written", rng.randrange(3), Killed)
    lives_us = rng.choice((rng.randint(100, 20_000), rng.randint(1_000, 800_000)))
    simulation.kernel.at(again_us, simulation.restart, host)
    simulation.kernel.at(again_us + lives_us, crash, simulation, host, rng)


def _crash_twice(simulation: Simulation, rng: random.Random) -> None:
    """Crash a replica again during its recovery or soon after."""
    host = any_host(simulation, rng)
    if not host.alive:
        return
    host.crash()
    if rng.random() < 0.4:
        host.down_us = down_us(rng)
        host.program.cuts["recovery"] = rng.randrange(4)
    again_us = rng.choice((1_000, 20_000, 300_000))
    simulation.kernel.at(again_us, simulation.restart, host)
    for _ in range(rng.randint(1, 2)):
        again_us += rng.choice((rng.randint(100, 20_000), rng.randint(1_000, 800_000)))
        simulation.kernel.at(again_us, crash, simulation, host, rng)


def _strand(simulation: Simulation, rng: random.Random) -> None:
    """Partition a leader, paused or not, together with its clients from the replicas that elect its successor."""
    leaders = [host for host in simulation.fault_targets if leads(host)]
    if not leaders:
        return
    leader = leaders[-1]
    others = [number for number in simulation.hosts if number != leader.number]
    clients = [client.node for client in simulation.clients if client.line.replica == leader.number]
    some = [client.node for client in simulation.clients if client.node not in clients and rng.random() < 0.2]
    span_us = int(rng.uniform(0.4, 2.0) * simulation.ttl_us)
    silence(simulation, [leader.number, *clients, *some], others, span_us)
    if rng.random() < 0.7:
        leader.pause(rng.randint(100_000, 2_000_000))


def _lose_touch(simulation: Simulation, rng: random.Random) -> None:
    """Make a follower lose messages until only a snapshot can catch it up, while its clients stay with it."""
    host = some_follower(simulation, rng)
    if host is None:
        return
    others = [number for number in simulation.hosts if number != host.number]
    moments = rng.randint(1, 6)
    if rng.random() < 0.5:
        host.down_us = down_us(rng)
        host.program.cuts[rng.choice(PLACES[2:4])] = rng.randrange(6)
    for moment in range(moments):
        simulation.later(
            moment * rng.randint(10_000, 800_000), silence, simulation, [host.number], others, rng.randint(500, 450_000)
        )


def _pause(simulation: Simulation, rng: random.Random) -> None:
    any_host(simulation, rng).pause(rng.randint(10_000, 5 * simulation.ttl_us))


def _suspend(simulation: Simulation, rng: random.Random) -> None:
    """Suspend a replica's machine, which stops its clock (CLOCK_MONOTONIC)."""
    any_host(simulation, rng).suspend(rng.randint(10_000, 5 * simulation.ttl_us))


def _slow(simulation: Simulation, rng: random.Random) -> None:
    """Make a replica's loop lag, as on a busy machine."""
    host = any_host(simulation, rng)
    host.lag_us = rng.choice(((1_000, 20_000), (20_000, 150_000)))

    def recover() -> None:
        host.lag_us = LAG_US
        host.last_fault_us = max(host.last_fault_us, simulation.kernel.now_us)

    simulation.later(a_while_us(rng), recover)


def _hand_over(simulation: Simulation, rng: random.Random) -> None:
    host = any_host(simulation, rng)
    if hasattr(host.core, "hand_over"):
        host.do(lambda core: core.hand_over())


def _jump(simulation: Simulation, rng: random.Random) -> None:
    """Make a running replica's clock jump forward, beyond any drift that leases allow for."""
    host, span_us = any_host(simulation, rng), rng.randint(10_000, simulation.ttl_us)
    host.suspend(-span_us)
    simulation.kernel.seen["microseconds that clocks have jumped"] += span_us


INJECTORS: dict[str, tuple[float, Injector]] = {
    "crash": (1.5, _crash_one),
    "crash all": (0.2, _crash_all),
    "kill replica": (0.7, _kill),
    "crash at a point": (1.5, _crash_at),
    "cut power": (1.5, _cut_power),
    "kill and crash": (1.0, _kill_and_crash),
    "crash twice": (1.0, _crash_twice),
    "stranded leader": (1.0, _strand),
    "lost touch": (1.5, _lose_touch),
    "pause replica": (0.5, _pause),
    "suspend replica": (0.3, _suspend),
    "slow replica": (0.5, _slow),
    "hand over": (1.0, _hand_over),
}

UNSUPPORTED: dict[str, Injector] = {"jump of a replica's clock": _jump}
