# SPDX-License-Identifier: Apache-2.0
"""Virtual time and the rng: every event of a simulation is scheduled here and drawn from one seed.

Time is in microseconds internally and in milliseconds for the cores. Simultaneous events run in the order in
which they were scheduled, so a seed reproduces everything; `trace` is a hash of all recorded events, to verify
that.
"""

import hashlib
import heapq
import itertools
import random
from collections import Counter
from collections.abc import Callable
from typing import Any

NEW_SEEDS = range(2 * 10**9, 3 * 10**9)
"""The seeds that also draw tiny thresholds. Long runs draw from these, and the others stay as they were found."""


class Kernel:
    """The scheduler, the clock and the only source of randomness of a simulation."""

    def __init__(self, seed: int, story: Callable[[str], None] | None = None) -> None:
        self.seed = seed
        self.random = random.Random(seed)
        self.now_us = 0
        self.events = 0
        self.seen: Counter[str] = Counter()
        """How often each coverage event has occurred."""
        self.tokens = itertools.count(2)
        """Replaces the client's counter, as in a new process. Otherwise a seed would depend on earlier simulations."""
        self._queue: list[tuple[int, int, Callable[..., None], tuple[Any, ...]]] = []
        self._scheduled = 0
        self._given = 0
        self._hash = hashlib.blake2b(digest_size=8)
        self._story = story

    def at(self, delay_us: int, action: Callable[..., None], *arguments: Any) -> None:
        """Call `action` after `delay_us` microseconds."""
        assert delay_us >= 0
        self._scheduled += 1
        heapq.heappush(self._queue, (self.now_us + delay_us, self._scheduled, action, arguments))

    def hasten(self, end_us: int, concerns: Callable[[Callable[..., None]], bool]) -> None:
        """Move the actions selected by `concerns` that are due after `end_us` to that time, in scheduling order."""
        self._queue = [
            (end_us, *rest) if due_us > end_us and concerns(rest[1]) else (due_us, *rest)
            for due_us, *rest in self._queue
        ]
        heapq.heapify(self._queue)

    def run_until(self, end_us: int, satisfied: Callable[[], bool] | None = None) -> bool:
        """Run events until `end_us`, or until `satisfied`, which is checked after each event."""
        while self._queue and self._queue[0][0] <= end_us:
            self.now_us, _, action, arguments = heapq.heappop(self._queue)
            self.events += 1
            action(*arguments)
            if satisfied is not None and satisfied():
                return True
        self.now_us = max(self.now_us, end_us)
        return satisfied is not None and satisfied()

    def fresh(self) -> int:
        """Return a number that has not been returned before."""
        self._given += 1
        return self._given

    def note(self, text: str) -> None:
        """Add an event to the trace, which a replay must reproduce."""
        line = f"{self.now_us} {text}"
        self._hash.update(line.encode())
        if self._story is not None:
            self._story(line)

    @property
    def trace(self) -> str:
        """A hash of everything noted so far."""
        return self._hash.hexdigest()

    @property
    def tells(self) -> bool:
        """Whether the trace is being displayed, so that details are worth formatting."""
        return self._story is not None

    def tell(self, text: str) -> None:
        """Add details to the displayed trace, without affecting its hash."""
        if self._story is not None:
            self._story(f"{self.now_us} {text}")

    def rng(self, purpose: str) -> random.Random:
        """Return a separate rng for one purpose, whose draws do not depend on the rest of the simulation."""
        return random.Random(f"{self.seed}/{purpose}")

    def chance(self, probability: float) -> bool:
        """Return True with that probability."""
        return self.random.random() < probability

    def between(self, low_us: int, high_us: int) -> int:
        """Return a uniformly random duration."""
        return self.random.randint(low_us, high_us)
