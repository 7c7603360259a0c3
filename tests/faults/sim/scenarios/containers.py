# SPDX-License-Identifier: Apache-2.0
"""Scenario in which programs' threads share containers through outages about as long as their leases."""

import math
import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, ClassVar, Final
from unittest import mock

import dthreading
from dthreading._client.containers import operations, read_modify_write
from tests.faults.sim.checkers.invariants.documented_errors import heard
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.group.simulation import NEW_SEEDS
from tests.faults.sim.scenarios import user_programs
from tests.faults.sim.scenarios.user_programs import ProgramsSimulation

if TYPE_CHECKING:
    from tests.faults.sim.clients.processes import Process
    from tests.faults.sim.group.plan import Plan
    from tests.faults.sim.workloads.base import Scene

__all__ = ["ContainersSimulation", "plan_of"]

RENEWING_SEEDS: Final = NEW_SEEDS[1::8]
"""The seeds that run only `Renewing`."""

ASSIGNING_SEEDS: Final = NEW_SEEDS[5::8]
"""The seeds that run only `Assigning`. The remaining ones run all other programs."""


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: that of user programs, with the programs below."""
    plan = user_programs.plan_of(seed)
    own_seeds = {"renewing": RENEWING_SEEDS, "assigning": ASSIGNING_SEEDS}
    uses = tuple(use for use, seeds in own_seeds.items() if seed in seeds)
    uses = uses or tuple(use for use in ContainersSimulation.kinds if use not in own_seeds)
    return plan._replace(clients=tuple(part._replace(uses=uses) for part in plan.clients))


@contextmanager
def writing(process: Process) -> Iterator[None]:
    """Check that a write fails only as a `put` may, and suppress the error."""
    with suppress(*LOSSES), heard(process, "`put`", waits=False):
        yield


class Counting(Program):
    """`change` loses and doubles no increment, and `wait_for` returns only what its predicate accepts."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._begun = 0
        self._results = {100}

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, dthreading.Dict({"runs": 100}, name="counts"))

    def _turn(self, process: Process, rng: random.Random, counts: dthreading.Dict[str, int]) -> None:
        def increment(runs: int) -> int:
            process.sleep(rng.choice((0.001, 0.2)))
            return runs + 1

        known = max(self._results)
        with writing(process):
            if rng.random() < 0.25:
                try:
                    assert counts.wait_for("runs", lambda runs: runs > known + 1, rng.choice((0.05, 2.0))) > known + 1
                    process.saw("containers: a wait has ended")
                except TimeoutError:
                    process.saw("containers: a wait has timed out")
                return
            self._begun += 1
            result = counts.increment("runs") if rng.random() < 0.2 else counts.change("runs", increment)
            assert result not in self._results, f"two increments have made {result}"
            assert known < result <= 100 + self._begun, f"{result} after {known}, of {self._begun} increments"
            self._results.add(result)


class Logging(Program):
    """A change that is written through is never lost, and an `update` is atomic."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._tokens = count()
        self._logged: set[int] = set()

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, dthreading.Dict({"job": {"log": []}}, name="jobs"))

    def _turn(self, process: Process, rng: random.Random, jobs: dthreading.Dict[Any, Any]) -> None:
        token, logged = next(self._tokens), {*self._logged}
        with writing(process):
            seen = jobs.copy()
            log = seen["job"]["log"]
            assert logged <= {*log}, f"{logged - {*log}} have vanished"
            assert len(log) == len({*log}), f"a line was logged twice: {log}"
            assert seen.get("left") == seen.get("right"), f"half an update: {seen}"
            if rng.random() < 0.4:
                jobs.update(left=token, right=token)
            elif rng.random() < 0.4:
                assert jobs.setdefault(key := rng.randrange(4), key) == key
                jobs.pop(rng.randrange(4), None)
            else:
                job = jobs["job"]
                process.sleep(self.scene.until_fault(rng) / 10)
                job["log"].append(token)
                self._logged.add(token)


class Popping(Program):
    """Each element of a List is popped by one caller, even while others reorder it."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._tokens = count()
        self._popped: set[int] = set()

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, dthreading.List(name="work"))

    def _turn(self, process: Process, rng: random.Random, work: dthreading.List[int]) -> None:
        def slowly(token: int) -> int:
            process.sleep(0.005)
            return token

        way = rng.random()
        with writing(process), suppress(IndexError):
            if way < 0.4:
                work.insert(rng.choice((0, 1, 99)), next(self._tokens))
            elif way < 0.45:
                del work[4::2]
            elif way < 0.6:
                work.sort(key=slowly)
            else:
                token = work.pop(rng.choice((0, -1)))
                assert token not in self._popped, f"{token} was popped twice"
                self._popped.add(token)


class Depositing(Program):
    """A read and a write under a lock overwrite no other deposit, even if the lock is lost between them."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._balances: set[int] = set()

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, dthreading.Value(0, name="balance"))

    def _turn(self, process: Process, rng: random.Random, balance: dthreading.Value[int]) -> None:
        with suppress(*LOSSES), balance.get_lock():
            amount = balance.value + 1
            process.sleep(self.scene.until_fault(rng))
            self.store(balance, amount)
            assert amount not in self._balances, f"two deposits have made {amount}"
            self._balances.add(amount)

    def store(self, balance: dthreading.Value[int], amount: int) -> None:
        balance.value = amount


class Leasing(Program):
    """An entry never expires early, whatever happens to leaders and their clocks, and `add` admits one caller."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._taken_until_us: dict[int, float] = {}

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, dthreading.Dict(name="leases"))

    def _now_us(self) -> int:
        """True time, plus the jumps of monotonic clocks, which no replica can tell from time that has passed."""
        return self.scene.kernel.now_us + self.scene.kernel.seen["microseconds that clocks have jumped"]

    def _turn(self, process: Process, rng: random.Random, leases: dthreading.Dict[int, None]) -> None:
        key, ttl, began_us = rng.randrange(3), rng.choice((0.1, 2.0, 8.0)), self._now_us()
        until_us = self._taken_until_us.get(key, 0)
        with writing(process):
            if leases.add(key, None, ttl):
                early_us = until_us - self._now_us()
                assert early_us <= 0, f"{key} has expired {early_us} us early"
                # A simulated clock may be 1 % fast, and is read in whole milliseconds.
                self._taken_until_us[key] = max(self._taken_until_us.get(key, 0), began_us + ttl * 985_000 - 2000)


class Renewing(Leasing):
    """`touch` replaces an entry's time to live, and the entry then does not expire before the new one is over."""

    def _turn(self, process: Process, rng: random.Random, leases: dthreading.Dict[int, None]) -> None:
        key = 2 * process.node + rng.randrange(2)  # no other thread changes it
        ttl = rng.choice((0.1, 2.0, 8.0, None))
        began_us = self._now_us()
        until_us = self._taken_until_us.pop(key, 0)  # nothing is known after a call that fails
        with writing(process):
            if leases.touch(key, ttl):
                process.saw("containers: an entry was renewed")
            else:
                assert until_us <= self._now_us(), f"{key} has expired {until_us - self._now_us()} us early"
                leases.add(key, None, ttl)
            self._taken_until_us[key] = began_us + (math.inf if ttl is None else ttl * 985_000 - 2000)


class Assigning(Program):
    """`+=` loses no element that another process has added, and is refused for an entry with a time to live."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._begun = 0
        self._added: set[int] = set()

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, dthreading.Dict({"kept": []}, name="lists"))

    def _turn(self, process: Process, rng: random.Random, lists: dthreading.Dict[str, list[int]]) -> None:
        added_before = self._added.copy()
        self._begun += 1
        number = self._begun
        with writing(process):
            if rng.random() < 0.7:
                lists["kept"] += [number]
                self._added.add(number)
                lost = added_before.difference(lists.copy()["kept"])
                assert not lost, f"{lost} were added, and are lost"
                return
            lists.add("expiring", [], ttl=1e6)
            try:
                lists["expiring"] = lists["expiring"] if rng.random() < 0.5 else [number]
            except RuntimeError as error:
                if "has a time to live" not in str(error):
                    raise
            else:
                raise AssertionError("an assignment has ended a time to live")


class Visiting(Program):
    """`Set.add` tells one caller that an element is new, even while others remove different ones."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._visited: set[int] = set()

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, dthreading.Set(name="visited"))

    def _turn(self, process: Process, rng: random.Random, visited: dthreading.Set[int]) -> None:
        with writing(process):
            if rng.random() < 0.3:
                visited.symmetric_difference_update((-1, -rng.randint(2, 4)))
            elif rng.random() < 0.1:
                visited.difference_update((-1, -2))
            elif visited.add(page := rng.randrange(len(self._visited) + 2)):
                assert page not in self._visited, f"{page} was new twice"
                self._visited.add(page)


class ContainersSimulation(ProgramsSimulation):
    """A simulation of programs that share containers."""

    kinds: ClassVar = {
        "counting": Counting,
        "logging": Logging,
        "popping": Popping,
        "depositing": Depositing,
        "leasing": Leasing,
        "visiting": Visiting,
        "renewing": Renewing,
        "assigning": Assigning,
    }

    def run(self) -> None:
        with (
            mock.patch.object(operations, "monotonic", self._now_s),
            mock.patch.object(read_modify_write, "monotonic", self._now_s),
            mock.patch.dict(read_modify_write._contended, clear=True),
        ):
            super().run()

    def _now_s(self) -> float:
        return self.kernel.now_us / 1e6
