# SPDX-License-Identifier: Apache-2.0
"""The program of the scenario `large` that puts and gets items."""

import asyncio
import random
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import dthreading
import dthreading.asyncio.async_proxies  # it is loaded on first use, but a mutant's module must be loaded at the start
from dthreading import Transaction, queue
from tests.faults.sim.checkers.invariants.writes import INITIAL, Writes, value_of
from tests.faults.sim.clients.programs import LOSSES
from tests.faults.sim.scenarios.interrupted_programs import InterruptedProgram, InterruptibleProcess

if TYPE_CHECKING:
    from tests.faults.sim.clients.processes import Process
    from tests.faults.sim.workloads.base import Scene

__all__ = ["Working"]

CLASSES: Final = (
    (queue.Queue, dthreading.asyncio.Queue),
    (queue.LifoQueue, dthreading.asyncio.LifoQueue),
    (queue.PriorityQueue, dthreading.asyncio.PriorityQueue),
)
OPTIONS: Final = (
    {},
    {"redeliver": True},
    {"redeliver": True, "max_deliveries": 1},
    {"max_deliveries": 1},
    {"redeliver": True, "max_deliveries": 2, "retry_delay": 0.05},
)
WORK_S: Final = 0.05
"""How long a worker has its items."""
DRAIN_US: Final = 40_000_000
"""How long it may take after the faults until all jobs are done."""


class JobFailed(Exception):
    """What a job raises."""


class Get(NamedTuple):
    """One attempt of a worker to get items, and what was known when it began."""

    process: Process
    losses: int
    """How many sessions the process had lost. The get is made in a later session, if not in the next."""
    finished: frozenset[int]

    @property
    def is_in_doubt(self) -> bool:
        """Whether its session may have ended, so that its items may have gone back or been lost."""
        return not self.process.alive or self.process.losses > self.losses


class Working(InterruptedProgram):
    """Each item that was put is done, by one worker at a time. One that was finished or refused is not delivered."""

    loop_share = 0.4

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        rng = scene.kernel.rng("jobs")
        self._thread_class, self._task_class = rng.choice(CLASSES)
        self._maxsize = rng.choice((0, 0, 1, 3))
        self._options = rng.choice(OPTIONS)
        self._retry_share = rng.choice((0.01, 0.07))
        """The share of actions that retry the failed items. With the lower one, they pile up."""
        self._is_starved = rng.random() < 0.5
        """Whether few items are put or fail, so that workers mostly wait."""
        self._writes = Writes()
        self._done = {INITIAL}
        self._finished: set[int] = set()
        """The items whose tasks are known to have ended."""
        self._holders: list[tuple[int, Get]] = []
        self._unreturned: list[Get] = []
        """The plain gets that are under way, or were cut short."""

    def _queue(self, process: Process, cls: type) -> Any:
        return self.proxy(process, cls, self._maxsize, name="jobs", **self._options)

    # --- threads

    def act(self, process: InterruptibleProcess, rng: random.Random) -> None:
        jobs = self._queue(process, self._thread_class)
        way, delay = rng.random(), rng.choice((None, None, 0.1))
        with suppress(queue.Empty, JobFailed):
            if way < 0.3:
                with self._writes.writing() as token:
                    jobs.put(_job(token), rng.random() < 0.7, rng.choice((0.02, 1.0)), delay=delay)
            elif way < 0.42 and not self._is_starved:
                with self._putting_batch() as batch:
                    jobs.put_many(batch, timeout=0.3, delay=delay)
            elif way < 0.55:
                self._get(process, rng, jobs)
            elif way < 0.75:
                self._work_on_batch(process, rng, jobs)
            elif way < 0.85:
                self._finish_in_transaction(process, jobs)
            elif way < 0.85 + self._retry_share:
                jobs.retry_failed(rng.choice((None, None, 2, 9)))
            else:
                get = self._begin_get(process)
                self._check_delivery(get, jobs.peek(2))

    def _get(self, process: InterruptibleProcess, rng: random.Random, jobs: Any) -> None:
        with self._getting(process) as get:
            taken = jobs.get_many(1, rng.random() < 0.7, rng.choice((0.02, 0.5)))
        process.cancel_interrupt()  # the task would stay open
        with self._holding(get, taken) as tokens:
            self._done.update(tokens)
            process.sleep(WORK_S)
        jobs.task_done()

    def _work_on_batch(self, process: Process, rng: random.Random, jobs: Any) -> None:
        get = self._begin_get(process)
        with jobs.tasks(3, timeout=0.3) as taken, self._holding(get, taken) as tokens:
            process.sleep(WORK_S)
            self._fail_or_do(rng, tokens)

    def _finish_in_transaction(self, process: Process, jobs: Any) -> None:
        get = self._begin_get(process)
        with jobs.task(timeout=0.3) as job:
            with self._holding(get, [job]) as tokens:
                self._done.update(tokens)
                process.sleep(WORK_S)
            with Transaction(finish=jobs) as t:
                t.increment(self.proxy(process, dthreading.Dict, name="results"), "done")
            self._finished.update(tokens)

    # --- tasks

    async def act_in_task(self, process: Process, rng: random.Random) -> None:
        jobs = self._queue(process, self._task_class)
        way = rng.random()
        with suppress(TimeoutError, asyncio.QueueEmpty, JobFailed):
            if way < 0.4:
                with self._writes.writing() as token:
                    async with asyncio.timeout(rng.choice((0.1, 1.0))):
                        await jobs.put(_job(token), delay=rng.choice((None, None, 0.1)))
            elif way < 0.5 and not self._is_starved:
                with self._putting_batch() as batch:
                    await jobs.put_many(batch, timeout=0.3)
            elif way < 0.7:
                await self._get_in_task(process, jobs)
            else:
                get = self._begin_get(process)
                async with jobs.task(timeout=0.3) as job:
                    with self._holding(get, [job]) as tokens:
                        await asyncio.sleep(WORK_S)
                        self._fail_or_do(rng, tokens)

    async def _get_in_task(self, process: Process, jobs: Any) -> None:
        with self._getting(process) as get:
            taken = await jobs.get_many(1, timeout=0.3)
        with self._holding(get, taken) as tokens:  # without an await, whose cancellation would leave the task open
            self._done.update(tokens)
        jobs.task_done()

    # --- checks

    def finish(self, process: Process) -> None:
        """Do the remaining jobs, and check that no more are missing than may have been lost."""
        jobs, kernel = self._queue(process, self._thread_class), self.scene.kernel
        until_us = kernel.now_us + DRAIN_US
        while len(missing := self._writes.acknowledged.keys() - self._done) > self._may_be_lost():
            assert kernel.now_us < until_us, f"{missing} were put, and are lost: {self._options}"
            with suppress(*LOSSES, queue.Empty):
                jobs.retry_failed()
                get = self._begin_get(process)
                with jobs.tasks(4, timeout=1.0) as taken:
                    self._done.update(self._check_delivery(get, taken))
        process.saw("large: all jobs were done")

    def _may_be_lost(self) -> int:
        """Without redelivery, a plain get that does not return may lose its item when its session ends."""
        if self._options.get("redeliver"):
            return 0
        return sum(get.is_in_doubt for get in self._unreturned)

    def _fail_or_do(self, rng: random.Random, tokens: list[int]) -> None:
        if rng.random() < (0.1 if self._is_starved else 0.7):
            raise JobFailed
        self._done.update(tokens)

    @contextmanager
    def _putting_batch(self) -> Iterator[list[tuple[int, bytes]]]:
        """Give a batch with one item that may be large, and record how much of it is put."""
        tokens = [self._writes.begin(small=is_small) for is_small in (True, True, False, True)]
        put = len(tokens)
        try:
            yield [_job(token) for token in tokens]
        except (queue.Full, asyncio.QueueFull) as error:
            put = vars(error)["put"]
        self._writes.acknowledge(tokens[:put])
        self._writes.refuse(tokens[put:])

    def _begin_get(self, process: Process) -> Get:
        return Get(process, process.known_losses, frozenset(self._finished))

    @contextmanager
    def _getting(self, process: Process) -> Iterator[Get]:
        """Record a plain get for as long as it may lose an item."""
        get = self._begin_get(process)
        self._unreturned.append(get)
        try:
            yield get
        except Exception:
            self._unreturned.remove(get)
            raise
        self._unreturned.remove(get)

    def _check_delivery(self, get: Get, taken: list[tuple[int, bytes]]) -> list[int]:
        """Check the items that a get has returned, and return their tokens."""
        tokens = [self._writes.saw(value) for _priority, value in taken]
        again = get.finished.intersection(tokens)
        assert not again, f"{again} were finished, and are delivered again"
        return tokens

    @contextmanager
    def _holding(self, get: Get, taken: list[tuple[int, bytes]]) -> Iterator[list[int]]:
        """Give the tokens of the items, and check that no other worker has them meanwhile."""
        tokens = self._check_delivery(get, taken)
        for token, other in self._holders:
            if token in tokens:
                assert get.is_in_doubt or other.is_in_doubt, f"two workers have {token} at once"
        held = [(token, get) for token in tokens]
        self._holders += held
        try:
            yield tokens
        finally:
            for one in held:
                self._holders.remove(one)


def _job(token: int) -> tuple[int, bytes]:
    """Return an item that begins with its priority."""
    return token % 3, value_of(token)
