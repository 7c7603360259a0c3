# SPDX-License-Identifier: Apache-2.0
"""Turns the parts of the state into records, for snapshots and audits.

The records of one part are its *image*. An image is a copy, since the state goes on changing while it is written. Only
`image_of_head` and `image_of_owners` are generators that read the live state, so callers must exhaust them at once.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import chain

from replicas.machine.faults import ignoring_bugs
from replicas.machine.sessions import CallRecord, Session
from replicas.machine.snapshot_records import FORMAT, NO_OBJECT, ObjectRecord, RecordType, StateRecord
from replicas.machine.state import MachineState
from replicas.objects.base import Refused, Replicated
from replicas.objects.owners import Owners
from replicas.objects.registry import GONE

__all__ = ["Image", "image_of_head", "image_of_object", "image_of_owners", "image_of_session"]

type _Record = tuple[object, ...]
"""A `RecordType`, followed by its fields."""

type Image = Iterator[_Record]
"""The records of one session, one object, or the head."""


def image_of_head(state: MachineState) -> Image:
    """The global records: counters, settings, digest, members, classes and moved names."""
    ballot_round, replica = state.ballot_in_force
    record = StateRecord(
        FORMAT, state.applied, state.fence, state.registry.made, ballot_round, replica, state.configuration_epoch,
        state.limits.to_settings(), state.digest,
    )  # fmt: skip
    yield (RecordType.STATE, *record)
    yield (RecordType.ROSTER, *state.roster.dump())
    for grant_id in state.revoked:
        yield (RecordType.REVOKED, grant_id)
    for skipped in state.skipped_fences:
        yield (RecordType.SKIPPED_FENCES, skipped.start, skipped.stop)
    if state.now_ms or state.clock.steady:
        yield (RecordType.CLOCK, state.now_ms, *(state.clock.steady or ()))
    if state.clock.slot:
        yield (RecordType.TIME, state.clock.dump())
    for definition in state.classes.dump():
        yield (RecordType.CLASS, *definition)
    for (namespace, name), to in state.registry.moved.items():
        yield (RecordType.MOVED, namespace, name, to)
    if state.registry.inherited is not None:
        yield (RecordType.INHERITED, state.registry.inherited)


def image_of_owners(owners: Owners) -> Image:
    """The records of all runs, processes and namespaces, and of the objects that absent processes have lost."""
    for key, owner in owners.items():
        yield (RecordType.OWNER, key, owner.sessions, owner.epoch, *owner.programs)
    for key, finished_us in owners.finished.items():
        yield (RecordType.FINISHED, key, finished_us)
    for process_and_name, loss in owners.losses.items():
        yield (RecordType.LOSS, process_and_name, tuple(loss))


def image_of_session(
    session: Session, is_alive: Callable[[Replicated], bool], handles: Iterable[int] | None = None
) -> Image:
    """A session's records.

    Args:
        session: in its current state.
        is_alive: whether an object that it refers to has not been dropped.
        handles: for an audit, whose size is bounded: include only these handles, and no holdings or owners.

    """
    records: list[_Record] = [
        (
            RecordType.SESSION, session.id, session.nonce, session.ttl_ms, session.namespace, session.label,
            session.epoch, session.handle_top,
        )
    ]  # fmt: skip
    for index, call_slot in session.call_slots.items():
        records.append(_call_slot_record(index, call_slot, is_alive))
    for index, waiter in session.waits.items():
        called = (waiter.owner.number, waiter.operation.name)
        records.append((RecordType.WAIT, index, waiter.number, *called, waiter.thread, waiter.payload))
    if handles is not None:
        records.extend(_handle_record(session, handle, is_alive) for handle in handles)
    else:
        records.extend(_handle_record(session, handle, is_alive) for handle in session.handles)
        records.extend(
            (RecordType.HOLDING, holding.number) for holding in session.holdings.values() if is_alive(holding)
        )
        records.extend((RecordType.JOINED, key) for key in session.owners)
    if session.process:
        records.append((RecordType.PROCESS, session.process, session.is_outlived))
    if session.began_us is not None:
        records.append((RecordType.BEGAN, session.began_us))
    records.extend((RecordType.STOPPED, *stopped) for stopped in session.stopped_blocks.items())
    records.extend((RecordType.USES, name) for name in session.namespaces)
    return iter(records)


def _handle_record(session: Session, handle: int, is_alive: Callable[[Replicated], bool]) -> _Record:
    target = session.handles.get(handle)
    if isinstance(target, Refused):
        return (RecordType.HANDLE, handle, NO_OBJECT, target.value)
    if target is not None and is_alive(target):
        given = target.given.of_handle(session.id, handle) if target.given is not None else ()
        return (RecordType.HANDLE, handle, target.number, None, *given)
    return (RecordType.HANDLE, handle, NO_OBJECT, GONE.value)


def _call_slot_record(index: int, call_slot: CallRecord, is_alive: Callable[[Replicated], bool]) -> _Record:
    reply = None
    if call_slot.reply is not None:
        reply = (call_slot.reply.status, call_slot.reply.value)
    subject = NO_OBJECT
    if call_slot.subject is not None and is_alive(call_slot.subject):
        subject = call_slot.subject.number
    operation = ""
    if subject != NO_OBJECT and call_slot.operation is not None:
        operation = call_slot.operation.name
    return (RecordType.CALL_SLOT, index, call_slot.number, reply, subject, operation)


def image_of_object(obj: Replicated, *, has_rows: bool = True) -> Image:
    """An object's records. Of a broken object's rows it has those that can still be read: see `quarantine`."""
    fault = None if obj.fault is None else obj.fault.value
    fields = ObjectRecord(
        obj.number, obj.namespace, obj.name, obj.kind, obj.arguments, obj.lifetime, obj.attached, fault, obj.dump()
    )
    header: _Record = (RecordType.OBJECT, *fields)
    is_owned_by_run = obj.run not in {None, obj.namespace}
    if is_owned_by_run or obj.keepers:  # otherwise it keeps the form of older machine versions
        header += (obj.run, *obj.keepers)
    records = [header]
    if obj.is_temporary:
        records.append((RecordType.TEMPORARY,))
    for index, queue in enumerate(obj.queues):
        records += [(RecordType.QUEUED, index, waiter.session, waiter.call_slot) for waiter in queue]
    due_us = obj.machine.clock.alarms.due.get(obj.number)
    if due_us is not None:
        records.append((RecordType.ALARM, obj.number, due_us))
    rows: Iterable[object] = ()
    if has_rows:
        rows = obj.dump_rows() if obj.fault is None else _readable_rows(obj)
    return chain(records, ((RecordType.ROW, row) for row in rows))


def _readable_rows(broken: Replicated) -> Iterator[object]:
    rows: Iterable[object] = ()
    with ignoring_bugs():
        rows = broken.dump_rows()  # at once, since that takes the copy
    return _until_bug(rows)


def _until_bug(rows: Iterable[object]) -> Iterator[object]:
    with ignoring_bugs():
        yield from rows
