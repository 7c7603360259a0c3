# SPDX-License-Identifier: Apache-2.0
"""Injects faults into a group of replicas, repeatedly, while a test runs.

    with Nemesis(group, "kill-leader", "partition-leader", every=2) as nemesis:
        ...                             # the program under test
    print(nemesis)                      # what was done to the group, and when

Any object with the methods of `Group` will do: the pytest plugin's, or your own. At the end all faults are undone and
the group has a leader.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from itertools import combinations, product
from typing import Any, ClassVar, Final, Protocol, Self, TypeAlias

from dthreading.testing import NotHere

__all__ = ["NEMESES", "Group", "Nemesis", "Replica", "Striker"]

STALE_S: Final = 0.5
"""How long the centre of a star is cut off before the star begins, so that it lacks the latest entries."""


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

    def wait_until_ready(self) -> None:
        """Returns when there is a leader."""


Strike: TypeAlias = Callable[[Any, random.Random], AbstractContextManager[str]]
"""Injects a fault on entry, yields a description of it, and undoes it on exit."""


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
    shape = rng.randrange(3)
    if shape == 0:
        links, done = [(victim, other) for other in others], f"nobody hears {victim.name}, the leader"
    elif shape == 1:
        links, done = [(other, victim) for other in others], f"{victim.name}, the leader, hears nobody"
    else:
        pairs = [(one, two) for one in group.replicas for two in group.replicas if one is not two]
        links = rng.sample(pairs, rng.randint(1, len(pairs) // 2))
        done = "not heard are " + ", ".join(f"{one.name} by {two.name}" for one, two in links)
    for source, target in links:
        group.cut(source, target)
    try:
        yield done
    finally:
        group.heal()


def _bridge(group: Group, rng: random.Random) -> AbstractContextManager[str]:
    order, half = _leader_first(group, rng), len(group.replicas) // 2
    return _apart(group, product(order[:half], order[half + 1 :]), f"only {order[half].name} joins the two halves")


def _ring(group: Group, rng: random.Random) -> AbstractContextManager[str]:
    """Each replica reaches just enough neighbours for a majority. Three replicas become a chain."""
    order, size = _leader_first(group, rng), len(group.replicas)
    reach = (size // 2 + 1) // 2
    pairs = [(order[one], order[two]) for one, two in combinations(range(size), 2) if reach < two - one < size - reach]
    return _apart(group, pairs or [(order[0], order[-1])], f"the ring is {', '.join(one.name for one in order)}")


def _star(group: Group, rng: random.Random) -> AbstractContextManager[str]:
    """The leader is cut off, and the only replica that can succeed it has missed the latest entries."""
    leader, *others, centre = _leader_first(group, rng)
    with _apart(group, product([centre], [leader, *others]), ""):
        time.sleep(STALE_S)
    pairs = [(leader, centre), *combinations([leader, *others], 2)]
    return _apart(group, pairs, f"{leader.name}, the leader, is cut off, and the others reach only {centre.name}")


@contextmanager
def _apart(group: Group, pairs: Iterable[tuple[Any, Any]], done: str) -> Iterator[str]:
    try:
        for one, other in pairs:
            group.cut(one, other)
            group.cut(other, one)
        yield done
    finally:
        group.heal()


@contextmanager
def _slow_disk(group: Any, rng: random.Random) -> Iterator[str]:
    victim = _leader_or_random(group, rng)
    seconds = rng.choice((0.005, 0.05, 0.5, 2.0))
    group.slow_disk(victim, seconds)
    try:
        yield f"the disk of {victim.name} takes {seconds * 1000:.0f} ms more for each write"
    finally:
        group.slow_disk(victim, 0.0)


@contextmanager
def _replace_member(group: Any, rng: random.Random) -> Iterator[str]:
    """Either a replica is replaced by one at another address, or it loses its disk and a new one takes its address."""
    victim = _leader_or_random(group, rng)
    if rng.random() < 0.5:
        yield f"{victim.name} gives its place to {group.replace(victim).name}"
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


def _leader(group: Group, rng: random.Random) -> Any:
    """The leader; a random replica while there is none."""
    return group.leader() or rng.choice(group.replicas)


def _leader_first(group: Group, rng: random.Random) -> list[Any]:
    """The leader, and then the others in a random order."""
    leader = _leader(group, rng)
    return sorted(rng.sample(group.replicas, len(group.replicas)), key=lambda replica: replica is not leader)


def _leader_or_random(group: Group, rng: random.Random) -> Any:
    return _leader(group, rng) if rng.random() < 0.5 else rng.choice(group.replicas)


@contextmanager
def _killed(group: Group, victim: Any) -> Iterator[str]:
    group.kill(victim)
    try:
        yield f"{victim.name} is killed"
    finally:
        group.start(victim)


class Striker:
    """The base class of nemeses: a context manager that causes faults, called strikes, from a thread of its own.

    The first strike comes before the block begins. If it never finds anything to strike, it raises AssertionError at
    the end of the block, since the test has then shown nothing.

    Args:
        kinds: the kinds of strikes, of which one is chosen at random each time.
        every: seconds from the beginning of one strike to that of the next.
        lasts: the longest duration of one, in seconds; by default half of `every`. Most are much shorter.
        seed: the random seed. The same seed chooses the same strikes, though their effects may differ.

    Raises:
        ValueError: there is no nemesis of that name.

    """

    KINDS: ClassVar[Sequence[str]]

    def __init__(self, *kinds: str, every: float = 2.0, lasts: float | None = None, seed: int | None = None) -> None:
        unknown = [str(kind) for kind in kinds if kind not in self.KINDS]
        if unknown or not kinds:
            raise ValueError(f"which nemesis? {', '.join(unknown) or 'none'} is not among {', '.join(self.KINDS)}")
        if every <= 0:
            raise ValueError(f"every must be more than 0 seconds, not {every}")
        self.strikes = 0
        """How many strikes there have been."""
        self.seed = random.randrange(1 << 32) if seed is None else seed
        self._kinds = kinds
        self._every = every
        self._lasts = every / 2 if lasts is None else lasts
        self._undone = self._awaited = 0
        """How many strikes have been undone, and how many `wait` has waited for."""
        self._log: list[str] = []
        self._error: BaseException | None = None
        self._changed = threading.Condition()
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._run, name="nemesis", daemon=True)

    def __enter__(self) -> Self:
        self._began = time.monotonic()
        has_victims = self._begin()
        self._thread.start()
        try:
            self._until(lambda: self.strikes > 0 or not has_victims)
        except BaseException:
            self._end()
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: object) -> None:
        self._end()
        if error is not None:
            error.add_note(str(self))
        elif self._error is not None:
            raise self._error
        elif not self.strikes:
            raise AssertionError(f"the nemesis has struck nothing ({', '.join(self._kinds)}): it found no victim")

    def __str__(self) -> str:
        head = f"{self.strikes} strikes of {', '.join(self._kinds)} (seed {self.seed})"
        return "\n".join([head, *self._log])

    def wait(self, strikes: int = 1) -> None:
        """Waits until `strikes` more strikes are over than were waited for before."""
        for _ in range(strikes):
            self._awaited += 1
            self._until(lambda: self._undone >= self._awaited)

    # --- for subclasses

    def _begin(self) -> bool:
        """Called on entry. Returns whether there is a victim yet."""
        return True

    def _timeout_s(self) -> float | None:
        """The timeout for one strike; None for none."""
        return None

    def _strike(self, kind: str, rng: random.Random, seconds: float) -> None:
        """Injects the fault, calls `_struck`, and undoes the fault after `seconds` or when the context ends."""
        raise NotImplementedError

    # --- inside

    def _struck(self, done: str) -> None:
        with self._changed:
            self.strikes += 1
            self._log.append(f"{time.monotonic() - self._began:8.2f} s  {done}")
            self._changed.notify_all()

    def _until(self, condition: Callable[[], bool]) -> None:
        seconds = self._timeout_s()
        with self._changed:
            if not self._changed.wait_for(lambda: self._error or condition(), seconds):
                raise TimeoutError(f"the nemesis has finished no strike in {seconds:g} s: does any program run?")
        if self._error is not None:
            raise self._error

    def _end(self) -> None:
        self._ending.set()
        self._thread.join()

    def _run(self) -> None:
        rng = random.Random(self.seed)
        while not self._ending.is_set() and self._error is None:
            began = time.monotonic()
            try:
                # Each strike gets its own generator, so that its course does not change the next one.
                self._strike(rng.choice(self._kinds), random.Random(rng.random()), rng.random() ** 2 * self._lasts)
            except BaseException as error:  # noqa: BLE001 - raised where the test waits, or the context ends
                self._error = error
            with self._changed:
                self._undone = self.strikes
                self._changed.notify_all()
            self._ending.wait(max(0.0, began + self._every - time.monotonic()))


class Nemesis(Striker):
    """A `Striker` that causes faults in the replicas of a group.

    Args:
        group: the `Group` to strike.
        *kinds: any of "kill-leader", "kill-random", "pause", "slow-disk" and "replace-member". A `MachineGroup` also
            allows "partition-leader", "one-way-cuts", "bridge", "ring" and "star".
        every: as for `Striker`.
        lasts: as for `Striker`.
        seed: as for `Striker`.

    Raises:
        ValueError: there is no nemesis of that name, or the group does not support it.
        NotHere: the group has no links, or too few replicas for it.

    """

    KINDS: ClassVar = tuple(NEMESES)

    def __init__(
        self, group: Group, *kinds: str, every: float = 2.0, lasts: float | None = None, seed: int | None = None
    ) -> None:
        super().__init__(*kinds, every=every, lasts=lasts, seed=seed)
        if "slow-disk" in kinds and getattr(group, "slow_disk", None) is None:
            raise ValueError("slow-disk: the disks of this group's replicas cannot be slowed")
        if "replace-member" in kinds and getattr(group, "replace", None) is None:
            raise ValueError("replace-member: this group cannot replace its replicas")
        if not CUTS.isdisjoint(kinds) and (need_links := getattr(group, "need_links", None)):
            need_links()
        if len(group.replicas) == 1 and (useless := sorted({*CUTS, "replace-member"}.intersection(kinds))):
            raise NotHere(f"{useless[0]} does nothing to a group of one replica: start a group of 3")
        self._group = group

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: object) -> None:
        super().__exit__(kind, error, _)
        if error is None:
            self._group.wait_until_ready()

    def _strike(self, kind: str, rng: random.Random, seconds: float) -> None:
        with NEMESES[kind](self._group, rng) as done:
            self._struck(f"{done}, for {seconds:.2f} s")
            self._ending.wait(seconds)
