# SPDX-License-Identifier: Apache-2.0
"""Dates events by samples of the two growing counters that number them.

One counter numbers *arrivals*: the entries of the log, or the items of a queue. The other numbers *grants*: the holds
of locks, or the deliveries of a queue. The samples before and after an event bound its age. Where they are far apart,
because this replica was down or had no leader, only the lower bound is of use.
"""

from bisect import bisect_left
from typing import Final, NamedTuple

from dthreading.wire.admin.answers import ShownAge

__all__ = ["SAMPLE_MS", "Age", "Timeline"]

SAMPLE_MS: Final = 1000
"""The interval between two samples."""

SAMPLES_MAX: Final = 2000
"""Beyond this many, some of the old samples are dropped. Two years need 1600."""

PRECISION: Final = 100
"""When samples are dropped, enough are kept for every age to be exact to one part in this many."""


class Age(NamedTuple):
    """The bounds of an age. `most_ms` is None if unknown."""

    least_ms: int
    most_ms: int | None

    def shown(self) -> ShownAge:
        """Returns the age as it appears in the answer to an operator's query."""
        shown = ShownAge(for_s=self.least_ms / 1000)
        if not self.is_precise():
            shown["or_longer"] = True
        return shown

    def may_exceed(self, seconds: float) -> bool:
        """Whether the true age may be that many seconds or more."""
        return self.most_ms is None or self.most_ms >= seconds * 1000

    def is_undecided(self, seconds: float) -> bool:
        """Whether the bounds are too far apart to tell if the age has reached that many seconds."""
        return not self.is_precise() and self.least_ms < seconds * 1000 and self.may_exceed(seconds)

    def is_precise(self) -> bool:
        """Whether the bounds are within two samples, or a tenth, of each other."""
        if self.most_ms is None:
            return False
        return self.most_ms - self.least_ms <= max(2 * SAMPLE_MS, self.most_ms // 10)


class _Sample(NamedTuple):
    """The counters had these values from `first_ms` to `last_ms`."""

    arrival: int
    grant: int
    first_ms: int
    last_ms: int


class Timeline:
    """Up to `SAMPLES_MAX // coarseness` samples of the two counters. `coarseness` also divides `PRECISION`."""

    def __init__(self, coarseness: int = 1) -> None:
        self._samples: list[_Sample] = []
        self._coarseness = coarseness

    def add(self, arrival: int, grant: int, now_ms: int) -> None:
        """Records the counters' present values."""
        if self._samples:
            latest = self._samples[-1]
            if latest.arrival == arrival and latest.grant == grant:
                self._samples[-1] = latest._replace(last_ms=now_ms)
                return
        self._samples.append(_Sample(arrival, grant, now_ms, now_ms))
        if len(self._samples) > SAMPLES_MAX // self._coarseness:
            self._downsample(now_ms)

    def of_arrival(self, arrival: int, now_ms: int) -> Age:
        """The age of the arrival with that number."""
        return self._age(bisect_left(self._samples, arrival, key=lambda sample: sample.arrival), now_ms)

    def of_grant(self, grant: int, now_ms: int) -> Age:
        """The age of the grant with that number."""
        return self._age(bisect_left(self._samples, grant, key=lambda sample: sample.grant), now_ms)

    def _age(self, index: int, now_ms: int) -> Age:
        """The age of what happened between the sample at `index` and the one before."""
        least_ms = 0
        if index < len(self._samples):
            least_ms = now_ms - self._samples[index].first_ms
        if index == 0:
            return Age(least_ms, None)
        return Age(least_ms, now_ms - self._samples[index - 1].last_ms)

    def _downsample(self, now_ms: int) -> None:
        """Drops each sample that ends soon after the one before, relative to its age."""
        kept = self._samples[:1]
        for sample in self._samples[1:]:
            gap_ms = sample.last_ms - kept[-1].last_ms
            age_ms = now_ms - sample.first_ms
            if gap_ms * PRECISION >= age_ms * self._coarseness:
                kept.append(sample)
        self._samples = kept
