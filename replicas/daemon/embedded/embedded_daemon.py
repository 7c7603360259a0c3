# SPDX-License-Identifier: Apache-2.0
"""The replica of the embedded group: a daemon that knows the programs which use it, since they are on its own machine.

A run finishes when its last process exits, not one lease after its last session.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
import time
from pathlib import Path
from typing import Any, Final

import msgpack

from dthreading.errors import ProtocolError
from dthreading.wire.messages import NOTICE, Attach, Lifetime, Open, Query, QueryAnswer, Resume, ToReplica
from dthreading.wire.notes import note_in
from replicas.daemon.embedded.legacy_names import LegacyNames
from replicas.daemon.embedded.namespace_users import NamespaceUsers
from replicas.daemon.embedded.presence import Presence
from replicas.daemon.embedded.projects import Projects, is_in_project
from replicas.daemon.process.log_output import log
from replicas.daemon.server import Daemon
from replicas.daemon.sockets import listener
from replicas.machine import lifetimes
from replicas.machine.log_commands import Reset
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
        self._ending: dict[str, int] = {}
        """The epochs of the idle owners whose end may not be applied yet."""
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
        """Whether no client is connected, no session lives, and all objects belong to finished runs or processes."""
        if self.core is None or len(self.clients) or not self.log.idle:
            return False
        machine = self.core.machine
        owners = machine.registry.owners
        if machine.sessions or len(owners.finished) < len(owners):
            return False
        objects = machine.registry.objects.values()
        return all(obj.lifetime != Lifetime.NAMED or (obj.keepers and obj.is_initial()) for obj in objects)

    def on_client_message(self, connection: int, message: ToReplica, body: bytes) -> None:
        if self.core is not None:
            if self._sweep_at_s is None and not isinstance(message, Open | Resume | Query):
                self._expire_ended()
            match message:
                case Attach(namespace=namespace):
                    self._used(connection, namespace, *lifetimes.runs_of(self.core.machine, message))
                    if (note := note_in(message)) is not None:
                        self._used(connection, lifetimes.process_key(note.process))
                    elif not self._move_legacy(message) and is_in_project(message):
                        self._check_projects(message)
                case Open(namespace=namespace):  # clients of version 0.1.0 name it here
                    self._used(connection, namespace)
                case Resume(session=session) if session in self.core.machine.sessions:
                    known = self.core.machine.sessions[session]
                    runs = [key for key in known.owners if key == known.process or not lifetimes.is_process(key)]
                    self._used(connection, *known.namespaces, *runs)
        super().on_client_message(connection, message, body)

    def asked(self, connection: int, query: Query, body: bytes) -> None:
        if query.name == "ends":
            self.clients.send(
                connection, QueryAnswer(query.number, self._queues_lost_with(self.clients.process(connection)))
            )
        elif query.name == "home" and self.core is not None:
            match query.arguments:
                case str() as script, str() as name, str() as kind, str() as asking:
                    namespace = self._legacy_names().namespace_of_pickled(script, name, kind, asking)
                    self.clients.send(connection, QueryAnswer(query.number, namespace))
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

    def _used(self, connection: int, *keys: str) -> None:
        """Notes that a program counts for these owners, after ending those whose programs have exited."""
        for key in keys:
            self._end_if_unused(key)
            self._users.uses(self.clients.process(connection), key, time.monotonic())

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
                self.clients.send(connection, QueryAnswer(NOTICE, text))

    def _warn_of_stale_event(self, connection: int, wanted: Attach) -> None:
        assert self.core is not None
        found = self.core.machine.registry.find(wanted.namespace, wanted.name)
        if found is None or found.run is None or not self._is_ending(found.run):
            super()._warn_of_stale_event(connection, wanted)

    def _legacy_names(self) -> LegacyNames:
        assert self.core is not None
        if self._legacy is None:
            self._legacy = LegacyNames(self.core.machine.registry)
            if self.core.machine.registry.inherited is None:
                self._wake()
                self.core.inherit()
        return self._legacy

    def _is_ending(self, key: str) -> bool:
        assert self.core is not None
        return key in self._ending and self._ending[key] == self.core.machine.registry.owners.idle.get(key)

    def _end_if_unused(self, key: str) -> None:
        assert self.core is not None
        machine, now_s = self.core.machine, time.monotonic()
        owners = machine.registry.owners
        if key not in owners.idle or key in owners.finished or self._users.keep(key, now_s):
            return
        seen_s = self._users.last_seen_s(key)
        command = lifetimes.ending(
            machine, key, int(1000 * (self.options.lease_s if seen_s is None else now_s - seen_s))
        )
        if lifetimes.is_process(key) and seen_s is not None:
            command = Reset(key, owners.idle[key], *machine.ballot_in_force)
        self._wake()
        self._ending[key] = owners.idle[key]
        self.core.end_owner(command)
        self._users.forget(key)

    def _poll(self) -> None:
        self.loop.call_later(POLL_S, self._poll)
        if self.core is not None and not self._halted:
            owners = self.core.machine.registry.owners
            self._ending = {key: epoch for key, epoch in self._ending.items() if key in owners.idle}
            self._users.look(time.monotonic())
            for key in owners.idle.keys() - owners.finished.keys():
                self._end_if_unused(key)
            if self._projects is not None:
                self._warn(self._projects.recheck())
            if self._sweep_at_s is not None and time.monotonic() >= self._sweep_at_s:
                self._sweep_at_s = time.monotonic() + SWEEP_S
                if self.log.idle:
                    self._users.sweep(owners)
                self._presence.sweep(session.nonce for session in self.core.machine.sessions.values())

    def _queues_lost_with(self, pid: int) -> list[tuple[str, str, int]]:
        """The unnamed queues that end with that process although there are items in them: (kind, name, items)."""
        if self.core is None:
            return []
        owners = self.core.machine.registry.owners
        queues = [
            (known.kind, known.name, known.summary().get("size", 0))
            for key in self._users.ends(pid)
            if key in owners
            for known in owners[key].objects.values()
            if not known.is_temporary
            if known.run == key
        ]
        return [(kind, name, size) for kind, name, size in queues if size]
