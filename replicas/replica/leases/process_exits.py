# SPDX-License-Identifier: Apache-2.0
"""Ends a session as soon as its process exits or calls exec(), so that its locks are not blocked for a whole lease.

`LocalSessions` handles exits, which a replica can see only on its own host. `ExecSessions` handles exec(), on whatever
machine the process runs.

In both cases, **the session ends only after all its commands are in the log**. Suppose that a worker takes an item,
acknowledges it, and exits. If the session's end overtook the acknowledgement, the item would be handed out again.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

from dthreading._system.nonces import process_in, program_in
from replicas.machine.core import Effects, Machine
from replicas.machine.log_commands import Died
from replicas.machine.sessions import Session, Sessions
from replicas.replica.clients.held_commands import ACKNOWLEDGEMENT_HOLD_MS

ELSEWHERE_MS: Final = 4 * ACKNOWLEDGEMENT_HOLD_MS
"""How long another replica may take to forward a client's messages. It holds acknowledgements for up to half of this.
"""

_NO_PID: Final = 0

type _WatchChanges = dict[int, int]
"""Instructions for the daemon, by session: the pid to watch from now on, or `_NO_PID` to stop watching."""


def death_of(machine: Machine, session: int) -> Died:
    """The command that ends the session of a process that has exited."""
    epoch = machine.sessions[session].epoch
    return Died(session, epoch, *machine.ballot_in_force)


@dataclass(slots=True)
class _Wait:
    """The wait for a dead session's last commands. It is valid for one epoch of the session and one ballot."""

    epoch: int
    ballot: tuple[int, int]
    since_ms: int
    is_end_proposed: bool = False


class LocalSessions:
    """Ends the sessions of the processes on this replica's host when they exit.

    Every replica recognises these sessions from the log, so it does not matter where such a client is connected. If its
    last connection was to this replica, all its commands have arrived when that connection has ended. Any other replica
    is given a moment to forward them.

    The session ends by a `Died` entry, which is valid for one leader and one epoch of the session. If either changes
    meanwhile, the wait starts again.

    Args:
        pid_space: identifies where this replica's pids are valid; see `nonces`. If empty, no session is local.
        contained: returns the local pid for the nonce of a process in one of this host's containers, or 0 if that
            process is not found.

    """

    def __init__(self, pid_space: bytes = b"", contained: Callable[[bytes], int] | None = None) -> None:
        self._pid_space = pid_space
        self._contained = contained
        self._local: set[int] = set()
        """The local sessions that the log has not ended yet, including those in `_dead`."""
        self._bound_epochs: dict[int, int] = {}
        """The epoch of each session when it was last bound to a connection of this replica."""
        self._dead: dict[int, _Wait | None] = {}
        """The sessions whose processes have exited. The value is None until `due` has started the wait."""

    def state_replaced(self, machine: Machine) -> _WatchChanges:
        """Finds the local sessions anew, after a snapshot has replaced the state."""
        pids = {session.id: process_in(session.nonce, self._pid_space) for session in machine.sessions.values()}
        return self._update(pids, ended=self._local - pids.keys())

    def applied(self, effects: Effects) -> _WatchChanges:
        """Follows the sessions that an entry has opened or ended."""
        pids = {session: process_in(nonce, self._pid_space) for session, nonce in effects.opened}
        return self._update(pids, ended=self._local.intersection(effects.ended))

    def look_for(self, session: int, nonce: bytes) -> _WatchChanges:
        """Searches this host's containers for the process of a client that has connected."""
        if self._contained is None or session in self._local:
            return {}
        return self._update({session: self._contained(nonce)}, ended=set())

    def _update(self, pids: dict[int, int], ended: set[int]) -> _WatchChanges:
        """Adds the sessions whose process was found, and removes the `ended` ones."""
        added = {session: pid for session, pid in pids.items() if pid != _NO_PID and session not in self._local}
        self._local.update(added)
        self._local -= ended
        for session in ended:
            self._bound_epochs.pop(session, None)
            self._dead.pop(session, None)
        return {**added, **dict.fromkeys(ended, _NO_PID)}

    def on_bound(self, session: int, epoch: int) -> None:
        """Records that the session was bound to a connection of this replica."""
        if session in self._local:
            self._bound_epochs[session] = epoch

    def forbids_keeping(self, session: int) -> bool:
        """Whether to tell the client not to keep locks between uses, because this replica cannot find its process.

        The death of such a process would block a free lock for a whole lease.
        """
        return self._contained is not None and session not in self._local

    def died(self, session: int) -> None:
        """Records that the session's process has exited."""
        if session in self._local:
            self._dead.setdefault(session, None)

    def due(self, machine: Machine, is_here: Callable[[int], bool], now_ms: int) -> list[Died]:
        """Advances the waits of dead sessions. Returns the commands that end those whose wait has just finished.

        `is_here` says whether a session's client still has a connection to this replica.
        """
        commands = []
        for session in list(self._dead):
            wait = self._start_or_continue_wait(machine, session, now_ms)
            has_all_arrived = self._bound_epochs.get(session) == wait.epoch and not is_here(session)
            has_waited = now_ms - wait.since_ms >= ELSEWHERE_MS
            if not wait.is_end_proposed and (has_all_arrived or has_waited):
                wait.is_end_proposed = True
                commands.append(death_of(machine, session))
        return commands

    def _start_or_continue_wait(self, machine: Machine, session: int, now_ms: int) -> _Wait:
        epoch = machine.sessions[session].epoch
        ballot = machine.ballot_in_force
        wait = self._dead[session]
        if wait is None or (wait.epoch, wait.ballot) != (epoch, ballot):
            wait = self._dead[session] = _Wait(epoch, ballot, now_ms)
        return wait


class _Arrival(NamedTuple):
    """The binding of a session to a connection of this replica. Connections are numbered in the order of arrival."""

    session: int
    epoch: int
    connection: int
    program: bytes

    def is_latest(self, sessions: Sessions) -> bool:
        """Whether the session lives, and has not reconnected since."""
        return self.session in sessions and sessions[self.session].epoch == self.epoch


class ExecSessions:
    """Finds the sessions that a process had before it called exec().

    A session's nonce identifies its process, and the program that the process was running. So nonces show that an
    exec() lies between two sessions, but not which came first, and the earlier program's `Open` may reach the log
    later. If both connected to this replica, the order of their connections decides: a client sends nothing before it
    is accepted.
    """

    def __init__(self) -> None:
        self._arrivals: dict[tuple[str, bytes], list[_Arrival]] = {}
        """The arrivals by (namespace, process)."""

    def on_bound(
        self, sessions: Sessions, session: Session, connection: int, is_connected: Callable[[int], bool]
    ) -> list[int]:
        """Records that a session was bound to a connection. Returns the sessions that exec() has left behind.

        Those belong to earlier programs of the same process. A session is returned only if all its messages have
        arrived: its last connection was to this replica, and has ended according to `is_connected(session_id)`.
        """
        origin = program_in(session.nonce)
        if origin is None:
            return []  # the nonce does not identify a program
        if len(self._arrivals) > 2 * len(sessions):  # rarely enough that it takes constant time on average
            self._forget_ended(sessions)
        key = session.namespace, origin.process  # a grant for one namespace ends no session in another
        others = [other for other in self._arrivals.get(key, ()) if other.is_latest(sessions)]
        self._arrivals[key] = [*others, _Arrival(session.id, session.epoch, connection, origin.program)]
        earlier = [other for other in others if other.program != origin.program and other.connection < connection]
        return [other.session for other in earlier if not is_connected(other.session)]

    def _forget_ended(self, sessions: Sessions) -> None:
        for key, arrivals in list(self._arrivals.items()):
            if not any(arrival.session in sessions for arrival in arrivals):
                del self._arrivals[key]
