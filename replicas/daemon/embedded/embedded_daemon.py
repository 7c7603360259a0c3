# SPDX-License-Identifier: Apache-2.0
"""The replica of the embedded group: a daemon that knows the programs which use it, since they are on its own machine.

Unnamed objects are reset with each run of a program, not one lease later.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgpack

from dthreading.errors import ProtocolError
from dthreading.wire.messages import NOTICE, Answer, Attach, Open, Query, Resume, ToReplica
from replicas.daemon.embedded.legacy_names import LegacyNames
from replicas.daemon.embedded.namespace_users import NamespaceUsers
from replicas.daemon.embedded.presence import Presence
from replicas.daemon.embedded.projects import Projects, is_in_project
from replicas.daemon.process.log_output import log
from replicas.daemon.server import Daemon
from replicas.daemon.sockets import listener

if TYPE_CHECKING:
    from replicas.replica.core import Replica
    from replicas.replica.output import ReplicaOutput

__all__ = ["EmbeddedDaemon"]

IDLE_POLL_S: Final = 0.25
"""How often to check whether the group is still needed; fewer than five wake-ups a second."""

POLL_S: Final = 1.0
"""How often to look for namespaces whose programs have gone. A namespace is also checked when a program comes to it."""

SWEEP_S: Final = 60.0
"""How often the empty files of programs that have ended are removed."""


class EmbeddedDaemon(Daemon):
    """The embedded group's daemon. The arguments are `Daemon`'s."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._users = NamespaceUsers(self.options.lease_s)
        self._legacy: LegacyNames | None = None
        self._projects: Projects | None = None
        self._resetting: dict[str, int] = {}
        """The epochs of the idle namespaces whose reset may not be applied yet."""
        self._presence = Presence(self.options.data_dir.parent)
        self._sweep_at_s: float | None = None
        """None until the first client has its session; by then the state of this replica's last run is recovered."""
        self._environment = [path for path in map(Path, (sys.executable, __file__, msgpack.__file__)) if path.exists()]
        """The files of the program that has started this replica, from which workers are started too."""

    def start(self) -> None:
        super().start()
        self.loop.call_later(POLL_S, self._poll)

    async def run(self) -> None:
        """Also returns once the group has been idle for a while, or when its socket is removed: new programs would then
        start a second group, and both would grant the same locks.
        """
        idle_s, path = 0.0, self.options.listen.path
        inode = listener.inode(path)
        while idle_s < self.options.idle_exit_s and not self.stopping.is_set():
            if listener.inode(path) != inode:
                log.warning("%s was taken away: another replica takes over", path)
                break
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self.stopping.wait(), IDLE_POLL_S)
            idle_s = idle_s + IDLE_POLL_S if self._is_idle() else 0.0

    def _carry_out_rare(self, core: Replica, output: ReplicaOutput) -> None:
        """Exits rather than start a worker from an environment that was removed. The client that needs the worker then
        starts a replica from its own; sessions and calls are in the log.
        """
        starts_worker = any(message and message[0] is None for _, message in output.to_workers)
        if starts_worker and (missing := [path for path in self._environment if not path.exists()]):
            log.warning("%s was removed: another replica takes over", missing[0])
            output.to_workers.clear()
            self.stopping.set()
        super()._carry_out_rare(core, output)

    def _is_idle(self) -> bool:
        """Whether no client is connected, no session lives, and all objects are in their initial state."""
        if self.core is None or len(self.clients) or not self.log.idle:
            return False
        machine = self.core.machine
        return not machine.sessions and not machine.registry.objects

    def on_client_message(self, connection: int, message: ToReplica, body: bytes) -> None:
        if self.core is not None:
            if self._sweep_at_s is None and not isinstance(message, Open | Resume | Query):
                self._expire_ended()
            match message:
                case Attach(namespace=namespace):
                    self._used(connection, namespace)
                    if not self._move_legacy(message) and is_in_project(message):
                        self._check_projects(message)
                case Open(namespace=namespace):  # clients of version 0.1.0 name it here
                    self._used(connection, namespace)
                case Resume(session=session) if session in self.core.machine.sessions:
                    for namespace in self.core.machine.sessions[session].namespaces:
                        self._used(connection, namespace)
        super().on_client_message(connection, message, body)

    def asked(self, connection: int, query: Query, body: bytes) -> None:
        if query.name == "ends":
            self.clients.send(
                connection, Answer(query.number, self._queues_lost_with(self.clients.process(connection)))
            )
        elif query.name == "home" and self.core is not None:
            match query.arguments:
                case str() as script, str() as name, str() as kind, str() as asking:
                    namespace = self._legacy_names().namespace_of_pickled(script, name, kind, asking)
                    self.clients.send(connection, Answer(query.number, namespace))
                case _:
                    raise ProtocolError("home takes a path, a name, a kind and a project")
        else:
            super().asked(connection, query, body)

    def _expire_ended(self) -> None:
        """Expires the sessions of programs that ended while this replica was down, so that nobody waits for their
        leases.
        """
        assert self.core is not None
        self._sweep_at_s = 0.0
        for session in self.core.machine.sessions.values():
            if self.core.clients.connection(session.id) is None and self._presence.has_ended(session.nonce):
                self._wake()
                self.core.expire(session.id)

    def _used(self, connection: int, namespace: str) -> None:
        """Notes that a program uses the namespace, after resetting what ended programs have left there."""
        self._reset_if_unused(namespace)
        self._users.uses(self.clients.process(connection), namespace)

    def _move_legacy(self, wanted: Attach) -> bool:
        """Moves the object here, if programs of version 0.1.0 have left it in another namespace; says whether."""
        former = self._legacy_names().former_namespace(wanted)
        if former is not None:
            self._move(former, wanted)
        return former is not None

    def _check_projects(self, wanted: Attach) -> None:
        """Moves the object here from a former project, or warns of other projects that have its name."""
        assert self.core is not None
        if self._projects is None:
            self._projects = Projects(self.core.machine)
        former = self._projects.former_namespace(wanted)
        if former is not None:
            self._move(former, wanted)
        else:
            self._warn(self._projects.warnings(wanted))

    def _move(self, former: str, wanted: Attach) -> None:
        assert self.core is not None
        self._wake()
        self.core.move(former, wanted.name, wanted.namespace)

    def _warn(self, warnings: list[tuple[int, str]]) -> None:
        """Sends each text to its session."""
        assert self.core is not None
        for session, text in warnings:
            if (connection := self.core.clients.connection(session)) is not None:
                self._wake()
                self.clients.send(connection, Answer(NOTICE, text))

    def _warn_of_stale_event(self, connection: int, wanted: Attach) -> None:
        assert self.core is not None
        epoch = self._resetting.get(wanted.namespace)
        if epoch is None or epoch != self.core.machine.idle_namespaces.get(wanted.namespace):
            super()._warn_of_stale_event(connection, wanted)

    def _legacy_names(self) -> LegacyNames:
        assert self.core is not None
        if self._legacy is None:
            self._legacy = LegacyNames(self.core.machine.registry)
            if self.core.machine.registry.inherited is None:
                self._wake()
                self.core.inherit()
        return self._legacy

    def _reset_if_unused(self, namespace: str) -> None:
        assert self.core is not None
        if namespace in self.core.machine.idle_namespaces and not self._users.keep(namespace, time.monotonic()):
            self._wake()
            self._resetting[namespace] = self.core.machine.idle_namespaces[namespace]
            self.core.put_back(namespace)
            self._users.forget(namespace)

    def _poll(self) -> None:
        self.loop.call_later(POLL_S, self._poll)
        if self.core is not None and not self._halted:
            idle = self.core.machine.idle_namespaces
            self._resetting = {name: epoch for name, epoch in self._resetting.items() if name in idle}
            for namespace in list(idle):
                self._reset_if_unused(namespace)
            if self._projects is not None:
                self._warn(self._projects.recheck())
            if self._sweep_at_s is not None and time.monotonic() >= self._sweep_at_s:
                self._sweep_at_s = time.monotonic() + SWEEP_S
                self._presence.sweep(session.nonce for session in self.core.machine.sessions.values())

    def _queues_lost_with(self, pid: int) -> list[tuple[str, str, int]]:
        """The unnamed queues that end with that process although there are items in them: (kind, name, items)."""
        if self.core is None:
            return []
        namespaces = self.core.machine.registry.namespaces
        queues = [
            (known.kind, known.name, known.summary().get("size", 0))
            for namespace in self._users.ends(pid)
            if namespace in namespaces
            for known in namespaces[namespace].automatic.values()
        ]
        return [(kind, name, size) for kind, name, size in queues if size]
