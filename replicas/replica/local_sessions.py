# SPDX-License-Identifier: Apache-2.0
"""The sessions whose processes run on this replica's own machine: they end when the process does, not one lease later.

All replicas read in the log who they are, so it does not matter where such a client is connected. Once its process is
dead its session is over for certain, and the only question is what the client has said before: that an item has arrived
must be in the log ahead of the end, or the item would be handed out once more. Where the client's last connection was
to this replica, all of it has come when that connection has ended. Any other replica is given a moment for it.

The end is an `Expire`, which counts for one leader and one epoch of the session. If the client has gone elsewhere in
the meantime, as the log will tell, that moment begins anew.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from dthreading.wire.nonces import process_in
from replicas.machine.core import Effects, Machine
from replicas.machine.log_commands import Expire
from replicas.replica.acknowledgements import HOLD_MS

__all__ = ["ELSEWHERE_MS", "LocalSessions"]

ELSEWHERE_MS: Final = 4 * HOLD_MS
"""How long another replica may take to pass on what was said to it, of which it holds some for up to `2 * HOLD_MS`."""


class _Death(NamedTuple):
    """What was the case when it was looked at last; `told`: the end was proposed for that."""

    epoch: int
    ballot: tuple[int, int]
    since_ms: int
    told: bool


class LocalSessions:
    """The sessions whose processes run on this replica's machine.

    Args:
        pid_space: that of this replica's process; see `nonces`. Empty: no session is local.
        contained: given a nonce of another pid space, the number that its process has here, if it is in a container
            that this replica can look into; else 0.

    """

    def __init__(self, pid_space: bytes = b"", contained: Callable[[bytes], int] | None = None) -> None:
        self._pid_space = pid_space
        self._contained = contained
        self._living: set[int] = set()
        self._came: dict[int, int] = {}
        """The epoch that a session had when its client came to this replica last."""
        self._dead: dict[int, _Death | None] = {}

    def state_replaced(self, machine: Machine) -> dict[int, int]:
        """There is another state. Returns the sessions with a process to be watched from now on, or 0: no more."""
        found = {session.id: process_in(session.nonce, self._pid_space) for session in machine.sessions.values()}
        return self._changed(list(found.items()), self._living - found.keys())

    def applied(self, effects: Effects) -> dict[int, int]:
        """An entry was applied. Returns the same."""
        opened = [(session, process_in(nonce, self._pid_space)) for session, nonce in effects.opened]
        return self._changed(opened, self._living.intersection(effects.ended))

    def look_for(self, session: int, nonce: bytes) -> dict[int, int]:
        """Its client has come to this replica, perhaps out of a container on its machine. Returns the same."""
        if self._contained is None or session in self._living:
            return {}
        return self._changed([(session, self._contained(nonce))], set())

    def _changed(self, opened: list[tuple[int, int]], ended: set[int]) -> dict[int, int]:
        news = {session: process for session, process in opened if process and session not in self._living}
        self._living.update(news)
        self._living -= ended
        for session in ended:
            self._came.pop(session, None)
            self._dead.pop(session, None)
        return {**news, **dict.fromkeys(ended, 0)}

    def came(self, session: int, epoch: int) -> None:
        """Its client speaks to this replica from now on."""
        if session in self._living:
            self._came[session] = epoch

    def died(self, session: int) -> None:
        """Its process is no more."""
        if session in self._living:
            self._dead.setdefault(session, None)

    def due(self, machine: Machine, is_here: Callable[[int], bool], now_ms: int) -> Iterator[Expire]:
        """What is to be proposed, since sessions are to end now.

        Args:
            machine: the state.
            is_here: whether the session's client still has a connection to this replica.
            now_ms: the time.

        """
        ballot = machine.ballot_in_force
        for session, known in list(self._dead.items()):
            epoch = machine.sessions[session].epoch
            is_as_it_was = known is not None and (known.epoch, known.ballot) == (epoch, ballot)
            death = known if known is not None and is_as_it_was else _Death(epoch, ballot, now_ms, told=False)
            has_said_all = self._came.get(session) == epoch and not is_here(session)
            if not death.told and (has_said_all or now_ms - death.since_ms >= ELSEWHERE_MS):
                death = death._replace(told=True)
                yield Expire(session, epoch, *ballot)
            self._dead[session] = death
