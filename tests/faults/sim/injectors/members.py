# SPDX-License-Identifier: Apache-2.0
"""Faults during a membership change, drawn only in simulations whose members change.

A fault hits as the change is proposed, before any peer has heard of it: the leader crashes at each step, only one
follower receives it, or disks are slow. Removed machines also come back with their old disks.
"""

import random
from typing import TYPE_CHECKING

from tests.faults.sim.core.host import POINTS, SYNC_US, Armed
from tests.faults.sim.core.network import Trigger
from tests.faults.sim.injectors.common import Injector, a_while_us, crash, down_us, silence

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.faults.sim.core.host import Host
    from tests.faults.sim.group.simulation import Simulation
    from tests.faults.sim.scenarios.membership import MembershipSimulation

__all__ = ["INJECTORS"]

PATIENCE_US = 6_000_000
"""How long a fault waits for a membership change."""
SLOW_US = (20_000, 400_000)


def _at_next_change(simulation: Simulation, strike: Callable[[MembershipSimulation, Host], None]) -> None:
    """Inject a fault when a leader next proposes a membership change, in the same loop iteration."""
    until_us = simulation.kernel.now_us + PATIENCE_US

    def struck(node: int) -> None:
        host = simulation.hosts[node]
        if simulation.kernel.now_us <= until_us and host in simulation.fault_targets:
            simulation.kernel.note(f"struck in a change {node}")
            simulation.kernel.seen["members: struck in a change"] += 1
            strike(simulation, host)  # type: ignore[arg-type]

    simulation.watch.members.at_proposal.append(struck)  # type: ignore[attr-defined]


def _leader_falls(simulation: Simulation, rng: random.Random) -> None:
    """Crash the leader during a change, at one of its next crash points or a few milliseconds later."""
    if rng.random() < 0.5:
        armed = Armed(rng.choice(POINTS), rng.randrange(6))

        def arm(_: MembershipSimulation, host: Host) -> None:
            host.down_us = down_us(rng)
            host.armed = armed

        _at_next_change(simulation, arm)
    else:
        after_us = rng.choice((0, rng.randint(0, 2_000), rng.randint(0, 100_000)))
        _at_next_change(simulation, lambda simulation, host: simulation.later(after_us, crash, simulation, host, rng))


def _isolate_proposal(simulation: Simulation, rng: random.Random) -> None:
    """Let the proposal reach at most one follower, and remove its leader for a while. A successor may find it."""
    reached, span_us = rng.choice((0, 1, 1)), a_while_us(rng)
    falls = rng.random() < 0.5

    def strike(simulation: MembershipSimulation, host: Host) -> None:
        others = [number for number in simulation.hosts if number != host.number]
        silence(simulation, [host.number], rng.sample(others, max(0, len(others) - reached)), span_us)
        if falls:
            simulation.later(rng.randint(1_000, 300_000), crash, simulation, host, rng)

    _at_next_change(simulation, strike)


def _leader_stops(simulation: Simulation, rng: random.Random) -> None:
    """Pause the leader in the middle of a change, so that the group moves on without it."""
    span_us = rng.randint(100_000, 5_000_000)
    _at_next_change(simulation, lambda _, host: host.pause(span_us))


def _disks_are_slow(simulation: Simulation, rng: random.Random) -> None:
    """Slow down some disks during a change."""
    span_us = a_while_us(rng)

    def strike(simulation: MembershipSimulation, _: Host) -> None:
        for host in simulation.fault_targets:
            if rng.random() < 0.6:
                host.sync_us = SLOW_US
                simulation.later(span_us, recover, host)

    def recover(host: Host) -> None:
        host.sync_us = SYNC_US
        host.last_fault_us = max(host.last_fault_us, simulation.kernel.now_us)

    _at_next_change(simulation, strike)


def _all_fall(simulation: Simulation, rng: random.Random) -> None:
    """Cut the power of all replicas in the middle of a change."""
    after_us = rng.choice((0, rng.randint(0, 5_000)))

    def strike(simulation: MembershipSimulation, _: Host) -> None:
        for host in [*simulation.fault_targets]:
            simulation.later(after_us, crash, simulation, host, rng)

    _at_next_change(simulation, strike)


def _member_is_away(simulation: Simulation, rng: random.Random) -> None:
    """Cut one member off during a change and for a while afterwards."""
    host, span_us = rng.choice(simulation.fault_targets), rng.randint(1_000_000, 12_000_000)
    others = [number for number in simulation.hosts if number != host.number]
    _at_next_change(simulation, lambda simulation, _: silence(simulation, [host.number], others, span_us))


def _hit_query(simulation: Simulation, rng: random.Random) -> None:
    """Lose a forwarded query, its answer or a learner's report, or crash its sender or receiver."""
    kind = rng.choice(("MemberQuery", "MemberReply", "Learning", "Objected", "Knock"))
    strikes, writer = rng.random() < 0.7, rng.random() < 0.5

    def strike(source: int, target: int) -> None:
        host = simulation.hosts.get(source if writer else target)
        if strikes and host in simulation.fault_targets:
            crash(simulation, host, rng)

    nodes = frozenset(host.number for host in simulation.fault_targets)
    simulation.network.add_trigger(
        Trigger(kind, nodes, rng.random() < 0.5, simulation.kernel.now_us + PATIENCE_US, strike)
    )


def _come_back(simulation: Simulation, rng: random.Random) -> None:
    """Restart a removed machine on its old disk."""
    former = [host for host in simulation.hosts.values() if host.gone and not host.program.damaged]
    if former:
        host = rng.choice(former)
        host.gone = ""
        simulation.kernel.seen["members: a removed replica came back"] += 1
        simulation.restart(host)


def _learner_falls(simulation: Simulation, rng: random.Random) -> None:
    coming = [host for host in simulation.fault_targets if simulation.is_learner(host)]  # type: ignore[attr-defined]
    for host in coming:
        crash(simulation, host, rng)


INJECTORS: dict[str, tuple[float, Injector]] = {
    "leader falls in a change": (3.0, _leader_falls),
    "one hears of a change": (3.0, _isolate_proposal),
    "leader stops in a change": (1.0, _leader_stops),
    "slow disks in a change": (1.0, _disks_are_slow),
    "all fall in a change": (1.0, _all_fall),
    "member away in a change": (1.5, _member_is_away),
    "word about members is caught": (1.5, _hit_query),
    "removed replica comes back": (1.5, _come_back),
    "newcomer falls": (1.0, _learner_falls),
}
