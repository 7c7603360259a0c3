# SPDX-License-Identifier: Apache-2.0
"""Workload for delayed items and retries: none is early, whatever happens to leaders and their clocks."""

import random
from typing import Any, Final

from dthreading._client.session import calls
from tests.faults.sim.workloads.base import Scene, target
from tests.faults.sim.workloads.queue_blocks import CAPACITY, Jobs

MAX_DELIVERIES: Final = 4
RETRY_DELAYS: Final = (0.1, 0.3)
"""`retry_delay` and `retry_delay_max`."""


class DelayedJobs(Jobs):
    """Most batches are put with a delay, and the items of a failed block are held back."""

    def __init__(self, name: str, scene: Scene) -> None:
        super().__init__(name, scene)
        self._due_us: dict[bytes, float] = {}

    def _queue(self) -> calls.Target:
        return target(self._kind, f"jobs {self.name}", CAPACITY, self._redelivers, MAX_DELIVERIES, *RETRY_DELAYS)

    def _now_us(self) -> int:
        """True time, plus the jumps of monotonic clocks, which no replica can tell from time that has passed."""
        return self.scene.kernel.now_us + self.scene.kernel.seen["microseconds that clocks have jumped"]

    def _earliest_us(self, delay_us: float) -> float:
        """When a delay that begins now may be over. A clock may be 1 % fast, and is read in whole milliseconds."""
        return self._now_us() + delay_us * 0.985 - 2000

    def _put(self, rng: random.Random, items: list[bytes], arguments: tuple[Any, ...]) -> tuple[str, tuple[Any, ...]]:
        if not (delay_us := rng.choice((0, 1, 100_000, 500_000, 3_000_000))):
            return "put_many", arguments
        self._due_us |= dict.fromkeys(items, self._earliest_us(delay_us))
        return "put_many_later", (*arguments, delay_us)

    def _received(self, items: list[bytes]) -> None:
        for item in items:
            early_us = self._due_us.get(item, 0) - self._now_us()
            assert early_us <= 0, f"{item!r} has come {early_us} us early"
            self.scene.saw("jobs: a delayed item has come", item in self._due_us)
