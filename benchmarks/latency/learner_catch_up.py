# SPDX-License-Identifier: Apache-2.0
"""How long a learner takes to become a voter in a group with a large state, and the effect on clients."""

from __future__ import annotations

import contextlib
import re
import threading
import time
from typing import Any, Self

from benchmarks.harness import procfs
from benchmarks.harness.core import Options, Section, Table, pid_of
from benchmarks.harness.session_pool import Member, SessionPool, lock
from benchmarks.harness.worker import Worker
from dthreading._client.session.calls import ACQUIRE
from tests.cluster import Cluster, Node

OBJECTS = 100_000
HOLDERS = 8
AT_ONCE = 50
"""The number of concurrent calls of each session that acquires the locks."""
WORKERS = 4
WINDOW_S = 0.25
CALM_S = 4.0
VOTER_S_MAX = 10.0
"""This includes half a second for the process to start."""
PACE_MIN = 0.5


def run(options: Options) -> Section:
    objects = options.pick(OBJECTS, 10_000)
    section = Section(f"A learner joins a group with {objects:,} objects".replace(",", " "))
    rows: list[list[Any]] = []
    with Cluster(3) as cluster, SessionPool(cluster) as pool, contextlib.ExitStack() as stack:
        leader = cluster.leader()
        for number, member in enumerate(pool.open(HOLDERS)):
            _Holding(pool, member, [f"held {i}" for i in range(number, objects, HOLDERS)])
        workers = [stack.enter_context(Worker(cluster)) for _ in range(WORKERS)]
        for number, worker in enumerate(workers):
            worker.ask("locks", f"busy {number}")
        with _Pairs(workers) as before:
            time.sleep(CALM_S)
        for number in range(options.pick(3, 1)):
            with _Pairs(workers) as during:
                row = _add_learner(cluster)
            with _Pairs(workers) as after:
                time.sleep(CALM_S)
            calm = (before.pace + after.pace) / 2
            rows.append([number + 1, *row, calm, during.pace / calm, during.longest, after.longest])
            before = after
        about = leader.ask("status")
    section.notes.append(
        f"A durable group of three in which {HOLDERS} sessions hold {objects} locks; the snapshot has"
        f" {about['snapshot_bytes'] / 1e6:.1f} MB, the log {about['chosen']} entries. {WORKERS} clients make pairs on"
        " their own locks throughout. A learner is started on the same machine, with an empty"
        " directory: it fetches a snapshot, applies the later entries, and becomes a voter. The clients' rate is"
        " compared with their rate before and afterwards."
    )
    section.add("time until it votes", max(row[1] for row in rows), "s", VOTER_S_MAX, "from the start of its process")
    slowest = min(row[5] for row in rows)
    section.add("clients' slowdown during catch-up", 1 / slowest, "times", 1 / PACE_MIN)
    heads = [
        "learner", "votes after, s", "listens after, s", "its CPU, s", "pairs/s, undisturbed",
        "relative rate during catch-up", "longest pair during, s", "longest pair after, s",
    ]  # fmt: skip
    section.tables.append(Table(heads, rows))
    return section


def _add_learner(cluster: Cluster) -> list[Any]:
    """Add one learner, and measure the time from its start until it votes."""
    node = cluster.add_learner()
    began = time.monotonic()
    node.start(wait=False)
    cluster.until(lambda: node.ask("status"))
    listening_s = time.monotonic() - began
    about = node.ask("status")
    # Add it explicitly, as `dthreading members add` does, so that it does not wait for a second learner.
    cluster.leader().ask("members.add", about["address"], about["incarnation"])
    node.wait_ready()
    took_s = time.monotonic() - began
    print("\n".join(_progress(node)))
    return [took_s, listening_s, procfs.cpu_s(pid_of(node))]


def _progress(node: Node) -> list[str]:
    """Return the lines of its log that report its progress."""
    return re.findall(r".*(?:fetching|not a member yet|is a member).*", node.log_text())


class _Holding:
    """A session that acquires many locks, a few at a time, and holds them."""

    def __init__(self, pool: SessionPool, member: Member, names: list[str]) -> None:
        self._member = member
        self._names = names
        self._left = len(names)
        for _ in range(min(AT_ONCE, len(names))):
            self._next(None)
        pool.until(lambda: not self._left, most_s=600)

    def _next(self, answer: Any) -> None:
        if answer is not None:
            self._left -= 1
        if self._names:
            self._member.call(lock(self._names.pop()), "acquire", (True, 1), ACQUIRE, self._next)


class _Pairs:
    """A context in which all workers make pairs. Afterwards it has their rate and the longest pair."""

    def __init__(self, workers: list[Worker]) -> None:
        self._workers = workers
        self._over = threading.Event()
        self._threads = [threading.Thread(target=self._drive, args=(worker,)) for worker in workers]
        self._found: list[dict[str, float]] = []
        self.pace = 0.0
        self.longest = 0.0

    def __enter__(self) -> Self:
        self._began = time.monotonic()
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join()
        self.pace = sum(found["pairs"] for found in self._found) / (time.monotonic() - self._began)
        self.longest = max(found["longest"] for found in self._found)

    def _drive(self, worker: Worker) -> None:
        while not self._over.is_set():
            self._found.append(worker.ask("lasting", WINDOW_S))
