# SPDX-License-Identifier: Apache-2.0
"""Clients' confirmations that a reply has arrived: batched here, so that each needs no log entry.

Such a word follows every item that a client takes out of a queue, and nearly always the client's next call is there
before the moment is over and says the same, by using the call slot again. What is left goes into the log session by
session, and all at one time. Nothing is held beyond a word that needs it: the end of the connection (the client may
have ended behind its last item), its Close, its keepalive. And whoever is interrupted just behind that word takes it
back.

All may be lost here at any moment: until a keepalive has come behind it, a client says it again on its next connection.
"""

from __future__ import annotations

from typing import Final

from dthreading.wire.limits import LANES_PER_SESSION_MAX
from dthreading.wire.messages import Acknowledge, Withdraw
from replicas.machine.core import Machine

__all__ = ["HOLD_MS", "Acknowledgements"]

HOLD_MS: Final = 250
"""How long such a word is held at least, and twice that at most: many jobs are done by then."""

_Held = dict[int, dict[int, int]]


class Acknowledgements:
    """By session, the call slots whose answer has arrived, and its number."""

    def __init__(self, now_ms: int) -> None:
        self._newer: _Held = {}
        self._older: _Held = {}
        """What had been said when it was looked last."""
        self._due_ms = now_ms + HOLD_MS

    def said(self, word: Acknowledge) -> None:
        """By the client of that session."""
        call_slots = self._newer.setdefault(word.session, {})
        if len(call_slots) + len(word.answers) <= LANES_PER_SESSION_MAX:  # no client of ours has more
            call_slots.update(word.answers)

    def taken_back(self, word: Withdraw) -> None:
        """The caller of that call slot was interrupted before it could use what had arrived."""
        for held in (self._newer, self._older):
            held.get(word.session, {}).pop(word.call_slot, None)

    def of(self, session: int, machine: Machine) -> list[Acknowledge]:
        """What there is to say for that session now, as a list of at most one."""
        call_slots = self._older.pop(session, {}) | self._newer.pop(session, {})
        answers = machine.unacknowledged(session, call_slots)
        return [Acknowledge(session, answers)] if answers else []

    def due(self, now_ms: int, machine: Machine) -> list[Acknowledge]:
        """What was held for long enough."""
        if now_ms < self._due_ms:
            return []
        self._due_ms = now_ms + HOLD_MS
        early, self._older, self._newer = self._older, self._newer, {}
        words = [
            Acknowledge(session, machine.unacknowledged(session, call_slots)) for session, call_slots in early.items()
        ]
        return [word for word in words if word.answers]
