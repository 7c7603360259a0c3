# SPDX-License-Identifier: Apache-2.0
"""Rebuilds a state from what can be read of a damaged directory, and describes what is missing from it.

The entries after a gap are applied too. Each is a call that a program has made, but it may now have another result.
So the state may never have existed, and `--recover-unsafe` only ever makes a new group of it, without sessions.
"""

from __future__ import annotations

import itertools
import os
from bisect import bisect_right
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from dthreading.wire.kinds.deletions import deletion_in
from dthreading.wire.messages import Attach, Call, Close, Open
from dthreading.wire.versions import DELETE_ONCE_SINCE, EMBEDDED_VERSION
from replicas.classes.worker_messages import CallOutcome, leaver_of
from replicas.daemon.disk.directory_contents import DirectoryContents, admission_and_mark, refusing_unreadable
from replicas.daemon.disk.new_group import end_sessions
from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.machine.effects import Effects
from replicas.machine.logged_objects import LoggedObjects, calls_of, commands_in
from replicas.machine.unfinished_uploads import drop_uploads, parts_in
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Configuration, Durable, Entry, EntryKind, Member, decode_configuration
from replicas.replica.members.admission import Admission
from replicas.storage import Disk
from replicas.storage.end_mark import read_end_mark
from replicas.storage.files import Fuse
from replicas.storage.identity_file import IDENTITY_NAME
from replicas.storage.salvage import DamagedDirectory, Remains, read_remains
from replicas.storage.snapshot_file import SNAPSHOT_NAME, Snapshots

__all__ = ["Salvaged", "salvage_directory"]

UNKNOWN_REPLICA: Final = 0
NO_OBJECT: Final = 0
"""A number that no object has. A `Ran` entry with it changes no object, but the calls that it carries are applied."""

GAPS_SHOWN_MAX: Final = 10
"""How many ranges of lost slots are listed, so that the report fits on a screen."""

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
        machine = _load_snapshot(disk, remains) or Machine(_first_configuration(remains, admission, address))
        replay = _Replay(machine, remains)
        replay.run()
    latest = max(known, key=lambda configuration: configuration.epoch)
    replica = admission.replica if admission is not None else _only_member(latest)
    report = _report(replay, remains)
    if disk.ignored is not None:
        report.append(_LEFT_OUT[disk.ignored])
    end_sessions(machine)  # a program's record of what it holds may no longer match the state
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


def _new_configuration(address: str) -> Configuration:
    settings = Limits(machine_version=EMBEDDED_VERSION).to_settings()
    return Configuration(os.urandom(8).hex(), 1, (Member(1, address, os.urandom(16)),), settings)


def _first_configuration(remains: Remains, admission: Admission | None, address: str) -> Configuration:
    """The configuration under which the first readable entry was most probably applied."""
    has_first_entry = 1 in remains.entries
    if remains.snapshot is not None and not has_first_entry:
        return remains.snapshot.configuration
    if admission is not None:
        return admission.genesis
    return _new_configuration(address)


def _only_member(configuration: Configuration) -> int:
    return configuration.members[0].id if len(configuration.members) == 1 else UNKNOWN_REPLICA


def _highest_known_fence(remains: Remains, known: list[Configuration]) -> int:
    """The highest fence that a configuration has skipped to, or that the journal had reserved."""
    fences = [Limits.from_settings(configuration.settings).fence_floor for configuration in known]
    if remains.identity is not None and remains.identity.journal is not None:
        fences.append(remains.identity.journal.fence_limit)
    return max(fences)


def _load_snapshot(disk: Disk, remains: Remains) -> Machine | None:
    """The snapshot's state; None unless it is whole, since its one checksum does not show which part is damaged."""
    if remains.snapshot is None:
        return None
    with closing(Snapshots(disk, Fuse(disk.name), clean_up=lambda _: iter(()))) as snapshots:
        if snapshots.load() is not None:
            return None
        return Machine.restore(snapshots.whole())


class _Replay:
    """Applies the readable entries above the machine's slot, across the gaps between them."""

    def __init__(self, machine: Machine, remains: Remains) -> None:
        self.machine = machine
        self.first_slot = machine.applied
        """The slot of the snapshot that the machine was loaded from, or 0."""
        self.entries = [remains.entries[slot] for slot in sorted(remains.entries) if slot > machine.applied]
        self._last_slot = max(remains.last_slot, machine.applied)
        bounds = [machine.applied, *(entry.slot for entry in self.entries), self._last_slot + 1]
        self.gaps = [range(before + 1, after) for before, after in itertools.pairwise(bounds) if after > before + 1]
        """The ranges of lost slots, in order. One may span a billion, as before a restored group's first entry."""
        self.orphaned_calls = 0
        """Counts the readable calls whose object is unknown, because the entry that named it is lost."""
        self.stale_objects: dict[int, str] = {}
        """By number, the names of users' objects whose later changes are patches of a state that is lost."""
        self._stale_states: dict[int, tuple[int, ...]] = {}
        """By number, the state id that an object had before its latest `Ran`, if it may have missed that change."""
        self._reopened: set[int] = set()
        self._readable_parts = parts_in(self.entries if self.gaps else ())

    def run(self) -> None:
        machine = self.machine
        before_gap = self.gaps[0].start - self.first_slot - 1 if self.gaps else len(self.entries)
        objects = LoggedObjects(machine, self.entries if self.gaps else ())
        for entry in self.entries[:before_gap]:
            self._apply(entry)
        objects.on_first_gap()
        for entry in self.entries[before_gap:]:
            effects = self._apply(self._make_up_for_gaps(entry, objects))
            if effects.ran is not None:
                ran, took_effect = effects.ran
                self._note_results(ran, took_effect=took_effect)
        machine.applied = self._last_slot

    def _apply(self, entry: Entry) -> Effects:
        """Applies an entry at its own slot, whatever was applied last."""
        self.machine.applied = entry.slot - 1
        if self.machine.limits.machine_version < DELETE_ONCE_SINCE and _is_deletion_call(entry):
            return self._apply_at_version(entry, DELETE_ONCE_SINCE)
        return self.machine.apply(entry)

    def _apply_at_version(self, entry: Entry, version: int) -> Effects:
        """Applies one entry at the machine version that it needs, and then returns to the replay's lower version.

        The replay's version may be too low, since the identity or the entry of an upgrade may be lost. A deletion call
        would then be refused, and the deleted object would return. Leaders log such a call only at a version that has
        it, so it did take effect. The version is restored, since only a configuration may change it for good.
        """
        limits = self.machine.limits
        self.machine.limits = replace(limits, machine_version=version)
        effects = self.machine.apply(entry)
        self.machine.limits = limits
        return effects

    def _make_up_for_gaps(self, entry: Entry, objects: LoggedObjects) -> Entry:
        """Supplies what `entry` needs of the lost entries, where that can be inferred. Returns the entry to apply."""
        machine = self.machine
        if self._is_lost(entry.slot - 1):
            drop_uploads(machine, self._readable_parts)
        if entry.kind == EntryKind.CONFIGURATION:
            epoch = decode_configuration(entry.value).epoch
            machine.configuration_epoch = max(machine.configuration_epoch, epoch - 1)
        if entry.kind != EntryKind.COMMAND:
            return entry
        command = next(commands_in([entry.value]), None)
        for call in calls_of(command):
            if attach := objects.take_lost_attachment(call):
                self._attach_again(attach, entry)
        match command:
            case Attach() as attach:
                self._reopen(attach.session, attach.namespace, entry)
            case Call() as call if deletion := deletion_in(call):  # it names its object, and has no attachment
                self._reopen(call.session, deletion.namespace, entry)
            case Call() as call:
                session = machine.sessions.get(call.session)
                if session is None or call.handle not in session.handles:
                    self.orphaned_calls += 1
            case log_commands.Ran() as ran:
                self._close_sessions_that_left(ran, entry)
                return _with_command(entry, ran._replace(object=self._prepare_object(ran, objects)))
        return entry

    def _prepare_object(self, ran: log_commands.Ran, objects: LoggedObjects) -> int:
        """Makes the entry's object ready for it, and returns the number that this object has in the replay."""
        obj = objects.find(ran)
        if obj is None:
            return NO_OBJECT
        if objects.begins_successor(ran, obj):
            # The replay has missed the drop, so the old object takes the new one's place, and must start afresh.
            obj.discard_state()
            obj.state = ()
        elif obj.number in self._stale_states and obj.pickled.image:
            # Replacing the class gives the stale state a new id, which the next patch would fit. So undo that.
            obj.state = self._stale_states[obj.number]
        self._stale_states[obj.number] = obj.state
        objects.match(ran.object, obj)
        return obj.number

    def _close_sessions_that_left(self, ran: log_commands.Ran, entry: Entry) -> None:
        """Closes the sessions for which a `@left` method has run. One that is still open was ended by a lost entry."""
        for _, key, _ in ran.steps:
            leaver = leaver_of(key)
            if leaver is not None and leaver in self.machine.sessions:
                self._apply(_with_command(entry, Close(leaver)))

    def _attach_again(self, attach: Attach, entry: Entry) -> None:
        self._reopen(attach.session, attach.namespace, entry)
        if session := self.machine.sessions.get(attach.session):
            top, session.handle_top = session.handle_top, 0  # otherwise it may be taken for a late duplicate
            self._apply(_with_command(entry, attach))
            session.handle_top = max(top, attach.handle)

    def _note_results(self, ran: log_commands.Ran, *, took_effect: bool) -> None:
        """Records whether the results of a user's methods could be applied after a gap."""
        obj = self.machine.registry.numbers.get(ran.object)
        if obj is None:
            self.orphaned_calls += len(ran.steps)
        elif took_effect:  # so any earlier mismatch was due to a change of leaders
            self.stale_objects.pop(ran.object, None)
            self._stale_states.pop(ran.object, None)
        else:
            self.stale_objects[ran.object] = obj.name
            if ran.after == self._stale_states[ran.object] and self._answers_ended_session(ran):
                del self._stale_states[ran.object]

    def _answers_ended_session(self, ran: log_commands.Ran) -> bool:
        """Whether the results are for a session that a readable entry has ended, so that they never took effect."""
        callers = {key[0] for outcome, key, _ in ran.steps if outcome == CallOutcome.ANSWERED}
        absent = callers - self.machine.sessions.keys()
        return any(session in self._reopened or not self._is_lost(session) for session in absent)

    def _reopen(self, session: int, namespace: str, entry: Entry) -> None:
        """Opens the session if the entry that opened it is lost, which would otherwise cost all of its calls."""
        slot = session  # a session's id is the slot that opened it
        if slot in self._reopened or not self._is_lost(slot):
            return
        self._reopened.add(slot)
        opening = Open(nonce=os.urandom(16), ttl_ms=0, namespace=namespace, label="")
        self._apply(_with_command(entry._replace(slot=slot), opening))

    def _is_lost(self, slot: int) -> bool:
        index = bisect_right(self.gaps, slot, key=lambda gap: gap.start) - 1
        return index >= 0 and slot in self.gaps[index]


def _is_deletion_call(entry: Entry) -> bool:
    command = next(commands_in([entry.value]), None) if entry.kind == EntryKind.COMMAND else None
    return isinstance(command, Call) and deletion_in(command) is not None


def _with_command(entry: Entry, command: log_commands.Logged) -> Entry:
    return entry._replace(value=log_commands.codec.encode(command))


def _report(replay: _Replay, remains: Remains) -> list[str]:
    machine = replay.machine
    source = f"{_counted(len(replay.entries), 'entry', 'entries')} of the log"
    if replay.first_slot:
        source = f"the snapshot of slot {replay.first_slot} and {source}"
    lines = [f"kept: {_counted(len(machine.registry.objects), 'object', 'objects')}, from {source}"]
    if replay.gaps:
        lines.append(
            f"lost: whatever was done in {_describe_gaps(replay.gaps)}. Changes may be missing from any object,"
            " later calls may have had other results, and items that were taken may be there again"
        )
    if replay.orphaned_calls:
        calls = _counted(replay.orphaned_calls, "later call, whose object is", "later calls, whose objects are")
        lines.append(f"lost as well: {calls} no longer known")
    if replay.stale_objects:
        names = ", ".join(map(repr, dict.fromkeys(replay.stale_objects.values())))
        lines.append(f"lost as well: all later changes of {names}, since each depends on the one before")
    end = remains.end
    if end is None or not end.is_closed or end.last_slot < machine.applied:
        lines.append(f"perhaps lost: anything after slot {machine.applied}, since no clean stop is recorded there")
    elif not replay.gaps:
        lines.append("lost: none of the entries that this replica had stored")
    lines.append(f"ended: {_counted(len(machine.sessions), 'session', 'sessions')}; whatever was held is free")
    return lines


def _describe_gaps(gaps: list[range]) -> str:
    shown = [str(gap[0]) if len(gap) == 1 else f"{gap[0]} to {gap[-1]}" for gap in gaps[:GAPS_SHOWN_MAX]]
    if len(gaps) > GAPS_SHOWN_MAX:
        shown.append(f"and {_counted(len(gaps) - GAPS_SHOWN_MAX, 'more range', 'more ranges')} up to {gaps[-1][-1]}")
    noun = "slot" if sum(map(len, gaps)) == 1 else "slots"
    return f"{noun} {', '.join(shown)}"


def _counted(count: int, singular: str, plural: str) -> str:
    return f"{count} {singular if count == 1 else plural}"
