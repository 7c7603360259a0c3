# SPDX-License-Identifier: Apache-2.0
"""Spares a holder whose lease has run out while nobody else wants what it holds, so that a program stopped in a
debugger, or on a suspended laptop, can continue.

Nothing here bears on safety. The session's `Expire` is only proposed later, ahead of anybody else's first command on an
object that it holds or waits for. Until then it counts as running, so the unnamed objects of its namespace are not
reset.

A lock that the session only keeps is most likely free, so a look at it does not cost the session its other holds.
"""

from __future__ import annotations

from typing import Final

from dthreading._system.nonces import is_marked
from dthreading.wire.messages import Attach, Call
from replicas.machine.core import Machine
from replicas.machine.sessions import Session
from replicas.objects.base import Replicated

__all__ = ["GRACE_PERIOD_MS_MAX", "LOOK_MS", "GracePeriod"]

GRACE_PERIOD_MS_MAX: Final = 24 * 3600 * 1000
"""The longest that a session is in its grace period: more than a night. A machine without power looks the same, and
never returns.
"""

LOOK_MS: Final = 200
"""How often a session in its grace period is checked again, for calls that were in flight when its lease ran out."""

IN_GRACE_PERIOD_MAX: Final = 100
"""The most sessions in their grace period, and the most objects of each: checking them all must not take long."""


class GracePeriod:
    """The sessions that one leader spares."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self.in_grace_period: dict[int, tuple[int, set[tuple[str, str]]]] = {}
        """By session: since when, and the names of its objects."""

    def spares(self, session: Session, now_ms: int, *, is_here: bool) -> bool:
        """Its lease has run out: whether it is in its grace period for another `LOOK_MS`.

        Args:
            session: whose.
            now_ms: the time.
            is_here: whether its connection is open, and to this replica. That of a killed process is not.

        """
        before = self.in_grace_period.pop(session.id, None)
        since_ms = now_ms if before is None else before[0]
        if before is None and not (is_here and is_marked(session.nonce)):
            return False  # clients of version 0.1.0 never ask whether they had a grace period
        if max(len(self.in_grace_period), len(session.holdings) + len(session.waits)) >= IN_GRACE_PERIOD_MAX:
            return False
        objects = [*session.holdings.values()]
        if now_ms - since_ms >= GRACE_PERIOD_MS_MAX or not any(one.excludes for one in objects):
            return False
        for waiter in session.waits.values():
            assert waiter.queue is not None
            objects += (waiter.owner, waiter.queue.owner)
        # Calls on these are deferred, and found here at the next check.
        kept = (
            [one for one in objects if one.kept] if sum(one.excludes for one in session.holdings.values()) > 1 else []
        )
        for one in objects:
            others = (waiter for queue in one.queues for waiter in queue if waiter.session != session.id)
            if any(one not in kept or not waiter.operation.reads for waiter in others):
                return False
        self.in_grace_period[session.id] = since_ms, {(one.namespace, one.name) for one in objects if one not in kept}
        return True

    def blockers_of_command(self, command: object) -> list[int]:
        """The sessions in their grace period that have to end before that is applied."""
        if isinstance(command, Attach):
            wanted = command.namespace, command.name
        elif isinstance(command, Call) and command.session in self._machine.sessions:
            target = self._machine.sessions[command.session].handles.get(command.handle)
            if not isinstance(target, Replicated):
                return []  # its Attach has been here
            wanted = target.namespace, target.name
        else:
            return []
        return [
            session
            for session, (_, names) in self.in_grace_period.items()
            if wanted in names and session != command.session
        ]
