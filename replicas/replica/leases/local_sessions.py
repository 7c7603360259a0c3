# SPDX-License-Identifier: Apache-2.0
"""Ends the sessions of processes on this replica's own machine when they exit, not one lease later.

Every replica recognises them from the log, so it does not matter where such a client is connected. Once its process is
dead the session is certainly over, but what it sent must be logged first: without the acknowledgement of an item, the
item would be handed out again. If the client's last connection was to this replica, everything has arrived when that
connection has ended. Any other replica is given a moment to forward it.

The session ends by an `Expire`, which is valid for one leader and one epoch of the session. If either changes
meanwhile, the wait starts again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from dthreading._system.nonces import is_marked, process_in
from dthreading.wire.notes import NOTES_SINCE
from replicas.machine.core import Effects, Machine
from replicas.machine.log_commands import Died, Expire
from replicas.replica.clients.acknowledgements import HOLD_MS

__all__ = ["ELSEWHERE_MS", "LocalSessions", "death_of"]

ELSEWHERE_MS: Final = 4 * HOLD_MS
"""How long another replica may take to forward a client's messages, of which it holds some for up to `2 * HOLD_MS`."""


def death_of(machine: Machine, session: int) -> Expire | Died:
    """The command that ends the session of a process that has exited."""
    command = Died if machine.limits.machine_version >= NOTES_SINCE else Expire
    return command(session, machine.sessions[session].epoch, *machine.ballot_in_force)


class _Death(NamedTuple):
    """A dead session's epoch and the ballot at the last check. `told`: an `Expire` was proposed for these."""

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
        """The epoch of each session when it was last bound to a connection of this replica."""
        self._dead: dict[int, _Death | None] = {}

    def state_replaced(self, machine: Machine) -> dict[int, int]:
        """The state was replaced. Returns changes by session: the pid to watch from now on, or 0 to stop watching."""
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

    def on_bound(self, session: int, epoch: int) -> None:
        """The session was bound to a connection of this replica."""
        if session in self._living:
            self._came[session] = epoch

    def forbids_keeping(self, session: int, nonce: bytes) -> bool:
        """Whether the client is to be told to keep no locks: this replica has looked for its process in vain, so its
        death would block a free lock for a lease. Clients of version 0.1.0 keep none, and do not know the message.
        """
        return self._contained is not None and session not in self._living and is_marked(nonce)

    def died(self, session: int) -> None:
        """The session's process has exited."""
        if session in self._living:
            self._dead.setdefault(session, None)

    def due(self, machine: Machine, is_here: Callable[[int], bool], now_ms: int) -> Iterator[Expire | Died]:
        """The commands that end the sessions whose wait is over.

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
                yield death_of(machine, session)
            self._dead[session] = death
