# SPDX-License-Identifier: Apache-2.0
"""Collects the signals that `dthreading lock` is to forward, so that their handler has nothing slow to do."""

import time
from queue import Empty, SimpleQueue
from typing import Final, NamedTuple

SERIES_MAX: Final = 5
"""How many waiting signals are kept one by one. More are a flood, in which equal signals are merged."""


class Received(NamedTuple):
    """A signal that is waiting to be forwarded."""

    number: int
    at_s: float
    """When its handler ran, by `time.monotonic`. The `witness` compares that with the time of its own reports."""
    is_early: bool
    """Whether it came while the command was being started, which may then have missed the group's signal."""


class SignalInbox:
    """Any thread or signal handler may add signals, and the main thread takes them."""

    def __init__(self) -> None:
        self.numbers: set[int] = set()
        """All signals that have come."""
        self._queue: SimpleQueue[Received | None] = SimpleQueue()  # its `put` is safe in a handler

    def add(self, number: int, *, is_early: bool) -> None:
        self.numbers.add(number)
        self._queue.put(Received(number, time.monotonic(), is_early))

    def wake(self) -> None:
        """Ends the present or the next wait of `take`."""
        self._queue.put(None)

    def take(self, timeout_s: float) -> list[Received]:
        """Waits at most this long for a signal, and returns those that have come, in order.

        Of a flood it returns the latest signal of each number, in the order in which the numbers first came.
        """
        try:
            first = self._queue.get(timeout=timeout_s)
        except Empty:
            return []
        later = [self._queue.get() for _ in range(self._queue.qsize())]
        series = [received for received in (first, *later) if received]
        if len(series) <= SERIES_MAX:
            return series
        return list({received.number: received for received in series}.values())
