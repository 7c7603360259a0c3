# SPDX-License-Identifier: Apache-2.0
"""Releases that a leader has answered early, and holds back so that they share the next command's sync.

A release that the state would accept is answered as soon as it has its place in the leader's order. Whatever comes to
this leader afterwards stands behind it, reads too, so whoever hears of it finds the lock free. If the leader is lost
before the release is chosen, its client says it again to the next one.
"""

from __future__ import annotations

from typing import Final

from replicas.objects.base import Replicated

__all__ = ["EARLY_MAX", "HOLD_MS", "EarlyReleases"]

HOLD_MS: Final = 2
"""How long a release waits for another command. A client that goes on to its next lock is back by then."""

EARLY_MAX: Final = 256
"""With more commands of a client on their way, none is answered early: each takes a call slot, which replicas remember.
"""


class EarlyReleases:
    """Those that stand first among the leader's next proposals."""

    def __init__(self) -> None:
        self.held: list[Replicated] = []
        """The object of each."""
        self.last = b""
        """The command that was answered early last."""
        self._until_ms = 0

    def hold(self, released: Replicated, body: bytes, now_ms: int) -> None:
        """One more."""
        if not self.held:
            self._until_ms = now_ms + HOLD_MS
        self.held.append(released)
        self.last = body

    def let_go(self) -> None:
        """They wait no longer."""
        self.held.clear()

    def due_ms(self, lined_up: int, now_ms: int) -> int:
        """When they are to be proposed: now, if so many commands are lined up that there is another, or if anybody
        waits for what they give.
        """
        if lined_up > len(self.held):
            return now_ms
        for released in self.held:
            if any(released.queues):
                return now_ms
        return self._until_ms
