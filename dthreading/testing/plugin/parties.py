# SPDX-License-Identifier: Apache-2.0
"""Tracks workers that all run the same tests (`--dist=each`): which test each is in, and which have left it.

With this record, a worker can stop waiting for another that will never come. Tests are numbered in their running order.
"""

import sys
import threading
from collections import defaultdict
from typing import Final, NamedTuple

__all__ = ["Departure", "Parties"]

START: Final = -1
"""The position of a worker that has not begun its first test."""

END: Final = sys.maxsize
"""The position of a worker that has run all its tests."""

LATE_S: Final = 20.0
"""How long a worker waits for the others to leave a test. They may need what its fixtures keep for the next test."""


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
    """Which test of the run a worker is in, and which attempt at it."""

    test: int
    attempt: int


class Parties:
    """The progress of all workers. It lives in the starting process."""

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
        """Records that the worker runs no more tests. One that has died is a departure from its present test only."""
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
