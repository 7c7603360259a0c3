# SPDX-License-Identifier: Apache-2.0
"""Says when a strike of "quick-pauses" or "races" ends, and whether it has done what the manual promises.

Such a strike is a *series* of attempts. An attempt has an *effect* if another caller has overtaken its victim.
"""

import time
from collections.abc import Iterable, Iterator
from typing import Final

__all__ = ["EFFECTS", "TOTAL_MAX_S", "Series", "shortfalls"]

EFFECTS: Final = 12
"""How many effects a strike should have."""

GIVE_UP_S: Final = 12.0
"""After this long a strike ends with fewer, so that four of them take less than a minute."""

STEP_MAX_S: Final = 0.015
"""How long a look at the programs takes at most on a quiet host. The strike makes up for any more."""

TOTAL_MAX_S: Final = 40.0
"""The longest strike, with all the time that is made up."""

SHORTFALLS: Final = {
    "quick-pauses": "pauses in which another program took over: start more workers, or let them retry sooner",
    "races": "calls that another caller overtook: let several programs change the same objects, and more often",
}


class Series:
    """One strike of that kind. It lasts for `least_s` even if it has its effects, since most of them are harmless."""

    def __init__(self, kind: str, least_s: float) -> None:
        self.kind = kind
        self.effects = 0
        self.is_complete = False
        """Whether it has run to its end, as opposed to being stopped at the end of the `with` block."""
        self._least_s = least_s
        self._began = self._stepped_at = time.monotonic()
        self._used_s = 0.0

    @property
    def age_s(self) -> float:
        return time.monotonic() - self._began

    def step(self, *, waited_s: float) -> None:
        """Counts the time since the last step, of which `waited_s` was meant to pass. May set `is_complete`."""
        now = time.monotonic()
        self._used_s += min(now - self._stepped_at, waited_s + STEP_MAX_S)
        self._stepped_at = now
        has_given_up = self._used_s >= GIVE_UP_S or self.age_s >= TOTAL_MAX_S
        self.is_complete = self.age_s >= self._least_s and (self.effects >= EFFECTS or has_given_up)


def shortfalls(ended: Iterable[Series]) -> Iterator[str]:
    """A line for each kind of which a strike has had too few effects.

    A strike that the end of the `with` block has stopped counts only if it is the only one of its kind: the next strike
    always begins while the test is leaving the block.
    """
    by_kind: dict[str, list[int]] = {}
    for series in ended:
        if series.is_complete or series.kind not in by_kind:
            by_kind.setdefault(series.kind, []).append(min(series.effects, EFFECTS))
    for kind, counts in by_kind.items():
        if sum(counts) < (promised := EFFECTS * len(counts)):
            yield f'"{kind}" has made only {sum(counts)} of {promised} {SHORTFALLS[kind]}'
