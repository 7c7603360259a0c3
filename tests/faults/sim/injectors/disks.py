# SPDX-License-Identifier: Apache-2.0
"""Faults of a replica's disk: slow, hanging, failing, full, corrupt, lost, or rolled back.

A corrupt or empty directory removes its replica for good, and nobody replaces it. So a simulation may lose at
most a minority (see `may_lose`).
"""

import random
from typing import TYPE_CHECKING

from replicas.replica.core import Replica
from replicas.storage.end_mark import END_MARK_NAME
from replicas.storage.files import SECTOR
from tests.faults.sim.core.host import SYNC_US
from tests.faults.sim.injectors.common import Injector, a_while_us, any_host, crash, down_us

if TYPE_CHECKING:
    from tests.faults.sim.core.host import Host
    from tests.faults.sim.group.simulation import Simulation

__all__ = ["INJECTORS", "UNSUPPORTED"]

SLOW_US = (10_000, 200_000)
HANGING_US = (500_000, 8_000_000)
"""The range of a hanging sync. A leader hands over if its sync takes longer than Timing.disk_ms."""


def _be_slow(simulation: Simulation, host: Host, sync_us: tuple[int, int], rng: random.Random) -> None:
    host.sync_us = sync_us

    def recover() -> None:
        host.sync_us = SYNC_US
        host.last_fault_us = max(host.last_fault_us, simulation.kernel.now_us)

    simulation.later(a_while_us(rng), recover)


def _slow(simulation: Simulation, rng: random.Random) -> None:
    _be_slow(simulation, any_host(simulation, rng), SLOW_US, rng)


def _hang(simulation: Simulation, rng: random.Random) -> None:
    _be_slow(simulation, any_host(simulation, rng), HANGING_US, rng)


def _fail(simulation: Simulation, rng: random.Random) -> None:
    """Make one of the next writes or syncs raise EIO. A retry reports success."""
    host = any_host(simulation, rng)
    host.down_us = down_us(rng)
    host.program.disk.fail_after = rng.randrange(6)


def _fill(simulation: Simulation, rng: random.Random) -> None:
    """Raise ENOSPC for a while, so that the daemon exits and is restarted until there is room."""
    host = any_host(simulation, rng)
    host.down_us = down_us(rng)
    disk = host.program.disk
    disk.capacity = disk.used_bytes() + rng.choice((0, 1_000, 50_000))

    def make_room() -> None:
        disk.capacity = None

    simulation.later(a_while_us(rng), make_room)


def _rot(simulation: Simulation, rng: random.Random) -> None:
    """Flip a bit in synced data, or apply a misdirected write. It is found at the next start."""
    host = any_host(simulation, rng)
    if not host.alive or not simulation.may_lose(host):
        return
    host.program.damaged = host.program.rotten = True
    crash(simulation, host, rng)
    disk = host.program.disk
    written = [
        (name, at)
        for name in disk.names()
        if name != END_MARK_NAME  # a damaged mark is ignored
        for at in range(0, len(disk.contents(name)), SECTOR)
        if disk.contents(name)[at : at + SECTOR].strip(b"\0")
    ]
    if not written:
        return
    name, at = rng.choice(written)
    length = min(SECTOR, len(disk.contents(name)) - at)
    if rng.random() < 0.5:
        disk.flip(name, at + rng.randrange(length), 1 << rng.randrange(8))
        simulation.kernel.seen["disk: a bit has flipped"] += 1
    else:
        other, elsewhere = rng.choice(written)
        stray = disk.contents(other)[elsewhere : elsewhere + length]
        for offset, byte in enumerate(stray):
            disk.flip(name, at + offset, disk.contents(name)[at + offset] ^ byte)
        simulation.kernel.seen["disk: a write was misdirected"] += 1


def _damage_the_end(simulation: Simulation, rng: random.Random) -> None:
    """Make the last acknowledged batch unreadable at the next start, while the others still have it.

    A replica that recovers from this is healthy again, and may be damaged once more.
    """
    host = any_host(simulation, rng)
    disk = host.program.disk
    if not host.alive or disk.last_durable is None or not simulation.may_lose(host):
        return
    host.program.damaged = True
    simulation.kernel.seen["disk: its last batch was damaged"] += 1
    inode, offset, length = disk.last_durable
    if rng.random() < 0.5:
        crash(simulation, host, rng)
    else:
        host.kill()
        simulation.kernel.at(rng.randint(1_000, 500_000), simulation.restart, host)
    for _ in range(rng.choice((1, 1, 3))):
        inode.data[offset + rng.randrange(length)] ^= 1 << rng.randrange(8)
    simulation.later(rng.randint(1_500_000, 4_000_000), _find_sound, simulation, host)


def _find_sound(simulation: Simulation, host: Host) -> None:
    core = host.core
    if (
        not isinstance(core, Replica)
        or core.paxos._acceptor.doubtful
        or core.machine.applied < simulation.watch.top - 5
    ):
        if not host.gone and not host.program.rotten:
            simulation.later(1_000_000, _find_sound, simulation, host)
    elif not host.program.rotten:
        host.program.damaged = False
        simulation.kernel.seen["disk: sound again after its last batch was damaged"] += 1


def _lose(simulation: Simulation, rng: random.Random) -> None:
    """Empty the directory of a replica that the group knows."""
    host = any_host(simulation, rng)
    if host.alive and simulation.may_lose(host):
        host.program.damaged = True
        crash(simulation, host, rng)
        host.program.lose_disk()


def _roll_back(simulation: Simulation, rng: random.Random) -> None:
    """Restore a copy of the directory that is a few seconds old, including its promises."""
    host = any_host(simulation, rng)
    disk = host.program.disk
    copy = disk.clone(disk.rng)

    def put_back() -> None:
        if host.alive and host.program.disk is disk:
            crash(simulation, host, rng)
            copy.crash()
            host.program.disk = copy
            simulation.kernel.seen["disk: was rolled back"] += 1

    simulation.later(rng.randint(100_000, 5_000_000), put_back)


INJECTORS: dict[str, tuple[float, Injector]] = {
    "slow disk": (0.5, _slow),
    "hanging disk": (0.4, _hang),
    "failing disk": (0.7, _fail),
    "full disk": (0.4, _fill),
    "rotten disk": (0.15, _rot),
    "damaged end": (0.7, _damage_the_end),
    "lost disk": (0.1, _lose),
}

UNSUPPORTED: dict[str, Injector] = {"disk rolled back": _roll_back}
