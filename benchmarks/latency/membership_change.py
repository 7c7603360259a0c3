# SPDX-License-Identifier: Apache-2.0
"""How long busy clients stall while a group grows from one to three to five replicas, is replaced, and shrinks."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from benchmarks.harness.core import Options, Section, Table
from tests.cluster import Cluster, Node
from tests.system.busy_clients import Busy

CLIENTS = 8
STALL_S_MAX = 2.0
"""The target on a machine with a core to spare."""


def run(options: Options) -> Section:
    section = Section("Membership changes under load")
    section.notes.append(
        f"{CLIENTS} client processes use a lock around a critical section, a semaphore with two permits, a"
        " queue and a barrier; meanwhile a durable group on the same machine goes from one replica to three,"
        " to five, each is replaced, and two are removed. A stall is the longest time that a round of any client took"
        " (a lock, or permits with a put and a get, or a wait at the barrier, for the slowest client). No call"
        " may fail, and the history is checked for linearizability afterwards."
    )
    rows: list[list[Any]] = []
    with tempfile.TemporaryDirectory() as folder, Cluster(1) as cluster:
        busy = Busy(cluster, Path(folder), CLIENTS, pace_s=0.05 if options.quick else 0.02)
        try:
            steps = _Steps(cluster, busy, rows)
            steps.take("undisturbed", lambda: time.sleep(options.pick(5, 1)))
            steps.take("1 -> 3", lambda: steps.grow(2))
            steps.take("3 -> 5", lambda: steps.grow(2))
            for number, node in enumerate(list(cluster.nodes), 1):
                steps.take(f"replica {number} is replaced", lambda node=node: steps.replace(node))
            for _ in range(2):
                steps.take("a leader is removed", steps.shrink)
            steps.take("undisturbed", lambda: time.sleep(options.pick(5, 1)))
            longest = busy.end()
        finally:
            busy.close()
    section.add("longest stall of any client", longest, "s", STALL_S_MAX)
    section.add("calls checked, none failed", busy.calls, "", None, busy.undecided or "linearizable")
    heads = ["", "duration, s", "longest stall, s", "rounds/s"]
    section.tables.append(Table(heads, rows))
    return section


class _Steps:
    """Runs membership changes and records their effect on the clients."""

    def __init__(self, cluster: Cluster, busy: Busy, rows: list[list[Any]]) -> None:
        self._cluster = cluster
        self._busy = busy
        self._rows = rows

    def take(self, what: str, step: Callable[[], object]) -> None:
        """Run one step and record a row for it."""
        self._busy.longest()
        before = sum(map(sum, self._busy.counts()))
        began = time.monotonic()
        step()
        self._busy.go_on(1)  # so that a stall in progress at the end of the step is measured in full
        took = time.monotonic() - began
        done = sum(map(sum, self._busy.counts())) - before
        self._rows.append([what, took, self._busy.longest(), done / took])

    def grow(self, count: int) -> None:
        self._members("add", *(node.address for node in [self._learner() for _ in range(count)]))

    def replace(self, node: Node) -> None:
        new = self._learner()
        self._members("replace", node.address, new.address)
        assert node.wait() == 6
        self._forget(node)

    def shrink(self) -> None:
        leader = self._cluster.leader()
        self._members("remove", leader.address)
        assert leader.wait() == 6
        self._forget(leader)

    def _learner(self) -> Node:
        node = self._cluster.add_learner()
        node.start(wait=False)
        self._cluster.until(lambda: node.ask("status"))
        return node

    def _forget(self, node: Node) -> None:
        self._cluster.nodes.remove(node)
        node.release()

    def _members(self, *arguments: str) -> None:
        result = self._cluster.members(*arguments)
        assert result.returncode == 0, result.stderr
