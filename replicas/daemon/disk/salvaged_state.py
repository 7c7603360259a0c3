# SPDX-License-Identifier: Apache-2.0
"""Rebuilds a state from what can be read of a damaged directory, or of one whose state a bug has made unusable.

This module decides which files belong to the group, and what its members were. `lenient_replay.py` makes the state.

The *remains* are what could be read, and any part of them may be missing or of another group:

- The file `identity` has the replica's *admission*: its id, and the *genesis*, or first configuration of its group.
  It may also have a *mark* that the replica's state has diverged.
- The snapshot's header and the log have later configurations. The `cluster` of each is the id of its group.
- The *end mark* records how far the log was written, and whether the replica stopped cleanly.

No member's id or fence may be used twice, so both counters are raised to the highest value that any part shows.
"""

import os
from contextlib import closing
from dataclasses import replace
from itertools import takewhile
from pathlib import Path
from typing import Final, NamedTuple

from dthreading.wire.versions import MACHINE_VERSION, OLDEST_SERVED
from replicas.daemon.disk.directory_contents import DirectoryContents, admission_and_mark, refusing_unreadable
from replicas.daemon.disk.lenient_replay import Replayed, StoredState, replay_leniently
from replicas.machine.log_commands import RaiseFences
from replicas.machine.logged_objects import commands_in
from replicas.migration.versions import CONVERTED_SINCE
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Configuration, Durable, EntryKind, Member, decode_configuration
from replicas.replica.members.admission import Admission
from replicas.storage import Disk
from replicas.storage.end_mark import read_end_mark
from replicas.storage.files import Fuse
from replicas.storage.identity_file import IDENTITY_NAME
from replicas.storage.salvage import DamagedDirectory, Remains, read_remains
from replicas.storage.snapshot_file import SNAPSHOT_NAME, Snapshots

__all__ = ["Salvaged", "salvage_directory"]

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
    """What was kept and what was lost, as lines for the operator."""
    changed_at_s: float
    """When the directory was last written to."""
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
        remains = read_remains(disk)
        disk.ignored = _foreign_file(disk, remains)
        if disk.ignored is not None:
            remains = read_remains(disk)
        changed_at_s = disk.changed_at_s()
        admission, mark = None, None
        if remains.identity is not None and remains.identity.formation is not None:
            admission, mark = admission_and_mark(remains.identity)
        known = _known_configurations(remains, admission) or [_new_configuration(address)]
        replayed = _replay(disk, remains, _first_configuration(remains, admission, address))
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


def _foreign_file(disk: Disk, remains: Remains) -> str | None:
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


def _known_configurations(remains: Remains, admission: Admission | None) -> list[Configuration]:
    """The group's configurations in the identity, the snapshot's header and the log."""
    known = []
    if admission is not None:
        known.append(admission.genesis)
    if remains.snapshot is not None:
        known.append(remains.snapshot.configuration)
    return known + _logged_configurations(remains)


def _logged_configurations(remains: Remains) -> list[Configuration]:
    changes = [entry for entry in remains.entries.values() if entry.kind == EntryKind.CONFIGURATION]
    return [decode_configuration(entry.value) for entry in changes]


def _new_configuration(address: str, machine_version: int = OLDEST_SERVED) -> Configuration:
    settings = Limits(machine_version=machine_version).to_settings()
    return Configuration(os.urandom(8).hex(), 1, (Member(1, address, os.urandom(16)),), settings)


def _first_configuration(remains: Remains, admission: Admission | None, address: str) -> Configuration:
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


def _first_version(remains: Remains) -> int:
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


def _highest_known_fence(remains: Remains, known: list[Configuration]) -> int:
    """The highest fence that a configuration has skipped to, or that the journal had reserved."""
    fences = [Limits.from_settings(configuration.settings).fence_floor for configuration in known]
    if remains.identity is not None and remains.identity.journal is not None:
        fences.append(remains.identity.journal.fence_limit)
    return max(fences)


def _replay(disk: Disk, remains: Remains, first: Configuration) -> Replayed:
    """Uses the snapshot only if it is whole, since its one checksum does not show which part is damaged."""
    with closing(Snapshots(disk, Fuse(disk.name), clean_up=lambda _: iter(()))) as snapshots:
        is_snapshot_whole = remains.snapshot is not None and snapshots.load() is None
        read_snapshot = snapshots.whole if is_snapshot_whole else None
        return replay_leniently(StoredState(read_snapshot, first, remains.entries, remains.last_slot))


def _describe_end(replayed: Replayed, remains: Remains) -> list[str]:
    """Says whether the log may have been longer."""
    end = remains.end
    if end is None or not end.is_closed or end.last_slot < replayed.last_slot:
        return [f"perhaps lost: anything after slot {replayed.last_slot}, since no clean stop is recorded there"]
    if replayed.is_whole:
        return ["lost: none of the entries that this replica had stored"]
    return []
