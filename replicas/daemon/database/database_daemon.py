# SPDX-License-Identifier: Apache-2.0
"""The daemon of a replica whose log is in a database: carries out the requests of `DatabaseLog`.

`DatabaseLog` does no I/O. It leaves its next request and snapshot task in attributes, which the daemon takes and clears
after each iteration. Requests go over `PostgresLink`; snapshots are saved and loaded on a thread.

A failover of the database may lose the end of the log. The last leader then *gives back* the lost entries by saving its
snapshot. Any other replica has to *renew* the group, which ends all sessions.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final, NamedTuple, TypeAlias

import psycopg

from dthreading.wire.admin.status import ReplicaStatus
from replicas.daemon.database import saved_states
from replicas.daemon.database.dialing import reason
from replicas.daemon.database.heartbeats import Heartbeats
from replicas.daemon.database.postgres_link import PostgresLink
from replicas.daemon.database.secret_recorder import SecretRecorder
from replicas.daemon.database.tables import Tables
from replicas.daemon.disk.snapshot_thread import restore_machine
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.process.log_output import log
from replicas.daemon.process.loop import Loop
from replicas.daemon.server import HAND_OVER_POLL_S, HAND_OVER_S, Daemon, now_ms
from replicas.daemon.settings.options import Options
from replicas.daemon.sockets.credentials import Credentials
from replicas.database.database_log import DatabaseLog
from replicas.database.requests import Answer, Append, ConnectionLost, Doubt, Found, Save, SnapshotTask, are_related
from replicas.machine.core import Machine
from replicas.replica.core import Replica
from replicas.replica.members.admission import Admission
from replicas.storage import MemoryStorage, SnapshotHeader

__all__ = ["DatabaseDaemon"]

TIMEOUT_ELECTIONS: Final = 5
"""After this many election timeouts of silence, a request is abandoned and its connection is closed."""

POLL_S: Final = 0.25
"""The longest interval between two checks of a request's timeout."""

SAVE_RETRY_S: Final = 5.0
"""The pause before a snapshot that could not be saved is tried again."""


class _Saved(NamedTuple):
    """The result of saving a snapshot."""

    is_stored: bool
    """The database refuses a snapshot if the term is over, or if it has a newer one."""
    doubt: Doubt


class _Loaded(NamedTuple):
    """The result of loading a snapshot."""

    header: SnapshotHeader
    machine: Machine


_TaskResult: TypeAlias = _Saved | _Loaded | Exception
"""An expected error is returned to the loop, since raising it on the snapshots' thread would end the process."""


def _secret_names(credentials: Credentials) -> list[str]:
    """Returns the public names of this server's secrets, the current one first."""
    if credentials.keys is None:
        return []
    return [key.group for key in credentials.keys.all]


class DatabaseDaemon(Daemon):
    """A daemon over a `DatabaseLog`. Its storage is in memory, and holds the snapshot that it has loaded."""

    storage: MemoryStorage

    def __init__(self, options: Options, storage: MemoryStorage, credentials: Credentials, loop: Loop) -> None:
        self._tables = Tables(options.database)  # the base constructor uses it, through `_start_mode`
        super().__init__(options, storage, credentials, loop)
        address = str(options.address)
        snapshot = storage.snapshot
        assert snapshot is not None
        self._database = DatabaseLog(
            replica=self.replica,
            address=address,
            slot=snapshot.slot,
            chain=snapshot.chain,
            configuration=snapshot.configuration,
            promised=snapshot.promised,
            raise_fence_floor=self._raise_fence_floor,
            timing=options.timing,
            rng=self.rng,
            now_ms=now_ms(),
        )
        connect = partial(self._tables.connect_log, self.replica, address)
        self._link = PostgresLink(self.loop, self.replica, connect, self._on_answer, self._give_up)
        self._heartbeats = Heartbeats(self._tables, self.replica)
        self._is_appending = False  # whether the pending request is an `Append`
        self._connection_error = ""  # why the connection was lost, until this replica leads or follows again
        self._snapshot_error = ""  # why the last snapshot task failed
        self._retry_save_at_s: float | None = None  # when to repeat a save that has failed
        self._last_read: Found | None = None
        self._times_given_back = 0  # how often this replica has restored a lost end of the log
        self._times_renewed = 0  # how often this replica has renewed the group
        self._secret_recorder = SecretRecorder(self._tables, self.snapshots, loop)

    def _start_mode(self) -> Admission:
        """Loads the group's snapshot, and registers this replica in the database."""
        secret_names = _secret_names(self.credentials)
        replica = saved_states.join_group(self._tables, self.storage, str(self.options.address), secret_names)
        assert self.storage.snapshot is not None
        return Admission(replica, self.storage.snapshot.configuration, seeds=())

    def _consensus(self, admission: Admission) -> DatabaseLog:
        del admission
        return self._database

    def _raise_fence_floor(self, settings: bytes) -> bytes:
        last_fence = 0 if self.core is None else self.core.machine.fence
        return saved_states.raise_fence_floor(settings, last_fence)

    def start(self) -> None:
        super().start()
        self._poll()

    def about_database(self) -> ReplicaStatus:
        return {
            "database": self._tables.name,
            "database_trouble": self._connection_error,
            "database_snapshot_error": self._snapshot_error,
            "database_synchronous": self._last_read is not None and self._last_read.synchronous,
            "database_given_back": self._times_given_back,
            "database_renewed": self._times_renewed,
        }

    async def hand_over(self) -> None:
        await super().hand_over()
        deadline_s = self.loop.time() + HAND_OVER_S
        while self._database.hands_over and self.loop.time() < deadline_s:  # noqa: ASYNC110 - the core has no events
            await asyncio.sleep(HAND_OVER_POLL_S)

    def close(self) -> None:
        super().close()
        self._link.close()

    # --- requests

    def _run_once(self) -> None:
        """Runs one iteration of the replica, and then starts the I/O that `DatabaseLog` has asked for."""
        super()._run_once()
        consensus = self._database
        if self._halted or self.core is None:
            return
        if consensus.exit_reason:
            self._give_up(self._fatal_error())
        self._send_request()
        if consensus.wants_snapshot:
            consensus.wants_snapshot = False
            self._wake()
            self.core.request_snapshot()
        if consensus.snapshot_task is not None:
            task, consensus.snapshot_task = consensus.snapshot_task, None
            on_done = partial(self._on_task_done, task, gives_back=not consensus.ready)
            self.snapshots.run_then(partial(self._run_task, task), on_done)

    def _fatal_error(self) -> FatalError:
        """Explains to the operator why `DatabaseLog` cannot continue."""
        consensus = self._database
        if not consensus.is_damaged:
            return FatalError(ExitCode.FAILED, f"{consensus.exit_reason}: start this replica again")
        message = (
            f"the log in {self._tables.name} is damaged behind slot {consensus.chosen}: a row of dthreading_log is"  # noqa: S608 - a sentence
            " missing or was changed. A server that still runs repairs it. If none does, restore a backup, or give"
            f" up the slots from {consensus.chosen + 1} to {consensus.known_chosen}, which ends all sessions:"
            f" `DELETE FROM dthreading_log WHERE last > {consensus.chosen};"
            " UPDATE dthreading_group SET system = 'restored', leader = 0`"
        )
        return FatalError(ExitCode.REFUSED, message)

    def _send_request(self) -> None:
        request, self._database.request = self._database.request, None
        if request is not None:
            self._is_appending = type(request) is Append
            self._link.ask(request)

    def _on_answer(self, answer: Answer) -> None:
        """Passes the database's answer to `DatabaseLog`, updates the status, and sends the next request."""
        core = self.wake_core()
        consensus = self._database
        if core is None:
            return
        consensus.on_answer(answer)
        if type(answer) is ConnectionLost:
            if not self._connection_error:
                log.info("the connection to the database is lost: %s", answer.why)
            self._connection_error = answer.why
        elif self._is_appending:
            self.log.took.add(self.loop.time() - self._link.asked_s)  # the metrics show a commit as a sync
        elif type(answer) is Found:
            self._on_read(core, answer)
        # A successful read alone does not end the trouble, since a leader's commits may still hang.
        if self._connection_error and (consensus.ready or consensus.follows):
            self._connection_error = ""
        self._send_request()
        core.check_leader()

    def _on_read(self, core: Replica, answer: Found) -> None:
        """Learns the group's present id and its servers' versions, and drops a snapshot error that is obsolete."""
        self._last_read = answer
        if are_related(answer.group, self._tables.group):
            self._tables.group = answer.group
        for member, version in answer.servers:
            core.upgrading.record_report(member.id, version)
        if self._snapshot_error and not self._needs_snapshot_task(answer):
            self._snapshot_error = ""
            self._retry_save_at_s = None

    def _poll(self) -> None:
        """Does the periodic work: the request's timeout, heartbeats during an upload, and retries."""
        if self._halted:
            return
        self._link.check_timeout(TIMEOUT_ELECTIONS * self.options.election_ms / 1000)
        heartbeat_s = self.options.timing.heartbeat_ms / 1000
        delay_s = POLL_S
        if self._link.is_uploading(heartbeat_s):
            self._heartbeats.send()
            delay_s = min(heartbeat_s, POLL_S)
        if self._database.ready:
            self._secret_recorder.record_if_new(self._database.ballot.round, _secret_names(self.credentials))
        self._retry_save_if_due()
        self.loop.call_later(delay_s, self._poll)

    def _give_up(self, error: FatalError) -> None:
        """Sends the clients to other replicas, and ends this one with the error."""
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

    def _retry_save_if_due(self) -> None:
        """Repeats a save that has failed: the next snapshot may be days away."""
        if self._retry_save_at_s is None or self.loop.time() < self._retry_save_at_s:
            return
        if self.wake_core():
            self._database.save_snapshot()

    def _run_task(self, task: SnapshotTask) -> _TaskResult:
        """Saves or loads a snapshot. Runs on the snapshots' thread."""
        try:
            if isinstance(task, Save):
                stored = saved_states.save(self._tables, self.storage, self.replica, task)
                return _Saved(is_stored=stored is not None, doubt=task.doubt)
            header = saved_states.load(self._tables, self.storage)
            return _Loaded(header, restore_machine(self.storage))
        except (psycopg.Error, FatalError) as error:
            return error

    def _on_task_done(self, task: SnapshotTask, result: _TaskResult, *, gives_back: bool) -> None:
        """Installs a loaded snapshot, or reports how the task has ended.

        `gives_back` means that the task began before this replica was ready to lead, so a save restores lost entries.
        """
        former_error, self._snapshot_error = self._snapshot_error, ""
        self._retry_save_at_s = None
        if isinstance(result, FatalError):
            self._give_up(result)
        elif isinstance(result, Exception):
            self._on_task_failed(task, result, former_error)
        elif isinstance(result, _Loaded):
            log.info("loaded the snapshot of slot %d from the database", result.header.slot)
            self.snapshot_installed(result.header, result.machine)
        elif result.is_stored:
            self._report_save(result.doubt, gives_back=gives_back)
        self._database.on_task_finished()

    def _on_task_failed(self, task: SnapshotTask, error: Exception, former_error: str) -> None:
        if isinstance(task, Save):
            self._snapshot_error = f"a snapshot was not saved: {reason(error)}"
            self._retry_save_at_s = self.loop.time() + SAVE_RETRY_S
        else:
            self._snapshot_error = f"a snapshot was not loaded: {reason(error)}"
        if self._snapshot_error != former_error:
            log.warning("%s", self._snapshot_error)

    def _report_save(self, doubt: Doubt, *, gives_back: bool) -> None:
        """Counts and logs a save that has repaired a loss. An ordinary save is not reported."""
        if doubt >= Doubt.LOSS:
            self._times_renewed += 1
            log.warning(
                "the database was replaced or restored, and no running replica knows the end of its log: all"
                " sessions have ended, fences jump ahead, and the latest items may be lost or delivered again"
            )
        elif gives_back:
            self._times_given_back += 1
            log.warning("the database had lost the end of the log, and has it back from this replica")
