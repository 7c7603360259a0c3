# SPDX-License-Identifier: Apache-2.0
"""Workload for Queue, LifoQueue and PriorityQueue with task_done, join, resizing and shutdown; and SimpleQueue.

Each item is delivered once. The only exception is a reply that may not have arrived, and only after its session
has ended.
"""

import random
from collections import Counter
from collections.abc import Generator, Iterable
from typing import ClassVar

from dthreading._client.session import calls
from tests.faults.sim.clients.client import Ask, Outcome, SimulatedClient, Sleep, Thread
from tests.faults.sim.workloads.base import Scene, Workload, padded, repeat_until_done, target

CAPACITY = 2


class QueueUse(Workload):
    """Producers, consumers and threads that join. A queue that was shut down is replaced by a new one."""

    kind: ClassVar = "Queue"

    def __init__(self, name: str, scene: Scene) -> None:
        super().__init__(name, scene)
        self.generation = 0
        self._put: set[bytes] = set()
        self._taken: Counter[bytes] = Counter()

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        yield self._producer(client, rng, think_s)
        for _ in range(rng.choice((1, 2))):
            yield self._consumer(client, rng, think_s)
        if rng.random() < 0.4:
            yield self._joiner(client, rng, think_s)
        yield self._closer()

    def _queue(self, generation: int | None = None) -> calls.Target:
        which = self.generation if generation is None else generation
        # Every other queue redelivers unfinished items.
        redelivers = (which + self.scene.kernel.seed) % 2 == 0
        return target(self.kind, f"{self.kind} {self.name} {which}", CAPACITY, redelivers)

    def _producer(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        number = self.scene.thread_number()
        while self.scene.busy():
            yield self.scene.thinks(rng, think_s)
            generation, queue, way = self.generation, self._queue(), rng.random()
            if way < 0.05:
                yield Ask(queue, "set_maxsize", (rng.choice((0, 1, CAPACITY)),), calls.CHANGE)
            elif way < 0.1:
                yield Ask(queue, rng.choice(("qsize", "state")), (), calls.READ)
            elif way < 0.12:
                over = yield Ask(queue, "shutdown", (rng.random() < 0.5,), calls.CHANGE)
                if over.how == "ok" and self.generation == generation:
                    self.generation += 1
                continue
            item = padded(rng, b"parcel %d.%d" % (number, len(self._put)))
            self._put.add(item)
            waits = way < 0.8
            policy, patience = (calls.PUT, rng.choice((None, 0.2))) if waits else (calls.PUT_NOWAIT, None)
            arguments = (waits, item, rng.randrange(4) if self.kind == "PriorityQueue" else None, number)
            outcome = yield Ask(queue, "put", arguments, policy, patience)
            self._check_result(outcome, "full", generation)
            self.scene.tell_another(rng, client, queue, "qsize", "state")
        yield from self._close()

    def _closer(self) -> Thread:
        """Shut the queues down at the end, since producers may still wait for room after the consumers have left."""
        while self.scene.busy():
            yield Sleep(1.0)
        yield from self._close()

    def _close(self) -> Generator[Ask, Outcome]:
        """Shut down all queues immediately, which wakes their waiters and discards any requeued items."""
        every = [Ask(self._queue(each), "shutdown", (True,), calls.CHANGE) for each in range(self.generation + 1)]
        yield from repeat_until_done(*every)

    def _consumer(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        number = self.scene.thread_number()
        while self.scene.busy():
            if rng.random() < 0.3:
                yield self.scene.thinks(rng, think_s)
                continue  # during recovery nothing would shut down a queue that is created this late
            generation, queue = self.generation, self._queue()
            waits = rng.random() < 0.9
            policy, patience = (calls.GET, rng.choice((None, 0.3, think_s))) if waits else (calls.GET_NOWAIT, None)
            outcome = yield Ask(queue, "get", (waits, number), policy, patience)
            self._check_result(outcome, "empty", generation)
            if outcome.how != "ok":
                yield Sleep(0.05 if waits else 1.0)
                continue
            self._take(outcome.value)
            held = [outcome]
            while len(held) < 3 and rng.random() < 0.3:
                more = yield Ask(queue, "get", (False, number), calls.GET_NOWAIT)
                self._check_result(more, "empty", generation)
                if more.how != "ok":
                    break
                self._take(more.value)
                held.append(more)
            yield Sleep(rng.choice((0.0, 0.02, 0.3, 1.0)))
            for one in held:
                yield from self._done(queue, number, one)

    def _done(self, queue: calls.Target, number: int, got: Outcome) -> Generator[Ask, Outcome]:
        done = yield Ask(queue, "task_done", (number, got.session.id), calls.CHANGE)
        # Too many task_done calls are possible only after an immediate shutdown, which forgets delivered items.
        assert done.how in {"ok", "lost"} or done.value in {"lock_lost", "value"}, done

    def _joiner(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        number = self.scene.thread_number()
        while self.scene.busy():
            yield self.scene.thinks(rng, think_s)
            if not self.scene.busy():
                break
            joined = yield Ask(self._queue(), "join", (number,), calls.JOIN)
            assert joined.how in {"ok", "interrupted"} or joined.value == "tasks_lost", joined

    def _check_result(self, outcome: Outcome, code: str, generation: int) -> None:
        if outcome.how != "error":
            return
        assert outcome.value in {code, "shutdown"}, outcome
        if outcome.value == "shutdown" and self.generation == generation:
            self.generation += 1

    def _take(self, item: bytes) -> None:
        assert item in self._put, f"{item!r} was never put"
        self._taken[item] += 1
        # An unacknowledged item is requeued when its session ends, although its thread may have received it.
        self.scene.saw("queue: came back with a lost session", int(self._taken[item] > 1))


class LifoQueueUse(QueueUse):
    """The same workload with a LifoQueue."""

    kind = "LifoQueue"


class PriorityQueueUse(QueueUse):
    """The same workload with a PriorityQueue."""

    kind = "PriorityQueue"


PILL = b"pill"


class SimpleQueueUse(Workload):
    """Uses a SimpleQueue. At the end, the consumers pass a sentinel along."""

    def __init__(self, name: str, scene: Scene) -> None:
        super().__init__(name, scene)
        self._made = 0

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        yield self._producer(client, rng, think_s)
        yield self._consumer(client, rng, think_s)

    def _put(self, item: bytes, number: int) -> Ask:
        queue = target("SimpleQueue", f"simple {self.name}")
        return Ask(queue, "put", (False, item, None, number), calls.PUT_SIMPLE)

    def _producer(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        number = self.scene.thread_number()
        while self.scene.busy():
            yield self.scene.thinks(rng, think_s)
            self._made += 1
            yield self._put(b"%d" % self._made, number)
        yield from repeat_until_done(self._put(PILL, number))

    def _consumer(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        number = self.scene.thread_number()
        queue = target("SimpleQueue", f"simple {self.name}")
        while True:
            if self.scene.busy():
                yield self.scene.thinks(rng, think_s / 2)
            patience = rng.choice((None, None, 0.5))
            outcome = yield Ask(queue, "get", (True, number), calls.GET, patience)
            if outcome.how == "ok" and outcome.value == PILL:
                break
        yield from repeat_until_done(self._put(PILL, number))
