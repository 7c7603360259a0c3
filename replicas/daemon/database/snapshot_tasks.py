# SPDX-License-Identifier: Apache-2.0
"""Saves and loads the snapshots that `DatabaseLog` asks for, on threads, and keeps their outcome for the status.

An upload may take minutes, so it leaves the snapshots' thread free for backups and for later snapshots. Each of those
replaces the previous one in the storage, and only the newest is uploaded next. The end of the leader's term abandons
the upload.

A failover of the database may lose the end of the log. The last leader then *gives back* the lost entries by saving its
snapshot. Any other replica has to *renew* the group, which ends all sessions.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

import psycopg

from replicas.daemon.database import saved_states
from replicas.daemon.database.dialing import reason
from replicas.daemon.database.pacing import Pacer
from replicas.daemon.database.snapshot_rows import LeaderTerm
from replicas.daemon.database.tables import Tables, Upload
from replicas.daemon.disk.snapshot_thread import restore_machine
from replicas.daemon.disk.worker import JobThread
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.process.log_output import log
from replicas.daemon.server import Daemon
from replicas.database.database_log import DatabaseLog
from replicas.database.requests import Doubt, Found, Save, SnapshotTask
from replicas.machine.core import Machine
from replicas.machine.faults import NewerFormat
from replicas.storage import MemoryStorage, SnapshotHeader

__all__ = ["SnapshotTasks"]

SAVE_RETRY_S: Final = 5.0
"""The pause before a snapshot that could not be saved is tried again."""


class _Saved(NamedTuple):
    """The result of saving a snapshot."""

    is_stored: bool
    """The database refuses a snapshot if the term is over, or if it has a newer one."""
    slot: int


class _Loaded(NamedTuple):
    """The result of loading a snapshot."""

    header: SnapshotHeader
    machine: Machine


type _Failure = psycopg.Error | FatalError
"""An expected error is returned to the loop, since raising it on a thread would end the process."""


class SnapshotTasks:
    """Runs the snapshot tasks of `database_log`, which asks for one at a time.

    Args:
        daemon: lends its snapshots' thread, and installs what is loaded.
        storage: the daemon's storage, which holds the replica's newest snapshot.
        writer: the thread that uploads.
        on_fatal_error: called in the loop when this process must not go on.

    """

    def __init__(
        self,
        daemon: Daemon,
        storage: MemoryStorage,
        tables: Tables,
        database_log: DatabaseLog,
        *,
        writer: JobThread,
        on_fatal_error: Callable[[FatalError], None],
    ) -> None:
        self._daemon = daemon
        self._storage = storage
        self._tables = tables
        self._database_log = database_log
        self._writer = writer
        self._on_fatal_error = on_fatal_error
        self._upload: Upload | None = None  # of the running task
        self.error = ""
        """Why the last task has failed; empty if it has succeeded, or is no longer needed."""
        self._retry_save_at_s: float | None = None  # set after a save has failed or was abandoned
        self.times_given_back = 0
        """How often this replica has restored a lost end of the log."""
        self.times_renewed = 0
        """How often this replica has renewed the group."""

    def start(self, task: SnapshotTask, *, is_synchronous: bool) -> None:
        """Starts the task. `DatabaseLog.on_task_finished` follows, even if the task fails."""
        if not isinstance(task, Save):
            self._daemon.snapshots.run_then(self._load, self._on_load_done)
            return
        is_ready = self._database_log.ready
        leader = LeaderTerm(task.term, self._daemon.replica)
        upload = Upload(leader, Pacer(waits=is_ready and is_synchronous), renews=task.doubt >= Doubt.LOSS)
        self._upload = upload
        on_done = partial(self._on_save_done, upload, gives_back=not is_ready)
        # The storage is read on the thread that changes it.
        self._daemon.snapshots.run_then(
            partial(saved_states.snapshot_to_save, self._storage, task.doubt),
            lambda snapshot: self._writer.run_then(partial(self._save, upload, *snapshot), on_done),
        )

    def note_append(self, size: int, took_s: float) -> None:
        """Tells the upload in progress, if any, that the log has committed a batch."""
        if self._upload is not None:
            self._upload.pacer.note_append(size, took_s)

    def abandon_if_term_is_over(self) -> None:
        """Ends a save at once, or the next term would wait for a connection that may be silent.

        A statement that is still on its way does no harm: the database accepts the snapshot only in its own term.
        """
        if self._upload is None or self._database_log.is_in_term(self._upload.leader.term):
            return
        self._upload.abandoned.set()
        self._upload = None
        self._retry_save_at_s = self._daemon.loop.time() + SAVE_RETRY_S
        self._database_log.on_task_finished()

    def close(self) -> None:
        """Abandons the upload in progress, so that its thread can end."""
        if self._upload is not None:
            self._upload.abandoned.set()

    def retry_save_if_due(self) -> None:
        """Repeats a save that has failed: the next snapshot may be days away."""
        if self._retry_save_at_s is None or self._daemon.loop.time() < self._retry_save_at_s:
            return
        if self._daemon.wake_core():
            self._database_log.save_snapshot()

    def on_read(self, found: Found) -> None:
        """Forgets a failed task if a read of the database shows that it is no longer needed."""
        has_failed = bool(self.error) or self._retry_save_at_s is not None
        if has_failed and not self._needs_snapshot_task(found):
            self._clear_error()

    def _clear_error(self) -> None:
        self.error = ""
        self._retry_save_at_s = None

    def _needs_snapshot_task(self, found: Found) -> bool:
        """Whether this replica may still have a snapshot to load or to save."""
        if self._database_log.follows:
            return found.snapshot > self._database_log.chosen
        assert self._storage.snapshot is not None
        return not self._database_log.ready or found.snapshot < self._storage.snapshot.slot

    def _load(self) -> _Loaded | _Failure:
        """Runs on the snapshots' thread."""
        try:
            header = saved_states.load(self._tables, self._storage)
            return _Loaded(header, restore_machine(self._storage))
        except (psycopg.Error, FatalError) as error:
            return error
        except NewerFormat as error:
            return FatalError(ExitCode.REFUSED, f"the group's snapshot cannot be loaded: {error}")

    def _on_load_done(self, result: _Loaded | _Failure) -> None:
        if isinstance(result, _Loaded):
            self._clear_error()
            log.info("loaded the snapshot of slot %d from the database", result.header.slot)
            self._daemon.snapshot_installed(result.header, result.machine)
        else:
            self._report_failure("a snapshot was not loaded", result)
        self._database_log.on_task_finished()

    def _save(self, upload: Upload, header: SnapshotHeader, contents: bytes) -> _Saved | _Failure:
        """Runs on the writer's thread."""
        try:
            return _Saved(self._tables.save(upload, header, contents), header.slot)
        except (psycopg.Error, FatalError) as error:
            return error

    def _on_save_done(self, upload: Upload, result: _Saved | _Failure, *, gives_back: bool) -> None:
        """Reports how the save has ended, and goes on to a snapshot that was written meanwhile.

        `gives_back` means that the task began before this replica was ready to lead, so it restores lost entries.
        """
        if isinstance(result, _Saved) and result.is_stored:
            self._report_save(renews=upload.renews, gives_back=gives_back)
        if upload.abandoned.is_set():
            return
        self._upload = None
        self._database_log.on_task_finished()
        if not isinstance(result, _Saved):
            self._retry_save_at_s = self._daemon.loop.time() + SAVE_RETRY_S
            self._report_failure("a snapshot was not saved", result)
            return
        self._clear_error()
        assert self._storage.snapshot is not None
        if self._storage.snapshot.slot > result.slot and self._daemon.wake_core():
            self._database_log.save_snapshot()

    def _report_failure(self, what: str, failure: _Failure) -> None:
        if isinstance(failure, FatalError):
            self._on_fatal_error(failure)
            return
        former_error, self.error = self.error, f"{what}: {reason(failure)}"
        if self.error != former_error:
            log.warning("%s", self.error)

    def _report_save(self, *, renews: bool, gives_back: bool) -> None:
        """Counts and logs a save that has repaired a loss. An ordinary save is not reported."""
        if renews:
            self.times_renewed += 1
            log.warning(
                "the database was promoted, replaced or restored, and no running replica knows the end of its log: all"
                " sessions have ended, and no lock is granted until their leases are over. Unless the database was"
                " only restarted, the latest items may be lost or delivered again"
            )
        elif gives_back:
            self.times_given_back += 1
            log.warning("the database had lost the end of the log, and has it back from this replica")
