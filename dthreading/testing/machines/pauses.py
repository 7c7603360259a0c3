# SPDX-License-Identifier: Apache-2.0
"""Decides when a paused holder wakes, since that decides which bugs show.

An *early* pause ends just after the lease, so the holder writes before its successor has finished the same job. Any
later, a check for duplicates would skip the write. A *late* pause lasts until even a slow successor has written, so
the holder overwrites that result. The pauses of holders therefore come in pairs, one early and one late, in an order
that the seed decides.
"""

from __future__ import annotations

import random
from typing import Final

from dthreading.testing.machines.targets import PAUSES, Fault

__all__ = ["Pauses"]

EARLY_S: Final = 0.04
"""How long after the lease an early pause ends. The successor must have read by then, or the write does no harm."""

LATE_MIN_S: Final = 1.0
"""How long after the lease a late pause ends at the earliest, so that a successor has had time to write."""


class Pauses:
    """The pauses of one nemesis. None ends more than `lasts` seconds after the lease."""

    def __init__(self, seed: int, lasts: float) -> None:
        self._rng = random.Random(f"pauses {seed}")
        self._lasts = lasts
        self._pair = self._new_pair()
        """The pauses of the current pair that have not struck a holder yet."""
        self.count = 0
        """How many pauses there have been."""

    @property
    def next(self) -> Fault:
        """Whether the next pause is early or late."""
        return self._pair[0]

    def record(self, *, has_struck_holder: bool) -> None:
        """Counts a pause. A standby has no successor, so its pause is neither early nor late."""
        self.count += 1
        if has_struck_holder:
            self._pair = self._pair[1:] or self._new_pair()

    def delay_s(self, pause: Fault, rng: random.Random) -> float:
        """How long a holder stays paused after the end of its lease."""
        if pause == "early pause":
            return min(EARLY_S, self._lasts)
        drawn_s = rng.uniform(self._lasts / 2, self._lasts)
        return min(max(drawn_s, LATE_MIN_S), self._lasts)

    def _new_pair(self) -> list[Fault]:
        return self._rng.sample(PAUSES, len(PAUSES))
