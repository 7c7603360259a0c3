# SPDX-License-Identifier: Apache-2.0
"""Each nemesis injects faults and heals them, tested against a fake group that records the calls."""

import random
import threading
from typing import Any

import pytest

from dthreading.testing.nemesis import NEMESES, Nemesis, Striker, unused_kinds


class Written:
    """A fake replica."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.alive = True


class Group:
    """See above. What is wrong with it at the moment is in `harm`."""

    def __init__(self, size: int = 3) -> None:
        self.replicas = [Written(f"r{number}") for number in range(size)]
        self.harm: set[Any] = set()
        self.seen: list[Any] = []
        self.struck = threading.Semaphore(0)

    def leader(self) -> Written:
        return self.replicas[1]

    def wait_until_ready(self) -> None:
        assert not self.harm, "it is not whole"

    def heal(self) -> None:
        self.harm = {harm for harm in self.harm if harm[0] != "cut"}

    def partition(self, sides: Any) -> None:
        one, others = sides
        for other in others:
            self.cut(one[0], other)

    def cut(self, source: Written, target: Written) -> None:
        self._harm("cut", source.name, target.name)

    def kill(self, replica: Written) -> None:
        self._harm("dead", replica.name)

    def start(self, replica: Written) -> None:
        self.harm.remove(("dead", replica.name))

    def pause(self, replica: Written) -> None:
        self._harm("still", replica.name)

    def resume(self, replica: Written) -> None:
        self.harm.remove(("still", replica.name))

    def slow_disk(self, replica: Written, seconds: float) -> None:
        if seconds:
            self._harm("slow", replica.name)
        else:
            self.harm.remove(("slow", replica.name))

    def replace(self, replica: Written) -> Written:
        """Replaces a replica by a healthy one of the same name."""
        self.harm = {harm for harm in self.harm if harm[1] != replica.name}
        self.seen.append(("replaced", replica.name))
        self.struck.release()
        return replica

    def _harm(self, *harm: Any) -> None:
        self.harm.add(harm)
        self.seen.append(harm)
        self.struck.release()


@pytest.fixture(autouse=True)
def _no_wait_for_stale_centre(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dthreading.testing.nemesis.STALE_S", 0.0)


@pytest.mark.parametrize(
    ("kind", "reached"),
    [
        ("bridge", [1, 1, 2]),
        ("bridge", [2, 2, 2, 2, 4]),
        ("ring", [1, 1, 2]),
        ("ring", [2] * 5),
        ("ring", [4] * 7),
        ("star", [0, 1, 1]),
        ("star", [0, 1, 1, 1, 3]),
    ],
)
def test_partial_partition_leaves_some_replica_a_majority(kind: str, reached: list[int]) -> None:
    group = Group(len(reached))
    with NEMESES[kind](group, random.Random(0)):
        cut = [sum(source == replica.name for _, source, _ in group.harm) for replica in group.replicas]
    assert sorted(len(reached) - 1 - count for count in cut) == reached


@pytest.mark.parametrize("kind", NEMESES)
def test_each_nemesis_strikes_repeatedly_and_heals_group(kind: str) -> None:
    group = Group()
    with Nemesis(group, kind, every=0.001, seed=7) as nemesis:
        for _ in range(20):
            assert group.struck.acquire(timeout=30)
    assert nemesis.strikes > 1
    assert f"{nemesis.strikes} strikes of {kind} (seed 7)" in str(nemesis)
    if kind in {"kill-leader", "partition-leader"}:
        assert {harm[1] for harm in group.seen} == {"r1"}
    elif kind != "one-way-cuts":
        assert {harm[1] for harm in group.seen} > {"r1"}


def test_nemesis_is_deterministic_for_a_seed() -> None:
    seen = []
    for _ in range(2):
        group = Group()
        with Nemesis(group, *NEMESES, every=0.001, seed=3):
            for _ in range(50):
                assert group.struck.acquire(timeout=30)
        seen.append(group.seen[:50])
    assert seen[0] == seen[1]


def test_strike_error_is_raised_and_failed_test_lists_strikes() -> None:
    class Broken(Group):
        def kill(self, replica: Written) -> None:
            self.struck.release()
            raise OSError(f"{replica.name} cannot be killed")

    group = Broken()
    with pytest.raises(OSError, match="r1 cannot be killed"), Nemesis(group, "kill-leader"):
        assert group.struck.acquire(timeout=30)
    group = Group()

    def fail() -> None:
        with Nemesis(group, "kill-leader", every=0.001):
            assert group.struck.acquire(timeout=30)
            raise KeyError("the test's own")

    with pytest.raises(KeyError) as failed:
        fail()
    assert "r1 is killed" in failed.value.__notes__[0]


def test_unknown_or_unsupported_nemesis_is_refused() -> None:
    with pytest.raises(ValueError, match="kill-leader, kill-random, pause"):
        Nemesis(Group(), "earthquake")
    with pytest.raises(ValueError, match="unknown fault"):
        Nemesis(Group())
    group = Group()
    group.slow_disk = None  # type: ignore[assignment,method-assign]
    with pytest.raises(ValueError, match="cannot be slowed"):
        Nemesis(group, "slow-disk")
    group.replace = None  # type: ignore[assignment,method-assign]
    with pytest.raises(ValueError, match="cannot replace"):
        Nemesis(group, "replace-member")
    with pytest.raises(ValueError, match="more than 0"):
        Nemesis(group, "pause", every=0)


def test_wait_for_strike_that_cannot_come_raises(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Nemesis, "_timeout_s", lambda _: 30.0)  # else a failure would hang
    with Nemesis(Group(), "pause", every=3600) as nemesis:
        pass
    nemesis.wait()
    with pytest.raises(RuntimeError, match="the nemesis has ended"):
        nemesis.wait()


def test_one_way_cuts_are_healed_if_one_fails() -> None:
    class Broken(Group):
        def cut(self, source: Written, target: Written) -> None:
            super().cut(source, target)
            raise OSError("no answer")

    group = Broken()
    with pytest.raises(OSError, match="no answer"), NEMESES["one-way-cuts"](group, random.Random(0)):
        pass
    assert not group.harm


def test_invalid_seed_raises_on_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Nemesis, "_timeout_s", lambda _: 10.0)  # else a failure would hang
    seed: Any = (1, 2)
    with pytest.raises(TypeError, match="seed"), Nemesis(Group(), "pause", seed=seed):
        pass


class Recorder(Striker):
    """Records its strikes. The kinds in `without_victim` find none, once for each time that they are listed."""

    KINDS = ("a", "b", "c")

    def __init__(self, *kinds: str, without_victim: str = "", **how: Any) -> None:
        super().__init__(*kinds, **how)
        self.without_victim = list(without_victim)
        self.struck: list[str] = []

    def _strike(self, kind: str, rng: random.Random, seconds: float) -> None:
        if kind in self.without_victim:
            self.without_victim.remove(kind)
        else:
            self.struck.append(kind)
            self._struck(kind)


@pytest.mark.parametrize("kinds", ["abc", "aaabc"])
def test_first_strikes_use_each_kind_once_in_random_order(kinds: str) -> None:
    orders = set()
    for seed in range(30):
        with Recorder(*kinds, every=0.0001, seed=seed) as nemesis:
            nemesis.wait(strikes=3)
        orders.add("".join(nemesis.struck[:3]))
    assert orders == {"abc", "acb", "bac", "bca", "cab", "cba"}


def test_kind_without_victim_stays_due_and_does_not_hold_up_others() -> None:
    with Recorder("a", "b", "c", without_victim="ab" * 100_000, every=0.0001, seed=1) as nemesis:
        nemesis.wait(strikes=3)
    assert unused_kinds([nemesis]) == ["a", "b"]
    with Recorder("a", every=3600) as other:
        pass
    assert unused_kinds([nemesis, other]) == ["b"]


@pytest.mark.parametrize("seed", range(12))
def test_seed_keeps_its_kinds_except_for_early_repeats(seed: int) -> None:
    rng = random.Random(seed)
    drawn = [(rng.choice("abc"), rng.random(), rng.random())[0] for _ in range(8)]  # as in 0.8.0
    with Recorder(*"abc", every=0.0001, seed=seed) as nemesis:
        nemesis.wait(strikes=len(drawn))
    for number, kind in enumerate(drawn):
        is_early_repeat = number < 3 and kind in nemesis.struck[:number]
        assert is_early_repeat or nemesis.struck[number] == kind
