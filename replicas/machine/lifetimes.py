# SPDX-License-Identifier: Apache-2.0
"""Decides, from clients' notes and the ends of their sessions, which runs and processes keep which objects.

A run that has finished keeps its objects for its own processes: those that began before it finished, or belong to one
of its programs. Any other process resets it. A process whose session ends while it may live on keeps the objects that
it was attached to, and is told if an unnamed one is reset before it returns.
"""

from __future__ import annotations

from typing import Final

from dthreading.wire.handles import EXISTS, TEMPORARY, flags_of
from dthreading.wire.messages import Attach, Lifetime
from dthreading.wire.notes import NOTES_SINCE, Note, note_in
from replicas.machine.log_commands import Finish, Reset
from replicas.machine.sessions import Session
from replicas.machine.state import MachineState
from replicas.objects.base import Refused, Replicated
from replicas.objects.owners import is_namespace, is_process, process_key, run_key
from replicas.objects.registry import GONE

__all__ = [
    "before_attach",
    "before_end",
    "drop_overdue",
    "ending",
    "is_process",
    "needs_time",
    "on_note",
    "process_key",
    "runs_of",
]

PROGRAMS_MAX: Final = 16
"""The most programs that a run remembers. They only matter to a process that imports dthreading after the run."""

OWNERS_UNCHECKED_MAX: Final = 1000
"""A session with more owners than this leaves those that have no objects. Each temporary object is a run."""

DROPPED_AT_ONCE: Final = 200
"""The most owners that one `Time` entry ends."""

_JUST_BEGUN: Final = Note("")


def runs_of(state: MachineState, attach: Attach) -> list[str]:
    """The runs that a session joins by this attachment or note."""
    namespace, name = attach.namespace, attach.name
    if attach.lifetime == Lifetime.NAMED:
        namespace = state.registry.namespace_of(namespace, name)
    found = state.registry.objects.get((namespace, name))
    runs = [] if found is None or found.run is None or is_namespace(found.run) else [found.run]
    if attach.lifetime == Lifetime.AUTOMATIC:
        runs.append(state.registry.owners.run_of(namespace, name))
        if (note := note_in(attach)) is not None and (note.owner or not any(runs)):
            runs.append(run_key(namespace, note.owner or name))
    return list(filter(None, dict.fromkeys(runs)))


def needs_time(state: MachineState, command: object) -> bool:
    """Whether the group's clock has to be up to date when that command is applied."""
    if isinstance(command, Attach) and not command.handle and (finished := state.registry.owners.finished):
        return any(run in finished for run in runs_of(state, command))
    return isinstance(command, Finish)


def on_note(state: MachineState, session: Session, attach: Attach) -> None:
    """Applies a note. It comes after the attachment of a private object, and before any other."""
    registry, note = state.registry, note_in(attach)
    if note is None or state.limits.machine_version < NOTES_SINCE:
        return
    if not session.process:
        session.process = process_key(note.process)
        _join(state, session, session.process)
        for _, obj in sorted(registry.owners[session.process].objects.items()):
            if obj.run is not None and not is_namespace(obj.run):
                _join(state, session, obj.run)
    ended = note.ended.split()
    session.is_outlived = (session.is_outlived or note.is_outlived) and note.process not in ended
    for process in ended:
        registry.end_owner(process_key(process))
    if note.is_told:
        registry.owners.losses.pop((session.process, attach.namespace, attach.name), None)
    elif attach.lifetime != Lifetime.PRIVATE:
        for run in runs_of(state, attach):
            _enter(state, session, run, note)
        registry.move_to_run(attach.namespace, attach.name)
    elif note.owner and (found := registry.objects.get((attach.namespace, attach.name))) is not None:
        _join(state, session, process_key(note.owner))
        registry.keep(process_key(note.owner), found)


def before_attach(state: MachineState, session: Session, attach: Attach) -> None:
    """Has the session join the object's run, as a process that has just begun unless a note has said otherwise.

    Raises:
        Refused: its process has yet to learn that the object's data is lost, or has inherited one that has ended.

    """
    if state.limits.machine_version < NOTES_SINCE:
        return
    if flags_of(attach.handle) & EXISTS and (attach.namespace, attach.name) not in state.registry.objects:
        raise Refused("gone", f"{attach.kind} {attach.name!r} has ended, and its data is lost")
    for run in runs_of(state, attach):
        _enter(state, session, run, _JUST_BEGUN)
        if flags_of(attach.handle) & TEMPORARY:
            _join_earlier_users(state, attach, run)
    if loss := state.registry.owners.losses.get((session.process, attach.namespace, attach.name)):
        number, reason = loss
        if number not in state.registry.numbers:
            text = f"the data of {attach.kind} {attach.name!r} was lost while this process had no session: {reason}"
            raise Refused("gone", text, attach.handle)


def _join_earlier_users(state: MachineState, attach: Attach, run: str) -> None:
    """The sessions that have opened an object by its name alone belong to its run once it becomes temporary."""
    found = state.registry.objects.get((attach.namespace, attach.name))
    if found is not None and found.run is None and found.attached:
        for session in state.sessions.values():
            if found in session.handles.values():
                state.touch_session(session.id)
                _join(state, session, run)


def _enter(state: MachineState, session: Session, run: str, note: Note) -> None:
    owners = state.registry.owners
    if run in owners.finished and note.program not in owners[run].programs:
        began_us = state.clock.now_us - 1000 * note.age_ms
        if note is _JUST_BEGUN or began_us >= owners.finished[run]:
            state.registry.end_owner(run, "a new run of the program has reset it")
    _join(state, session, run)
    if note.program and note.program not in owners[run].programs:
        owners[run].programs = (*owners[run].programs, note.program)[-PROGRAMS_MAX:]


def _join(state: MachineState, session: Session, key: str) -> None:
    if key in session.owners:
        return
    owners = state.registry.owners
    for _ in range(2 if len(session.owners) > OWNERS_UNCHECKED_MAX else 0):
        oldest, _ = session.owners.popitem(last=False)
        if owners[oldest].objects or oldest == session.process:
            session.owners[oldest] = None
        else:
            owners.leave(oldest)
    session.owners[key] = None
    owners.join(key, state.applied)


def before_end(state: MachineState, session: Session, *, has_exited: bool, is_closed: bool) -> None:
    """Called when the session's holds have ended, and it is still attached to its objects.

    Args:
        state: the machine.
        session: the session that ends.
        has_exited: whether its process is known to have exited, unless it has said that it is outlived.
        is_closed: whether its client has ended it.

    """
    registry = state.registry
    if not session.process and (is_closed or state.limits.machine_version < NOTES_SINCE):
        return
    is_over = has_exited and not session.is_outlived
    if session.process and is_over:
        registry.end_owner(session.process)
    for obj in session.handles.values():
        if not isinstance(obj, Replicated) or obj.fault is GONE:
            continue
        if session.process and not is_over and obj.lifetime != Lifetime.NAMED:
            registry.keep(session.process, obj)
        elif obj.lost_tasks and not is_closed and obj.lifetime != Lifetime.PRIVATE:  # for a later `join`
            _join(state, session, process_key(str(session.id)))
            registry.keep(process_key(str(session.id)), obj)


def ending(state: MachineState, key: str, ago_ms: int = 0) -> Finish | Reset:
    """The command to propose when the processes of an idle owner are taken to have ended."""
    epoch = state.registry.owners.idle[key]
    if is_namespace(key) or state.limits.machine_version < NOTES_SINCE:
        return Reset(key, epoch, *state.ballot_in_force)
    return Finish(key, epoch, ago_ms, *state.ballot_in_force)


def drop_overdue(state: MachineState) -> None:
    """Ends the owners that finished UNUSED_US_MAX ago."""
    owners = state.registry.owners
    for _ in range(DROPPED_AT_ONCE):
        if not owners.has_overdue(state.clock.now_us):
            return
        state.registry.end_owner(next(iter(owners.finished)), "it was unused for a day (UNUSED_US_MAX)")
