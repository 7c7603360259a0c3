# SPDX-License-Identifier: Apache-2.0
"""Warns of a member that runs twice, as after its machine was cloned.

Both processes dial this replica under the same id. Each new link replaces the other's, whose owner dials again at once.
A single process replaces its own link only after it has waited for a sign of life, which takes a second or more.
"""

from collections import defaultdict, deque
from typing import Final

from replicas.daemon.process.log_output import log

__all__ = ["CloneWatch"]

REPLACEMENTS: Final = 15
WITHIN_S: Final = 14.0
"""So many replacements within this time are too fast for a single process."""

REPEAT_S: Final = 86400.0
"""How often the warning about one member is repeated."""


class CloneWatch:
    """Counts how often each member's open link is replaced by a new one."""

    def __init__(self) -> None:
        self._replaced_s: defaultdict[int, deque[float]] = defaultdict(lambda: deque(maxlen=REPLACEMENTS))
        self._warning_due_s: dict[int, float] = {}

    def on_replaced(self, replica: int, former: str, new: str, now_s: float) -> None:
        """Notes that the member's link from the address `new` has replaced an open one from `former`."""
        times_s = self._replaced_s[replica]
        times_s.append(now_s)
        is_too_fast = len(times_s) == REPLACEMENTS and now_s - times_s[0] < WITHIN_S
        if is_too_fast and now_s >= self._warning_due_s.get(replica, now_s):
            self._warning_due_s[replica] = now_s + REPEAT_S
            log.warning(
                "replica %d seems to run twice: its links keep replacing each other, last from %s and %s. If its"
                " machine or data directory was copied, stop the copy at once, since two processes that vote as one"
                " member can lose data",
                replica, former, new,
            )  # fmt: skip
