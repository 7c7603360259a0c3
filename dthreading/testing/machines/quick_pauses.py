# SPDX-License-Identifier: Apache-2.0
"""Chooses the victims of the fault "quick-pauses", from repeated looks at what the programs hold.

A missing fence shows only if a holder is paused between a read and a write, and wakes at the right time. Those moments
differ between programs, so the fault tries many. Two rules say which holder is paused next:

- Most pauses go to a holder of objects that are mostly free, such as a lock inside a job. A pause at a random time
  would seldom meet those.
- Each `TURN_EVERY`th pause goes to the holder of the object that was seen most often since its last pause. That is how
  a leader is reached, whose election is never free.
"""

from collections import Counter, deque
from collections.abc import Mapping
from typing import Final

__all__ = ["VictimChooser"]

BEST_OF: Final = 20
"""A holder of rarely held objects is chosen only if none of this many latest looks had a better one."""

TURN_EVERY: Final = 5
"""Of this many pauses, one is for the object that has waited longest for a pause."""


class VictimChooser[Holder]:
    """Keeps the counts for both rules. Objects are given by their titles, such as "Lock orders"."""

    def __init__(self) -> None:
        self._look_count = 0
        self._pause_count = 0
        self._sightings: Counter[str] = Counter()
        """In how many looks each object was held."""
        self._sightings_since_pause: Counter[str] = Counter()
        self._latest_rarities: deque[float] = deque(maxlen=BEST_OF)
        """The highest rarity in each of the latest looks that had a holder."""

    def choose(self, held: Mapping[Holder, set[str]]) -> Holder | None:
        """Counts a look at what each holder has. Returns the one to pause now, or None to wait for a better moment."""
        titles = set[str]().union(*held.values())
        self._look_count += 1
        self._sightings.update(titles)
        self._sightings_since_pause.update(titles)
        if not held:
            return None
        if (self._pause_count + 1) % TURN_EVERY == 0:
            most_spared = max(sorted(titles), key=self._sightings_since_pause.__getitem__)
            return next(holder for holder in held if most_spared in held[holder])
        holder = max(held, key=lambda each: self._rarity(held[each]))
        # Without rounding, no look would be the best, since the rarity of a long hold falls slightly with each.
        rarity = round(self._rarity(held[holder]), 1)
        self._latest_rarities.append(rarity)
        return holder if rarity == max(self._latest_rarities) else None

    def record_pause(self, titles: set[str]) -> None:
        """Counts a pause of the holder of these objects."""
        self._pause_count += 1
        for title in titles:
            del self._sightings_since_pause[title]

    def _rarity(self, titles: set[str]) -> float:
        """The share of the looks in which each object was free, summed, so that a holder of several is preferred."""
        return sum(1 - self._sightings[title] / self._look_count for title in titles)
