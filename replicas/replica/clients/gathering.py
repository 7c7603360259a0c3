# SPDX-License-Identifier: Apache-2.0
"""Lets a busy leader wait for the callers that it has just answered, so that their next commands share one round.

A round costs every replica as much as several commands do. Callers that are answered together tend to call again
together, but the first of them would otherwise get a round of its own.
"""

from __future__ import annotations

from typing import Final

from dthreading.wire.messages import ToClient

__all__ = ["CALLS_MIN", "ROUND_MS", "Gathering"]

CALLS_MIN: Final = 5
"""With fewer calls under way, no command waits."""

ROUND_MS: Final = 5
"""No command waits beyond this time after the last round began, so none waits after a round that took longer."""


class Gathering:
    """The next round begins when `wanted` commands are queued, or at `until_ms`."""

    def __init__(self) -> None:
        self.wanted = 0
        self.until_ms = 0

    def answered(self, replies: list[tuple[int, ToClient]], applied: int, unanswered: int) -> None:
        """Wants three quarters of the calls that were under way, unless the replies are all for one connection.

        No more replies count than entries were `applied`: a caller that wakes many waiters may still be alone.
        """
        calls = min(len(replies), applied) + unanswered
        self.wanted = calls * 3 // 4 if calls >= CALLS_MIN and len(dict(replies)) > 1 else 0

    def flush(self) -> None:
        """Lets the queued commands be proposed in the next iteration."""
        self.wanted = 0
