# SPDX-License-Identifier: Apache-2.0
"""Workload for a redelivering queue: no item is lost, and none is delivered twice unless its consumer was lost."""

import random
from collections import Counter
from collections.abc import Iterable

from dthreading._client.session import calls
from tests.faults.sim.clients.client import Ask, SimulatedClient, Sleep, Thread
from tests.faults.sim.workloads.base import Scene, Workload, lives, padded, target

CAPACITY = 5


class RedeliveringQueueUse(Workload):
    """Producers and consumers. The consumers continue until no item is left."""

    def __init__(self, name: str, scene: Scene) -> None:
        super().__init__(name, scene)
        self.put: set[bytes] = set()
        self.unknown: set[bytes] = set()
        self.done: set[bytes] = set()
        self.perhaps_done: set[bytes] = set()
        """The items whose task_done was sent, and may have been applied without an answer."""
        self.taken: Counter[bytes] = Counter()
        self.may_repeat: Counter[bytes] = Counter()
        self._producers: set[SimulatedClient] = set()
        self._made = 0

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        yield self._producer(client, rng, think_s)
        for _ in range(rng.choice((1, 2))):
            yield self._consumer(client, rng, think_s)

    def gone(self, client: SimulatedClient) -> None:
        self._producers.discard(client)

    def settled(self) -> bool:
        return not self._producers and self.put <= self.done | self.perhaps_done

    def _producer(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        """Put items, recording those whose outcome is unknown."""
        number = self.scene.thread_number()
        queue = target("Queue", f"goods {self.name}", CAPACITY, True)
        self._producers.add(client)
        while self.scene.busy():
            yield self.scene.thinks(rng, think_s)
            self._made += 1
            item = padded(rng, b"item %d" % self._made)
            self.unknown.add(item)
            waits = rng.random() < 0.8
            policy, patience = (calls.PUT, rng.choice((None, 0.1))) if waits else (calls.PUT_NOWAIT, None)
            outcome = yield Ask(queue, "put", (waits, item, None, number), policy, patience)
            if outcome.how == "ok":
                self.unknown.discard(item)
                self.put.add(item)
                self.scene.tell_another(rng, client, queue, "qsize", "state")
            elif outcome.how == "error":
                assert outcome.value == "full", outcome
                self.unknown.discard(item)
        self._producers.discard(client)

    def _consumer(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        """Get and finish items, continuing after the producers have stopped until there are none."""
        number = self.scene.thread_number()
        queue = target("Queue", f"goods {self.name}", CAPACITY, True)
        while self.scene.busy() or not self.settled():
            outcome = yield Ask(queue, "get", (True, number), calls.GET, rng.choice((0.3, think_s)))
            if outcome.how != "ok":
                assert outcome.how == "interrupted" or outcome.value == "empty", outcome
                continue
            item = outcome.value
            if not lives(client, outcome):
                continue  # it was paused after the answer, so another consumer may have finished the item
            self._take(item)
            # Until task_done is applied, the item is redelivered if this session ends.
            self.may_repeat[item] += 1
            self.scene.tell_another(rng, client, queue, "qsize", "state")
            yield Sleep(rng.choice((0.0, 0.01, 0.3, 1.0)))
            looks = rng.random() < 0.5
            if looks and not lives(client, outcome):
                continue
            self.perhaps_done.add(item)
            done = yield Ask(queue, "task_done", (number, outcome.session.id), calls.CHANGE)
            if done.how == "ok":
                self.done.add(item)
                self.may_repeat[item] -= 1
            self.scene.saw("queue: a task of a lost session was refused", int(done.value == "lock_lost"))

    def _take(self, item: bytes) -> None:
        """Check that an item is delivered once, plus once for each consumer that was lost with it."""
        assert item in self.put or item in self.unknown, f"{item!r} was never put"
        self.taken[item] += 1
        assert self.taken[item] <= 1 + self.may_repeat[item], f"{item!r} came out twice, and nobody was lost with it"
        self.scene.saw("queue: redelivered", int(self.taken[item] > 1))
