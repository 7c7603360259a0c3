# SPDX-License-Identifier: Apache-2.0
"""Confirms leadership with a quorum before reads and keepalives are answered. A heartbeat round confirms exactly the
requests made before it began.
"""

from collections import deque


class Confirmations:
    """The pending requests of `Paxos.confirm`. Each is a *token*: any object by which its caller will recognise it."""

    __slots__ = ("asked", "under_way")

    def __init__(self) -> None:
        self.asked: list[object] = []
        """Tokens that wait for a round to begin."""
        self.under_way: deque[tuple[int, list[object]]] = deque()
        """Rounds that a quorum has not answered: (heartbeat, tokens), heartbeats growing."""

    def ask(self, token: object) -> None:
        """Queues `token` for the next round. A round under way proves nothing: it began before the request."""
        self.asked.append(token)

    def begin_round(self, heartbeat: int) -> None:
        """Assigns all queued tokens to the round of `heartbeat`, which is about to be sent."""
        if self.asked:
            self.under_way.append((heartbeat, self.asked))
            self.asked = []

    def take_confirmed(self, heartbeat: int) -> list[object]:
        """Removes and returns the tokens that are confirmed now that a quorum has answered `heartbeat`."""
        tokens: list[object] = []
        while self.under_way:
            oldest_heartbeat, confirmed = self.under_way[0]
            if oldest_heartbeat > heartbeat:
                break
            self.under_way.popleft()
            tokens += confirmed
        return tokens

    def take_all(self) -> list[object]:
        """Removes and returns all tokens, when the replica steps down."""
        tokens: list[object] = []
        for _, unconfirmed in self.under_way:
            tokens += unconfirmed
        self.under_way.clear()
        tokens += self.asked
        self.asked = []
        return tokens
