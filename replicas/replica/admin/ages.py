# SPDX-License-Identifier: Apache-2.0
"""How long each hold and wait has lasted, for display: by this replica's clock, as the state has none.

Nothing is noted when a lock is granted or a call parks. Each grant has a fence and each entry a slot, both of which
only grow; so it is enough to sample them once a second. The samples before and after a grant bound its age. Where they
are far apart, because this replica was down or had no leader, the answer says "at least".
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Any, Final, NamedTuple

__all__ = ["Age", "Ages"]

LOOK_MS: Final = 1000
"""The interval between two samples."""

SAMPLES_MAX: Final = 2000
"""Beyond this many, old samples are thinned out. Two years need 1600."""

PARTS: Final = 100
"""After thinning, an age is still exact to one part in so many."""


class Age(NamedTuple):
    """The bounds of an age. `most_ms` is None if unknown."""

    least_ms: int
    most_ms: int | None

    def told(self) -> dict[str, Any]:
        """As fields of an answer to a query."""
        vague = self.most_ms is None or self.most_ms - self.least_ms > max(2 * LOOK_MS, self.most_ms // 10)
        return {"for_s": self.least_ms / 1000, **({"or_longer": True} if vague else {})}


class _Sample(NamedTuple):
    """The state had come so far from `first_ms` to `last_ms`."""

    slot: int
    fence: int
    first_ms: int
    last_ms: int


class Ages:
    """One replica's samples of its state, in memory only."""

    def __init__(self) -> None:
        self._samples: list[_Sample] = []
        self._told = 0
        self.due_ms = 0
        """When the next sample is due."""

    def sample(self, slot: int, fence: int, told: int, now_ms: int) -> None:
        """Takes a sample; `told` is the others' floor. To be called when it is due and there is a leader.

        A replica that has not reached the floor reported at the last sample, or has missed that sample, is catching up:
        what it applies now happened earlier, so it takes none.
        """
        told, self._told = self._told, told
        late_ms, self.due_ms = now_ms - self.due_ms, now_ms + LOOK_MS
        if slot < told or late_ms > LOOK_MS:
            return
        if self._samples and self._samples[-1].slot == slot:
            self._samples[-1] = self._samples[-1]._replace(last_ms=now_ms)
            return
        self._samples.append(_Sample(slot, fence, now_ms, now_ms))
        if len(self._samples) > SAMPLES_MAX:
            self._thin_out(now_ms)

    def of_slot(self, slot: int, now_ms: int) -> Age:
        """Of what this entry brought about."""
        return self._age(bisect_left(self._samples, slot, key=lambda look: look.slot), now_ms)

    def of_fence(self, fence: int, now_ms: int) -> Age:
        """Of the grant with that fence."""
        return self._age(bisect_left(self._samples, fence, key=lambda look: look.fence), now_ms)

    def _age(self, at: int, now_ms: int) -> Age:
        """Of what happened between sample `at` and the one before."""
        least = now_ms - self._samples[at].first_ms if at < len(self._samples) else 0
        return Age(least, now_ms - self._samples[at - 1].last_ms if at else None)

    def _thin_out(self, now_ms: int) -> None:
        kept = self._samples[:1]
        for look in self._samples[1:]:
            if (look.first_ms - kept[-1].last_ms) * PARTS >= now_ms - look.first_ms:
                kept.append(look)
        self._samples = kept
