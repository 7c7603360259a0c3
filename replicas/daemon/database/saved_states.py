# SPDX-License-Identifier: Apache-2.0
"""Saves and loads whole states in the database: a group's first one, snapshots, and restarts after a loss."""

import contextlib
import re
import secrets
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final

import psycopg

from dthreading.wire.group_ids import descendant
from dthreading.wire.versions import MACHINE_VERSION
from replicas.daemon.database.dialing import reason
from replicas.daemon.database.tables import Tables
from replicas.daemon.disk.new_group import move_to_new_group
from replicas.daemon.disk.snapshot_thread import restore_machine
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.process.log_output import log
from replicas.database.requests import Doubt
from replicas.machine.core import Machine
from replicas.machine.faults import as_unusable_state
from replicas.machine.lost_commits import revoke_sessions
from replicas.objects.fence_floors import fence_floor
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import NO_BALLOT, Configuration, Entry, EntryKind
from replicas.storage import MemoryStorage, SnapshotDamaged, SnapshotHeader

__all__ = [
    "encode_snapshot",
    "exit_on_database_error",
    "join_group",
    "load",
    "raise_fence_floor",
    "restore",
    "snapshot_to_save",
]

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
            f"this server lacks the secret of the group in {tables.name}, and would turn its programs away: give it"  # noqa: S608 - a sentence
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
