# SPDX-License-Identifier: Apache-2.0
"""Learns from the embedded group's clients which programs they belong to, and which objects those programs use.

Unnamed objects belong to an *owner*: a namespace, the run of a module, or a process. `OwnerWatch` ends an owner with
the last process that has used it. `LegacyMoves` and `Projects` look for an object's name in other namespaces.
"""

from __future__ import annotations

from collections.abc import Callable

from dthreading._system.nonces import process_in
from dthreading._system.platforms import IS_LINUX
from dthreading._system.session_processes import EMBEDDED_PID_SPACE
from dthreading.wire.messages import NOTICE, Attach, Open, Query, QueryAnswer, Resume, ToReplica
from dthreading.wire.notes import note_in
from replicas.daemon.embedded.legacy_moves import LegacyMoves
from replicas.daemon.embedded.owner_watch import OwnerWatch
from replicas.daemon.embedded.projects import Projects, SessionWarning, is_in_project
from replicas.daemon.sockets.clients import Clients
from replicas.machine import lifetimes
from replicas.replica.core import Replica

__all__ = ["ClientPrograms"]


class ClientPrograms:
    """Reads clients' messages before the core gets them, and reports the users of each owner to `owners`.

    `wake` schedules an iteration of the replica.
    """

    def __init__(self, clients: Clients, owners: OwnerWatch, legacy: LegacyMoves, wake: Callable[[], None]) -> None:
        self._clients = clients
        self._owners = owners
        self._legacy = legacy
        self._wake = wake
        self._projects: Projects | None = None  # made when the first object of a project is attached
        self._stated_pids: dict[int, int] = {}
        """By connection, the pid in the nonce of its session. Outside Linux, the socket does not show it."""

    def on_message(self, core: Replica, connection: int, message: ToReplica) -> None:
        """Records the sender's process, and the owners that it uses."""
        if isinstance(message, Open | Resume):
            self._stated_pids[connection] = process_in(message.nonce, EMBEDDED_PID_SPACE)
        match message:
            case Attach():
                self._on_attach(core, connection, message)
            case Open(namespace=namespace):  # clients of version 0.1.0 name it here
                self._owners.add_user(core, self._pid_at(connection), [namespace])
            case Resume(session=session_id) if session_id in core.machine.sessions:
                session = core.machine.sessions[session_id]
                # Of the processes among the session's owners, the client is a user of its own only.
                owners = [key for key in session.owners if key == session.process or not lifetimes.is_process(key)]
                self._owners.add_user(core, self._pid_at(connection), [*session.namespaces, *owners])

    def client_gone(self, connection: int) -> None:
        """Forgets a connection that has ended."""
        self._stated_pids.pop(connection, None)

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

    def send_late_warnings(self, core: Replica) -> None:
        """Sends the warnings about other projects that have become due. To be called periodically."""
        if self._projects is not None:
            self._warn(core, self._projects.recheck())

    def _pid_at(self, connection: int) -> int:
        """The pid of that client; 0 if unknown."""
        if IS_LINUX:
            return self._clients.process(connection)
        return self._stated_pids.get(connection, 0)

    def _on_attach(self, core: Replica, connection: int, attach: Attach) -> None:
        """Records the owners that the client now uses, and looks for the object's name in other namespaces."""
        pid = self._pid_at(connection)
        self._owners.add_user(core, pid, [attach.namespace, *lifetimes.runs_of(core.machine, attach)])
        note = note_in(attach)
        if note is not None:  # the message describes the client's process, and names no real object
            self._owners.add_user(core, pid, [lifetimes.process_key(note.process)])
            return
        has_moved = self._legacy.move(core, attach)
        if not has_moved and is_in_project(attach):
            self._check_projects(core, attach)

    def _check_projects(self, core: Replica, attach: Attach) -> None:
        """Warns of other projects that have the object's name."""
        if self._projects is None:
            self._projects = Projects(core.machine)
        self._warn(core, self._projects.warnings(attach))

    def _warn(self, core: Replica, warnings: list[SessionWarning]) -> None:
        """Sends each text to its session."""
        for session, text in warnings:
            connection = core.clients.connection(session)
            if connection is not None:
                self._wake()
                self._clients.send(connection, QueryAnswer(NOTICE, text))
