# SPDX-License-Identifier: Apache-2.0
"""Applies `TakeBack`: frees what a silent session has not received or does not use, and lets the session live on."""

from typing import Final

from dthreading.wire.messages import Reply, Status
from dthreading.wire.session_marks import TAKEN_BACK
from replicas.machine.call_slots import abandon, undo
from replicas.machine.log_commands import TakeBack
from replicas.machine.quarantine import run_hook
from replicas.machine.sessions import CallRecord, Session
from replicas.machine.state import MachineState
from replicas.objects.kinds.condition import Condition, details_for_resuming
from replicas.objects.kinds.containers.turns import ContainerTurns
from replicas.objects.kinds.keepable import Keepable

__all__ = ["is_grant", "on_take_back"]

_TEXT: Final = "its process was silent for a lease"


def on_take_back(state: MachineState, command: TakeBack) -> None:
    """Takes back the listed calls, and makes the session's kept locks and turns stop delaying others."""
    session = state.sessions.get(command.session)
    if session is None or not state.is_in_force(command):
        return
    state.touch_session(session.id)
    state.effects.taken_back = session.id
    records = {
        index: record
        for index, number in command.calls
        if (record := session.call_slots.get(index)) is not None and record.number == number
    }
    # All waits end first. Otherwise one of them could be granted what is taken from another call.
    taken: dict[int, tuple[object, ...]] = {}
    for index, record in records.items():
        if (waiter := record.waiter) is not None:
            taken[index] = details_for_resuming(waiter) if isinstance(waiter.owner, Condition) else ()
            abandon(state, session, waiter)
    for index, record in records.items():
        if is_grant(record):
            _take_grant(state, session, index, taken)
    for index, record in records.items():
        if index in taken:
            reply = Reply(index, record.number, int(Status.ERROR), (TAKEN_BACK, _TEXT, taken[index]))
            record.complete(reply)
            state.send(session.id, reply)
    for holding in list(session.holdings.values()):
        if holding.fault is None and isinstance(holding, Keepable) and holding.kept:
            run_hook(state, holding, holding.keeper_is_silent, holding.kept in command.unused)
        elif holding.fault is None and isinstance(holding, ContainerTurns):
            run_hook(state, holding, holding.end_whole_turn, session.id)


def is_grant(record: CallRecord) -> bool:
    """Whether the call has obtained something that its object can still take back."""
    subject, reply = record.subject, record.reply
    if subject is None or subject.fault is not None or reply is None:
        return False
    if reply.status != Status.OK or reply.value is False:
        return False
    return isinstance(subject, Condition) or not record.is_final


def _take_grant(state: MachineState, session: Session, index: int, taken: dict[int, tuple[object, ...]]) -> None:
    """Undoes a grant, and adds the details for its client to `taken`."""
    record = session.call_slots[index]
    condition, reply = record.subject, record.reply
    if not isinstance(condition, Condition):
        undo(state, session, index, record)
        taken[index] = ()
        return
    assert reply is not None

    def take_back() -> None:
        if details := condition.take_back(session.id, index, reply.value):
            taken[index] = details

    run_hook(state, condition, take_back)
