# SPDX-License-Identifier: Apache-2.0
"""Scenario in which programs commit transactions through outages, crashes and resent calls.

The reference model checks each log entry. The bank and the pipeline check what programs see, so they also find the
client's faults.
"""

import random
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, ClassVar, Final
from unittest import mock

import dthreading
from dthreading import Transaction, queue
from dthreading._client.queues import calls
from replicas.machine import alarms
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.group.plan import Fault
from tests.faults.sim.scenarios import user_programs
from tests.faults.sim.scenarios.containers import ContainersSimulation, Depositing, writing
from tests.faults.transactional import Bank, Pipeline

if TYPE_CHECKING:
    from tests.faults.sim.clients.processes import Process
    from tests.faults.sim.group.plan import Plan
    from tests.faults.sim.workloads.base import Scene

__all__ = ["TransactionsSimulation", "plan_of"]

FAULTS_US: Final = 15_000_000
BRIEF_FAULTS: Final = ("hang up", "hang up", "two roads", "kill client", "kill replica", "cut power", "hand over")
"""Each strikes once, besides the outages."""


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: the beginning of that of user programs, with more faults and the programs below."""
    plan = user_programs.plan_of(seed)
    rng = random.Random(f"{seed}/transactions")
    faults = [fault for fault in plan.faults if fault.at_us < FAULTS_US]
    for kind in BRIEF_FAULTS:
        faults.append(Fault(f"m{len(faults)}", rng.randrange(FAULTS_US), kind, rng.getrandbits(32)))
    return plan._replace(
        faults_us=FAULTS_US,
        clients=tuple(part._replace(uses=tuple(TransactionsSimulation.kinds)) for part in plan.clients),
        faults=tuple(faults),
        moments=tuple(sorted(fault.at_us for fault in faults)),
    )


def _pause(scene: Scene, process: Process, rng: random.Random) -> None:
    """Sleep briefly, or sometimes until a fault has struck."""
    process.sleep(scene.until_fault(rng) if rng.random() < 0.2 else 0.02)


class Banking(Program):
    """Transfers and audits."""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, Bank(rng, partial(_pause, self.scene, process, rng)))

    def _turn(self, process: Process, rng: random.Random, bank: Bank) -> None:
        with writing(process):
            if rng.random() < 0.7:
                bank.transfer()
            elif bank.audit():
                process.saw("bank: audited")


class Working(Program):
    """Each thread works at all stages of the pipeline, and checks it when the faults are over."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._acknowledged: set[str] = set()

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        def run() -> None:
            pipeline = Pipeline(rng, partial(_pause, self.scene, process, rng))
            stages = (partial(self._submit, pipeline), pipeline.pass_on, pipeline.collect)
            while self.scene.busy():
                process.sleep(self.scene.thinks(rng, think_s / 4).seconds)
                with suppress(*LOSSES):
                    rng.choice(stages)()
            while True:
                with suppress(*LOSSES):
                    pipeline.finish(set(self._acknowledged))
                    process.saw("pipeline: checked")
                    return

        yield run

    def _submit(self, pipeline: Pipeline) -> None:
        """Submit the next job, as other threads may do at the same time."""
        job = f"job {len(self._acknowledged)}"
        pipeline.submit(job)
        self._acknowledged.add(job)


class Fenced(Depositing):
    """A transaction under a lock overwrites no other deposit, even if the lock is lost before the commit."""

    def store(self, balance: dthreading.Value[int], amount: int) -> None:
        with Transaction() as t:
            t.set(balance, "value", amount)


class Outliving(Program):
    """A transaction that outlives its block changes nothing, although its session goes on."""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, queue.Queue(name="returned"), dthreading.List(name="never"))

    def _turn(self, process: Process, jobs: queue.Queue[int], never: dthreading.List[int]) -> None:
        with suppress(*LOSSES, queue.Empty):
            assert not never, "a transaction has happened after its job went back"
            if jobs.empty():
                jobs.put(0)
            with ExitStack() as outer, suppress(KeyError), jobs.task(block=False) as job:
                outer.enter_context(Transaction(finish=jobs)).append(never, job)
                raise KeyError
        process.sleep(2.0)


class Mixing(Program):
    """Random steps beside plain calls, on full queues and busy containers. Each transaction counts itself."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._tokens = count()

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        timed, crowded = (_MixedObjects(process, rng, is_timed=is_timed) for is_timed in (True, False))
        commits: dthreading.Dict[int, int] = dthreading.Dict(name="commits")

        def commit(objects: _MixedObjects, token: int) -> None:
            expected = 0
            with suppress(dthreading.Conflict, queue.Full, TypeError):
                with Transaction(timeout=rng.choice((0, 0.5))) as t:
                    t.increment(commits, token)
                    objects.add_steps(t)
                expected = 1
            found = commits.pop(token, 0)
            assert found == expected, f"a transaction has happened {found} times, and its caller assumes {expected}"

        def turn() -> None:
            objects = rng.choice((timed, crowded, crowded))
            with suppress(*LOSSES):
                commit(objects, next(self._tokens))
                objects.make_plain_call()

        return turn


class _MixedObjects:
    """One thread's proxies for `Mixing`.

    Objects either have delays and expiry, or make transactions wait. A waiting transaction may happen in a `Time`
    entry, and the model does not know in which order that entry wakes the objects.
    """

    def __init__(self, process: Process, rng: random.Random, *, is_timed: bool) -> None:
        self._process = process
        self._rng = rng
        self._is_timed = is_timed
        name, maxsize = ("timed", 0) if is_timed else ("crowded", 1)
        self._entries: dthreading.Dict[int, object] = dthreading.Dict(name=f"{name} entries")
        self._numbers: dthreading.List[int] = dthreading.List(range(5), name=f"{name} numbers")
        self._queues = [cls(maxsize, name=f"{name} {cls.__name__}") for cls in (queue.LifoQueue, queue.PriorityQueue)]

    def add_steps(self, t: Transaction) -> None:
        rng, entries = self._rng, self._entries
        if rng.random() < 0.2:
            t.expect(entries, 0, 1.0)  # equal to the 1 that may be there, but with other bytes
        for _ in range(rng.randint(1, 6)):
            key = rng.randrange(2)
            seconds = rng.choice((None, 0.3)) if self._is_timed else None
            steps = [
                partial(t.set, entries, key, rng.choice((1, 1, "no number")), seconds),
                partial(t.increment, entries, key, 1, seconds),
                partial(t.discard, entries, key),
                partial(t.append, self._numbers, rng.randrange(100)),
                *[partial(t.put, one, rng.randrange(100), seconds) for one in self._queues],
            ]
            rng.choice(steps)()

    def make_plain_call(self) -> None:
        calls = [
            *[partial(one.get_many, 3, timeout=0.1) for one in self._queues],
            partial(self._entries.wait_for, 0, lambda value: value == 2, 0.1),
        ]
        if self._is_timed:
            calls.append(partial(self._entries.change, 1, self._slowly, 0))
        else:
            calls.append(partial(self._numbers.sort, key=self._slowly))
        with suppress(queue.Empty, TimeoutError):
            self._rng.choice(calls)()

    def _slowly(self, _: object) -> int:
        """Take so long that the caller conflicts with others, and asks for a turn."""
        self._process.sleep(0.05)
        return self._rng.randrange(100)


class TransactionsSimulation(ContainersSimulation):
    """A simulation of the programs above."""

    kinds: ClassVar = {
        "banking": Banking,
        "working": Working,
        "depositing": Fenced,
        "outliving": Outliving,
        "mixing": Mixing,
    }

    def run(self) -> None:
        with (
            mock.patch.object(calls, "monotonic", self._now_s),
            mock.patch.object(alarms, "WORK_AT_ONCE", 1_000_000),  # the model runs all deferred calls in one entry
        ):
            super().run()
