# SPDX-License-Identifier: Apache-2.0
"""Measures durations, cheaply enough that a busy leader does not notice."""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from typing import Final

from replicas.replica.core import Replica

__all__ = ["BOUNDS_S", "Durations", "Stopwatch"]

BOUNDS_S: Final = (
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
)  # fmt: skip
"""The histogram's buckets, from a sync of a good disk to one that hangs."""

PAUSE_S: Final = 0.1
"""From the end of one measurement to the next. Ten a second are thousands in the minutes that a rate is taken over."""


class Durations:
    """A histogram of durations."""

    __slots__ = ("counts", "sum_s")

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_S) + 1)
        """By the first bound that they do not exceed; the last ones exceed all."""
        self.sum_s = 0.0

    def add(self, took_s: float) -> None:
        """Counts one duration."""
        self.counts[bisect_left(BOUNDS_S, took_s)] += 1
        self.sum_s += took_s


class Stopwatch:
    """Times one command of this replica's clients at a time, from its arrival until it is applied here; the others are
    not timed. If the group stalls, the timed command is among the oldest that wait.

    Args:
        loop: whose clock it reads.
        runs: whether metrics are wanted at all.

    """

    __slots__ = ("_loop", "_since_s", "body", "took", "wants")

    def __init__(self, loop: asyncio.AbstractEventLoop, *, runs: bool) -> None:
        self._loop = loop
        self._since_s = 0.0
        self.took = Durations()
        self.wants = runs
        """Whether the next command is to be timed."""
        self.body: bytes | None = None
        """The command that is timed now."""

    def on_command(self, core: Replica, body: bytes) -> None:
        """Starts timing a command that has just come, unless it was refused or answered at once."""
        if body in core.clients.pending:
            self.wants, self.body, self._since_s = False, body, self._loop.time()

    def on_applied(self, core: Replica) -> None:
        """Called after entries were applied; stops timing if the command was among them."""
        if self.body is not None and self.body not in core.clients.pending:
            self.took.add(self.lasts_s)
            self.body = None
            self._loop.call_later(PAUSE_S, self._again)

    @property
    def lasts_s(self) -> float:
        """For how long the present one has waited; 0 when there is none."""
        return 0.0 if self.body is None else self._loop.time() - self._since_s

    def _again(self) -> None:
        self.wants = True
