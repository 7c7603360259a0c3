# SPDX-License-Identifier: Apache-2.0
"""Batches clients' acknowledgements that a reply has arrived, so that each needs no log entry of its own.

A client acknowledges every item that it takes from a queue. Nearly always its next call follows within the delay, and
implies the acknowledgement by reusing the call slot. The rest goes into the log together, one entry a session. A
session's acknowledgements are logged at once when its connection ends (the client may have exited after its last item),
and before its Close or keepalive. A `Withdraw` cancels the acknowledgement of its call slot.

Held acknowledgements may be lost at any time. A client repeats them on its next connection, unless a keepalive has
followed them.
"""

from typing import Final

from dthreading.wire.limits import LANES_PER_SESSION_MAX
from dthreading.wire.messages import Acknowledge, Withdraw
from replicas.machine.core import Machine

__all__ = ["HOLD_MS", "Acknowledgements"]

HOLD_MS: Final = 250
"""An acknowledgement is held for one to two times this long; many jobs are done by then."""

_Held = dict[int, dict[int, int]]
"""By session and then by call slot, the number of the call whose reply the client has received."""


class Acknowledgements:
    """The acknowledgements that one replica holds back, in two generations that `take_due` rotates every `HOLD_MS`."""

    def __init__(self, now_ms: int) -> None:
        self._newer: _Held = {}
        self._older: _Held = {}
        """The acknowledgements that arrived before the last rotation."""
        self._due_ms = now_ms + HOLD_MS

    def add(self, message: Acknowledge) -> None:
        """Holds a client's acknowledgements back, or drops them if they could exceed a session's call slots."""
        call_slots = self._newer.setdefault(message.session, {})
        if len(call_slots) + len(message.answers) <= LANES_PER_SESSION_MAX:  # only a faulty client has more
            call_slots.update(message.answers)

    def cancel(self, message: Withdraw) -> None:
        """Drops the acknowledgement of a withdrawn call: its caller was interrupted before it could use the reply."""
        for held in (self._newer, self._older):
            held.get(message.session, {}).pop(message.call_slot, None)

    def take(self, session: int, machine: Machine) -> list[Acknowledge]:
        """Removes that session's acknowledgements. Returns the command to log for them, if one is needed."""
        call_slots = self._older.pop(session, {}) | self._newer.pop(session, {})
        return _commands_for({session: call_slots}, machine)

    def take_due(self, now_ms: int, machine: Machine) -> list[Acknowledge]:
        """Removes the acknowledgements that were held long enough, and returns the commands to log for them."""
        if now_ms < self._due_ms:
            return []
        self._due_ms = now_ms + HOLD_MS
        commands = _commands_for(self._older, machine)
        self._older = self._newer
        self._newer = {}
        return commands


def _commands_for(held: _Held, machine: Machine) -> list[Acknowledge]:
    """Returns a command for each session that has acknowledgements which the state still lacks."""
    commands = []
    for session, call_slots in held.items():
        answers = machine.sessions.unacknowledged(session, call_slots)
        if answers:
            commands.append(Acknowledge(session, answers))
    return commands
