# SPDX-License-Identifier: Apache-2.0
"""The faults that a `Nemesis` injects into a group, and what it needs of the group to do so."""

import random
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from itertools import combinations, permutations, product
from typing import Any, Final, Protocol

__all__ = ["CUTS", "NEMESES", "Group", "Replica"]

STALE_S: Final = 0.5
"""How long the centre of a star is cut off before the star begins, so that it lacks the latest entries."""

DISK_DELAYS_S: Final = (0.005, 0.05, 0.5, 2.0)
"""The delays of a slow disk, of which each strike chooses one."""


class Replica(Protocol):
    """What a nemesis needs of a replica."""

    @property
    def name(self) -> str: ...

    @property
    def alive(self) -> bool: ...


class Group(Protocol):
    """What a nemesis needs of a group. The arguments are its replicas."""

    @property
    def replicas(self) -> Sequence[Replica]: ...

    def leader(self) -> Replica | None: ...

    # The arguments are `Any`, since each group accepts only its own class of replicas.
    def start(self, replica: Any, /) -> None: ...

    def kill(self, replica: Any, /) -> None: ...

    def pause(self, replica: Any, /) -> None: ...

    def resume(self, replica: Any, /) -> None: ...

    def partition(self, sides: Any, /) -> None:
        """Cuts the links between replicas on different sides."""

    def cut(self, source: Any, target: Any, /) -> None:
        """Cuts the link from `source` to `target`, in that direction only."""

    def heal(self) -> None:
        """Restores all links."""

    def wait_until_ready(self) -> object:
        """Returns when there is a leader."""


class _SlowableGroup(Group, Protocol):
    """What "slow-disk" needs in addition."""

    def slow_disk(self, replica: Replica, seconds: float, /) -> None: ...


class _ReplacingGroup(Group, Protocol):
    """What "replace-member" needs in addition."""

    def replace(self, replica: Replica, /) -> Replica: ...


type Strike = Callable[[Any, random.Random], AbstractContextManager[str]]
"""Injects a fault on entry, yields a description of it, and undoes it on exit.

The first argument is a `Group`, of which some faults need further methods. "star" prepares its fault before the entry.
"""


def _kill_leader(group: Group, rng: random.Random) -> AbstractContextManager[str]:
    return _killed(group, _leader(group, rng))


def _kill_random(group: Group, rng: random.Random) -> AbstractContextManager[str]:
    return _killed(group, rng.choice(group.replicas))


@contextmanager
def _pause(group: Group, rng: random.Random) -> Iterator[str]:
    victim = _leader_or_random(group, rng)
    group.pause(victim)
    try:
        yield f"{victim.name} stands still"
    finally:
        group.resume(victim)


@contextmanager
def _partition_leader(group: Group, rng: random.Random) -> Iterator[str]:
    victim = _leader(group, rng)
    group.partition([[victim], [replica for replica in group.replicas if replica is not victim]])
    try:
        yield f"{victim.name}, the leader, is cut off from the others"
    finally:
        group.heal()


@contextmanager
def _one_way_cuts(group: Group, rng: random.Random) -> Iterator[str]:
    """Cuts the leader's outgoing links, or its incoming ones, or random ones."""
    victim = _leader(group, rng)
    others = [replica for replica in group.replicas if replica is not victim]
    shape = rng.choice(("outgoing", "incoming", "random"))
    if shape == "outgoing":
        links = [(victim, other) for other in others]
        description = f"nobody hears {victim.name}, the leader"
    elif shape == "incoming":
        links = [(other, victim) for other in others]
        description = f"{victim.name}, the leader, hears nobody"
    else:
        pairs = list(permutations(group.replicas, 2))
        links = rng.sample(pairs, rng.randint(1, len(pairs) // 2))
        description = ", ".join(f"{target.name} does not hear {source.name}" for source, target in links)
    try:
        for source, target in links:
            group.cut(source, target)
        yield description
    finally:
        group.heal()


def _bridge(group: Group, rng: random.Random) -> AbstractContextManager[str]:
    """Two halves reach each other only through one replica."""
    order = _leader_first(group, rng)
    half = len(order) // 2
    pairs = product(order[:half], order[half + 1 :])
    return _disconnected(group, pairs, f"only {order[half].name} joins the two halves")


def _ring(group: Group, rng: random.Random) -> AbstractContextManager[str]:
    """Each replica reaches just enough neighbours for a majority. Three replicas become a chain."""
    order = _leader_first(group, rng)
    size = len(order)
    # A replica needs `size // 2` others for a majority, so it reaches half of them, rounded up, on each side. The pairs
    # that are further apart in both directions around the ring are cut.
    reach = (size // 2 + 1) // 2
    pairs = [(order[one], order[two]) for one, two in combinations(range(size), 2) if reach < two - one < size - reach]
    if not pairs:  # the ring is so small that all are neighbours, so it is opened into a chain
        pairs = [(order[0], order[-1])]
    names = ", ".join(replica.name for replica in order)
    return _disconnected(group, pairs, f"the ring is {names}")


def _star(group: Group, rng: random.Random) -> AbstractContextManager[str]:
    """The leader is cut off, and the only replica that can succeed it has missed the latest entries."""
    leader, *others, centre = _leader_first(group, rng)
    with _disconnected(group, product([centre], [leader, *others]), f"{centre.name} falls behind"):
        time.sleep(STALE_S)
    pairs = [(leader, centre), *combinations([leader, *others], 2)]
    description = f"{leader.name}, the leader, is cut off, and the others reach only {centre.name}"
    return _disconnected(group, pairs, description)


@contextmanager
def _disconnected(group: Group, pairs: Iterable[tuple[Replica, Replica]], description: str) -> Iterator[str]:
    try:
        for one, other in pairs:
            group.cut(one, other)
            group.cut(other, one)
        yield description
    finally:
        group.heal()


@contextmanager
def _slow_disk(group: _SlowableGroup, rng: random.Random) -> Iterator[str]:
    victim = _leader_or_random(group, rng)
    seconds = rng.choice(DISK_DELAYS_S)
    group.slow_disk(victim, seconds)
    try:
        yield f"the disk of {victim.name} takes {seconds * 1000:.0f} ms more for each write"
    finally:
        group.slow_disk(victim, 0.0)


@contextmanager
def _replace_member(group: _ReplacingGroup, rng: random.Random) -> Iterator[str]:
    """Either a replica is replaced by one at another address, or it loses its disk and a new one takes its address."""
    victim = _leader_or_random(group, rng)
    if rng.random() < 0.5:
        successor = group.replace(victim)
        yield f"{victim.name} gives its place to {successor.name}"
        return
    group.kill(victim)
    try:
        yield f"{victim.name} is killed, and its disk lost"
    finally:
        group.replace(victim)


NEMESES: Final[dict[str, Strike]] = {
    "kill-leader": _kill_leader,
    "kill-random": _kill_random,
    "pause": _pause,
    "partition-leader": _partition_leader,
    "one-way-cuts": _one_way_cuts,
    "slow-disk": _slow_disk,
    "replace-member": _replace_member,
    "bridge": _bridge,
    "ring": _ring,
    "star": _star,
}
"""The faults, by the names that tests use."""

CUTS: Final = frozenset({"partition-leader", "one-way-cuts", "bridge", "ring", "star"})
"""The faults that need a group whose links can be cut."""


def _leader(group: Group, rng: random.Random) -> Replica:
    """The leader; a random replica while there is none."""
    return group.leader() or rng.choice(group.replicas)


def _leader_first(group: Group, rng: random.Random) -> list[Replica]:
    """The leader, and then the others in a random order."""
    leader = _leader(group, rng)
    shuffled = rng.sample(group.replicas, len(group.replicas))
    return sorted(shuffled, key=lambda replica: replica is not leader)


def _leader_or_random(group: Group, rng: random.Random) -> Replica:
    if rng.random() < 0.5:
        return _leader(group, rng)
    return rng.choice(group.replicas)


@contextmanager
def _killed(group: Group, victim: Replica) -> Iterator[str]:
    group.kill(victim)
    try:
        yield f"{victim.name} is killed"
    finally:
        group.start(victim)
