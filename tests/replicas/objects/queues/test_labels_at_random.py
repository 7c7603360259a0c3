# SPDX-License-Identifier: Apache-2.0
"""Random calls with ids and lanes, checked from outside, and against a replica that restarts from snapshots."""

import itertools
import random
from contextlib import suppress
from queue import Empty, Full

import pytest

from dthreading.errors import Conflict
from dthreading.wire.codec import pack_call
from dthreading.wire.kinds import containers as verbs
from dthreading.wire.kinds.queue_items import cut, joined, sizes_of
from replicas.machine.core import Machine
from replicas.machine.snapshot_trial import faults_in
from replicas.objects.clock import Time
from replicas.objects.queues import labels, stores
from tests.replicas.machine.harness import PARKED, Pending, bench_of
from tests.replicas.objects.queues.test_labels import undo_latest

LIMITS = {b"one": 1, b"uno": 1, b"two": 2, b"any": 0}
IDS = [b"a", b"b", b"c"]
WEIGHTS = {
    "put": 30, "put_many": 3, "get": 22, "plain_get": 3, "end": 28, "cancel": 4, "tick": 10, "kill": 2, "retry": 2,
    "clear": 0.5, "transact": 4, "undo": 2,
}  # fmt: skip


class Run:
    """A producer and three workers. Each method that `WEIGHTS` names is one random step."""

    def __init__(self, seed: int) -> None:
        rng = self.rng = random.Random(seed)
        self.kind = rng.choice(["Queue", "Queue", "Queue", "LifoQueue", "PriorityQueue"])
        self.options = (rng.choice([0, 0, 6]), False, rng.choice([2, 5]), *rng.choice([(), (0.001,)]))
        self.bench = bench_of()
        self.twin, self.followed = Machine.restore([self.bench.machine.dump()]), len(self.bench.log)
        self.jobs = self.attach()
        self.workers = [self.attach() for _ in range(3)]
        self.numbers = itertools.count(1)
        self.labels: dict[bytes, tuple[bytes, bytes]] = {}
        self.waiting = []
        self.running = {}
        self.ordered: set[bytes] = set()
        """The items that must start in the order of their numbers."""
        self.started: dict[bytes, int] = {}
        self.without_id: set[bytes] = set()
        """The items that nothing removes but `clear`."""
        self.done: set[bytes] = set()

    def attach(self):
        return self.bench.open().attach(self.kind, "q", *self.options)

    def new_item(self, lane: bytes | None = None) -> tuple[bytes, object, int, tuple]:
        rng = self.rng
        item = b"%d" % next(self.numbers)
        item_id = b"" if lane else rng.choice([b"", b"", *IDS])
        lane = lane or (rng.choice([b"", *LIMITS]) if self.kind == "Queue" else b"")
        self.labels[item] = item_id, lane
        priority = rng.choice([1, 2, 3]) if self.kind == "PriorityQueue" else None
        return item, priority, rng.choice([0, 0, 0, 1500]), (item_id, lane, LIMITS.get(lane, 1), rng.random() < 0.5)

    def note_put(self, item: bytes, delay_us: int) -> None:
        item_id, lane = self.labels[item]
        if not item_id:
            self.without_id.add(item)
            if LIMITS.get(lane) == 1 and not delay_us:
                self.ordered.add(item)

    def note_done(self, items: list[bytes]) -> None:
        assert self.done.isdisjoint(items)
        self.done.update(items)

    def put(self) -> None:
        item, priority, delay_us, label = self.new_item()
        waits = self.rng.random() < 0.3
        before = self.jobs.item_state(label[0])
        with suppress(Full):
            if any(label[:2]):
                answer = self.jobs.put_labelled(waits, item, priority, 1, delay_us, label)
                assert (answer is False) == (before not in {None, "failed"} and not label[3])
            else:
                answer = self.jobs.put(waits, item, priority, 1)
            if answer is not PARKED:
                self.note_put(item, delay_us)

    def put_many(self) -> None:
        if self.kind == "Queue":
            lane = self.rng.choice(list(LIMITS))
            items = [self.new_item(lane)[0] for _ in range(4)]
            delay_us, label = self.rng.choice([0, 0, 1500]), (b"", lane, LIMITS[lane], False)
            answer = self.jobs.put_many_labelled(self.rng.random() < 0.3, *joined(items), 1, delay_us, label)
            for item in [] if answer is PARKED else items[: answer[0]]:
                self.note_put(item, delay_us)

    def get(self) -> None:
        if len(self.waiting) < 3:
            worker, block = self.rng.choice(self.workers), next(self.numbers)
            worker.get_many(True, 1, self.rng.choice([1, 1, 3]), block)
            self.waiting.append((worker, block, Pending(worker.client, worker.client.last)))

    def plain_get(self) -> None:
        with suppress(Empty, ValueError):
            item = self.jobs.get(False, 1)
            assert not self.labels[item][1]
            self.compare_with_twin()
            if self.rng.random() < 0.5:
                undo_latest(self.jobs)
            else:
                self.jobs.task_done(1)
                self.note_done([item])

    def undo(self) -> None:
        worker = self.workers[0]
        with suppress(Empty):
            worker.get_many(False, 1, 2, next(self.numbers))
            undo_latest(worker)

    def end(self, how: str | None = None) -> None:
        if not self.running:
            return
        worker, items = self.running.pop(block := self.rng.choice(list(self.running)))
        how = how or self.rng.choice(["done", "done", "done", "error", "error", "postpone", "reject"])
        if how == "postpone":
            worker.postpone_block(block, 0, 1200)
        elif how == "reject":
            worker.reject_block(block, 0, "no")
        else:
            worker.end_block(block, 0, how == "done")
        if how == "done":
            self.note_done(items)

    def transact(self) -> None:
        puts = [self.new_item(), self.new_item()]
        steps = [(0, verbs.PUT, *(put if any(put[3][:2]) else put[:3])) for put in puts]
        block = self.rng.choice([0, *self.running])
        worker = self.running[block][0] if block else self.jobs
        steps = [(0, verbs.FINISH, block)] * bool(block) + steps
        with suppress(Conflict):
            if worker.transact(verbs.pack_step_numbers([worker.number]), pack_call(steps), b"", False, 1) is True:
                for item, _, delay_us, _ in puts:
                    self.note_put(item, delay_us)
                self.note_done(self.running.pop(block, (None, []))[1])

    def cancel(self) -> None:
        item_id = self.rng.choice(IDS)
        before = self.jobs.item_state(item_id)
        assert self.jobs.cancel_item(item_id) == (before is not None) or before == "running"

    def tick(self, microseconds: int = 1000) -> None:
        machine = self.bench.machine
        self.bench.do(Time(machine.clock.now_us + microseconds, 1, 0, 2, 0, *machine.ballot_in_force, is_leaders=True))

    def kill(self) -> None:
        dead = self.workers.pop(self.rng.randrange(3))
        self.waiting = [each for each in self.waiting if each[0] is not dead]
        self.running = {block: each for block, each in self.running.items() if each[0] is not dead}
        self.bench.expire(dead.client)
        self.workers.append(self.attach())

    def retry(self) -> None:
        if failed := self.bench.object("q.failed"):
            self.ordered -= {entry.item for entry in failed.contents.ready.peek(1000)}
        self.jobs.retry_failed(-1)

    def clear(self) -> None:
        self.without_id.clear()
        self.jobs.clear()

    def collect(self) -> None:
        """Receives the answers to waiting gets, and checks what the workers have."""
        for get in list(self.waiting):
            worker, block, pending = get
            if (answer := pending.outcome()) is PARKED:
                continue
            self.waiting.remove(get)
            worker.client.acknowledge(pending.call)
            items = cut(answer[1], sizes_of(answer[0]))
            self.running[block] = worker, items
            for item in self.ordered.intersection(items):
                _, lane = self.labels[item]
                assert int(item) >= self.started.get(lane, 0), "a lane is out of order"
                self.started[lane] = int(item)
        held = [self.labels[item] for _, items in self.running.values() for item in items]
        ids = [item_id for item_id, _ in held if item_id]
        assert len(ids) == len(set(ids)), "an id runs twice"
        for lane, limit in LIMITS.items():
            assert not limit or sum(each == lane for _, each in held) <= limit
        queue = self.bench.object("q")
        assert not (queue.getters and queue.contents.size), "a getter sleeps beside an item"
        assert not queue.putters or queue.contents.is_full(self.jobs.client.id), "a putter sleeps beside room"
        assert queue.contents.unfinished == queue.contents.occupied + queue.contents.deliveries.in_blocks

    def compare_with_twin(self) -> None:
        for entry in self.bench.log[self.followed :]:
            self.twin.apply(entry)
        self.followed = len(self.bench.log)
        snapshot = self.bench.machine.dump()
        assert self.twin.dump() == snapshot, "a restored replica differs"
        assert self.twin.registry.objects["n", "q"].footprint == self.bench.object("q").footprint
        self.twin = Machine.restore([snapshot])

    def finish_all(self) -> None:
        self.ordered.clear()
        for _ in range(2000):
            while self.running:
                self.end("done")
            self.jobs.retry_failed(-1)
            if not self.bench.object("q").contents.unfinished:
                return
            self.get()
            self.tick(10**5)
            self.collect()


@pytest.mark.no_twins
@pytest.mark.parametrize("seed", [*range(20), *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(20, 200))])
def test_random_calls(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stores, "BLOCK_ENTRIES_MAX", 3)
    monkeypatch.setattr(labels, "PART_SERIALS_MAX", 2)
    run = Run(seed)
    for step in run.rng.choices(list(WEIGHTS), list(WEIGHTS.values()), k=250):
        getattr(run, step)()
        run.collect()
        if run.rng.random() < 0.15:
            run.compare_with_twin()
    assert not faults_in([run.bench.machine.dump()])

    run.finish_all()
    queue = run.bench.object("q")
    assert run.without_id <= run.done
    assert (queue.contents.unfinished, queue.stored, queue.data_footprint) == (0, {}, 0)
    assert [*queue.contents.labels.garbage(), *queue.contents.ready.garbage()] == []
