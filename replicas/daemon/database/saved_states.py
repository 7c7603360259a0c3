# SPDX-License-Identifier: Apache-2.0
"""Saves and loads whole states in the database: a group's first one, snapshots, and restarts after a loss."""

from __future__ import annotations

import contextlib
import re
import secrets
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final, TypeVar

import psycopg

from dthreading.wire.group_ids import descendant
from replicas.daemon.database.tables import Tables, reason
from replicas.daemon.disk.new_group import end_sessions, fence_floor, move_to_new_group
from replicas.daemon.disk.snapshot_thread import restored
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.process.log_output import log
from replicas.database.requests import Doubt, Save
from replicas.machine.core import Machine
from replicas.objects.machine_limits import MACHINE_VERSION, Limits
from replicas.paxos.values import NO_BALLOT, Configuration, Entry, EntryKind
from replicas.storage import MemoryStorage, SnapshotDamaged, SnapshotHeader

__all__ = ["enter", "load", "raise_fence_floor", "restore", "save"]

AGAIN_S: Final = 0.5
"""Between two tries of a server that starts while the database is away."""

_PERMANENT: Final = re.compile(
    r"authentication failed|no password|pg_hba|does not exist|not found|invalid|permi[st]|unsupported startup"
)
"""libpq's messages for connection errors that waiting will not cure. It has no codes for them."""

T = TypeVar("T")


def enter(tables: Tables, storage: MemoryStorage, address: str, secret_names: list[str]) -> int:
    """Loads the group's snapshot into `storage`, after making a group if there is none. Returns this replica's id.

    Raises:
        FatalError: the database is unusable. One that is only unreachable is waited for.

    """
    if not _retrying(lambda: tables.make(address)):
        settings = Limits(machine_version=MACHINE_VERSION).to_settings()
        configuration = Configuration(secrets.token_hex(8), 1, (), settings)
        machine = Machine(configuration)
        machine.apply(Entry(1, NO_BALLOT, int(EntryKind.NOOP), b""))
        header = SnapshotHeader(1, configuration, 0, machine.digest)
        _retrying(lambda: tables.found(*_sealed(header, machine)))
    if tables.is_exposed:
        log.warning(
            "whoever stands between here and %s can do all in the group: ask for sslmode=verify-full", tables.name
        )
    tables.group = _retrying(lambda: load(tables, storage)).configuration.cluster
    if secret_names and _retrying(lambda: tables.claim_secret(secret_names[0])) not in secret_names:
        raise FatalError(
            ExitCode.REFUSED,
            f"this server lacks the secret of the group in {tables.name}, and would turn its programs away: give it"  # noqa: S608 - a sentence
            " the secret file of the others (--secret-file). If the group is to have a new secret, stop its servers"
            " and run `UPDATE dthreading_group SET secret = ''` there",
        )
    return _retrying(lambda: tables.enter(address))


def restore(url: str, machine: Machine, former: str, fence: int) -> str:
    """Makes a group of this state, as `make_group` does. Returns the name of the database."""
    tables = Tables(url)
    with _exit_on_database_error():
        header = move_to_new_group(machine, descendant(former, secrets.token_hex(8)), (), fence)
        if tables.make() or not tables.found(*_sealed(header, machine)):
            message = f"{tables.name} holds a group already: name another schema or database, or drop its tables"
            raise FatalError(ExitCode.REFUSED, message)
    return tables.name


def load(tables: Tables, storage: MemoryStorage) -> SnapshotHeader:
    """Loads the database's snapshot into `storage`, unless that has a newer one."""
    header, contents = tables.load()
    try:
        writer = storage.receive_snapshot(SnapshotHeader.decode(header))
        writer.write(contents)
        return writer.finish()
    except SnapshotDamaged as error:
        way_out = "Restore a backup of the database, or one of the group into an empty schema (--restore)."
        raise FatalError(ExitCode.REFUSED, f"the snapshot in {tables.name} is damaged. {error} {way_out}") from None


def save(tables: Tables, storage: MemoryStorage, replica: int, task: Save) -> SnapshotHeader | None:
    """Carries out a `Save`. Returns the saved header; None if the term is over or the database has a newer snapshot."""
    header, contents, renews = storage.snapshot, b"".join(storage.whole_snapshot()), task.doubt >= Doubt.LOSS
    assert header is not None
    if renews:
        machine, group = restored(storage), header.configuration.cluster
        group = descendant(group, secrets.token_hex(8)) if task.doubt is Doubt.COPIED else group
        end_sessions(machine)
        fence = fence_floor(machine.fence, int(time.time()))
        header, contents = _sealed(move_to_new_group(machine, group, header.configuration.members, fence), machine)
    return header if tables.save(task.term, replica, header, contents, renews=renews) else None


def raise_fence_floor(settings: bytes, last: int) -> bytes:
    """These settings with a fence floor far above `last`."""
    return replace(Limits.from_settings(settings), fence_floor=fence_floor(last, int(time.time()))).to_settings()


def _sealed(header: SnapshotHeader, machine: Machine) -> tuple[SnapshotHeader, bytes]:
    contents = machine.dump()
    writer = MemoryStorage().begin_snapshot(header)
    writer.write(contents)
    return writer.finish(), contents


def _retrying(work: Callable[[], T]) -> T:
    logged = ""
    with _exit_on_database_error():
        while True:
            try:
                return work()
            except psycopg.OperationalError as error:
                if _PERMANENT.search(why := reason(error)):
                    raise
            if why != logged:
                log.warning("waiting for the database: %s", logged := why)
            time.sleep(AGAIN_S)


@contextlib.contextmanager
def _exit_on_database_error() -> Iterator[None]:
    try:
        yield
    except psycopg.Error as error:
        why = reason(error)
        if isinstance(error, psycopg.errors.InsufficientPrivilege | psycopg.errors.InvalidSchemaName):
            why = f"{error.diag.message_primary}. `dthreading-server --print-schema` is for its administrator"
        raise FatalError(ExitCode.REFUSED, f"the database cannot be used: {why}") from None
