# SPDX-License-Identifier: Apache-2.0
"""Confirms leadership with a quorum before reads and keepalives are answered. A heartbeat round confirms exactly the
requests made before it began.
"""

from __future__ import annotations

from collections import deque


class Confirmations:
    """Tokens of confirm(), in the rounds that will answer them."""

    __slots__ = ("asked", "under_way")

    def __init__(self) -> None:
        self.asked: list[object] = []
        """Tokens that wait for a round to begin."""
        self.under_way: deque[tuple[int, list[object]]] = deque()
        """Rounds that a quorum has not answered: (heartbeat, tokens), heartbeats growing."""

    def ask(self, token: object) -> None:
        """`token` waits for the next round: one that is under way may have been answered before the request."""
        self.asked.append(token)

    def begin(self, heartbeat: int) -> None:
        """A round begins, for all tokens so far."""
        if self.asked:
            self.under_way.append((heartbeat, self.asked))
            self.asked = []

    def reached(self, heartbeat: int) -> list[object]:
        """A quorum has answered this heartbeat or a later one. Returns the tokens that this confirms."""
        tokens: list[object] = []
        while self.under_way and self.under_way[0][0] <= heartbeat:
            _, confirmed = self.under_way.popleft()
            tokens += confirmed
        return tokens

    def drop(self) -> list[object]:
        """Removes and returns all tokens, when the replica steps down."""
        tokens = self.reached(self.under_way[-1][0]) if self.under_way else []
        tokens += self.asked
        self.asked = []
        return tokens
