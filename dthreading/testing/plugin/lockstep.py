# SPDX-License-Identifier: Apache-2.0
"""Keeps a worker of pytest-xdist in step with the others, when all run the same tests (`--dist=each`).

Each worker reports its progress to the `Parties` of the starting process, and learns there of the others'.
"""

import threading
import time
from collections.abc import Sequence
from typing import Final

import pytest

from dthreading.testing.plugin.parties import Departure
from dthreading.testing.plugin.remote import RemoteGroup
from dthreading.testing.plugin.wait_timeouts import Wait, Waits

__all__ = ["BARRIER", "Lockstep"]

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
        """Carries the requests to the starting process. A forked child replaces it."""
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
        """After `leave`, waits until the other workers have left the test too, or for `parties.LATE_S`."""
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
