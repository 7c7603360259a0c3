# SPDX-License-Identifier: Apache-2.0
"""The asyncio tasks of a nemesis client. They check each error against whether its change has happened.

Each change counts a new name once. What its task was told is written to a file, so the clients that live until the end
also check those that were killed.
"""

import itertools
import json
import random
import threading
from collections.abc import Callable
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from dthreading import Transaction, asyncio, queue
from dthreading.objects import named
from dthreading.objects.ready import Election
from tests.faults.nemesis.transactions import LOSSES

PAUSE_S: Final = 0.3
"""The longest pause between the changes of a block."""
TIMEOUT_S: Final = 1.0
"""Shorter than the lease, so that the timeout comes before the loss."""
CHANGES_PER_BLOCK: Final = 5
RETURNED: Final = "returned"


class Report(NamedTuple):
    """What a task was told about one change."""

    name: str
    change: str
    result: str
    """`RETURNED`, or the name of the error that left the block."""
    committed: bool | None
    """Only for a transaction."""

    def allowed_counts(self) -> set[int]:
        is_transaction = self.change == "transaction"
        if self.result == RETURNED:
            counts = {1}
        elif self.result == "OutcomeUnknown" or (self.result == "TimeoutError" and not is_transaction):
            counts = {0, 1}
        else:
            counts = {0}
        if is_transaction and self.committed is not None:
            counts &= {int(self.committed)}
        return counts


def reports(folder: Path) -> list[Report]:
    """Return the reports of all clients, except a line that is being written."""
    lines = [line for path in folder.glob("*.reports") for line in path.read_text().splitlines(keepends=True)]
    return [Report(*json.loads(line)) for line in lines if line.endswith("\n")]


class Change:
    """A write, a put or a transaction."""

    def __init__(self, name: str, kind: str) -> None:
        self.name = name
        self.kind = kind
        self.transaction = Transaction()
        self.has_returned = False

    async def make(self, counts: Any, names: Any) -> None:
        if self.kind == "write":
            await counts.increment(self.name)
        elif self.kind == "put":
            await names.put(self.name)
        else:
            async with self.transaction as t:
                t.increment(counts, self.name)
        self.has_returned = True

    def report(self, error: str) -> Report:
        return Report(self.name, self.kind, RETURNED if self.has_returned else error, self.transaction.committed)


class Tasks:
    """One task for each kind of hold. No other process wants these holds, so the tasks nearly always have them."""

    def __init__(self, label: str, folder: Path, rng: random.Random, ending: threading.Event) -> None:
        self._label = label
        self._folder = folder
        self._rng = rng
        self._ending = ending
        self._numbers = itertools.count()
        self._counts: Any = asyncio.Dict(name="counts of changes")
        self._names: Any = asyncio.Queue(name="names to count")

    async def run(self) -> None:
        """Make changes until `ending` is set, and then check the reports."""
        jobs: Any = asyncio.Queue(name=f"jobs of {self._label}")
        holds: list[Callable[[], Any]] = [
            nullcontext,
            lambda: asyncio.Lock(name=f"lock of {self._label}"),
            named(f"election of {self._label}", Election).leading,
        ]
        await asyncio.gather(self._work(jobs.task, jobs), *map(self._work, holds))
        while True:
            with suppress(*LOSSES):
                await self._check()
                return

    async def _work(self, hold: Callable[[], Any], jobs: Any = None) -> None:
        while not self._ending.is_set():
            changes = []
            error = ""
            try:
                if jobs is not None:
                    await jobs.put("job")
                async with hold():
                    for kind in self._rng.choices(("write", "put", "transaction"), k=CHANGES_PER_BLOCK):
                        await asyncio.sleep(self._rng.random() * PAUSE_S)
                        changes.append(Change(f"{self._label} {next(self._numbers)}", kind))
                        await self._make(changes[-1])
            except (*LOSSES, TimeoutError) as raised:
                error = type(raised).__name__
            self._record([change.report(error) for change in changes])

    async def _make(self, change: Change) -> None:
        making = change.make(self._counts, self._names)
        match self._rng.randrange(4):
            case 0:
                await asyncio.gather(making)
            case 1:
                async with asyncio.timeout(TIMEOUT_S):
                    await making
            case _:
                await making

    def _record(self, new: list[Report]) -> None:
        with (self._folder / f"{self._label}.reports").open("a") as file:
            file.writelines(f"{json.dumps(report)}\n" for report in new)

    async def _check(self) -> None:
        told = reports(self._folder)
        while queue.Queue(name=self._names.name).unfinished_tasks:
            with suppress(asyncio.QueueEmpty, asyncio.GroupUnreachable):
                async with self._names.tasks(1000, timeout=PAUSE_S) as names, Transaction(finish=self._names) as t:
                    for name in names:
                        t.increment(self._counts, name)
        counts = await self._counts.copy()
        counted = {report: counts.get(report.name, 0) for report in told}
        wrong = {report: count for report, count in counted.items() if count not in report.allowed_counts()}
        assert not wrong, f"these changes have not happened as often as their tasks were told: {wrong}"
