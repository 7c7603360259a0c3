# SPDX-License-Identifier: Apache-2.0
"""What delayed items cost: the rates beside a million of them, the pause when they fall due, and how late one is."""

import contextlib
import os
import time

from benchmarks.harness.core import Options, Section
from benchmarks.harness.worker import Worker, obey
from benchmarks.load.long_queue import BATCH, QueueClient, compare_rates, two_groups

DAY_S = 24 * 3600
PAUSE_MS_MAX = 200
LATE_MS_MAX = 50


class DelayingWorker(Worker):
    """A process that runs `DelayingClient`."""

    command = ("benchmarks.load.delayed_items",)


class DelayingClient(QueueClient):
    """Also puts items with a delay."""

    def fill_later(self, count: int, seconds: float) -> None:
        """Adds so many items, which are all due so many seconds from now, or else at once."""
        due = time.monotonic() + seconds
        for _ in range(count // BATCH):
            self._queue.put_many(self._items(BATCH), delay=max(1e-6, due - time.monotonic()))

    def lateness(self, count: int) -> float:
        """The most seconds by which one of so many items has come after its time, counted from before its put."""
        late = []
        for item in self._items(count):
            due = time.monotonic() + 0.1
            self._queue.put(item, delay=0.1)
            self._queue.get()
            late.append(time.monotonic() - due)
        assert min(late) >= 0, "an item was early"
        return max(late)

    def pause(self, count: int) -> float:
        """The seconds of the slowest write until the queue has so many items."""
        longest = 0.0
        while self._queue.qsize() < count:
            began = time.perf_counter()
            self._queue.maxsize = 0
            longest = max(longest, time.perf_counter() - began)
        return longest


def run(options: Options) -> Section:
    count = options.pick(1_000_000, 50_000)
    section = Section(f"A queue with {count:,} delayed items")
    section.notes.append("Two groups of three durable replicas, in turns: one with an empty queue, one with the items.")
    for kind in ("Queue", "PriorityQueue"):
        _measure(section, options, kind, count)
    return section


def _measure(section: Section, options: Options, kind: str, count: int) -> None:
    with contextlib.ExitStack() as stack:
        clusters, workers = two_groups(stack, DelayingWorker, kind)
        plain, delaying = workers
        os.sync()  # removing an earlier group's files holds up the disk
        late_s = plain.ask("lateness", options.pick(30, 5))
        section.add(f"{kind}: the latest item on an idle group", 1000 * late_s, "ms late", LATE_MS_MAX)
        began = time.monotonic()
        delaying.ask("fill_later", count, DAY_S)
        filling_s = time.monotonic() - began
        compare_rates(section, f"{kind}: {{}}, beside the delayed items", clusters, workers, 4, options.pick(100, 2))
        plain.ask("fill_later", count, 1.1 * filling_s)
        pause_ms = 1000 * plain.ask("pause", count)
        section.add(f"{kind}: the slowest call while all fall due", pause_ms, "ms", PAUSE_MS_MAX)


if __name__ == "__main__":
    obey(DelayingClient())
