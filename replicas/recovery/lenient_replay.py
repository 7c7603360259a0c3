# SPDX-License-Identifier: Apache-2.0
"""Applies a log to its snapshot although parts of either are lost, and describes what is missing from the result.

Damage makes *gaps* in the log. An entry at which a bug raises is left out, which makes a gap too. An object of the
snapshot that cannot be loaded is left out as well (see `replicas/machine/bugs.py`).

The entries after a loss are still applied. Each is a call that a program has made, but it may now have another result.
For example, if the entry of a `get` is lost, the next `get` takes the item that the lost one took. So the resulting
state may never have existed, and it is only ever made into a new group, without sessions.

A later entry may depend on a lost one: on the `Open` of its session, on the `Attach` of its handle, or on an upgrade of
the machine version. Where those can be inferred, the replay makes them up and applies them first.

A user's object changes by `Ran` entries. Each is a patch, and takes effect only if the object has the *state id* that
the entry names in `after`. An object that has missed a patch is *stale*: it keeps its last good state, and no later
patch may be made to fit that. A `Ran` names its object by a number, which a gap may shift (see `LoggedObjects` in
`lost_objects.py`).

`salvage.py` reads a directory for this module, and `database.py` a database. The work has three steps. `_Attempts`
repeats a `_Replay` until no entry raises, `without_sessions` ends the sessions, and the functions at the end of this
file write the report. The report must name every loss, since the operator accepts the result by it.
"""

import itertools
import os
from bisect import bisect_right
from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

from dthreading.wire.kinds.primitives import deletion_in
from dthreading.wire.kinds.queue_rules import KEEP_RESULTS
from dthreading.wire.messages import Attach, Call, Close, Open
from dthreading.wire.versions import ADDED, CALL_LOGS_SINCE, CARRIED_DETACHES_SINCE, JOBS_SINCE, MACHINE_VERSION
from replicas.classes.worker_messages import CallOutcome, leaver_of
from replicas.daemon.disk.new_group import describe_loss, describe_quarantine, without_sessions
from replicas.machine import log_commands
from replicas.machine.bugs import Fault, Faults, ObjectIdentity, as_unusable_state, describe_error, is_bug
from replicas.machine.core import Machine
from replicas.machine.sessions import objects_of
from replicas.machine.snapshot_trial import restore_leniently
from replicas.machine.state import Effects
from replicas.migration.versions import DELETE_ONCE_SINCE
from replicas.paxos.values import Configuration, Entry, EntryKind, decode_configuration
from replicas.recovery.lost_objects import (
    QUEUE_KINDS,
    LoggedObjects,
    LostObjects,
    calls_of,
    commands_in,
    drop_uploads,
    parts_in,
)
from replicas.storage import StorageError

NO_OBJECT: Final = 0
"""A number that no object has. A `Ran` entry with it changes no object, but the calls that it carries are applied."""

GAPS_SHOWN_MAX: Final = 10
"""How many ranges of lost slots are listed, so that the report fits on a screen."""


class StoredState(NamedTuple):
    """The parts of a snapshot and a log that could be read from a directory or a database."""

    read_snapshot: Callable[[], Iterable[bytes]] | None
    """Returns the snapshot's chunks, as often as it is called. None if there is no snapshot whose checksum matches."""
    configuration: Configuration
    """The configuration to begin with if there is no snapshot."""
    entries: dict[int, Entry]
    """The readable entries, by slot."""
    last_slot: int
    """The highest slot that is known to have been written."""


class Replayed(NamedTuple):
    """A state without sessions, which can be written and loaded again."""

    machine: Machine
    last_slot: int
    """The slot at which the log ends. Ending the sessions has taken `machine` beyond it."""
    report: list[str]
    """The lines that tell the operator what was kept, lost and ended."""
    is_whole: bool
    """Whether all that was stored has been recovered."""


def replay_leniently(stored: StoredState) -> Replayed:
    """Loads the snapshot, applies the log, and ends all sessions.

    Raises:
        NewerFormat: a newer release has written the state.
        UnusableState: a bug strikes something that cannot be left out.

    """
    attempts = _Attempts(stored)
    replay = attempts.run()
    session_count = len(replay.machine.sessions)
    last_slot = replay.machine.applied
    # The sessions end because a program's record of what it holds may no longer match the state.
    machine, later_faults = without_sessions(replay.machine, reload=lambda: attempts.run().machine)
    faults = [*attempts.snapshot_faults.values(), *attempts.entry_faults.values(), *later_faults]
    report = [
        _describe_kept(replay, machine),
        *describe_loss(faults),
        *_describe_consequences(replay, machine, attempts.entry_faults.keys()),
        *describe_quarantine(machine),
        f"ended: {_counted(session_count, 'session', 'sessions')}; whatever was held is free",
    ]
    return Replayed(machine, last_slot, report, is_whole=not faults and not replay.gaps)


class _Attempts:
    """Replays the log until no entry raises. An entry that raises is half applied, so the replay then starts over."""

    def __init__(self, stored: StoredState) -> None:
        self._stored = stored
        self.snapshot_faults: Faults = {}
        self.entry_faults: dict[int, Fault] = {}
        """The entries that are left out, by slot."""

    def run(self) -> _Replay:
        """Returns a finished replay. Another call makes the same state again."""
        while True:
            entries = {slot: entry for slot, entry in self._stored.entries.items() if slot not in self.entry_faults}
            replay = _Replay(self._load(), entries, self._stored.last_slot, self.snapshot_faults)
            if self.snapshot_faults and self._stored.read_snapshot is not None:
                replay.lost_objects.note_snapshot(self._stored.read_snapshot())
            try:
                replay.run()
            except Exception as error:
                if not is_bug(error) or replay.entry is None:
                    raise
                subject = _describe_entry(replay.entry, replay.machine)
                self.entry_faults[replay.entry.slot] = Fault(subject, describe_error(error))
            else:
                return replay
            del replay  # so that the next attempt does not need memory for two states

    def _load(self) -> Machine:
        if self._stored.read_snapshot is None:
            return Machine(self._stored.configuration)
        with as_unusable_state("no part of its snapshot can be loaded", unless=(StorageError,)):
            return restore_leniently(self._stored.read_snapshot, self.snapshot_faults)


class _Replay:
    """Applies the readable entries above the machine's slot, across the gaps between them.

    Args:
        entries: the readable entries, by slot.
        last_slot: the highest slot that is known to have been written.
        left_out: the parts of the snapshot that could not be loaded into `machine`.

    """

    def __init__(self, machine: Machine, entries: dict[int, Entry], last_slot: int, left_out: Faults) -> None:
        self.machine = machine
        self.entry: Entry | None = None
        """The entry that is being applied."""
        self.lost_objects = LostObjects(machine, left_out.values())
        self._is_snapshot_whole = not left_out
        self.first_slot = machine.applied
        """The slot of the snapshot that the machine was loaded from, or 0."""
        self.entries = [entries[slot] for slot in sorted(entries) if slot > machine.applied]
        self._entries_by_slot = entries
        self._last_slot = max(last_slot, machine.applied)
        bounds = [machine.applied, *(entry.slot for entry in self.entries), self._last_slot + 1]
        self.gaps = [range(before + 1, after) for before, after in itertools.pairwise(bounds) if after > before + 1]
        """The ranges of lost slots, in order. One may span a billion, as before a restored group's first entry."""
        self.orphaned_calls = 0
        """Counts the readable calls whose object is unknown, because the entry that named it is lost."""
        self.stale_objects: dict[int, str] = {}
        """By number, the names of users' objects whose later changes are patches of a state that is lost."""
        self.guessed_objects: list[ObjectIdentity] = []
        """The users' objects whose changes may have been confused. See `LoggedObjects.guessed`."""
        self._stale_states: dict[int, tuple[int, ...]] = {}
        """By number, the state id that an object had before its latest `Ran`, if it may have missed that change.

        `_prepare_object` adds it before each `Ran`, and `_note_results` removes it unless the change may be missed.
        """
        self._reopened: set[int] = set()
        """The sessions whose lost `Open` was made up."""
        self._readable_parts = parts_in(self.entries if self.gaps else ())
        """The parts of large items and values that the readable entries send. See `drop_uploads`."""

    def run(self) -> None:
        """Applies the entries before the first loss as they are, and each later one after `_make_up_for_gaps`.

        If an entry raises, `entry` is that one, and the machine must not be used any more.
        """
        machine = self.machine
        before_gap = self._count_unaffected()
        objects = LoggedObjects(machine, self.entries if before_gap < len(self.entries) else ())
        for entry in self.entries[:before_gap]:
            self.entry = entry
            self._apply(entry)
        objects.on_first_gap()
        for entry in self.entries[before_gap:]:
            self.entry = entry
            effects = self._apply(self._make_up_for_gaps(entry, objects))
            if effects.ran is not None:
                ran, took_effect = effects.ran
                self._note_results(ran, took_effect=took_effect)
        self.guessed_objects = list(objects.guessed)
        machine.applied = self._last_slot

    def _count_unaffected(self) -> int:
        """Returns how many entries come before the first loss, and so have their original effects."""
        if not self._is_snapshot_whole:
            return 0  # a lost object may be made again, and then later ones get other numbers, as after a gap
        if self.gaps:
            return self.gaps[0].start - self.first_slot - 1
        return len(self.entries)

    def _apply(self, entry: Entry) -> Effects:
        """Applies an entry at its own slot, whatever was applied last."""
        self.machine.applied = entry.slot - 1
        return self.machine.apply(entry)

    def _make_up_for_upgrade(self, first: Entry) -> None:
        """Upgrades the machine if the entries from `first` on show that the gap before them has held an upgrade.

        At the older version they would be refused: a queue with `keep_results` would be lost with all its items, and
        a finished job would return. Only a configuration changes the version, so one entry that shows a version speaks
        for all of them up to the next configuration or gap.
        """
        version = self.machine.limits.machine_version
        if version == MACHINE_VERSION:
            return
        entry: Entry | None = first
        while entry is not None and entry.kind != EntryKind.CONFIGURATION:
            version = max(version, _version_shown_by(entry))
            entry = self._entries_by_slot.get(entry.slot + 1)
        self.machine.raise_version(version)

    def _make_up_for_gaps(self, entry: Entry, objects: LoggedObjects) -> Entry:
        """Supplies what `entry` needs of the lost entries, where that can be inferred. Returns the entry to apply."""
        machine = self.machine
        if self._is_lost(entry.slot - 1):
            drop_uploads(machine, self._readable_parts)
            self._make_up_for_upgrade(entry)
        if entry.kind == EntryKind.CONFIGURATION:
            # The machine ignores a configuration unless it follows the present epoch, whose entry may be lost.
            epoch = decode_configuration(entry.value).epoch
            machine.configuration_epoch = max(machine.configuration_epoch, epoch - 1)
        if entry.kind != EntryKind.COMMAND:
            return entry
        command = next(commands_in([entry.value]), None)
        for call in calls_of(command):
            self.lost_objects.note_call(call)
            if attach := objects.take_lost_attachment(call):
                self._attach_again(attach, entry)
        match command:
            case Attach() as attach:
                self._reopen(attach.session, attach.namespace, entry)
                self.lost_objects.note_attach(attach)
                if self.lost_objects.includes(attach):
                    objects.on_lost_object_attached()
            case log_commands.Finish() | log_commands.Reset() as ending:
                self.lost_objects.note_ending(ending)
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
        """Makes the entry's object ready for it, and returns the number that this object has in the replay.

        `obj.state` is the object's state id. It is corrected in two cases:

        - A lost entry has dropped the object, and `ran` is the first entry of a new one with the same name. The old
          object is emptied, and stands in for the new one.
        - The object may have missed an earlier patch, and is in `_stale_states`. It gets back the id that it had then.
          A replacement of its class may have given it a new id since, which `ran` would fit although the state is old.
        """
        obj = objects.find(ran)
        if obj is None:
            return NO_OBJECT
        if objects.begins_successor(ran, obj):
            obj.discard_state()
            obj.state = ()
        elif obj.number in self._stale_states and obj.pickled.image:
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
        """Applies an `Attach` that stands in for a lost one, just before `entry`."""
        self._reopen(attach.session, attach.namespace, entry)
        if session := self.machine.sessions.get(attach.session):
            top, session.handle_top = session.handle_top, 0  # otherwise it may be taken for a late duplicate
            self._apply(_with_command(entry, attach))
            session.handle_top = max(top, attach.handle)

    def _note_results(self, ran: log_commands.Ran, *, took_effect: bool) -> None:
        """Records whether the results of a user's methods could be applied after a gap.

        A `Ran` without effect does not prove a loss, since the original group ignored some too, as after a change of
        leader. So the object is listed as stale only until a later `Ran` takes effect.
        """
        obj = self.machine.registry.numbers.get(ran.object)
        if obj is None:
            self.orphaned_calls += len(ran.steps)
        elif took_effect:  # so any earlier mismatch was due to a change of leaders
            self.stale_objects.pop(ran.object, None)
            self._stale_states.pop(ran.object, None)
        else:
            self.stale_objects[ran.object] = obj.name
            if ran.after == self._stale_states[ran.object] and self._answers_ended_session(ran):
                del self._stale_states[ran.object]  # the group rejected this patch too, so the object has missed none

    def _answers_ended_session(self, ran: log_commands.Ran) -> bool:
        """Whether the results are for a session that a readable entry has ended, so that they never took effect.

        A session may also be absent merely because its `Open` is lost. A session's id is the slot of that entry. So an
        absent session counts as ended only if that slot is not lost, or if the replay has opened the session itself.
        """
        callers = {key[0] for outcome, key, _ in ran.steps if outcome == CallOutcome.ANSWERED}
        absent = callers - self.machine.sessions.keys()
        return any(session in self._reopened or not self._is_lost(session) for session in absent)

    def _reopen(self, session: int, namespace: str, entry: Entry) -> None:
        """Opens the session if the entry that opened it is lost, which would otherwise cost all of its calls."""
        slot = session  # a session's id is the slot that opened it
        if slot in self._reopened or not self._is_lost(slot):
            return
        self._reopened.add(slot)
        # No client will resume this session, so its lease and label do not matter, and its nonce need only be unique.
        opening = Open(nonce=os.urandom(16), ttl_ms=0, namespace=namespace, label="")
        self._apply(_with_command(entry._replace(slot=slot), opening))

    def _is_lost(self, slot: int) -> bool:
        """Whether the slot is in one of the gaps."""
        index = bisect_right(self.gaps, slot, key=lambda gap: gap.start) - 1
        return index >= 0 and slot in self.gaps[index]


def _version_shown_by(entry: Entry) -> int:
    """Returns the machine version that the entry needs in order to take effect, or 0 if it shows none.

    A group may also have logged and refused a new operation or `keep_results`, while only some of its replicas were
    upgraded. The log does not tell that apart, and applying a refused call does less harm than losing an accepted one.
    """
    command = next(commands_in([entry.value]), None) if entry.kind == EntryKind.COMMAND else None
    match command:
        case Call() if command.blocks:
            return JOBS_SINCE
        case Call() if deletion_in(command) is not None:
            return DELETE_ONCE_SINCE
        case Call():
            return ADDED.get(command.operation, 0)
        case Attach() if command.detaches:
            return CARRIED_DETACHES_SINCE
        case Attach() if command.kind in QUEUE_KINDS and len(command.arguments) > KEEP_RESULTS:
            return JOBS_SINCE
        case log_commands.LoggedCalls():
            return CALL_LOGS_SINCE
    return 0


def _with_command(entry: Entry, command: log_commands.Logged) -> Entry:
    return entry._replace(value=log_commands.codec.encode(command))


# --- the report


def _describe_entry(entry: Entry, machine: Machine) -> str:
    """Says what the entry does, for whom and with which objects, as far as `machine` shows that."""
    subject = f"the entry of slot {entry.slot}"
    command = next(commands_in([entry.value]), None) if entry.kind == EntryKind.COMMAND else None
    if command is None:
        return subject
    session = machine.sessions.get(getattr(command, "session", 0))
    action = type(command).__name__
    if isinstance(command, Attach):
        action += f" of {ObjectIdentity(command.namespace, command.name, command.kind)}"
    elif isinstance(command, Call) and session is not None:
        names = [str(ObjectIdentity.of(obj)) for obj in objects_of(session, command)]
        action = f"the call {command.operation!r} of {' and '.join(dict.fromkeys(names)) or 'no object'}"
    elif isinstance(command, log_commands.Ran) and (obj := machine.registry.numbers.get(command.object)):
        action = f"calls of {ObjectIdentity.of(obj)}"
    if session is not None:
        action += f", for the program {session.label!r}"
    return f"{subject}: {action}"


def _describe_kept(replay: _Replay, machine: Machine) -> str:
    source = f"{_counted(len(replay.entries), 'entry', 'entries')} of the log"
    if replay.first_slot:
        source = f"the snapshot of slot {replay.first_slot} and {source}"
    return f"kept: {_counted(len(machine.registry.objects), 'object', 'objects')}, from {source}"


def _describe_consequences(replay: _Replay, machine: Machine, named_slots: AbstractSet[int]) -> list[str]:
    """Describes the gaps, and what later entries have lost.

    `named_slots` are those of the entries that a bug has struck. `describe_loss` has a line for each, so a gap that
    consists only of such slots is not listed again. The line for any other gap says that every object may be affected,
    so the guessed objects are named only if there is no such line.
    """
    lines = []
    if gaps := [gap for gap in replay.gaps if not all(slot in named_slots for slot in gap)]:
        lines.append(
            f"lost: whatever was done in {_describe_gaps(gaps)}. Changes may be missing from any object,"
            " later calls may have had other results, and items that were taken may be there again"
        )
    elif names := ", ".join(map(str, replay.guessed_objects)):
        lines.append(f"perhaps lost as well, or confused with each other: what timers have done to {names}")
    if named_slots and replay.entries and replay.entries[-1].slot > min(named_slots):
        lines.append("perhaps lost as well: the effects of later calls that depended on a lost entry, on any object")
    lines += _describe_affected(replay.lost_objects, machine)
    if replay.orphaned_calls:
        calls = _counted(replay.orphaned_calls, "later call, whose object is", "later calls, whose objects are")
        lines.append(f"lost as well: {calls} no longer known")
    if replay.stale_objects:
        names = ", ".join(map(repr, dict.fromkeys(replay.stale_objects.values())))
        lines.append(f"lost as well: all later changes of {names}, since each depends on the one before")
    return lines


def _describe_affected(lost: LostObjects, machine: Machine) -> list[str]:
    """Names the objects that may differ because the snapshot has lost others."""
    lines = []
    affected = lost.affected()
    if names := ", ".join(map(str, affected.by_calls)):
        lines.append(f"perhaps lost as well: what transactions or gets that depended on a loss have done to {names}")
    queues = (str(queue) if lost.has_seen(queue) else f"{queue} (if it existed)" for queue in affected.by_failed_items)
    if names := ", ".join(queues):
        lines.append(f"perhaps lost as well: any items that have failed or were retried since the snapshot, in {names}")
    if names := ", ".join(map(str, lost.outlasting)):
        lines.append(f"perhaps kept after the end of their program, with its data: {names}")
    if names := ", ".join(map(str, lost.successors_in(machine))):
        lines.append(f"made again by later calls, without the earlier contents: {names}")
    return lines


def _describe_gaps(gaps: list[range]) -> str:
    shown = [str(gap[0]) if len(gap) == 1 else f"{gap[0]} to {gap[-1]}" for gap in gaps[:GAPS_SHOWN_MAX]]
    if len(gaps) > GAPS_SHOWN_MAX:
        shown.append(f"and {_counted(len(gaps) - GAPS_SHOWN_MAX, 'more range', 'more ranges')} up to {gaps[-1][-1]}")
    noun = "slot" if sum(map(len, gaps)) == 1 else "slots"
    return f"{noun} {', '.join(shown)}"


def _counted(count: int, singular: str, plural: str) -> str:
    return f"{count} {singular if count == 1 else plural}"
