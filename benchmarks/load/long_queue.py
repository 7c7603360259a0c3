# SPDX-License-Identifier: Apache-2.0
"""What a million waiting items cost: the queue's rates, the replicas' memory and idle CPU, and the time to restart."""

import contextlib
import random
import time
from functools import partial
from typing import Any

from benchmarks.harness import procfs
from benchmarks.harness.core import Cluster, Options, Section, Side, alternate, followers, group, pid_of
from benchmarks.harness.worker import Client, Worker, obey

ITEM_BYTES = 100
BATCH = 1000
RATE_RATIO_MIN = 0.9
BYTES_PER_ITEM_MAX = 300
IDLE_PERCENT_MAX = 5


class QueueWorker(Worker):
    """A process that runs `QueueClient`."""

    command = ("benchmarks.load.long_queue",)


class QueueClient(Client):
    """Puts into one queue, and gets from it."""

    def use(self, kind: str) -> None:
        """From here on, a queue of this class is used."""
        from dthreading import queue  # noqa: PLC0415 - the parent has no business with a group

        self._queue = getattr(queue, kind)(name="long")
        self._has_priorities = kind == "PriorityQueue"
        self._rng = random.Random(1)

    def _items(self, count: int) -> list[Any]:
        item = bytes(ITEM_BYTES)
        return [(self._rng.random(), item) for _ in range(count)] if self._has_priorities else [item] * count

    def fill(self, count: int) -> None:
        """Adds so many items."""
        for _ in range(count // BATCH):
            self._queue.put_many(self._items(BATCH))

    def batches(self, count: int) -> float:
        """The seconds that so many batches take to pass through."""
        items, began = self._items(BATCH), time.perf_counter()
        for _ in range(count):
            self._queue.put_many(items)
            self._queue.task_done(len(self._queue.get_many(BATCH)))
        return time.perf_counter() - began

    def singles(self, count: int) -> float:
        """The seconds that so many items take to pass through, one by one."""
        items, began = self._items(count), time.perf_counter()
        for item in items:
            self._queue.put(item)
            self._queue.get()
            self._queue.task_done()
        return time.perf_counter() - began


def run(options: Options) -> Section:
    count = options.pick(1_000_000, 50_000)
    section = Section(f"A queue with {count:,} items waiting")
    section.notes.append(
        "Two groups of three durable replicas, in turns: one with an empty queue, one with so many items of"
        f" {ITEM_BYTES} bytes. Rates are of all rounds together, so that they include snapshots and audits. Memory is"
        " the growth of a follower, with the part of the log that it keeps."
    )
    for kind in ("Queue", "PriorityQueue"):
        _measure(section, options, kind, count)
    return section


def _measure(section: Section, options: Options, kind: str, count: int) -> None:
    with contextlib.ExitStack() as stack:
        clusters, workers = two_groups(stack, QueueWorker, kind)
        long, filler = clusters[-1], workers[-1]
        follower = followers(long, long.leader())[0]
        before = procfs.rss_bytes(pid_of(follower))
        filler.ask("fill", count)
        grown = (procfs.rss_bytes(pid_of(follower)) - before) / count
        section.add(f"{kind}: memory of an item", grown, "bytes", None if options.quick else BYTES_PER_ITEM_MAX)
        compare_rates(section, f"{kind}: {{}}, long queue", clusters, workers, 20, options.pick(50, 2))
        section.add(f"{kind}: restart after the load", _restart_s(long), "s", note="until it has caught up")
        percent = _idle_percent(long, filler, int(options.span_s(120, 2)))
        section.add(f"{kind}: a nearly idle replica", percent, "% of a core", IDLE_PERCENT_MAX)
        section.add(f"{kind}: restart when idle", _restart_s(long), "s", note="until it has caught up")


def _restart_s(cluster: Cluster) -> float:
    """How long a killed follower takes to catch up."""
    follower = followers(cluster, cluster.leader())[0]
    follower.kill()
    began = time.monotonic()
    follower.start()
    applied = cluster.leader().ask("status")["applied"]
    cluster.until(lambda: follower.ask("status")["applied"] >= applied)
    return time.monotonic() - began


def two_groups(
    stack: contextlib.ExitStack, worker_class: type[Worker], kind: str
) -> tuple[list[Cluster], list[Worker]]:
    """Two groups, each with a worker that has used a queue of that kind."""
    clusters = [stack.enter_context(group(memory=False)) for _ in range(2)]
    workers = [stack.enter_context(worker_class(cluster)) for cluster in clusters]
    for worker in workers:
        worker.ask("use", kind)
        worker.ask("batches", 1)
    return clusters, workers


def compare_rates(
    section: Section, title: str, clusters: list[Cluster], workers: list[Worker], batches: int, rounds: int
) -> None:
    """Adds the rates of the second group's queue, to those of the first. A round has so many `batches`."""
    for way, size, items in (("batches", batches, batches * BATCH), ("singles", 5 * batches, 5 * batches)):
        empty, full = _rates(clusters, workers, way, size, rounds)
        section.goal(
            title.format(way),
            full / empty,
            "x the empty queue's rate",
            measured=f"{full * items:.0f} items/s",
            floor=f"{empty * items:.0f} items/s",
            at_least=RATE_RATIO_MIN,
        )


def _rates(clusters: list[Cluster], workers: list[Worker], way: str, size: int, rounds: int) -> list[float]:
    """The rounds a second of each group."""
    taken: list[list[float]] = [[], []]

    def one_round(side: int) -> float:
        taken[side].append(workers[side].ask(way, size))
        return taken[side][-1]

    alternate(Side(clusters[0], partial(one_round, 0)), Side(clusters[1], partial(one_round, 1)), rounds)
    return [len(seconds) / sum(seconds) for seconds in taken]


def _idle_percent(cluster: Cluster, worker: Worker, seconds: int) -> float:
    """The CPU of the busiest replica, at one lock pair a second."""
    worker.ask("locks", "one")
    began, before = time.monotonic(), [procfs.cpu_s(pid_of(node)) for node in cluster.nodes]
    for _ in range(seconds):
        worker.ask("pairs", 1)
        time.sleep(1)
    used = max(procfs.cpu_s(pid_of(node)) - then for node, then in zip(cluster.nodes, before, strict=True))
    return 100 * used / (time.monotonic() - began)


if __name__ == "__main__":
    obey(QueueClient())
