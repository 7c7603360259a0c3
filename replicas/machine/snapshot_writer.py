# SPDX-License-Identifier: Apache-2.0
"""Writes a snapshot of the state at one slot, in slices, while later commands are applied.

Writing a large state takes seconds, and the replica must go on serving. Suppose that a transaction meanwhile moves an
item from a queue that is not written yet into one that is. The snapshot would have the item in neither. So before a
command changes a session or an object that is not written yet, the machine *touches* it, and the writer takes its
*image*: a copy of its records. Audits use the same images. Only `image_of_head` and `image_of_owners` are generators
that read the live state, so callers must exhaust them at once.

Images are written in a fixed order, whenever they were taken, so replicas with the same history write the same bytes.
That order is: the global records, the sessions, the objects. The loaders rely on it. `snapshot_records.py` has the
format.

Invariant: a session or an object whose image is not taken yet has not changed since the snapshot began.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Final

from dthreading.wire.codec import pack_state, unpack_state
from replicas.machine.bugs import (
    Fault,
    Faults,
    ObjectIdentity,
    UnwritableObject,
    as_unusable_state,
    describe_error,
    ignoring_bugs,
    is_bug,
    raising_when_read,
)
from replicas.machine.sessions import CallRecord, Session
from replicas.machine.snapshot_records import (
    FORMAT,
    NO_OBJECT,
    ObjectRecord,
    RecordType,
    StateRecord,
    length_prefix,
    split_records,
    weight,
)
from replicas.machine.state import MachineState
from replicas.objects.base import Refused, Replicated
from replicas.objects.owners import Owners
from replicas.objects.registry import GONE

# --- Images

type _Record = tuple[object, ...]
"""A `RecordType`, followed by its fields."""

type Image = Iterator[_Record]
"""The records of one session, one object, or the head."""


def image_of_head(state: MachineState) -> Image:
    """Yields the global records: counters, settings, digest, members, classes and moved names."""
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
    """Yields the records of all runs, processes and namespaces, and of the objects that absent processes have lost."""
    for key, owner in owners.items():
        yield (RecordType.OWNER, key, owner.sessions, owner.epoch, *owner.programs)
    for key, finished_us in owners.finished.items():
        yield (RecordType.FINISHED, key, finished_us)
    for process_and_name, loss in owners.losses.items():
        yield (RecordType.LOSS, process_and_name, tuple(loss))


def image_of_session(
    session: Session, is_alive: Callable[[Replicated], bool], handles: Iterable[int] | None = None
) -> Image:
    """Returns a session's records.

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
    """Returns an object's records. Of a broken object's rows, it has those that can still be read: see `quarantine`."""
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


# --- The writer

PART_BYTES: Final = 1024 * 1024
"""How much `snapshot_parts` encodes at a time."""

_SESSION_FIELDS: Final = 7
"""How many fields follow the type in a session's record: see `image_of_session`."""
_SESSION_PREFIX: Final = pack_state((int(RecordType.SESSION), *range(_SESSION_FIELDS)))[:2]
"""The first two bytes of a session's record: the length of its array, and its type."""


class SnapshotWriter:
    """Writes the current state, in slices.

    Args:
        state: calls `save_session` or `save_object` before each change, until the writer is done.
        omitted: the numbers of objects to leave out. Only `snapshot_trial` can read such a snapshot.

    """

    def __init__(self, state: MachineState, omitted: Iterable[int] = ()) -> None:
        self._state = state
        self._sessions = dict(state.sessions)
        self._objects = dict(state.registry.numbers)
        for number in omitted:
            self._objects.pop(number, None)
        self._current: Replicated | None = None
        """The object whose records are being written; None before the first."""
        # Invariant: what is in _unsaved_... has not changed since the snapshot began.
        self._unsaved_sessions = dict(self._sessions)
        self._unsaved_objects = dict(self._objects)
        # The images that are taken, but not written yet.
        self._session_images: dict[int, Image] = {}
        self._object_images: dict[int, Image] = {}
        # Nothing saves the head and the owners before a change, so their records are copied now.
        self._records = self._in_order([*image_of_head(state), *image_of_owners(state.registry.owners)])

    def save_session(self, session: Session) -> None:
        """Takes the session's image, unless it is taken already or the session is newer than the snapshot."""
        if self._unsaved_sessions.pop(session.id, None) is not None:
            self._session_images[session.id] = image_of_session(session, self._was_alive)

    def save_object(self, obj: Replicated) -> None:
        """Takes the object's image, unless it is taken already or the object is newer than the snapshot."""
        if self._unsaved_objects.pop(obj.number, None) is not None:
            try:
                self._object_images[obj.number] = image_of_object(obj)
            except MemoryError:
                raise
            except Exception as error:  # noqa: BLE001
                # An entry may be calling. Other replicas are not writing a snapshot now, so it must not see the error.
                self._object_images[obj.number] = raising_when_read(error)

    def save_all(self) -> None:
        """Takes all remaining images."""
        for session in self._sessions.values():
            self.save_session(session)
        for obj in self._objects.values():
            self.save_object(obj)

    def step(self, budget: int) -> bytes:
        """Returns the next slice, of about `budget` in `weight`. At the end it returns b"", and closes the writer.

        `budget` must be positive, since an empty slice means the end.

        Raises:
            UnusableState: a bug keeps the snapshot from being written, which closes the writer too. It is an
                `UnwritableObject` if the bug is in an object.

        """
        try:
            return self._next_slice(budget)
        except Exception as error:
            self.close()
            if self._current is not None and is_bug(error):
                raise UnwritableObject(_fault_of(self._current, error)) from error
            with as_unusable_state("a snapshot of it cannot be written"):
                raise

    def _next_slice(self, budget: int) -> bytes:
        chunks: list[bytes] = []
        size = 0
        while size < budget:
            record = next(self._records, None)
            if record is None:
                break
            body = pack_state(record)
            chunks += (length_prefix(body), body)
            size += weight(record, body)
        if not chunks:
            self.close()
        return b"".join(chunks)

    def close(self) -> None:
        """Finishes or abandons the snapshot."""
        self._state.snapshot_done(self)

    def _was_alive(self, obj: Replicated) -> bool:
        """Whether `obj` existed at the snapshot's slot; it may have been dropped before or since."""
        return obj.number in self._objects

    def _in_order(self, head: list[tuple[object, ...]]) -> Image:
        """Yields all records. The image of a part that has not changed is taken only when its turn comes."""
        yield from head
        for session in self._sessions.values():
            self.save_session(session)
            yield from self._session_images.pop(session.id)
        for obj in self._objects.values():
            self._current = obj
            self.save_object(obj)
            yield from self._object_images.pop(obj.number)
        yield (RecordType.END,)


def _fault_of(obj: Replicated, error: Exception) -> Fault:
    return Fault(ObjectIdentity.of(obj), describe_error(error))


def snapshot_parts(state: MachineState, omitted: Iterable[int] = ()) -> Iterator[bytes]:
    """Yields a snapshot of a state that does not change meanwhile. `omitted` is as for `SnapshotWriter`."""
    writer = SnapshotWriter(state, omitted)
    while part := writer.step(PART_BYTES):
        yield part


def unwritable_objects(state: MachineState) -> Faults:
    """Returns all objects for which a writer would raise `UnwritableObject`. The writer itself stops at the first."""
    faults: Faults = {}
    for obj in state.registry.numbers.values():
        try:
            for record in image_of_object(obj):
                pack_state(record)
        except Exception as error:
            if not is_bug(error):
                raise
            faults[obj.number] = _fault_of(obj, error)
    return faults


def without_secrets(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yields the snapshot without the nonces that authenticate its sessions, for files that leave the group."""
    for body in split_records(chunks):
        public = _without_nonce(body) if body.startswith(_SESSION_PREFIX) else body
        yield length_prefix(public) + public


def _without_nonce(session_record: bytes) -> bytes:
    """Replaces the nonce with the session's id, since nonces must differ between sessions."""
    kind, session_id, _nonce, *others = unpack_state(session_record)
    return pack_state((kind, session_id, b"%d" % session_id, *others))
