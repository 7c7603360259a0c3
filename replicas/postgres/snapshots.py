# SPDX-License-Identifier: Apache-2.0
"""Saves and loads whole states in the database.

The functions at the top block. They found a group, load its snapshot at a start, and restore a backup. `SnapshotTasks`
runs the saves and loads that `DatabaseLog` asks for while the server runs.

A failover of the database may lose the end of the log. The last leader then *gives back* the lost entries by saving its
snapshot. Any other replica has to *renew* the group: it saves its own state with all sessions revoked and with higher
fences, since the lost entries may have granted locks.
"""

import contextlib
import re
import secrets
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

import psycopg

from dthreading.wire.identifiers import descendant
from dthreading.wire.versions import MACHINE_VERSION
from replicas.daemon.disk.io_thread import JobThread
from replicas.daemon.disk.new_group import move_to_new_group
from replicas.daemon.disk.snapshot_thread import restore_machine
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.process.log_output import log
from replicas.daemon.server import Daemon
from replicas.machine.bugs import NewerFormat, as_unusable_state
from replicas.machine.core import Machine
from replicas.objects.fence_floors import fence_floor
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import NO_BALLOT, Configuration, Entry, EntryKind
from replicas.postgres.connecting import reason
from replicas.postgres.consensus.database_log import DatabaseLog
from replicas.postgres.consensus.requests import DatabaseView, Doubt, Save, SnapshotTask
from replicas.postgres.snapshot_rows import LeaderTerm, Pacer
from replicas.postgres.tables import Tables, Upload
from replicas.replica.leases.revoked_sessions import revoke_sessions
from replicas.storage import MemoryStorage, SnapshotDamaged, SnapshotHeader

# --- Blocking operations

RETRY_S: Final = 0.5
"""The pause between attempts of a starting server to reach the database."""

_PERMANENT_ERRORS: Final = re.compile(
    r"authentication failed|no password|pg_hba|does not exist|not found|invalid|permi[st]|unsupported startup"
)
"""Matches the connection errors that retrying cannot fix. libpq gives them no codes, so the text has to decide.

An error that is not recognised is logged and retried.
"""


def join_group(tables: Tables, storage: MemoryStorage, address: str, secret_names: list[str]) -> int:
    """Loads the group's snapshot into `storage`, after making a group if there is none. Returns this replica's id.

    Raises:
        FatalError: the database is unusable. One that is only unreachable is waited for.

    """
    has_group = _retrying(lambda: tables.set_up(address))
    if not has_group:
        _create_group(tables)
    if tables.is_exposed:
        log.warning(
            "anyone who intercepts the connection to %s can control the group: use sslmode=verify-full", tables.name
        )
    header = _retrying(lambda: load(tables, storage))
    tables.group = header.configuration.cluster
    if secret_names:
        _check_secret(tables, secret_names)
    return _retrying(lambda: tables.register(address))


def _create_group(tables: Tables) -> None:
    """Stores an empty state, unless another server has just done so."""
    settings = Limits(machine_version=MACHINE_VERSION).to_settings()
    configuration = Configuration(cluster=secrets.token_hex(8), epoch=1, members=(), settings=settings)
    machine = Machine(configuration)
    machine.apply(Entry(slot=1, ballot=NO_BALLOT, kind=int(EntryKind.NOOP), value=b""))
    header = SnapshotHeader(slot=1, configuration=configuration, chain=0, digest=machine.digest)
    _retrying(lambda: tables.create_group(*encode_snapshot(header, machine)))


def _check_secret(tables: Tables, secret_names: list[str]) -> None:
    """Refuses to start without the group's secret. A group that has none yet adopts this server's."""
    group_secret = _retrying(lambda: tables.claim_secret(secret_names[0]))
    if group_secret not in secret_names:
        raise FatalError(
            ExitCode.REFUSED,
            f"this server lacks the secret of the group in {tables.name}, and would refuse its programs: give it"  # noqa: S608 - a sentence
            " the secret file of the others (--secret-file). If the group is to have a new secret, stop its servers"
            " and run `UPDATE dthreading_group SET secret = ''` there",
        )


def restore(url: str, machine: Machine, former: str, fence: int) -> str:
    """Creates a group from a backup's state in an empty database, and returns the database's name.

    `former` is the id of the group that was backed up. The new group's fences start above `fence`.
    """
    tables = Tables(url)
    with exit_on_database_error():
        group = descendant(former, secrets.token_hex(8))
        header = move_to_new_group(machine, group, members=(), fence=fence)
        is_created = False
        has_group = tables.set_up()
        if not has_group:
            is_created = tables.create_group(*encode_snapshot(header, machine))
        if not is_created:
            message = f"{tables.name} holds a group already: name another schema or database, or drop its tables"
            raise FatalError(ExitCode.REFUSED, message)
    return tables.name


def load(tables: Tables, storage: MemoryStorage) -> SnapshotHeader:
    """Loads the database's snapshot into `storage`, unless `storage` has a newer one."""
    encoded_header, contents = tables.load()
    try:
        writer = storage.receive_snapshot(SnapshotHeader.decode(encoded_header))
        writer.write(contents)
        return writer.finish()
    except SnapshotDamaged as error:
        advice = "Restore a backup of the database, or one of the group into an empty schema (--restore)."
        raise FatalError(ExitCode.REFUSED, f"the snapshot in {tables.name} is damaged. {error} {advice}") from None


def snapshot_to_save(storage: MemoryStorage, doubt: Doubt) -> tuple[SnapshotHeader, bytes]:
    """The header and contents that a `Save` with this doubt uploads."""
    header = storage.snapshot
    assert header is not None
    if doubt >= Doubt.LOSS:
        return _renewed_snapshot(storage, header.configuration, doubt)
    return header, b"".join(storage.whole_snapshot())


def _renewed_snapshot(
    storage: MemoryStorage, configuration: Configuration, doubt: Doubt
) -> tuple[SnapshotHeader, bytes]:
    """The stored state with revoked sessions and higher fences: entries may be lost, so neither can be trusted."""
    machine = restore_machine(storage)
    group = configuration.cluster
    if doubt is Doubt.COPIED:  # the original group may still run, so the copy needs another id
        group = descendant(group, secrets.token_hex(8))
    fence = fence_floor(machine.fence, int(time.time()))
    header = move_to_new_group(machine, group, configuration.members, fence)
    with as_unusable_state("its sessions cannot be ended"):
        revoke_sessions(machine)
    return encode_snapshot(header._replace(slot=machine.applied, digest=machine.digest), machine)


def raise_fence_floor(settings: bytes, last: int) -> bytes:
    """Returns the encoded settings with a fence floor far above `last`, the last fence known to be granted."""
    floor = fence_floor(last, int(time.time()))
    return replace(Limits.from_settings(settings), fence_floor=floor).to_settings()


def encode_snapshot(header: SnapshotHeader, machine: Machine) -> tuple[SnapshotHeader, bytes]:
    """The machine's snapshot: its completed header, and its contents."""
    contents = machine.dump()
    # Writing to a scratch storage fills in the header's size and checksum.
    writer = MemoryStorage().begin_snapshot(header)
    writer.write(contents)
    return writer.finish(), contents


def _retrying[T](work: Callable[[], T]) -> T:
    """Repeats `work` for as long as the database is unreachable."""
    logged_reason = ""
    with exit_on_database_error():
        while True:
            try:
                return work()
            except psycopg.OperationalError as error:
                why = reason(error)
                if _PERMANENT_ERRORS.search(why):
                    raise
            if why != logged_reason:
                logged_reason = why
                log.warning("waiting for the database: %s", why)
            time.sleep(RETRY_S)


@contextlib.contextmanager
def exit_on_database_error() -> Iterator[None]:
    """Turns an error of the database into a `FatalError`."""
    try:
        yield
    except psycopg.Error as error:
        why = reason(error)
        if isinstance(error, psycopg.errors.InsufficientPrivilege | psycopg.errors.InvalidSchemaName):
            why = f"{error.diag.message_primary}. An administrator can apply `dthreading-server --print-schema`"
        raise FatalError(ExitCode.REFUSED, f"the database cannot be used: {why}") from None


# --- Tasks of a running server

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
    """Runs the snapshot tasks of `database_log` on threads, one at a time, and keeps their outcome for the status.

    An upload may take minutes, so it leaves the snapshots' thread free for backups and for later snapshots. Each of
    those replaces the previous one in the storage, and only the newest is uploaded next. The end of the leader's term
    abandons the upload.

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
            partial(snapshot_to_save, self._storage, task.doubt),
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

    def on_read(self, found: DatabaseView) -> None:
        """Forgets a failed task if a read of the database shows that it is no longer needed."""
        has_failed = bool(self.error) or self._retry_save_at_s is not None
        if has_failed and not self._needs_snapshot_task(found):
            self._clear_error()

    def _clear_error(self) -> None:
        self.error = ""
        self._retry_save_at_s = None

    def _needs_snapshot_task(self, found: DatabaseView) -> bool:
        """Whether this replica may still have a snapshot to load or to save."""
        if self._database_log.follows:
            return found.snapshot > self._database_log.chosen
        assert self._storage.snapshot is not None
        return not self._database_log.ready or found.snapshot < self._storage.snapshot.slot

    def _load(self) -> _Loaded | _Failure:
        """Runs on the snapshots' thread."""
        try:
            header = load(self._tables, self._storage)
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
            log.warning("the database had lost the end of the log, and this replica has written it back")
