# SPDX-License-Identifier: Apache-2.0
"""The next version of a class of `version1`, which takes over the previous version's state."""

from dthreading.objects import reads, when
from tests.faults.sim.classes.version1 import Gate


class Crew(Gate):
    """Version 2, which has one more place and counts its leases."""

    def __init__(self, size: int, seconds: float) -> None:
        super().__init__(size, seconds)
        self.count = 0

    def upgrade(self, old: int) -> None:
        self.size += old
        self.count = len(self.leases)

    @when(lambda self: len(self.leases) < self.size)
    def lease(self) -> float:
        self.count += 1
        return super().lease()

    @reads
    def sight(self) -> list[object]:
        return [self.here, self.rounds, self.leases, self.count]
