# SPDX-License-Identifier: Apache-2.0
"""A class with a timer on each of the two clocks."""

import time

from dthreading.objects import at


class AlarmClock:
    """Both lists have the steady clock first, and then the time of day."""

    def __init__(self) -> None:
        self.due: list[float | None] = [None, None]
        self.early_s = 0.0
        self.calls = 0

    def set(self, which: int, seconds: float) -> float:
        due = self.due[which] = (time.monotonic(), time.time())[which] + seconds
        return due

    def read(self) -> tuple[list[float], list[float | None], float]:
        self.calls += 1  # so that the log has the time that it has seen
        return [time.monotonic(), time.time()], self.due, self.early_s

    @at(lambda self: self.due[0], clock="monotonic")
    def _ring_steady(self) -> None:
        self._ring(0, time.monotonic())

    @at(lambda self: self.due[1])
    def _ring_by_day(self) -> None:
        self._ring(1, time.time())

    def _ring(self, which: int, now: float) -> None:
        self.early_s = max(self.early_s, (self.due[which] or 0.0) - now)
        self.due[which] = None
