# SPDX-License-Identifier: Apache-2.0
"""Batches clients' acknowledgements that a reply has arrived, so that each needs no log entry of its own.

A client acknowledges every item that it takes from a queue. Nearly always its next call follows within the delay, and
implies the acknowledgement by reusing the call slot. The rest goes into the log together, one entry a session. A
session's acknowledgements are logged at once when its connection ends (the client may have exited after its last item),
and before its Close or keepalive. A `Withdraw` cancels the acknowledgement of its call slot.

All of this may be lost at any time: until a keepalive has followed, a client repeats it on its next connection.
"""

from __future__ import annotations

from typing import Final

from dthreading.wire.limits import LANES_PER_SESSION_MAX
from dthreading.wire.messages import Acknowledge, Withdraw
from replicas.machine.core import Machine

__all__ = ["HOLD_MS", "Acknowledgements"]

HOLD_MS: Final = 250
"""An acknowledgement is held for one to two times this long; many jobs are done by then."""

_Held = dict[int, dict[int, int]]


class Acknowledgements:
    """By session and call slot, the number of the call whose reply has arrived."""

    def __init__(self, now_ms: int) -> None:
        self._newer: _Held = {}
        self._older: _Held = {}
        """Those that had come before the last `due`."""
        self._due_ms = now_ms + HOLD_MS

    def said(self, message: Acknowledge) -> None:
        call_slots = self._newer.setdefault(message.session, {})
        if len(call_slots) + len(message.answers) <= LANES_PER_SESSION_MAX:  # no client of ours has more
            call_slots.update(message.answers)

    def taken_back(self, message: Withdraw) -> None:
        """The caller on that call slot was interrupted before it could use the reply."""
        for held in (self._newer, self._older):
            held.get(message.session, {}).pop(message.call_slot, None)

    def of(self, session: int, machine: Machine) -> list[Acknowledge]:
        """Removes that session's acknowledgements. Returns the command to log for them, if one is needed."""
        call_slots = self._older.pop(session, {}) | self._newer.pop(session, {})
        answers = machine.unacknowledged(session, call_slots)
        return [Acknowledge(session, answers)] if answers else []

    def due(self, now_ms: int, machine: Machine) -> list[Acknowledge]:
        """The commands for those that were held long enough."""
        if now_ms < self._due_ms:
            return []
        self._due_ms = now_ms + HOLD_MS
        early, self._older, self._newer = self._older, self._newer, {}
        commands = [
            Acknowledge(session, machine.unacknowledged(session, call_slots)) for session, call_slots in early.items()
        ]
        return [message for message in commands if message.answers]
