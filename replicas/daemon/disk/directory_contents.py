# SPDX-License-Identifier: Apache-2.0
"""Reads a data directory while no replica runs on it, and replays its log. It changes nothing there."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from dthreading.errors import ProtocolError
from replicas.daemon.disk.anchor import is_copy
from replicas.daemon.disk.data_directory import (
    DirectoryDamaged,
    damage_of,
    exit_on_storage_error,
    explaining_unreadable,
    require_finished,
)
from replicas.daemon.disk.snapshot_thread import restore_machine
from replicas.daemon.disk.unclean_end import configuration_after
from replicas.daemon.disk.usable_state import require_loadable
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.machine.core import Machine
from replicas.machine.faults import NewerFormat, as_unusable_state
from replicas.paxos.values import Configuration, Durable, Entry
from replicas.replica.corruption_mark import CorruptionMark
from replicas.replica.members.admission import Admission
from replicas.storage import Identity, SnapshotHeader, Storage, StorageLocked
from replicas.storage.directory_setup import UNFINISHED_NAME
from replicas.storage.disk import LOCK_NAME
from replicas.storage.identity_file import IDENTITY_NAME
from replicas.storage.read_only import ReadOnlyDirectory
from replicas.storage.segments import segment_indexes
from replicas.storage.snapshot_file import SNAPSHOT_NAME

__all__ = ["DirectoryContents", "admission_and_mark", "read_directory", "refusing_unreadable", "try_to_go_on"]


class DirectoryContents(NamedTuple):
    """What was read from a directory."""

    replica: int
    genesis: Configuration
    """The configuration with which the group was formed."""
    durable: Durable
    """The log and the promise, as recovered from the disk."""
    snapshot: SnapshotHeader | None
    """None if the replica has no snapshot yet."""
    machine: Machine
    """The state after the log was replayed."""
    configuration: Configuration
    """The latest configuration in the replayed log."""
    mark: CorruptionMark | None
    """Set if the replica has stopped because its state differed from the majority's."""
    doubt: str | None = None
    """Describes a damaged last write, which a replica gets again from the other members."""
    is_copy: bool = False


def read_directory(path: Path, *, include_unchosen: bool) -> DirectoryContents:
    """Reads the directory as a start would, and replays its log. `include_unchosen` adds entries not known as chosen.

    Raises:
        DirectoryDamaged: a replica would refuse it for damage, or would start with a warning that data is lost.
        FatalError: the directory is in use, may not be read, or is not that of a member that this release can run.
        UnusableState: a bug keeps its snapshot from being loaded, or an entry from being applied.

    """
    _require_data_directory(path)
    disk = ReadOnlyDirectory(path)
    with refusing_unreadable(path), contextlib.closing(Storage.open(disk, check=damage_of)) as storage:
        if damage := storage.recovered.rot or storage.recovered.loss:
            raise DirectoryDamaged(ExitCode.DATA_GONE, damage)
        require_finished(path, storage)
        return _replay(path, storage, include_unchosen=include_unchosen)._replace(is_copy=is_copy(path, storage))


def try_to_go_on(path: Path, contents: DirectoryContents) -> None:
    """Does with `contents.machine` what a replica would do next: applies the rest of the log, and takes a snapshot.

    Raises:
        UnusableState: either fails, or that snapshot could not be loaded.

    """
    machine = contents.machine
    entries = _entries_to_apply(contents.durable, include_unchosen=True)
    with refusing_unreadable(path):
        _apply(machine, [entry for entry in entries if entry.slot > machine.applied])
    require_loadable(machine)


def _require_data_directory(path: Path) -> None:
    try:
        names = os.listdir(path)  # noqa: PTH208 - names are wanted, not paths
    except FileNotFoundError, NotADirectoryError:
        raise FatalError(ExitCode.REFUSED, f"{path} is not a directory") from None
    if {IDENTITY_NAME, LOCK_NAME, SNAPSHOT_NAME, UNFINISHED_NAME}.isdisjoint(names) and not segment_indexes(names):
        raise FatalError(ExitCode.REFUSED, f"{path} is no replica's data directory: it has no identity file")


@contextlib.contextmanager
def refusing_unreadable(path: Path) -> Iterator[None]:
    """Turns the errors of reading a directory into `DirectoryDamaged`, or into a `FatalError` if no data is lost."""
    with exit_on_storage_error(), explaining_unreadable(path):
        try:
            yield
        except StorageLocked as error:
            raise FatalError(ExitCode.TAKEN, f"{error} Stop that replica first.") from None
        except (ProtocolError, NewerFormat) as error:
            raise FatalError(ExitCode.REFUSED, f"{path} holds no state of a group for this version: {error}") from None


def admission_and_mark(identity: Identity) -> tuple[Admission, CorruptionMark | None]:
    """Decodes the identity of a replica that was in a group."""
    assert identity.formation is not None
    # A corruption mark is stored in place of the formation record, which it wraps.
    mark = CorruptionMark.decode(identity.formation)
    formation = identity.formation if mark is None else mark.formation
    return Admission.of(formation, identity.incarnation), mark


def _load_snapshot(path: Path, storage: Storage, genesis: Configuration) -> Machine:
    """The state at which the log begins."""
    if storage.snapshot is None:
        return Machine(genesis)
    machine = restore_machine(storage)
    if machine.digest != storage.snapshot.digest:
        raise FatalError(ExitCode.DATA_GONE, f"the snapshot in {path} holds another state than its header says")
    return machine


def _replay(path: Path, storage: Storage, *, include_unchosen: bool) -> DirectoryContents:
    """Applies the log to the snapshot."""
    identity = storage.identity
    durable = storage.recovered.durable
    if identity is None or identity.formation is None:
        raise FatalError(ExitCode.REFUSED, f"{path} is empty, or its replica was never in a group")
    admission, mark = admission_and_mark(identity)
    machine = _load_snapshot(path, storage, admission.genesis)
    entries = list(_entries_to_apply(durable, include_unchosen=include_unchosen))
    _apply(machine, entries)
    return DirectoryContents(
        replica=admission.replica,
        genesis=admission.genesis,
        durable=durable,
        snapshot=storage.snapshot,
        machine=machine,
        configuration=configuration_after(entries, durable.configuration or admission.genesis),
        mark=mark,
        doubt=storage.recovered.doubt,
    )


def _apply(machine: Machine, entries: list[Entry]) -> None:
    for entry in entries:
        try:
            machine.apply(entry)
        except Exception:
            with as_unusable_state(f"the entry of slot {entry.slot} cannot be applied"):
                raise


def _entries_to_apply(durable: Durable, *, include_unchosen: bool) -> Iterator[Entry]:
    """Yields the log's entries, and stops before the first that is unreadable."""
    first_unreadable = min(durable.doubtful, default=None)
    for entry in durable.entries:
        if entry.slot == first_unreadable:
            return
        if entry.slot > durable.chosen and not include_unchosen:
            return
        yield entry
