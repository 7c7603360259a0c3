# SPDX-License-Identifier: Apache-2.0
"""The ready-made classes that have changed since version 0.2.0, as that version has them. Do not edit them.

A user's subclass is bundled with the source of its base, so its digest changes with that source. These copies give the
digest under which a group knows a subclass that an operator has added with 0.2.0.
"""

import time
from collections import deque
from typing import Any

from dthreading.objects import at, caller, left, when

__all__ = ["JobManager", "RateLimiter"]


class JobManager:
    def __init__(self, seconds: float = 60) -> None:
        self._seconds = seconds
        self._waiting: deque[Any] = deque()
        self._running: dict[int, tuple[Any, str, float]] = {}
        self._count = 0

    def put(self, job: Any) -> None:
        self._waiting.append(job)

    @when(lambda self: self._waiting)
    def take(self) -> tuple[int, Any]:
        self._count += 1
        job = self._waiting.popleft()
        self._running[self._count] = job, caller(), time.time() + self._seconds
        return self._count, job

    def finish(self, number: int) -> bool:
        return self._running.pop(number, None) is not None

    @when(lambda self: not self._waiting and not self._running)
    def join(self) -> None:
        pass

    @left
    def _gone(self, who: str) -> None:
        self._back([number for number, (_, worker, _) in self._running.items() if worker == who])

    @at(lambda self: min((ends for _, _, ends in self._running.values()), default=None))
    def _late(self) -> None:
        self._back([number for number, (_, _, ends) in self._running.items() if ends <= time.time()])

    def _back(self, numbers: list[int]) -> None:
        for number in reversed(numbers):
            self._waiting.appendleft(self._running.pop(number)[0])


class RateLimiter:
    def __init__(self, calls: int, seconds: float = 1) -> None:
        self._calls, self._seconds = calls, seconds
        self._ends: deque[float] = deque()

    @when(lambda self: len(self._ends) < self._calls)
    def take(self) -> None:
        self._ends.append(time.time() + self._seconds)

    @at(lambda self: self._ends[0] if self._ends else None)
    def _free(self) -> None:
        while self._ends and self._ends[0] <= time.time():
            self._ends.popleft()
