# SPDX-License-Identifier: Apache-2.0
"""Workload for batches and `with task()` blocks: an item that is done never returns, and never fails."""

import random
from collections.abc import Generator, Iterable
from typing import Any, Final

from dthreading._client.session import calls
from dthreading.wire.kinds.queue_items import cut, joined, sizes_of
from dthreading.wire.kinds.queue_rules import FAILED_ARGUMENTS, FAILED_SUFFIX
from tests.faults.sim.clients.client import Ask, Outcome, SimulatedClient, Sleep, Thread
from tests.faults.sim.workloads.base import Scene, Workload, lives, padded, target

CAPACITY: Final = 6
BATCH_MAX: Final = 4
MAX_DELIVERIES: Final = 5
"""More than the three redeliveries after which an item waits for a backoff."""
PUT_BACK_FROM: Final = 60
"""After so many items, consumers also act as if a get had been interrupted. The checked history ends there."""


class Jobs(Workload):
    """Producers put batches. Consumers take them with `get_many`, or in blocks that sometimes fail."""

    def __init__(self, name: str, scene: Scene) -> None:
        super().__init__(name, scene)
        seed = scene.kernel.seed
        self._kind = ("Queue", "LifoQueue", "PriorityQueue")[seed % 3]
        self._redelivers = seed % 2 == 0
        self._made = 0
        self._done: set[bytes] = set()

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        yield self._producer(rng, think_s)
        for _ in range(2):
            yield self._consumer(client, rng)
        yield self._collector(rng)

    def _queue(self) -> calls.Target:
        return target(self._kind, f"jobs {self.name}", CAPACITY, self._redelivers, MAX_DELIVERIES)

    def _producer(self, rng: random.Random, think_s: float) -> Thread:
        number, queue = self.scene.thread_number(), self._queue()
        while self.scene.busy():
            yield self.scene.thinks(rng, think_s)
            first, self._made = self._made, self._made + rng.randint(1, BATCH_MAX)
            items = [
                padded(rng, b"%s %d" % (rng.choice((b"bad", b"good", b"good")), n)) for n in range(first, self._made)
            ]
            priorities = tuple([rng.randrange(3) for _ in items]) if self._kind == "PriorityQueue" else None
            waits = rng.random() < 0.8
            policy, patience = (calls.PUT, rng.choice((0.05, 2.0))) if waits else (calls.PUT_NOWAIT, None)
            outcome = yield Ask(
                queue, *self._put(rng, items, (waits, *joined(items), priorities, number)), policy, patience
            )
            if outcome.how == "ok":
                count, code = outcome.value
                assert code == ("" if count == len(items) else "full"), outcome
                self.scene.saw("jobs: a batch was put in part", 0 < count < len(items))

    def _put(self, rng: random.Random, items: list[bytes], arguments: tuple[Any, ...]) -> tuple[str, tuple[Any, ...]]:
        """Return the operation and the arguments that put a batch."""
        return "put_many", arguments

    def _received(self, items: list[bytes]) -> None:
        """Check the items that a consumer has got."""

    def _consumer(self, client: SimulatedClient, rng: random.Random) -> Thread:
        number, queue = self.scene.thread_number(), self._queue()
        while self.scene.busy():
            block = self.scene.thread_number() if rng.random() < 0.8 else 0
            arguments = (True, number, rng.randint(1, BATCH_MAX), block)
            outcome = yield Ask(queue, "get_many", arguments, calls.GET, rng.choice((0.3, 1.0)))
            if outcome.how != "ok":
                assert outcome.how == "interrupted" or outcome.value == "empty", outcome
                continue
            sizes, bodies = outcome.value
            items = cut(bodies, sizes_of(sizes))
            self._received(items)
            assert not lives(client, outcome) or self._done.isdisjoint(items), f"one of {items} was done already"
            if not block and self._made > PUT_BACK_FROM and lives(client, outcome) and rng.random() < 0.5:
                priorities = (1 if self._kind == "PriorityQueue" else None,) * len(items)
                yield Ask(queue, "put_back", (number, tuple(items), priorities), calls.GIVE_BACK)
                self.scene.saw("jobs: items were put back")
                continue
            yield Sleep(rng.choice((0.0, 0.02, 0.3, 1.0)))
            if block:
                yield from self._end_block(queue, block, outcome, items)
            else:
                yield from self._tasks_done(queue, number, outcome, len(items), rng)

    def _end_block(self, queue: calls.Target, block: int, got: Outcome, items: list[bytes]) -> Generator[Ask, Outcome]:
        is_done = not any(item.startswith(b"bad") for item in items)
        ask = Ask(queue, "end_block", (block, got.session.id, is_done), calls.GIVE_BACK)
        while (ended := (yield ask)).how == "interrupted":
            pass
        if ended.how == "ok" and is_done:
            self._done.update(items)
        self.scene.saw("jobs: a block was done", ended.how == "ok" and is_done)
        self.scene.saw("jobs: a block outlasted its session", ended.value == "lock_lost")

    def _tasks_done(
        self, queue: calls.Target, thread: int, got: Outcome, left: int, rng: random.Random
    ) -> Generator[Ask, Outcome]:
        while left:
            n = rng.randint(1, left)
            left -= n
            yield Ask(queue, "tasks_done", (thread, got.session.id, n), calls.GIVE_BACK)

    def _collector(self, rng: random.Random) -> Thread:
        """Consume the failed items."""
        number = self.scene.thread_number()
        failed = target("Queue", f"jobs {self.name}{FAILED_SUFFIX}", *FAILED_ARGUMENTS)
        while self.scene.busy():
            yield Sleep(rng.choice((0.1, 3.0)))
            outcome = yield Ask(failed, "get", (True, number), calls.GET, 1.0)
            if outcome.how == "ok":
                assert outcome.value not in self._done, f"{outcome.value!r} was done, and has failed"
                self.scene.saw("jobs: an item has failed")
