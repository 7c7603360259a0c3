# SPDX-License-Identifier: Apache-2.0
"""Keeps the workers of pytest-xdist in step when all run the same tests (`--dist=each`).

Such workers wait for each other, at `worker_barrier` or at the test's own objects. If one of them fails before it
reaches the barrier, the others would wait until a timeout. So each worker's `Lockstep` reports its progress to the
`WorkerProgress` in the starting process, and learns there which workers have left the test. A worker can then stop
waiting for another that will never come.

Tests are numbered in their running order.
"""

import sys
import threading
import time
from collections import defaultdict
from collections.abc import Sequence
from typing import Final, NamedTuple

import pytest

from dthreading.testing.plugin.remote import RemoteGroup
from dthreading.testing.plugin.wait_timeouts import Wait, Waits

# --- In the starting process

START: Final = -1
"""The position of a worker that has not begun its first test."""

END: Final = sys.maxsize
"""The position of a worker that has run all its tests."""

LATE_S: Final = 20.0
"""How long a worker waits for the others to leave a test. The wait is limited, since they may need its fixtures' holds.
"""


class Departure(NamedTuple):
    """A worker that has finished a test, or has failed in it."""

    worker: str
    how: str
    """The end of a sentence about the worker and the test, for error messages, such as "has failed it"."""
    failed: bool
    barrier_waits: int | None
    """How often the worker has waited at `worker_barrier` in this test; None while it may still do so.

    It is 0 if the worker has gone without reporting a count, so that no wait at the barrier expects it.
    """


class _Position(NamedTuple):
    """The number of the test that a worker is in, and the number of its attempt at that test."""

    test: int
    attempt: int


class WorkerProgress:
    """Records which test each worker is in, and which workers have left it. It lives in the starting process."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._positions: dict[str, _Position] = {}
        self._departures: dict[_Position, dict[str, Departure]] = defaultdict(dict)

    def begin(self, worker: str, test: int = START, attempt: int = 0) -> None:
        """Records that `worker` begins an attempt at `test`, or by default that it has just started."""
        with self._changed:
            self._positions[worker] = _Position(test, attempt)
            self._changed.notify_all()

    def leave(self, worker: str, how: str, failed: bool, barrier_waits: int | None) -> None:
        """Records how the worker has ended its present test. The arguments are the fields of `Departure`."""
        with self._changed:
            self._departures[self._positions[worker]][worker] = Departure(worker, how, failed, barrier_waits)
            self._changed.notify_all()

    def end(self, worker: str, *, died: bool) -> None:
        """Records that the worker runs no more tests. A worker that has died leaves only its present test."""
        with self._changed:
            if not died:
                self.begin(worker, END)
            elif worker in self._positions:
                position = self._positions.pop(worker)
                death = Departure(worker, "has died in it", failed=True, barrier_waits=0)
                self._departures[position].setdefault(worker, death)
                self._changed.notify_all()

    def gather(self, test: int) -> None:
        """Waits until every worker has reached `test`, so that no earlier test still needs the group."""
        with self._changed:
            self._changed.wait_for(lambda: all(position.test >= test for position in self._positions.values()))

    def wait_for_others(self, worker: str) -> None:
        """Waits until each worker that is in the same attempt at a test as `worker` has left it, or for `LATE_S`."""

        def have_all_left() -> bool:
            here = self._positions[worker]
            present = {other for other, position in self._positions.items() if position == here}
            return present <= self._departures[here].keys()

        with self._changed:
            self._changed.wait_for(have_all_left, LATE_S)

    def departures(self, worker: str) -> list[Departure]:
        """Returns the other workers that have left the test that `worker` is in.

        A worker that is further on counts as having left, even if it never made this attempt at the test.
        """
        with self._changed:
            here = self._positions[worker]
            ahead = [other for other, position in self._positions.items() if position > here]
            departures = {other: Departure(other, "is past it", failed=False, barrier_waits=0) for other in ahead}
            departures.update(self._departures[here])
            departures.pop(worker, None)
            return list(departures.values())


# --- In each worker

BARRIER: Final = "worker_barrier"
"""The name of the workers' barrier."""

BARRIER_SUBJECT: Final = f"Barrier {BARRIER}"
"""The `Wait.subject` of a wait at the workers' barrier."""

GRACE_S: Final = 2.0
"""How long a test may still wait after it has failed on another worker."""


class Lockstep:
    """Reports one worker's progress, and detects when it waits for a worker that will not come."""

    def __init__(self, group: RemoteGroup, worker: str, waits: Waits) -> None:
        self.group = group
        """The connection that carries the requests to the starting process. A forked child replaces it."""
        self._worker = worker
        self._waits = waits
        self._test_numbers: dict[str, int] = {}
        """By node id, each test's position in the collection."""

    def number_tests(self, items: Sequence[pytest.Item]) -> None:
        """Gives the collected tests the numbers by which workers identify them to each other."""
        self._test_numbers = {item.nodeid: number for number, item in enumerate(items)}

    def begin(self, item: pytest.Item, attempt_number: int) -> None:
        """Reports that this worker begins the test."""
        self.group.request("begin", self._worker, self._test_numbers[item.nodeid], attempt_number)

    def gather(self, item: pytest.Item) -> None:
        """Waits until every worker has reached the test."""
        self.group.request("gather", self._test_numbers[item.nodeid])

    def fail(self) -> None:
        """Reports that the test has failed here. A fixture may still wait at the barrier during the teardown."""
        self._report_departure(failed=True, barrier_waits=None)

    def leave(self, *, failed: bool) -> None:
        """Reports that the test is torn down here, so this worker will not come to its barrier again."""
        self._report_departure(failed=failed, barrier_waits=self._waits.counts[BARRIER_SUBJECT])

    def wait_for_others(self) -> None:
        """After `leave`, waits until the other workers have left the test too, or for `LATE_S`."""
        self.group.request("wait_for_others", self._worker)

    def departure_error(self, wait: Wait) -> Exception | None:
        """Returns the error for a wait that will not end, because another worker has failed or left the test.

        Returns None if the wait may go on.
        """
        at_barrier = wait.subject == BARRIER_SUBJECT
        error_class = threading.BrokenBarrierError if at_barrier else AssertionError
        for other in map(Departure._make, self.group.request("departures", self._worker)):
            never_arrives = at_barrier and other.barrier_waits is not None and other.barrier_waits < wait.number
            is_overdue = other.failed and time.monotonic() - wait.since > GRACE_S
            if never_arrives or is_overdue:
                return error_class(f"this test waits for {wait.subject}, and the worker {other.worker} {other.how}")
        return None

    def _report_departure(self, *, failed: bool, barrier_waits: int | None) -> None:
        """Sends this worker's `Departure`. `barrier_waits` is None while it may still come to the barrier."""
        how = "has failed it" if failed else "has left it"
        self.group.request("leave", self._worker, how, failed, barrier_waits)
