# SPDX-License-Identifier: Apache-2.0
"""Turns, which let rival read-modify-writes of a container succeed one after the other.

A turn only saves work: the version still decides whether a write counts. It ends with the next change of its subject,
or when its time is up. The turn for a key holds back only those who ask for it too; that for the whole container
(key None) holds back all other writes.
"""

# ruff: noqa: ARG002 - operations have fixed signatures

from __future__ import annotations

from typing import Any, Final

from dthreading.wire.kinds.containers import identity_of
from replicas.objects.base import Caller, Services, operation
from replicas.objects.kinds.container_entries import ContainerEntries, WaitersByKey

__all__ = ["ContainerTurns"]

TICK_MS: Final = 250
"""Turns are timed in these steps, so that passing one on needs no reading of the clock."""

KEY_TURN_TICKS: Final = 3
"""How long rivals wait for a caller who has the turn for a key, and may be slow or gone."""

TURN_MS_MAX: Final = 600_000
"""The longest turn for a whole container. It bounds the wait of writers for a live process that is stuck."""


class ContainerTurns(ContainerEntries):
    """The part of `Container` that hands out turns."""

    def __init__(self, machine: Services) -> None:
        super().__init__(machine)
        self.in_line = WaitersByKey(self)
        self.turns: dict[bytes | None, int] = {}
        """By key, the ticks that are left of the turn."""
        self.rewriter = 0
        """The session that has the turn for the whole container; 0: none."""
        self.tick_us = 0
        """When the next tick is due; 0: they have not begun."""

    @operation(takes=True, since=5)
    def key_turn(self, call: Caller, key: bytes, thread: int) -> Any:
        """Waits for the turn for that key. Answers whether it had to, and the entry."""
        identity = identity_of(key)
        if identity in self.turns:
            return call.park(self.in_line, identity, thread)
        self._begin_turn(identity, KEY_TURN_TICKS)
        return False, (found := self._find(identity)) and found.row()

    @operation(since=5)
    def whole_turn(self, call: Caller, for_ms: int, thread: int) -> bool:
        """Takes the turn for the whole container. Like a write, it is deferred while another caller has that."""
        self._begin_turn(None, min(for_ms, TURN_MS_MAX) // TICK_MS + 2)
        self.rewriter = call.session
        self.machine.add_holder(call.session, self)
        return True

    @operation(since=5)
    def end_turn(self, call: Caller, key: bytes | None) -> None:
        """Passes on a turn in which the caller has written nothing."""
        if key is not None or call.session == self.rewriter:
            self._end_turn(key and identity_of(key))

    def _begin_turn(self, identity: bytes | None, ticks: int) -> None:
        self.turns[identity] = ticks
        if not self.tick_us:
            self._set_alarm()

    def _end_turn(self, identity: bytes | None) -> None:
        if self.turns.pop(identity, None) is None:
            return
        if identity is None:
            session, self.rewriter = self.rewriter, 0
            self._let_go(session)
            self._set_alarm()  # which runs the deferred writes
        elif line := self.in_line.by_key.get(identity):
            first = next(iter(line))
            first.leave()
            first.answer((True, (found := self._find(identity)) and found.row()))
            self.turns[identity] = KEY_TURN_TICKS

    def _let_go(self, session: int) -> None:
        if session != self.rewriter and not self.staged.held_by(session):
            self.machine.remove_holder(session, self)

    def _note_change(self, identity: bytes) -> None:
        super()._note_change(identity)
        if self.turns:
            self._end_turn(identity)
            self._end_turn(None)

    def _tick(self) -> None:
        now_us = self.machine.clock.now_us
        if self.tick_us > now_us:
            return
        for identity in tuple(self.turns) if self.tick_us else ():
            self.turns[identity] -= 1
            if self.turns[identity] <= 0:
                self._end_turn(identity)
        self.tick_us = now_us + TICK_MS * 1000 if self.turns else 0

    def would_park(self, session: int, arguments: tuple[Any, ...]) -> bool:
        return bool(arguments) and type(key := arguments[0]) is bytes and identity_of(key) in self.turns

    def session_ended(self, session: int) -> None:
        self.staged.drop(*self.staged.held_by(session))
        if session == self.rewriter:
            self._end_turn(None)

    def holders(self) -> tuple[int, ...]:
        return tuple(dict.fromkeys(filter(None, [*(large.holder for large in self.staged.values()), self.rewriter])))
