# SPDX-License-Identifier: Apache-2.0
"""Saves and loads the snapshots that `DatabaseLog` asks for, on a thread, and keeps their outcome for the status.

A failover of the database may lose the end of the log. The last leader then *gives back* the lost entries by saving its
snapshot. Any other replica has to *renew* the group, which ends all sessions.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, TypeAlias

import psycopg

from replicas.daemon.database import saved_states
from replicas.daemon.database.dialing import reason
from replicas.daemon.database.tables import Tables
from replicas.daemon.disk.snapshot_thread import restore_machine
from replicas.daemon.process.exits import FatalError
from replicas.daemon.process.log_output import log
from replicas.daemon.server import Daemon
from replicas.database.database_log import DatabaseLog
from replicas.database.requests import Doubt, Found, Save, SnapshotTask
from replicas.machine.core import Machine
from replicas.storage import MemoryStorage, SnapshotHeader

__all__ = ["SnapshotTasks"]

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


_TaskResult: TypeAlias = _Saved | _Loaded | psycopg.Error | FatalError
"""An expected error is returned to the loop, since raising it on the snapshots' thread would end the process."""


class SnapshotTasks:
    """Runs the snapshot tasks of `database_log`, which asks for one at a time.

    Args:
        daemon: lends its snapshots' thread, and installs what is loaded.
        storage: the daemon's storage, which holds the replica's newest snapshot.
        on_fatal_error: called in the loop when this process must not go on.

    """

    def __init__(
        self,
        daemon: Daemon,
        storage: MemoryStorage,
        tables: Tables,
        database_log: DatabaseLog,
        on_fatal_error: Callable[[FatalError], None],
    ) -> None:
        self._daemon = daemon
        self._storage = storage
        self._tables = tables
        self._database_log = database_log
        self._on_fatal_error = on_fatal_error
        self.error = ""
        """Why the last task has failed; empty if it has succeeded, or is no longer needed."""
        self._retry_save_at_s: float | None = None  # set exactly while `error` is that of a save
        self.times_given_back = 0
        """How often this replica has restored a lost end of the log."""
        self.times_renewed = 0
        """How often this replica has renewed the group."""

    def start(self, task: SnapshotTask) -> None:
        """Queues the task on the thread. `DatabaseLog.on_task_finished` follows, even if the task fails."""
        on_done = partial(self._on_task_done, task, gives_back=not self._database_log.ready)
        self._daemon.snapshots.run_then(partial(self._run_task, task), on_done)

    def retry_save_if_due(self) -> None:
        """Repeats a save that has failed: the next snapshot may be days away."""
        if self._retry_save_at_s is None or self._daemon.loop.time() < self._retry_save_at_s:
            return
        if self._daemon.wake_core():
            self._database_log.save_snapshot()

    def on_read(self, found: Found) -> None:
        """Forgets a failed task if a read of the database shows that it is no longer needed."""
        if self.error and not self._needs_snapshot_task(found):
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

    def _run_task(self, task: SnapshotTask) -> _TaskResult:
        """Saves or loads a snapshot. Runs on the snapshots' thread."""
        try:
            if isinstance(task, Save):
                stored = saved_states.save(self._tables, self._storage, self._daemon.replica, task)
                return _Saved(is_stored=stored is not None, doubt=task.doubt)
            header = saved_states.load(self._tables, self._storage)
            return _Loaded(header, restore_machine(self._storage))
        except (psycopg.Error, FatalError) as error:
            return error

    def _on_task_done(self, task: SnapshotTask, result: _TaskResult, *, gives_back: bool) -> None:
        """Installs a loaded snapshot, or reports how the task has ended.

        `gives_back` means that the task began before this replica was ready to lead, so a save restores lost entries.
        """
        former_error = self.error
        self._clear_error()
        if isinstance(result, FatalError):
            self._on_fatal_error(result)
        elif isinstance(result, psycopg.Error):
            self._on_task_failed(task, result, former_error)
        elif isinstance(result, _Loaded):
            log.info("loaded the snapshot of slot %d from the database", result.header.slot)
            self._daemon.snapshot_installed(result.header, result.machine)
        elif result.is_stored:
            self._report_save(result.doubt, gives_back=gives_back)
        self._database_log.on_task_finished()

    def _on_task_failed(self, task: SnapshotTask, error: psycopg.Error, former_error: str) -> None:
        if isinstance(task, Save):
            self.error = f"a snapshot was not saved: {reason(error)}"
            self._retry_save_at_s = self._daemon.loop.time() + SAVE_RETRY_S
        else:
            self.error = f"a snapshot was not loaded: {reason(error)}"
        if self.error != former_error:
            log.warning("%s", self.error)

    def _report_save(self, doubt: Doubt, *, gives_back: bool) -> None:
        """Counts and logs a save that has repaired a loss. An ordinary save is not reported."""
        if doubt >= Doubt.LOSS:
            self.times_renewed += 1
            log.warning(
                "the database was replaced or restored, and no running replica knows the end of its log: all"
                " sessions have ended, fences jump ahead, and the latest items may be lost or delivered again"
            )
        elif gives_back:
            self.times_given_back += 1
            log.warning("the database had lost the end of the log, and has it back from this replica")
