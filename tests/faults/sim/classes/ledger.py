# SPDX-License-Identifier: Apache-2.0
"""A user class whose state shows which calls and timers have run, in which order, and at what time."""

import time

from dthreading.objects import at

OPEN_MS = 150
CLOSED = 0
"""The item that the timer writes."""


class Ledger:
    """Lines of an item and a time in milliseconds. A timer adds a line `OPEN_MS` after the latest call."""

    def __init__(self) -> None:
        self.lines: list[list[int]] = []
        self.closes: float | None = None

    def write(self, item: int) -> list[list[int]]:
        now_ms = round(1000 * time.time())
        self.lines.append([item, now_ms])
        self.closes = (now_ms + OPEN_MS + 0.5) / 1000  # between two ticks, so that rounding decides nothing
        return self.lines

    @at(lambda self: self.closes)
    def _close(self) -> None:
        self.lines.append([CLOSED, round(1000 * time.time())])
        self.closes = None
