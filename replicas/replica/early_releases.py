# SPDX-License-Identifier: Apache-2.0
"""Releases that a leader has answered early, and holds back so that they share the next command's sync.

A release that the state would accept is answered as soon as it has its place in the leader's order. Whatever comes to
this leader afterwards stands behind it, reads too, so whoever hears of it finds the lock free. If the leader is lost
before the release is chosen, its client says it again to the next one.

An acquire that would only join a line is held back in the same way. It shares the sync of the release that it waits
for, or of an earlier one, so a lock that many want changes hands with one sync and not two.
"""

from __future__ import annotations

from typing import Final

from dthreading.wire.messages import Call, ToClient
from replicas.machine.core import Machine
from replicas.objects.base import Replicated

__all__ = ["EARLY_MAX", "HOLD_MS", "EarlyReleases", "LateAnswers"]

HOLD_MS: Final = 2
"""How long a release waits for another command. A client that goes on to its next lock is back by then."""

LATE_MS: Final = 20
"""How long the log's answer to a release waits for another word to its client. A process that ends may wait as long."""

EARLY_MAX: Final = 256
"""With more commands of a client on their way, none is answered early: each takes a call slot, which replicas remember.
"""


class EarlyReleases:
    """Those that stand first among the leader's next proposals, and the acquires between them."""

    def __init__(self) -> None:
        self.held: list[Replicated | Call] = []
        """The object of each release; an acquire as it is."""
        self.last = b""
        """The command that was answered early last."""
        self._until_ms = 0

    def hold(self, held: Replicated | Call, now_ms: int) -> None:
        """One more."""
        if not self.held:
            self._until_ms = now_ms + HOLD_MS
        self.held.append(held)

    def flush(self) -> None:
        """They wait no longer."""
        self.held.clear()

    def due_ms(self, queued: int, machine: Machine, now_ms: int) -> int:
        """When they are to be proposed: now, if so many commands are lined up that there is another, or if anybody
        would get what he waits for.
        """
        if queued > len(self.held):
            return now_ms
        for held in self.held:
            if isinstance(held, Replicated):
                if any(held.queues):
                    return now_ms
            elif not machine.would_park(held):
                return now_ms
        return self._until_ms


class LateAnswers:
    """The log's answers to releases that were answered early. Nobody waits for one, so it is not worth a write and a
    wake-up: it leaves ahead of the next word on its connection.
    """

    def __init__(self) -> None:
        self.held: dict[int, list[ToClient]] = {}
        """By connection."""
        self.until_ms = 0

    def hold(self, connection: int, answer: ToClient, now_ms: int) -> None:
        """One more."""
        if not self.held:
            self.until_ms = now_ms + LATE_MS
        self.held.setdefault(connection, []).append(answer)

    def take(self, words: list[tuple[int, ToClient]], now_ms: int) -> list[tuple[int, ToClient]]:
        """Those that leave with these words."""
        connections = list(self.held) if now_ms >= self.until_ms else [connection for connection, _ in words]
        return [(connection, answer) for connection in connections for answer in self.held.pop(connection, ())]
