# SPDX-License-Identifier: Apache-2.0
"""Workload for queues that are filled, cleared and shut down in rounds: no worker ends while an item can come back."""

import random
from collections.abc import Iterable
from typing import Final

from dthreading._client.session import calls
from dthreading.wire.identifiers import EDITS
from dthreading.wire.kinds.queue_items import cut, joined, sizes_of
from tests.faults.sim.clients.client import Ask, SimulatedClient, Sleep, Thread
from tests.faults.sim.core.kernel import NEW_SEEDS
from tests.faults.sim.workloads.base import Scene, Workload, repeat_until_done, target

CAPACITY: Final = 2
MAX_DELIVERIES: Final = 2
BATCHES_PER_ROUND: Final = 6


class EndingJobs(Workload):
    """Each round has a queue of its own, and ends when a worker is told that it is shut down."""

    def __init__(self, name: str, scene: Scene) -> None:
        super().__init__(name, scene)
        self._round = self._batches = 0
        self._redelivers = scene.kernel.seed in NEW_SEEDS and scene.kernel.seed % 2 == 0

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        yield self._producer(rng)
        for _ in range(2):
            yield self._worker(rng)

    def _queue(self) -> calls.Target:
        kind = ("Queue", "LifoQueue", "PriorityQueue")[self._round % 3]
        queue = target(kind, f"round {self._round} of {self.name}", CAPACITY, self._redelivers, MAX_DELIVERIES)
        queue.flags = EDITS  # as a named queue's proxy has them
        return queue

    def _producer(self, rng: random.Random) -> Thread:
        number = self.scene.thread_number()
        while self.scene.busy():
            yield Sleep(rng.choice((0.0, 0.3, 1.0)))
            queue, self._batches = self._queue(), self._batches + 1
            if self._batches > BATCHES_PER_ROUND:
                yield Ask(queue, "shutdown", (False,), calls.CHANGE)
                continue
            items = [b"%s %d" % (rng.choice((b"bad", b"good")), rng.getrandbits(32)) for _ in range(4)]
            priorities = tuple([rng.randrange(3) for _ in items]) if queue.kind == "PriorityQueue" else None
            yield Ask(queue, "put_many", (True, *joined(items), priorities, number), calls.PUT, 2.0)
            operation, arguments = rng.choice((("clear", ()), ("retry_failed", (-1,)), ("retry_failed", (1,))))
            outcome = yield Ask(queue, operation, arguments, calls.CALL)
            self.scene.saw(f"rounds: {operation} found items", outcome.how == "ok" and outcome.value > 0)

    def _worker(self, rng: random.Random) -> Thread:
        number = self.scene.thread_number()
        while self.scene.busy():
            queue, begun_in, block = self._queue(), self._round, self.scene.thread_number()
            if self._redelivers and rng.random() < 0.3:  # a plain get, whose task a cancellation then ends
                got = yield Ask(queue, "get", (True, block), calls.GET, 0.5)
                if got.how == "ok":
                    give_back = Ask(queue, "fail_block", (block, got.session.id, "interrupted"), calls.GIVE_BACK)
                    yield from repeat_until_done(give_back)
                continue
            got = yield Ask(queue, "get_many", (True, number, 2, block), calls.GET, 2.0)
            if got.how != "ok":
                if got.value == "shutdown" and begun_in == self._round:
                    self._round, self._batches = begun_in + 1, 0
                    self.scene.saw("rounds: a round has ended")
                continue
            sizes, bodies = got.value
            items = cut(bodies, sizes_of(sizes))
            if rng.random() < 0.3:
                yield Ask(queue, "get_in_block", (True, number, 1, block), calls.GET, 0.5)
            yield Sleep(rng.choice((0.0, 0.1, 0.5)))
            if any(item.startswith(b"bad") for item in items):
                yield Ask(queue, "fail_block", (block, got.session.id, "bad"), calls.GIVE_BACK)
            yield from repeat_until_done(Ask(queue, "end_block", (block, got.session.id, True), calls.GIVE_BACK))
