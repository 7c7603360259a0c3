# SPDX-License-Identifier: Apache-2.0
"""Learns from the embedded group's clients which programs they belong to, and which objects those programs use.

Unnamed objects belong to an *owner*: a namespace, the run of a module, or a process. `OwnerWatch` ends an owner with
the last process that has used it. `LegacyMoves` and `Projects` look for an object's name in other namespaces.
"""

import functools
from collections.abc import Callable

from dthreading._system.nonces import process_in
from dthreading._system.platforms import IS_LINUX
from dthreading._system.session_processes import EMBEDDED_PID_SPACE
from dthreading.wire.messages import NOTICE, Attach, Open, Query, QueryAnswer, SessionStart, ToReplica
from dthreading.wire.notes import note_in
from replicas.daemon.embedded.owner_watch import OwnerWatch
from replicas.daemon.embedded.presence import Presence
from replicas.daemon.embedded.projects import Projects, is_in_project
from replicas.daemon.sockets.clients import Clients
from replicas.machine import lifetimes
from replicas.machine.sessions import Session
from replicas.migration import legacy_projects
from replicas.migration.legacy_moves import LegacyMoves
from replicas.replica.core import Replica

__all__ = ["ClientPrograms"]


class ClientPrograms:
    """Reads clients' messages before the core gets them, and reports the users of each owner to `owners`.

    `wake` schedules an iteration of the replica.
    """

    def __init__(
        self, clients: Clients, owners: OwnerWatch, legacy: LegacyMoves, presence: Presence, wake: Callable[[], None]
    ) -> None:
        self._clients = clients
        self._owners = owners
        self._legacy = legacy
        self._presence = presence
        self._wake = wake
        self._projects: Projects | None = None  # made when the first object of a project is attached
        self._pids: dict[int, int] = {}
        """By connection, the pid of a session's client. Outside Linux, only the session's nonce shows it."""

    def on_message(self, core: Replica, connection: int, message: ToReplica) -> bool:
        """Records the sender's process, and the owners that it uses. Returns False for an `Attach` that is refused."""
        if isinstance(message, Attach):
            return self._on_attach(core, connection, message)
        if not isinstance(message, SessionStart):
            return True
        stated = process_in(message.nonce, EMBEDDED_PID_SPACE)
        self._pids[connection] = self._clients.process(connection) if IS_LINUX else stated
        if isinstance(message, Open):  # a session uses its namespace from the start
            self._owners.add_user(core, self._pid_at(connection), [message.namespace])
        elif (session := core.machine.sessions.get(message.session)) is not None:
            # Of the processes among the session's owners, the client is a user of its own only.
            owners = [key for key in session.owners if key == session.process or not lifetimes.is_process(key)]
            self._owners.add_user(core, self._pid_at(connection), [*session.namespaces, *owners])
        return True

    def client_gone(self, connection: int) -> None:
        """Forgets a connection that has ended, as a rule together with its process."""
        if pid := self._pids.pop(connection, 0):
            self._owners.note_end(pid)

    def announce_exit(self, core: Replica | None, connection: int, query: Query) -> QueryAnswer:
        """Notes that a process is exiting. The answer tells it which queued items will be lost with it.

        The query's argument is the sender's pid, which is used only where the socket does not show it. `core` is None
        while the replica is starting, and the answer is then empty.
        """
        if core is None:
            return QueryAnswer(query.number, [])
        match query.arguments:
            case [int() as stated] if not IS_LINUX:
                pid = stated
            case _:
                pid = self._pid_at(connection)
        return QueryAnswer(query.number, self._owners.announce_exit(core.machine, pid))

    def forget_applied(self) -> None:
        """Forgets the attachments that the state shows by now. To be called periodically."""
        if self._projects is not None:
            self._projects.forget_applied()

    def _pid_at(self, connection: int) -> int:
        """The pid of that client; 0 if unknown."""
        if IS_LINUX:
            return self._clients.process(connection)
        return self._pids.get(connection, 0)

    def _on_attach(self, core: Replica, connection: int, attach: Attach) -> bool:
        """Records the owners that the client now uses, and checks the name. Returns False if that is refused."""
        pid = self._pid_at(connection)
        self._owners.add_user(core, pid, [attach.namespace, *lifetimes.runs_of(core.machine, attach)])
        note = note_in(attach)
        if note is not None:  # the message describes the client's process, and names no real object
            self._owners.add_user(core, pid, [lifetimes.process_key(note.process)])
            return True
        has_moved = self._legacy.move(core, attach)
        return has_moved or not is_in_project(attach) or self._check_projects(core, connection, attach)

    def _check_projects(self, core: Replica, connection: int, attach: Attach) -> bool:
        """Looks for the name in other projects. Returns False if the attachment is refused."""
        if core.clients.link(connection).session != attach.session:
            return True  # the core refuses it
        if self._projects is None:
            self._projects = Projects(core.machine, functools.partial(self._has_ended, core))
        if why := self._projects.admit(attach):
            core.refuse_ambiguous(connection, attach, why)
            return False
        if text := legacy_projects.warning_for(core.machine, attach):
            self._wake()
            self._clients.send(connection, QueryAnswer(NOTICE, text))
        return True

    def _has_ended(self, core: Replica, session: Session) -> bool:
        return core.clients.connection(session.id) is None and self._presence.has_ended(session.nonce)
