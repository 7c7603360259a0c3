# SPDX-License-Identifier: Apache-2.0
"""Operator actions: each kind is a generator of commands, drawn from the group's state when it starts.

They follow docs/members.md: a learner is started before it is added, a machine is stopped once its removal is
reported, and no member is removed while another has lost its data. Some operators forget to stop the machine.
"""

import random
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from tests.faults.sim.group.operators import Command, Steps

if TYPE_CHECKING:
    from tests.faults.sim.core.host import Host
    from tests.faults.sim.scenarios.membership import MembershipSimulation

__all__ = ["ACTIONS", "steps_of"]

MACHINES_MAX = 7
"""The limit on machines running at once, which keeps simulations cheap."""
MEMBERS_MIN = 3
"""Only occasionally are fewer members left, since a group of two stalls when either is down."""


def _add(simulation: MembershipSimulation, host: Host, *, once: bool = False) -> Command:
    return Command("add", lambda: simulation.learner(host), once, lambda: simulation.is_lost(host))


def _replace(simulation: MembershipSimulation, old: int, host: Host) -> Command:
    def about() -> tuple[str, str, bytes] | None:
        learner = simulation.learner(host)
        return (str(old), *learner) if learner is not None else None

    return Command("replace", about, pointless=lambda: simulation.is_lost(host))


def _remove(target: int | str) -> Command:
    return Command("remove", lambda: (str(target),))


def _dismissed(simulation: MembershipSimulation, hosts: list[Host]) -> Iterator[Command]:
    """Remove the lost learners that never became members."""
    for host in hosts:
        if simulation.is_lost(host) and simulation.is_learner(host):
            yield _remove(host.program.address)  # type: ignore[attr-defined]


def _stopped(simulation: MembershipSimulation, replica: int, rng: random.Random) -> None:
    """Switch off a replica whose removal was reported, or leave it to find out."""
    if rng.random() < 0.5:
        simulation.switch_off(replica)


def _grow(simulation: MembershipSimulation, rng: random.Random) -> Steps:
    """Add two members, together or one by one, or one that joins by itself."""
    room = min(MACHINES_MAX - simulation.running, 7 - len(simulation.members))
    if room < 1:
        return
    if room > 1 and rng.random() < 0.3:
        yield from _grow_slowly(simulation, rng)
        return
    hosts = [simulation.start_machine(rng) for _ in range(min(room, rng.choice((1, 2, 2))))]
    if rng.random() < 0.2:
        return
    if rng.random() < 0.6:
        for host in hosts:
            yield _add(simulation, host, once=True)
    for host in hosts:
        yield _add(simulation, host)
    yield from _dismissed(simulation, hosts)


def _grow_slowly(simulation: MembershipSimulation, rng: random.Random) -> Steps:
    """Add two members, the first of which catches up and then goes down before the second arrives."""
    early = simulation.start_machine(rng)
    if rng.random() < 0.5:
        yield _add(simulation, early, once=True)
    yield rng.randint(500_000, 1_500_000)
    simulation.put_away(early, rng.randint(2_000_000, 8_000_000))
    yield rng.randint(0, 3_000_000)
    late = simulation.start_machine(rng)
    yield _add(simulation, late)
    yield _add(simulation, early)
    yield from _dismissed(simulation, [early, late])


def _take_out(simulation: MembershipSimulation, replica: int, rng: random.Random) -> Steps:
    while not simulation.calm and replica in simulation.members:
        yield 300_000
    if replica in simulation.members and (len(simulation.members) > MEMBERS_MIN or rng.random() < 0.3):
        answer = yield _remove(rng.choice((replica, simulation.members[replica].address)))
        if answer.get("done"):
            _stopped(simulation, replica, rng)


def _shrink(simulation: MembershipSimulation, rng: random.Random) -> Steps:
    """Remove one or two members in sequence."""
    for _ in range(rng.choice((1, 2))):
        yield from _take_out(simulation, rng.choice([*simulation.members]), rng)


def _remove_leader(simulation: MembershipSimulation, rng: random.Random) -> Steps:
    yield from _take_out(simulation, simulation.leader or rng.choice([*simulation.members]), rng)


def _take_place(simulation: MembershipSimulation, old: int, rng: random.Random) -> Steps:
    if simulation.running >= MACHINES_MAX + 1:
        return
    # Sometimes the learner itself names the member that it replaces.
    host = simulation.start_machine(rng, replaces=str(old) if rng.random() < 0.3 else "")
    answer = yield _replace(simulation, old, host)
    if answer.get("done"):
        _stopped(simulation, old, rng)
    yield from _dismissed(simulation, [host])


def _replace_one(simulation: MembershipSimulation, rng: random.Random) -> Steps:
    yield from _take_place(simulation, rng.choice([*simulation.members]), rng)


def _replace_leader(simulation: MembershipSimulation, rng: random.Random) -> Steps:
    yield from _take_place(simulation, simulation.leader or rng.choice([*simulation.members]), rng)


def _replace_all(simulation: MembershipSimulation, rng: random.Random) -> Steps:
    """Replace the current members in sequence, possibly while one of them is down and misses everything."""
    members = rng.sample([*simulation.members], len(simulation.members))
    if rng.random() < 0.4:
        simulation.put_away(simulation.host_of(members[-1]), rng.randint(4_000_000, 12_000_000))
    for old in members[: rng.choice((2, len(members), len(members)))]:
        if old in simulation.members:
            yield from _take_place(simulation, old, rng)


def _renew(simulation: MembershipSimulation, rng: random.Random) -> Steps:
    """Replace a member that has lost its disk with a new replica at the same address."""
    lost = [replica for replica in simulation.members if replica in simulation.lost]
    replica = rng.choice(lost or [*simulation.members])
    host = simulation.host_of(replica)
    if host is None or (not lost and not simulation.may_lose(host)):
        return
    if not lost:
        simulation.lose(host)
    yield rng.randint(0, 2_000_000)
    if not simulation.move_to_new_group(host, rng, replaces=str(replica) if rng.random() < 0.3 else ""):
        return
    answer = yield _replace(simulation, replica, host)
    if answer.get("done"):
        simulation.kernel.seen["members: a lost disk's replica was replaced at its own address"] += 1


def _transfer(simulation: MembershipSimulation, rng: random.Random) -> Steps:
    if rng.random() < 0.7:
        target = rng.choice([*simulation.members])
        yield Command("transfer", lambda: (str(target), 0))
    else:
        listed = yield Command("list", lambda: ())
        former = int(listed.get("leader", 0))
        yield Command("transfer", lambda: ("", former))


def _one_too_many(simulation: MembershipSimulation, rng: random.Random) -> Steps:
    """Take down as many members as the group tolerates, and ask to remove another."""
    members = rng.sample([*simulation.members], len(simulation.members))
    down = members[: (len(members) - 1) // 2]
    for replica in down:
        simulation.put_away(simulation.host_of(replica), rng.randint(5_000_000, 8_000_000))
    yield rng.randint(2_600_000, 4_000_000)
    yield _remove(members[-1])


def _invalid_request(simulation: MembershipSimulation, rng: random.Random) -> Steps:
    """Make an invalid or redundant request: about an unknown or former member, or to replace a member with itself."""
    some = rng.choice([*simulation.members])
    host = simulation.host_of(some)
    if rng.random() < 0.5 and simulation.calm and len(simulation.members) in {2, 3, 5}:
        yield from _one_too_many(simulation, rng)
        return
    gone = rng.choice([*simulation.watch.members.left, 99])
    yield _remove(rng.choice((gone, "r77")))
    if host is not None and host.alive and simulation.learner(host) is not None:
        yield rng.choice((_replace(simulation, some, host), _add(simulation, host), _replace(simulation, gone, host)))


def _two_at_once(simulation: MembershipSimulation, rng: random.Random) -> Steps:
    """Start two independent operators at once."""
    others = [kind for kind in ACTIONS if kind != "two at once"]
    for _ in range(2):
        simulation.act(rng.choice(others), random.Random(rng.random()))
    simulation.kernel.seen["members: two operators at once"] += 1
    yield 0


ACTIONS: dict[str, tuple[float, Callable[[MembershipSimulation, random.Random], Steps]]] = {
    "grow": (2.0, _grow),
    "shrink": (1.0, _shrink),
    "remove the leader": (0.7, _remove_leader),
    "replace one": (1.0, _replace_one),
    "replace the leader": (0.7, _replace_leader),
    "replace all": (1.0, _replace_all),
    "renew": (0.7, _renew),
    "transfer": (0.7, _transfer),
    "blunder": (0.5, _invalid_request),
    "two at once": (0.5, _two_at_once),
}


def steps_of(simulation: MembershipSimulation, kind: str, rng: random.Random) -> Steps:
    """Return the steps of an action."""
    return ACTIONS[kind][1](simulation, rng)
