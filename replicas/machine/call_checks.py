# SPDX-License-Identifier: Apache-2.0
"""Checks each call, applies it only once, and answers the calls that only read.

A client that loses its connection cannot know whether its call was applied, so it sends the call again. If both copies
of a `put` ran, the queue would have the item twice. *Call slots* prevent that. Each call uses one of its session's call
slots, and the numbers of a call slot's calls increase. A higher number than the last is a new call. The same number is
a duplicate, which gets the stored answer. A lower number is stale, and is ignored. `index` is the position of a call
slot in its session.

A client that gives up a call sends a `Withdraw`, which may arrive before the call, while the call waits, or after its
answer. `on_withdraw` handles all three cases.

Invariant: (session, call slot, number) identifies a call for ever, and its operation runs at most once.

The first three sections find the operation that a call names, keep commands that could never succeed out of the log,
and answer reads from the current state without a log entry.
"""

from typing import Final

from dthreading.wire import limits, messages
from dthreading.wire.classes.call_formats import FOLLOW
from dthreading.wire.classes.program import BEGINNING_BYTES_MAX
from dthreading.wire.messages import WITHDRAWN, Acknowledge, Call, Ended, Reply, Status, ToClient, Withdraw
from dthreading.wire.refusal_texts import NO_OPERATION
from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine.quarantine import run_hook
from replicas.machine.sessions import CallRecord, Session, error_reply, parked_reply
from replicas.machine.state import MachineState
from replicas.migration.versions import CAPACITY_SINCE, GUARD_TIMEOUTS_SINCE, VERSION_IN_ERRORS_SINCE, version_needed
from replicas.objects import OPERATION_NAMES, READ_NAMES
from replicas.objects.base import Caller, Operation, Refused, Replicated, Waiter
from replicas.objects.registry import GONE
from replicas.objects.user_object import UserObject

# --- Finding the operation

NO_CAPACITY: Final = "no_room"
"""A name that is no operation, so no client can call it. A replica logs it, with a message, in place of a resent call
for which the group has no capacity.
"""


def find_operation(target: Replicated, call: Call) -> Operation:
    """Returns the operation that the call names.

    An operation of a later machine version than the group's counts as missing.

    Raises:
        Refused: there is no such operation, or the arguments do not fit it.

    """
    operation = target.operations.get(call.operation)
    if operation is None:
        if call.operation == NO_CAPACITY and target.machine.limits.machine_version >= CAPACITY_SINCE:
            raise Refused("limit", "".join(map(str, call.arguments)))
        raise _no_such_operation(target, call)
    version = target.machine.limits.machine_version
    if version < MACHINE_VERSION and version < version_needed(target.kind, call.operation):
        raise _no_such_operation(target, call)
    argument_error = operation.argument_error(call.arguments)
    if argument_error is not None:
        raise Refused("type", argument_error)
    return operation


def _no_such_operation(target: Replicated, call: Call) -> Refused:
    return Refused("type", NO_OPERATION.format(kind=target.kind, operation=repr(call.operation)))


def with_version(state: MachineState, refusal: Refused, target: Replicated | None) -> Refused:
    """Adds the machine version to a refusal that the client raises as TypeError. Others are returned unchanged.

    Clients of older releases read it, and it is part of audited replies. `target` is None if the refusal was
    stored by an earlier `Attach`. It then gets no version, since the group may have been upgraded in between.
    """
    version = state.limits.machine_version
    if refusal.code != "type" or target is None or version < VERSION_IN_ERRORS_SINCE:
        return refusal
    return Refused(refusal.code, refusal.message, version)


# --- Checks before a command is proposed


def refusal_reason(command: messages.Command) -> str | None:
    """Returns the code of `dthreading.errors` that refuses the command at once, or None if it may be proposed."""
    if type(command) is Call:
        if command.operation not in OPERATION_NAMES:
            return "type"
        if len(command.arguments) > limits.ARGUMENTS_MAX:
            return "limit"
        return None
    if type(command) is messages.Attach and _is_attach_too_long(command):
        return "limit"
    if type(command) is messages.Open and _is_open_too_long(command):
        return "limit"
    return None


def _is_attach_too_long(attach: messages.Attach) -> bool:
    # A Condition's arguments are the names of its lock. Errors quote the arguments, and have to fit a frame.
    names = [attach.namespace, attach.name, *attach.arguments]
    if attach.kind == UserObject.kind:
        # A user's object also has the encoded arguments of its constructor. Those are bytes, with a higher limit.
        if _longest(*attach.arguments) > BEGINNING_BYTES_MAX:
            return True
        names = [name for name in names if isinstance(name, str)]
    return _longest(*names) > limits.NAME_BYTES_MAX


def _is_open_too_long(opening: messages.Open) -> bool:
    if _longest(opening.nonce, opening.namespace) > limits.NAME_BYTES_MAX:
        return True
    return _longest(opening.label) > limits.LABEL_BYTES_MAX


def _longest(*values: object) -> int:
    """Returns the size in bytes of the longest str or bytes among the values."""
    longest = 0
    for value in values:
        if isinstance(value, str):
            longest = max(longest, len(value.encode()))
        elif isinstance(value, bytes):
            longest = max(longest, len(value))
    return longest


# --- Reads

UNLOGGED_NAMES: Final = READ_NAMES | {FOLLOW}
"""The operations that need no log entry."""

_OK: Final = int(Status.OK)


def is_read(state: MachineState, call: Call) -> bool:
    """Whether `read` can answer this call, judging by the entries applied so far."""
    if call.operation not in UNLOGGED_NAMES:
        return False
    session = state.sessions.get(call.session)
    if session is None:
        return False
    target = session.handles.get(call.handle)
    if not isinstance(target, Replicated) or target.kept:
        return False
    operation = target.operations.get(call.operation)
    if operation is None:
        return False
    return operation.reads or (operation.name == FOLLOW and not _acknowledges(session, call))


def _acknowledges(session: Session, call: Call) -> bool:
    """Whether an object has yet to learn, from the log, that the previous answer in the call's slot has arrived."""
    call_slot = session.call_slots.get(call.call_slot)
    return call_slot is not None and call_slot.subject is not None


def is_given_up(state: MachineState, call: Call) -> bool:
    """Whether the log shows that nobody waits for this unlogged call any more."""
    session = state.sessions.get(call.session)
    if session is None:
        return True
    call_slot = session.call_slots.get(call.call_slot)
    if call_slot is None or call_slot.number < call.number:
        return False
    return call_slot.number > call.number or (call_slot.reply is not None and call_slot.reply.value == WITHDRAWN)


def read(state: MachineState, call: Call) -> ToClient | None:
    """Answers a call for which `is_read` held, from the current state.

    Returns None if the state does not have the answer: a worker has to run the call, a client keeps the lock, or the
    object is in the middle of a large change.
    """
    if call.session not in state.sessions:
        return Ended(call.session)
    target = None
    try:
        target = state.attached(call.session, call.handle)
        operation = find_operation(target, call)
        if operation.function is UserObject.look or operation.name == FOLLOW:  # a read-only method of a user's class
            return None
        assert operation.reads
        if target.kept:  # a client has begun to keep the lock since `is_read` was asked
            return None
        if target.may_defer and target.defers(operation, call.arguments):
            return None
        caller = Caller(target, operation, call.session, call.call_slot, call.number)
        answer = operation.function(target, caller, *call.arguments)
        return Reply(call.call_slot, call.number, _OK, answer)
    except Refused as refusal:
        return error_reply(call.call_slot, call.number, with_version(state, refusal, target))
    except MemoryError:
        raise
    except Exception as error:  # noqa: BLE001 - reported to the caller; only a log entry may quarantine
        fault = Refused("internal", f"{call.operation}() broke on this replica ({type(error).__name__})")
        return error_reply(call.call_slot, call.number, fault)


# --- Call slots


def begin_call(state: MachineState, session: Session, index: int, number: int) -> CallRecord | None:
    """Ends the call slot's previous call, and returns the call slot for the call with this number.

    Returns None if the call must not run: it is a duplicate or stale, or the session has too many call slots. Any reply
    that is due has then been sent.
    """
    call_slot = session.call_slots.get(index)
    if call_slot is None:
        return _add_call_slot(state, session, index, number)
    if number <= call_slot.number:
        if number == call_slot.number:
            _repeat(state, session, index, call_slot)
        return None
    # A client reuses a call slot only when it has given up the previous call, or has received its answer.
    if call_slot.waiter is not None:
        abandon(state, session, call_slot.waiter)
    elif call_slot.subject is not None:
        _confirm(state, session, index, call_slot)
    call_slot.number = number
    call_slot.reply = None
    return call_slot


def _add_call_slot(state: MachineState, session: Session, index: int, number: int) -> CallRecord | None:
    """Returns a new call slot, or refuses the call and returns None if the session has too many."""
    most = state.limits.lanes_per_session_max
    if len(session.call_slots) >= most:
        refusal = Refused("limit", f"a session has at most {most} call slots (lanes_per_session_max)")
        state.send(session.id, error_reply(index, number, refusal))
        return None
    session.call_slots[index] = CallRecord(number)
    return session.call_slots[index]


def _repeat(state: MachineState, session: Session, index: int, call_slot: CallRecord) -> None:
    """Answers a duplicate call again, unless the answer was acknowledged."""
    if call_slot.reply is not None:
        state.send(session.id, call_slot.reply)
    elif call_slot.waiter is not None:
        if state.limits.machine_version >= GUARD_TIMEOUTS_SINCE:
            state.tell_parked(call_slot.waiter)
        else:
            state.send(session.id, parked_reply(index, call_slot.number))


def on_withdraw(state: MachineState, session: Session, withdraw: Withdraw) -> None:
    """Ends a call that its caller has given up. With `undo`, also takes back what the call has obtained."""
    if watcher := session.follows.get((withdraw.call_slot, withdraw.number)):
        assert isinstance(watcher.owner, UserObject)
        watcher.owner.report_gone(watcher)
    call_slot = session.call_slots.get(withdraw.call_slot)
    if call_slot is not None and call_slot.subject is not None and call_slot.subject.fault is GONE:
        # A snapshot omits a dropped object, and a replica that has loaded one must decide alike.
        call_slot.subject = None
        call_slot.operation = None
    if call_slot is None or withdraw.number > call_slot.number:
        # The call is still on its way: consume the number, so that the call counts as a duplicate when it arrives.
        call_slot = begin_call(state, session, withdraw.call_slot, withdraw.number)
        if call_slot is not None:
            _reply_withdrawn(state, session, withdraw, call_slot)
    elif withdraw.number == call_slot.number:
        _withdraw_current(state, session, withdraw, call_slot)


def _withdraw_current(state: MachineState, session: Session, withdraw: Withdraw, call_slot: CallRecord) -> None:
    """Withdraws the call that the call slot has, which is either parked or answered."""
    waiter = call_slot.waiter
    if waiter is not None and not withdraw.undo:
        # The parked call has timed out. Its object decides on the answer, and may give it later.
        state.touch_owners(waiter)
        run_hook(state, waiter.owner, waiter.owner.withdrawn, waiter)
    elif waiter is not None:
        abandon(state, session, waiter)  # still parked, so it has obtained nothing
        _reply_withdrawn(state, session, withdraw, call_slot)
    elif not withdraw.undo or call_slot.is_final:
        _repeat(state, session, withdraw.call_slot, call_slot)  # granted after all, or nothing to undo
    else:
        undo(state, session, withdraw.call_slot, call_slot)
        _reply_withdrawn(state, session, withdraw, call_slot)


def _reply_withdrawn(state: MachineState, session: Session, withdraw: Withdraw, call_slot: CallRecord) -> None:
    reply = Reply(withdraw.call_slot, withdraw.number, int(Status.ERROR), WITHDRAWN)
    call_slot.complete(reply)
    state.send(session.id, reply)


def undo(state: MachineState, session: Session, index: int, call_slot: CallRecord) -> None:
    """Has the object, if it is still usable, take back what it granted to the call in this call slot."""
    subject = call_slot.subject
    if subject is None or subject.fault is not None:
        return
    assert call_slot.operation is not None
    assert call_slot.reply is not None
    run_hook(state, subject, subject.undo, call_slot.operation.name, session.id, index, call_slot.reply.value)


def pass_on_signals(state: MachineState, session: Session) -> None:
    """Takes back the signals that an ending session has been granted, and has not acknowledged.

    A *signal* is a permit that tells its taker that something has happened. If a dead process kept it, nobody would
    act.
    """
    for index, call_slot in sorted(session.call_slots.items()):
        if call_slot.has_signal:
            undo(state, session, index, call_slot)


def abandon(state: MachineState, session: Session, waiter: Waiter) -> None:
    """Removes a parked call whose caller has gone, without answering it."""
    state.touch_owners(waiter)
    queue = waiter.queue
    waiter.leave_safely()
    del session.waits[waiter.call_slot]
    session.call_slots[waiter.call_slot].waiter = None
    run_hook(state, waiter.owner, waiter.owner.abandoned, waiter, queue)


def on_acknowledge(state: MachineState, session: Session, acknowledge: Acknowledge) -> None:
    """Forgets the answers that the client has received."""
    for index, number in acknowledge.answers:
        call_slot = session.call_slots.get(index)
        if call_slot is None or call_slot.number != number or call_slot.waiter is not None:
            continue  # the acknowledgement is for another call, or this call has no answer yet
        if call_slot.subject is not None:
            _confirm(state, session, index, call_slot)
        call_slot.reply = None  # nobody will ask for it again, and it may be large


def _confirm(state: MachineState, session: Session, index: int, call_slot: CallRecord) -> None:
    """Tells the object that its answer has reached the caller, and can no longer be undone."""
    subject = call_slot.subject
    assert subject is not None
    call_slot.subject = None
    call_slot.operation = None
    if subject.fault is None:
        run_hook(state, subject, subject.acknowledged, session.id, index)
