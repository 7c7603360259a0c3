# SPDX-License-Identifier: Apache-2.0
"""Releases that a leader has answered early, and holds back so that they share the next command's sync.

A release that the state would accept is answered as soon as the leader has ordered it. Whatever reaches this leader
later is ordered after it, reads included, so anybody who learns of the release finds the lock free. If the leader fails
before the release is chosen, the client resends it to the next one.

An acquire that would only join a wait queue is held back in the same way. It shares the sync of the release that it
waits for, or of an earlier one, so a contended lock changes hands with one sync instead of two. So does the turn
for a container's key.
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
"""How long the log's answer to a release waits for another message to its client. An exiting process may wait as long.
"""

EARLY_MAX: Final = 256
"""With more pending commands of a client none is answered early: each takes a call slot, which replicas remember."""


class EarlyReleases:
    """The held releases at the front of the leader's next proposals, and the acquires between them."""

    def __init__(self) -> None:
        self.held: list[Replicated | Call] = []
        """For a release its object; for an acquire its call."""
        self.last = b""
        """The last command that was answered early."""
        self._until_ms = 0

    def hold(self, held: Replicated | Call, now_ms: int) -> None:
        if not self.held:
            self._until_ms = now_ms + HOLD_MS
        self.held.append(held)

    def flush(self) -> None:
        """Lets them be proposed in the next iteration."""
        self.held.clear()

    def due_ms(self, queued: int, machine: Machine, now_ms: int) -> int:
        """When they are to be proposed: now if another of the `queued` commands can share the sync, or if a waiter
        would be granted.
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
    wake-up: it is sent before the next message on its connection.
    """

    def __init__(self) -> None:
        self.held: dict[int, list[ToClient]] = {}
        """By connection."""
        self.until_ms = 0

    def hold(self, connection: int, answer: ToClient, now_ms: int) -> None:
        if not self.held:
            self.until_ms = now_ms + LATE_MS
        self.held.setdefault(connection, []).append(answer)

    def take(self, messages: list[tuple[int, ToClient]], now_ms: int) -> list[tuple[int, ToClient]]:
        """Those to be sent before these messages; all, once the time is up."""
        connections = list(self.held) if now_ms >= self.until_ms else [connection for connection, _ in messages]
        return [(connection, answer) for connection in connections for answer in self.held.pop(connection, ())]
