# SPDX-License-Identifier: Apache-2.0
"""Rebuilds the group's state from a data directory on which no replica runs. It changes nothing in the directory.

`read_directory` reads it as a start would, and raises if it finds damage. `salvage_directory` is for a damaged
directory, or one whose state a bug has made unusable. It decides which files belong to the group, and what its members
were. `lenient_replay.py` then makes the state.

The *remains* of a damaged directory are all that could be read. Any part of them may be missing, or be of another
group:

- The file `identity` has the replica's *admission*: its id, and the *genesis*, or first configuration of its group. It
  may also have a *mark* that the replica's state has diverged.
- The snapshot's header and the log have later configurations. The `cluster` of each is the id of its group.
- The *end mark* records how far the log was written, and whether the replica stopped cleanly.

No member's id or fence may be used twice, so both counters are raised to the highest value that any part shows.
"""

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from itertools import takewhile
from pathlib import Path
from typing import Final, NamedTuple

from dthreading.errors import ProtocolError
from dthreading.wire.versions import MACHINE_VERSION, OLDEST_SERVED
from replicas.daemon.disk.data_directory import (
    DirectoryDamaged,
    configuration_after,
    describe_fatal_damage,
    exit_on_storage_error,
    explaining_unreadable,
    is_copy,
    require_finished,
)
from replicas.daemon.disk.new_group import require_loadable
from replicas.daemon.disk.snapshot_thread import restore_machine
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.machine.bugs import NewerFormat, as_unusable_state
from replicas.machine.core import Machine
from replicas.machine.log_commands import RaiseFences
from replicas.migration.versions import CONVERTED_SINCE
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Configuration, Durable, Entry, EntryKind, Member, decode_configuration
from replicas.recovery.lenient_replay import Replayed, StoredState, replay_leniently
from replicas.recovery.lost_objects import commands_in
from replicas.replica.audits import CorruptionMark
from replicas.replica.members.known_peers import Admission
from replicas.storage import Disk, Identity, SnapshotHeader, Storage, StorageLocked
from replicas.storage.directory import IDENTITY_NAME, UNFINISHED_NAME
from replicas.storage.disk import LOCK_NAME
from replicas.storage.end_mark import read_end_mark
from replicas.storage.files import Fuse
from replicas.storage.salvage import DamagedDirectory, IntactData, ReadOnlyDirectory, read_intact_data
from replicas.storage.segments import segment_indexes
from replicas.storage.snapshot_file import SNAPSHOT_NAME, Snapshots

# --- reading an undamaged directory


class DirectoryContents(NamedTuple):
    """The identity, the log and the replayed state of a data directory."""

    replica: int
    genesis: Configuration
    """The configuration with which the group was formed."""
    durable: Durable
    """The log and the promise, as recovered from the disk."""
    snapshot: SnapshotHeader | None
    """The snapshot's header; None if the replica has no snapshot yet."""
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
    with refusing_unreadable(path), closing(Storage.open(disk, check=describe_fatal_damage)) as storage:
        if damage := storage.recovered.rot or storage.recovered.loss:
            raise DirectoryDamaged(ExitCode.DATA_GONE, damage)
        require_finished(path, storage)
        return _replay(path, storage, include_unchosen=include_unchosen)._replace(is_copy=is_copy(path, storage))


def require_can_continue(path: Path, contents: DirectoryContents) -> None:
    """Tries on `contents.machine` what a replica would do next: applies the rest of the log, and takes a snapshot.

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
        raise FatalError(ExitCode.REFUSED, f"{path} is not a replica's data directory: it has no identity file")


@contextmanager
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
    """Returns the state at which the log begins."""
    if storage.snapshot is None:
        return Machine(genesis)
    machine = restore_machine(storage)
    if machine.digest != storage.snapshot.digest:
        raise FatalError(ExitCode.DATA_GONE, f"the snapshot in {path} holds a state that does not match its header")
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


# --- salvaging a damaged directory

UNKNOWN_REPLICA: Final = 0

_LEFT_OUT: Final = {
    IDENTITY_NAME: "left out: the file identity, which is of another group than the snapshot and the log",
    SNAPSHOT_NAME: (
        "left out: the file snapshot, which is of another group than the file identity. If the snapshot is the right"
        " one, move the file identity elsewhere, and run this again"
    ),
}


class Salvaged(NamedTuple):
    """The state that a damaged directory has yielded. All its sessions are ended."""

    contents: DirectoryContents
    report: list[str]
    """The lines that tell the operator what was kept and what was lost."""
    changed_at_s: float
    """The Unix time at which the directory was last written to."""
    is_identified: bool
    """Whether the ids of the replica and its group were read. Otherwise `contents` may have made-up ones."""


def salvage_directory(path: Path, address: str) -> Salvaged:
    """Reads all that is intact. `address` stands in for the replica's own, if no configuration is left.

    Raises:
        FatalError: the directory is in use, may not be read, or was written by a newer release.
        UnusableState: see `replay_leniently`.

    """
    with refusing_unreadable(path), closing(DamagedDirectory(path)) as disk:
        disk.lock()
        remains = read_intact_data(disk)
        disk.ignored = _foreign_file(disk, remains)
        if disk.ignored is not None:
            remains = read_intact_data(disk)
        changed_at_s = disk.changed_at_s()
        admission, mark = None, None
        if remains.identity is not None and remains.identity.formation is not None:
            admission, mark = admission_and_mark(remains.identity)
        known = _known_configurations(remains, admission) or [_new_configuration(address)]
        replayed = _replay_salvaged(disk, remains, _first_configuration(remains, admission, address))
    machine = replayed.machine
    latest = max(known, key=lambda configuration: configuration.epoch)
    replica = admission.replica if admission is not None else _only_member(latest)
    report = replayed.report + _describe_end(replayed, remains)
    if disk.ignored is not None:
        report.append(_LEFT_OUT[disk.ignored])
    machine.roster.top = max(machine.roster.top, replica, *latest.ids)
    machine.fence = max(machine.fence, _highest_known_fence(remains, known))
    durable = Durable(promised=remains.promised)
    contents = DirectoryContents(replica, known[0], durable, remains.snapshot, machine, latest, mark)
    return Salvaged(contents, report, changed_at_s, is_identified=admission is not None)


def _foreign_file(disk: Disk, remains: IntactData) -> str | None:
    """The name of the file to leave out if the identity and the snapshot are of different groups; otherwise None.

    The snapshot is kept only if the log provably belongs to the same group. A change of members in the log names the
    group. If there is none, the end mark tells, since its checksum covers the incarnation of the log's writer.
    """
    if remains.identity is None or remains.identity.formation is None or remains.snapshot is None:
        return None
    admission, _ = admission_and_mark(remains.identity)
    of_snapshot = remains.snapshot.configuration
    if of_snapshot.cluster == admission.genesis.cluster:
        return None
    if logged := _logged_configurations(remains):
        is_snapshot_own = logged[-1].cluster == of_snapshot.cluster
    else:
        is_snapshot_own = any(read_end_mark(disk, member.incarnation) for member in of_snapshot.members)
    return IDENTITY_NAME if is_snapshot_own else SNAPSHOT_NAME


def _known_configurations(remains: IntactData, admission: Admission | None) -> list[Configuration]:
    """The group's configurations in the identity, the snapshot's header and the log."""
    known = []
    if admission is not None:
        known.append(admission.genesis)
    if remains.snapshot is not None:
        known.append(remains.snapshot.configuration)
    return known + _logged_configurations(remains)


def _logged_configurations(remains: IntactData) -> list[Configuration]:
    changes = [entry for entry in remains.entries.values() if entry.kind == EntryKind.CONFIGURATION]
    return [decode_configuration(entry.value) for entry in changes]


def _new_configuration(address: str, machine_version: int = OLDEST_SERVED) -> Configuration:
    settings = Limits(machine_version=machine_version).to_settings()
    return Configuration(os.urandom(8).hex(), 1, (Member(1, address, os.urandom(16)),), settings)


def _first_configuration(remains: IntactData, admission: Admission | None, address: str) -> Configuration:
    """The configuration under which the first readable entry was most probably applied."""
    has_first_entry = 1 in remains.entries
    if remains.snapshot is not None and not has_first_entry:
        return remains.snapshot.configuration
    if admission is None:
        return _new_configuration(address, _first_version(remains))
    limits = Limits.from_settings(admission.genesis.settings)
    if has_first_entry or _logged_configurations(remains) or limits.machine_version < CONVERTED_SINCE:
        return admission.genesis
    # The upgrade may be among the lost entries, as in each embedded group. A lower version would refuse newer calls.
    return admission.genesis._replace(settings=replace(limits, machine_version=MACHINE_VERSION).to_settings())


def _first_version(remains: IntactData) -> int:
    """The machine version that the log shows before its first configuration. Any other may refuse some of its calls.

    From CLOCK_FENCES_SINCE on, each leader begins by raising the fences. The log does not tell those versions apart,
    and the newest one knows the calls of all.
    """
    entries = (remains.entries[slot] for slot in sorted(remains.entries))
    first = takewhile(lambda entry: entry.kind != EntryKind.CONFIGURATION, entries)
    commands = commands_in(entry.value for entry in first if entry.kind == EntryKind.COMMAND)
    return MACHINE_VERSION if any(isinstance(command, RaiseFences) for command in commands) else CONVERTED_SINCE


def _only_member(configuration: Configuration) -> int:
    return configuration.members[0].id if len(configuration.members) == 1 else UNKNOWN_REPLICA


def _highest_known_fence(remains: IntactData, known: list[Configuration]) -> int:
    """The highest fence that a configuration has skipped to, or that the journal had reserved."""
    fences = [Limits.from_settings(configuration.settings).fence_floor for configuration in known]
    if remains.identity is not None and remains.identity.journal is not None:
        fences.append(remains.identity.journal.fence_limit)
    return max(fences)


def _replay_salvaged(disk: Disk, remains: IntactData, first: Configuration) -> Replayed:
    """Replays the log, on the snapshot only if that is whole: its one checksum does not show which part is damaged."""
    with closing(Snapshots(disk, Fuse(disk.name), clean_up=lambda _: iter(()))) as snapshots:
        is_snapshot_whole = remains.snapshot is not None and snapshots.load() is None
        read_snapshot = snapshots.whole if is_snapshot_whole else None
        return replay_leniently(StoredState(read_snapshot, first, remains.entries, remains.last_slot))


def _describe_end(replayed: Replayed, remains: IntactData) -> list[str]:
    """Returns the report's line on whether the log may have been longer."""
    end = remains.end
    if end is None or not end.is_closed or end.last_slot < replayed.last_slot:
        return [f"perhaps lost: anything after slot {replayed.last_slot}, since no clean stop is recorded there"]
    if replayed.is_whole:
        return ["lost: none of the entries that this replica had stored"]
    return []
