# SPDX-License-Identifier: Apache-2.0
"""Lets the rivals for a key, or for a whole container, take turns.

A client changes a value by reading it, and writing the result on the condition that the version is still the same. If
many clients do that to one key, all but one fail in each round. So a client whose conditional write has failed asks for
a *turn* before it tries again. The turn for a key delays only the callers that ask for the same turn. The turn for the
whole container delays all other writes. A turn ends when its key or container changes, or when its time is up.

A turn only saves attempts: the version still decides whether a write succeeds.
"""

from typing import Final

from replicas.objects.base import Caller, Parked, Replicated
from replicas.objects.containers.entries import WHOLE_CONTAINER, EntryStore, Row, WaitersByKey, set_alarm
from replicas.objects.usage import NO_SESSION

TICK_MS: Final = 250
"""Turns are timed in these steps, so that passing one on needs no reading of the clock."""

KEY_TURN_TICKS: Final = 3
"""How long rivals wait for a caller who has the turn for a key, and may be slow or gone."""

TURN_MS_MAX: Final = 600_000
"""The longest turn for a whole container. It bounds the wait of writers for a live process that is stuck."""


class Turns:
    """The turns of the container `owner`. A key is given by its identity.

    Invariants: `waiters` has only callers for the keys in `ticks_left`. There is a `rewriter` exactly while
    WHOLE_CONTAINER is in `ticks_left`.
    """

    __slots__ = ("_entries", "_owner", "rewriter", "tick_us", "ticks_left", "waiters")

    def __init__(self, owner: Replicated, entries: EntryStore) -> None:
        self._owner = owner
        self._entries = entries
        self.waiters = WaitersByKey(owner)
        """The callers that wait for the turn for a key."""
        self.ticks_left: dict[bytes | None, int] = {}
        """The remaining ticks of each current turn, by the key or WHOLE_CONTAINER."""
        self.rewriter = NO_SESSION
        """The session that has the turn for the whole container, if any."""
        self.tick_us = 0
        """When the next tick is due, or 0 if none is scheduled."""

    def take_key(self, call: Caller, identity: bytes, thread: int) -> tuple[bool, Row | None] | Parked:
        """Gives the caller the turn for a key, or parks it until then. The answer is that of `Container.key_turn`."""
        if identity in self.ticks_left:
            return call.park(self.waiters, identity, thread)
        self._begin(identity, KEY_TURN_TICKS)
        return False, self._entries.row_at(identity)

    def take_whole(self, session: int, for_ms: int) -> None:
        """Gives the session the turn for the whole container, which nobody may have now."""
        ticks = min(for_ms, TURN_MS_MAX) // TICK_MS + 2  # rounded up, and the first tick may come at once
        self._begin(WHOLE_CONTAINER, ticks)
        self.rewriter = session
        self._owner.machine.add_holder(session, self._owner)

    def _begin(self, identity: bytes | None, ticks: int) -> None:
        """Starts a turn. If no tick is scheduled, the alarm has `Container.on_time` call `tick`."""
        self.ticks_left[identity] = ticks
        if not self.tick_us:
            set_alarm(self._owner)

    def end(self, identity: bytes | None) -> None:
        """Ends a turn, if there is one, and lets the next caller proceed."""
        if self.ticks_left.pop(identity, None) is None:
            return
        if identity is WHOLE_CONTAINER:
            session = self.rewriter
            self.rewriter = NO_SESSION
            self.update_holder(session)
            set_alarm(self._owner)  # `Container.on_time` then runs the deferred writes
        elif waiters := self.waiters.by_key.get(identity):
            first = next(iter(waiters))
            first.leave()
            first.answer((True, self._entries.row_at(identity)))
            self.ticks_left[identity] = KEY_TURN_TICKS

    def end_whole(self, session: int) -> None:
        """Ends the turn for the whole container, if that session has it."""
        if session == self.rewriter:
            self.end(WHOLE_CONTAINER)

    def update_holder(self, session: int) -> None:
        """Removes the session from the container's holders, unless it is the `rewriter` or is sending a large value."""
        if session != self.rewriter and not self._entries.staged.held_by(session):
            self._owner.machine.remove_holder(session, self._owner)

    def tick(self) -> None:
        """If a tick is due, counts the turns down, ends the turns whose time is up, and schedules the next tick."""
        now_us = self._owner.machine.clock.now_us
        if self.tick_us > now_us:
            return
        if self.tick_us:  # otherwise the turns have just begun, and this call only schedules their first tick
            for identity in tuple(self.ticks_left):
                self.ticks_left[identity] -= 1
                if self.ticks_left[identity] <= 0:
                    self.end(identity)
        self.tick_us = 0
        if self.ticks_left:
            self.tick_us = now_us + TICK_MS * 1000
