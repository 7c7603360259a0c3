# SPDX-License-Identifier: Apache-2.0
"""The daemon of a replica whose log is in a database: carries out the requests of `DatabaseLog`."""

from __future__ import annotations

import asyncio
from typing import Any, Final

import psycopg

from replicas.daemon.database import saved_states
from replicas.daemon.database.heartbeats import Heartbeats
from replicas.daemon.database.postgres_link import PostgresLink
from replicas.daemon.database.tables import SILENCE_S, Tables, reason
from replicas.daemon.disk.snapshot_thread import restored
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.process.log_output import log
from replicas.daemon.process.loop import Loop
from replicas.daemon.server import HAND_OVER_POLL_S, HAND_OVER_S, Daemon, now_ms
from replicas.daemon.settings.options import Options
from replicas.daemon.sockets.credentials import Credentials
from replicas.database.database_log import DatabaseLog
from replicas.database.requests import Answer, Append, ConnectionLost, Doubt, Found, Save, SnapshotTask, are_related
from replicas.machine.core import Machine
from replicas.replica.members.admission import Admission
from replicas.storage import MemoryStorage, SnapshotHeader

__all__ = ["DatabaseDaemon"]

PATIENCE_ELECTIONS: Final = 5
"""A request is given up after this many election timeouts of silence, with its connection."""

POLL_S: Final = 0.25
"""How often that timeout is checked, at the least."""

SAVE_AGAIN_S: Final = 5.0
"""The pause before a snapshot that could not be saved is tried again."""


def _secret_names(credentials: Credentials) -> list[str]:
    return [] if credentials.keys is None else [key.group for key in credentials.keys.all]


class DatabaseDaemon(Daemon):
    """A daemon over a `DatabaseLog`. Its storage is in memory, and holds the snapshot that it has loaded."""

    storage: MemoryStorage

    def __init__(self, options: Options, storage: MemoryStorage, credentials: Credentials, loop: Loop) -> None:
        self._tables = tables = Tables(options.database)
        super().__init__(options, storage, credentials, loop)
        address, snapshot = str(options.address), storage.snapshot
        assert snapshot is not None
        self._database = DatabaseLog(
            replica=self.replica,
            address=address,
            slot=snapshot.slot,
            chain=snapshot.chain,
            configuration=snapshot.configuration,
            promised=snapshot.promised,
            raise_fence_floor=lambda settings: saved_states.raise_fence_floor(
                settings, self.core.machine.fence if self.core else 0
            ),
            timing=options.timing,
            rng=self.rng,
            now_ms=now_ms(),
        )
        self._link = PostgresLink(
            self.loop, self.replica, lambda: tables.connect_log(self.replica, address), self._answered, self._give_up
        )
        self._heartbeats = Heartbeats(tables, self.replica)
        self._appends = False
        self._last_error = ""
        self._snapshot_error = ""  # why the last snapshot task failed
        self._save_again_s: float | None = None  # when to repeat it, if it was to save one
        self._found: Found | None = None
        self._given_back = self._renewed = 0
        self._noted: tuple[int, str] | None = None  # the term and secret last recorded in the database

    def _beginning(self) -> Admission:
        """Loads the group's snapshot, and registers this replica in the database."""
        secrets = _secret_names(self.credentials)
        replica = saved_states.enter(self._tables, self.storage, str(self.options.address), secrets)
        assert self.storage.snapshot is not None
        return Admission(replica, self.storage.snapshot.configuration, ())

    def _consensus(self, admission: Admission) -> DatabaseLog:
        del admission
        return self._database

    def start(self) -> None:
        super().start()
        self._poll()

    def about_database(self) -> dict[str, Any]:
        return {
            "database": self._tables.name,
            "database_trouble": self._last_error,
            "database_snapshot_error": self._snapshot_error,
            "database_synchronous": self._found is not None and self._found.synchronous,
            "database_given_back": self._given_back,
            "database_renewed": self._renewed,
        }

    async def hand_over(self) -> None:
        await super().hand_over()
        deadline_s = self.loop.time() + HAND_OVER_S
        while self._database.hands_over and self.loop.time() < deadline_s:  # noqa: ASYNC110 - as the one above
            await asyncio.sleep(HAND_OVER_POLL_S)

    def close(self) -> None:
        super().close()
        self._link.close()

    # --- requests

    def _run_once(self) -> None:
        super()._run_once()
        consensus = self._database
        if self._halted or self.core is None:
            return
        if consensus.outcome and consensus.is_damaged:
            message = (
                f"the log in {self._tables.name} is damaged behind slot {consensus.chosen}: a row of dthreading_log is"  # noqa: S608 - a sentence
                " missing or was changed. A server that still runs mends that. If none does, restore a backup, or give"
                f" up the slots from {consensus.chosen + 1} to {consensus.told}, which ends all sessions: `DELETE FROM"
                f" dthreading_log WHERE last > {consensus.chosen}; UPDATE dthreading_group SET system = 'restored',"
                " leader = 0`"
            )
            self._give_up(FatalError(ExitCode.REFUSED, message))
        elif consensus.outcome:
            self._give_up(FatalError(ExitCode.FAILED, f"{consensus.outcome}: start this replica again"))
        self._ask()
        if consensus.wants_snapshot:
            consensus.wants_snapshot = False
            self._wake()
            self.core.request_snapshot()
        if consensus.snapshot_task is not None:
            task, consensus.snapshot_task = consensus.snapshot_task, None
            gives_back = not consensus.ready
            self.snapshots.run_then(lambda: self._run_task(task), lambda done: self._task_done(task, done, gives_back))

    def _ask(self) -> None:
        request, self._database.request = self._database.request, None
        if request is not None:
            self._appends = type(request) is Append
            self._link.ask(request)

    def _answered(self, answer: Answer) -> None:
        core, consensus = self.woken(), self._database
        if core is None:
            return
        consensus.heard(answer)
        if type(answer) is ConnectionLost:
            if not self._last_error:
                log.info("the connection to the database is lost: %s", answer.why)
            self._last_error = answer.why
        elif self._appends:
            self.log.took.add(self.loop.time() - self._link.asked_s)
        elif type(answer) is Found:
            self._found = answer
            if are_related(answer.group, self._tables.group):
                self._tables.group = answer.group
            for member, version in answer.servers:
                core.upgrading.knows(member.id, version)
            if self._snapshot_error and not self._needs_snapshot_task(answer):
                self._snapshot_error, self._save_again_s = "", None
        if self._last_error and (consensus.ready or consensus.follows):  # reads prove nothing: commits may still hang
            self._last_error = ""
        self._ask()
        core.check_leader()

    def _poll(self) -> None:
        if not self._halted:
            self._link.check_timeout(PATIENCE_ELECTIONS * self.options.election_ms / 1000)
            heartbeat_s = self.options.timing.heartbeat_ms / 1000
            is_uploading = self._link.is_uploading(heartbeat_s)
            if is_uploading:
                self._heartbeats.send()
            self._note_secret()
            self._save_again()
            self.loop.call_later(min(heartbeat_s, POLL_S) if is_uploading else POLL_S, self._poll)

    def _note_secret(self) -> None:
        """Records the secret's name in the database when it changes, and in each term: a failover may have lost it."""
        noted = self._database.ballot.round, "".join(_secret_names(self.credentials)[:1])
        if not self._database.ready or noted == self._noted:
            return

        def note() -> bool:
            try:
                self._tables.note_secret(*noted)
            except (psycopg.Error, FatalError) as error:
                log.info("the database was not told which secret the group has: %s", reason(error))
                return False
            return True

        def done(is_noted: bool) -> None:
            if not is_noted:
                self.loop.call_later(SILENCE_S, setattr, self, "_noted", None)

        self._noted = noted
        self.snapshots.run_then(note, done)

    def _give_up(self, error: FatalError) -> None:
        self.clients.move_on("this replica is stopping")
        self.halt()
        self.fail(error.code, str(error))

    # --- snapshots

    def _needs_snapshot_task(self, found: Found) -> bool:
        """Whether this replica may still have a snapshot to load or to save."""
        if self._database.follows:
            return found.snapshot > self._database.chosen
        assert self.storage.snapshot is not None
        return not self._database.ready or found.snapshot < self.storage.snapshot.slot

    def _save_again(self) -> None:
        """Repeats a save that has failed: the next snapshot may be days away."""
        if self._save_again_s is not None and self.loop.time() >= self._save_again_s and self.woken():
            self._database.save_snapshot()

    def _run_task(self, task: SnapshotTask) -> tuple[SnapshotHeader | None, Machine | None] | Exception:
        """Saves or loads a snapshot. Runs on the snapshots' thread."""
        try:
            if isinstance(task, Save):
                return saved_states.save(self._tables, self.storage, self.replica, task), None
            return saved_states.load(self._tables, self.storage), restored(self.storage)
        except (psycopg.Error, FatalError) as error:
            return error

    def _task_done(
        self, task: SnapshotTask, done: tuple[SnapshotHeader | None, Machine | None] | Exception, gives_back: bool
    ) -> None:
        former_error, self._snapshot_error, self._save_again_s = self._snapshot_error, "", None
        match done:
            case FatalError():
                self._give_up(done)
            case Exception():
                self._snapshot_error = (
                    f"a snapshot was not {'saved' if type(task) is Save else 'loaded'}: {reason(done)}"
                )
                self._save_again_s = self.loop.time() + SAVE_AGAIN_S if type(task) is Save else None
                if self._snapshot_error != former_error:
                    log.warning("%s", self._snapshot_error)
            case (None, _):
                pass
            case (header, None) if isinstance(task, Save) and task.doubt >= Doubt.LOSS:
                self._renewed += 1
                log.warning(
                    "the database was replaced or restored, and nobody is here who knows the end of its log: all"
                    " sessions have ended, fences leap, and what was answered last may be gone or come again"
                )
            case (header, None) if gives_back:
                self._given_back += 1
                log.warning("the database had lost the end of the log, and has it back from this replica")
            case (header, machine) if machine is not None:
                log.info("loaded the snapshot of slot %d from the database", header.slot)
                self.snapshot_installed(header, machine)
        self._database.finished()
