# SPDX-License-Identifier: Apache-2.0
"""Reads a data directory while no replica runs on it, and replays its log."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from dthreading.errors import ProtocolError
from replicas.daemon.disk.data_directory import exit_on_storage_error
from replicas.daemon.disk.snapshot_thread import restore_machine
from replicas.daemon.disk.unclean_end import configuration_after
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.machine.core import Machine
from replicas.paxos.values import Configuration, Durable, Entry
from replicas.replica.corruption_mark import CorruptionMark
from replicas.replica.members.admission import Admission
from replicas.storage import SnapshotHeader, Storage, StorageLocked
from replicas.storage.disk import LOCK_NAME, Directory
from replicas.storage.identity_file import IDENTITY_NAME

__all__ = ["DirectoryContents", "read_directory"]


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


def read_directory(path: Path, *, include_unchosen: bool) -> DirectoryContents:
    """Reads the directory, and replays its log. `include_unchosen` adds the entries not known to be chosen.

    Raises:
        FatalError: the directory is damaged, in use, or not that of a group's member.

    """
    with contextlib.closing(_open(path)) as storage:
        return _replay(path, storage, include_unchosen=include_unchosen)


def _open(path: Path) -> Storage:
    try:
        names = os.listdir(path)  # noqa: PTH208 - names are wanted, not paths
    except (FileNotFoundError, NotADirectoryError):
        raise FatalError(ExitCode.REFUSED, f"{path} is not a directory") from None
    if IDENTITY_NAME not in names and LOCK_NAME not in names:
        # Opening it would leave a lock file in a directory that is not ours.
        raise FatalError(ExitCode.REFUSED, f"{path} is no replica's data directory: it has no identity file")
    with exit_on_storage_error():
        try:
            return Storage.open(Directory(path))
        except StorageLocked as error:
            raise FatalError(ExitCode.TAKEN, f"{error} Stop that replica first.") from None


def _load_snapshot(path: Path, storage: Storage, genesis: Configuration) -> Machine:
    """The state at which the log begins."""
    if storage.snapshot is None:
        return Machine(genesis)
    try:
        machine = restore_machine(storage)
    except ProtocolError as error:
        raise FatalError(ExitCode.DATA_GONE, f"the snapshot in {path} cannot be loaded: {error}") from None
    if machine.digest != storage.snapshot.digest:
        raise FatalError(ExitCode.DATA_GONE, f"the snapshot in {path} holds another state than its header says")
    return machine


def _replay(path: Path, storage: Storage, *, include_unchosen: bool) -> DirectoryContents:
    """Applies the log to the snapshot."""
    identity = storage.identity
    durable = storage.recovered.durable
    if storage.recovered.rot is not None:  # data that was once synced is damaged
        raise FatalError(ExitCode.DATA_GONE, storage.recovered.rot)
    if identity is None or identity.formation is None:
        raise FatalError(ExitCode.REFUSED, f"{path} is empty, or its replica was never in a group")
    # A corruption mark is stored in place of the formation record, which it wraps.
    mark = CorruptionMark.decode(identity.formation)
    formation = identity.formation if mark is None else mark.formation
    admission = Admission.of(formation, identity.incarnation)
    machine = _load_snapshot(path, storage, admission.genesis)
    entries = list(_entries_to_apply(durable, include_unchosen=include_unchosen))
    for entry in entries:
        machine.apply(entry)
    return DirectoryContents(
        replica=admission.replica,
        genesis=admission.genesis,
        durable=durable,
        snapshot=storage.snapshot,
        machine=machine,
        configuration=configuration_after(entries, durable.configuration or admission.genesis),
        mark=mark,
    )


def _entries_to_apply(durable: Durable, *, include_unchosen: bool) -> Iterator[Entry]:
    """Yields the log's entries, and stops before the first that is unreadable."""
    first_unreadable = min(durable.doubtful, default=None)
    for entry in durable.entries:
        if entry.slot == first_unreadable:
            return
        if entry.slot > durable.chosen and not include_unchosen:
            return
        yield entry
