# SPDX-License-Identifier: Apache-2.0
"""The snapshot format: the replicated state <-> bytes.

A snapshot shows one slot, and is written in slices while commands are applied. Before a command changes a session or an
object that is not written yet, its *image* is taken (copy on write). Images are written in a fixed order whenever they
were taken, so replicas with the same history write the same bytes.

A snapshot is a sequence of records, each a length and a msgpack array that begins with its type. A record belongs to
the last session or object before it, and holds nothing longer than one answer, one queue item or one run of small ones.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from enum import IntEnum
from itertools import chain
from typing import Any, Final, TypeAlias

from dthreading.errors import ProtocolError
from dthreading.wire.codec import pack_state, unpack_state
from dthreading.wire.messages import Lifetime, Reply
from replicas.machine.sessions import CallRecord, Session
from replicas.machine.state import MachineState
from replicas.objects import KINDS
from replicas.objects.base import Refused, Replicated, Waiter
from replicas.objects.owners import Owner, Owners
from replicas.objects.registry import GONE

__all__ = [
    "Image",
    "SnapshotWriter",
    "image_of_head",
    "image_of_object",
    "image_of_session",
    "load",
    "weight",
    "without_secrets",
]

FORMAT: Final = 1
"""Raised when a record's meaning changes; snapshots of another format are refused."""

_LENGTH_BYTES: Final = 4

_VALUE_WEIGHT: Final = 20
"""Packing one value of a row takes as long as this many bytes; a large object has many small values."""

Image: TypeAlias = Iterator[tuple[Any, ...]]
"""The records of one session, one object, or the head."""


class _Record(IntEnum):
    STATE = 0
    OWNER = 1
    SESSION = 2
    CALL_SLOT = 3
    WAIT = 4
    HANDLE = 5
    HOLDING = 6
    USES = 7
    OBJECT = 8
    QUEUED = 9
    ROW = 10
    END = 11
    ROSTER = 12
    CLOCK = 13
    CLASS = 14
    MOVED = 15
    INHERITED = 16
    TIME = 17
    ALARM = 18
    FINISHED = 19
    LOSS = 20
    PROCESS = 21
    JOINED = 22
    TEMPORARY = 23


_OF_SESSION: Final = frozenset(
    {_Record.CALL_SLOT, _Record.WAIT, _Record.HANDLE, _Record.HOLDING, _Record.USES, _Record.PROCESS, _Record.JOINED}
)


def weight(record: tuple[Any, ...], body: bytes) -> int:
    """How much of a slice's budget a record uses. `body` is the packed record."""
    kind, row = record[0], record[-1]
    is_row = kind is _Record.ROW and type(row) is tuple
    return len(body) + (_VALUE_WEIGHT * (4 + len(row)) if is_row else 0)  # a row itself takes as long as four


_SESSION: Final = pack_state((int(_Record.SESSION), *range(7)))[:2]
"""The first bytes of a session's record: the number of fields, and the type."""


class SnapshotWriter:
    """Writes the current state, in slices.

    Args:
        state: calls `save_session` or `save_object` before each change, until the writer is done.

    """

    def __init__(self, state: MachineState) -> None:
        self._state = state
        self._sessions = dict(state.sessions)
        self._objects = dict(state.registry.numbers)
        # Invariant: what is in _unsaved_... has not changed since the snapshot began.
        self._unsaved_sessions = dict(self._sessions)
        self._unsaved_objects = dict(self._objects)
        self._images: dict[int, Image] = {}
        """Images taken ahead of their turn: a session's under its id, an object's under minus its number."""
        self._records = self._in_order([*image_of_head(state), *_image_of_owners(state.registry.owners)])

    def save_session(self, session: Session) -> None:
        """Takes its image, if that is still needed."""
        if self._unsaved_sessions.pop(session.id, None) is not None:
            self._images[session.id] = image_of_session(session, self._was_alive)

    def save_object(self, saved: Replicated) -> None:
        """Takes its image, if that is still needed."""
        if self._unsaved_objects.pop(saved.number, None) is not None:
            self._images[-saved.number] = image_of_object(saved)

    def save_all(self) -> None:
        """Takes all remaining images."""
        for session in self._sessions.values():
            self.save_session(session)
        for saved in self._objects.values():
            self.save_object(saved)

    def step(self, budget: int) -> bytes:
        """The next slice, of about `budget` in `weight`; b"" when all is written."""
        chunks: list[bytes] = []
        size = 0
        while size < budget and (record := next(self._records, None)) is not None:
            body = pack_state(record)
            chunks += (len(body).to_bytes(_LENGTH_BYTES, "big"), body)
            size += weight(record, body)
        if not chunks:
            self.close()
        return b"".join(chunks)

    def close(self) -> None:
        """Finishes or abandons the snapshot."""
        self._state.snapshot_done(self)

    def _was_alive(self, obj: Replicated) -> bool:
        """Whether it existed at the snapshot's slot; it may have been dropped before or since."""
        return obj.number in self._objects

    def _in_order(self, head: list[tuple[Any, ...]]) -> Iterator[tuple[Any, ...]]:
        yield from head
        for session in self._sessions.values():
            self.save_session(session)
            yield from self._images.pop(session.id)
        for saved in self._objects.values():
            self.save_object(saved)
            yield from self._images.pop(-saved.number)
        yield (_Record.END,)


# --- images: always copies, since the state changes while they are written --------------------------------------


def image_of_head(state: MachineState) -> Image:
    """The global records: counters, settings, digest, members, classes and moved names."""
    round, replica = state.ballot_in_force
    settings = state.limits.to_settings()
    counters = (state.applied, state.fence, state.registry.made)
    yield (_Record.STATE, FORMAT, *counters, round, replica, state.configuration_epoch, settings, state.digest)
    yield (_Record.ROSTER, *state.roster.dump())
    if state.now_ms:
        yield (_Record.CLOCK, state.now_ms)
    if state.clock.slot:
        yield (_Record.TIME, state.clock.dump())
    for definition in state.classes.dump():
        yield (_Record.CLASS, *definition)
    for (namespace, name), to in state.registry.moved.items():
        yield (_Record.MOVED, namespace, name, to)
    if state.registry.inherited is not None:
        yield (_Record.INHERITED, state.registry.inherited)


def _image_of_owners(owners: Owners) -> Image:
    yield from ((_Record.OWNER, key, one.sessions, one.epoch, *one.programs) for key, one in owners.items())
    yield from ((_Record.FINISHED, *finished) for finished in owners.finished.items())
    yield from ((_Record.LOSS, *loss) for loss in owners.losses.items())


def image_of_session(
    session: Session, is_alive: Callable[[Replicated], bool], handles: Iterable[int] | None = None
) -> Image:
    """A session's records.

    Args:
        session: in its current state.
        is_alive: whether an object that it refers to has not been dropped.
        handles: only these handles, and no holdings or owners, which may be as many; None: everything.

    """
    records: list[tuple[Any, ...]] = [
        (
            _Record.SESSION, session.id, session.nonce, session.ttl_ms, session.namespace, session.label, session.epoch,
            session.handle_top,
        )
    ]  # fmt: skip
    for number, call_slot in session.call_slots.items():
        reply = None if call_slot.reply is None else (call_slot.reply.status, call_slot.reply.value)
        subject = call_slot.subject.number if call_slot.subject is not None and is_alive(call_slot.subject) else 0
        operation = call_slot.operation.name if subject and call_slot.operation is not None else ""
        records.append((_Record.CALL_SLOT, number, call_slot.number, reply, subject, operation))
    for call_slot_number, waiter in session.waits.items():
        identity = (waiter.owner.number, waiter.operation.name)
        records.append((_Record.WAIT, call_slot_number, waiter.number, *identity, waiter.thread, waiter.payload))
    for handle in session.handles if handles is None else handles:
        target = session.handles.get(handle)
        if isinstance(target, Refused):
            records.append((_Record.HANDLE, handle, 0, target.value))
        elif target is not None and is_alive(target):
            records.append((_Record.HANDLE, handle, target.number, None))
        else:
            records.append((_Record.HANDLE, handle, 0, GONE.value))
    if handles is None:
        records.extend((_Record.HOLDING, holding.number) for holding in session.holdings.values() if is_alive(holding))
        records.extend((_Record.JOINED, key) for key in session.owners)
    if session.process:
        records.append((_Record.PROCESS, session.process, session.is_outlived))
    records.extend((_Record.USES, name) for name in session.namespaces)
    return iter(records)


def image_of_object(saved: Replicated) -> Image:
    """An object's records."""
    identity = (saved.number, saved.namespace, saved.name, saved.kind, saved.arguments, saved.lifetime)
    fault = None if saved.fault is None else saved.fault.value
    owners = (saved.run, *saved.keepers) if saved.keepers or saved.run not in {None, saved.namespace} else ()
    header = (_Record.OBJECT, *identity, saved.attached, fault, saved.dump(), *owners)
    queued = [
        (_Record.QUEUED, index, waiter.session, waiter.call_slot)
        for index, queue in enumerate(saved.queues)
        for waiter in queue
    ]
    due_us = saved.machine.clock.alarms.due.get(saved.number)
    alarm = [] if due_us is None else [(_Record.ALARM, saved.number, due_us)]
    temporary = [(_Record.TEMPORARY,)] if saved.is_temporary else []
    return chain((header,), temporary, queued, alarm, ((_Record.ROW, row) for row in saved.dump_rows()))


# --- loading ----------------------------------------------------------------------------------------------------


def load(state: MachineState, chunks: Iterable[bytes]) -> None:
    """Fills a new machine from a snapshot, however its bytes are split into chunks.

    Raises:
        ProtocolError: the bytes are no snapshot, are cut short, or are of another format.

    """
    loader = _Loader(state)
    for body in _bodies(chunks):
        loader.take(unpack_state(body))
    loader.finish()


def without_secrets(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """The same snapshot without the sessions' nonces, which authenticate them: for files that leave the group."""
    for body in _bodies(chunks):
        if body[:2] == _SESSION:
            kind, id, _, *others = unpack_state(body)
            body = pack_state((kind, id, b"%d" % id, *others))  # noqa: PLW2901 - the same record
        yield len(body).to_bytes(_LENGTH_BYTES, "big") + body


def _bodies(chunks: Iterable[bytes]) -> Iterator[bytes]:
    pending = bytearray()
    for chunk in chunks:
        pending += chunk
        at = 0
        while len(pending) - at >= _LENGTH_BYTES:
            end = at + _LENGTH_BYTES + int.from_bytes(pending[at : at + _LENGTH_BYTES], "big")
            if len(pending) < end:
                break
            yield bytes(pending[at + _LENGTH_BYTES : end])
            at = end
        del pending[:at]
    if pending:
        raise ProtocolError("the snapshot is cut short")


class _Loader:
    """Takes the records in order, and resolves forward references at the end."""

    def __init__(self, state: MachineState) -> None:
        self._state = state
        self._objects = state.registry.numbers
        self._session: Session | None = None
        self._object: Replicated | None = None
        self._links: list[tuple[Session, tuple[Any, ...]]] = []
        self._waiters: dict[tuple[int, int], Waiter] = {}
        self._queued: list[tuple[Replicated, int, int, int]] = []
        self._ended = False

    def take(self, record: tuple[Any, ...]) -> None:
        kind, fields = record[0], record[1:]
        match kind:
            case _Record.STATE:
                self._head(*fields)
            case _Record.ROSTER:
                self._state.roster.load(*fields)
            case _Record.CLOCK:
                (self._state.now_ms,) = fields
            case _Record.TIME:
                self._state.clock.load(*fields)
            case _Record.ALARM:
                self._state.clock.set_alarm(*fields)
            case _Record.CLASS:
                self._state.classes.load(*fields)
            case _Record.MOVED:
                namespace, name, to = fields
                self._state.registry.moved[namespace, name] = to
            case _Record.INHERITED:
                (self._state.registry.inherited,) = fields
            case _Record.OWNER:
                key, sessions, epoch = fields[:3]
                self._state.registry.owners[key] = Owner(sessions, epoch, fields[3:])
            case _Record.FINISHED:
                self._state.registry.owners.finished.update([fields])
            case _Record.LOSS:
                self._state.registry.owners.losses.update([fields])
            case _Record.SESSION:
                self._session = Session(*fields)
                self._state.sessions.add(self._session)
            case _ if kind in _OF_SESSION:
                assert self._session is not None
                self._links.append((self._session, record))
            case _Record.OBJECT:
                self._new_object(*fields)
            case _Record.TEMPORARY:
                assert self._object is not None
                self._object.is_temporary = True
            case _Record.QUEUED:
                assert self._object is not None
                index, session, call_slot = fields
                self._queued.append((self._object, index, session, call_slot))
            case _Record.ROW:
                assert self._object is not None
                self._object.load_row(fields[0])
            case _Record.END:
                self._ended = True
            case _:
                raise ProtocolError(f"a snapshot's record of unknown kind {kind!r}")

    def _head(
        self, format: int, applied: int, fence: int, made: int, round: int, replica: int, epoch: int, settings: bytes,
        digest: bytes,
    ) -> None:  # fmt: skip
        if format != FORMAT:
            raise ProtocolError(f"a snapshot of format {format}; this version reads format {FORMAT}")
        state = self._state
        state.set_limits(settings)
        state.applied, state.fence, state.registry.made = applied, fence, made
        state.ballot_in_force, state.configuration_epoch = (round, replica), epoch
        state.digest = digest

    def _new_object(
        self, number: int, namespace: str, name: str, kind: str, arguments: tuple[Any, ...], lifetime: int,
        attached: int, fault: Any, state: tuple[Any, ...], *owners: Any,
    ) -> None:  # fmt: skip
        made = self._object = KINDS[kind](self._state, *arguments)
        made.number, made.namespace, made.name = number, namespace, name
        made.lifetime, made.attached, made.fault = lifetime, attached, _refusal(fault)
        if lifetime == Lifetime.AUTOMATIC:
            made.run = owners[0] if owners else namespace
        made.keepers = owners[1:]
        made.load(state)
        self._state.registry.put(made)

    def finish(self) -> None:
        if not self._ended:
            raise ProtocolError("the snapshot is cut short")
        for session, (kind, *fields) in self._links:
            self._link(session, kind, fields)
        for obj, index, session_id, call_slot in self._queued:
            obj.queues[index].park(self._waiters.pop((session_id, call_slot)))
        assert not self._waiters, "every waiter stands in a queue"
        self._state.registry.owners.find_idle()
        for made in self._objects.values():
            made.restored()

    def _link(self, session: Session, kind: int, fields: list[Any]) -> None:
        match kind, fields:
            case _Record.CALL_SLOT, [number, last, reply, subject, operation]:
                call_slot = session.call_slots[number] = CallRecord(last)
                owner = self._objects.get(subject)
                if reply is not None:
                    performed = owner.operations[operation] if owner else None
                    call_slot.complete(Reply(number, last, *reply), owner, performed)
            case _Record.WAIT, [number, last, owner_number, operation, thread, payload]:
                owner = self._objects[owner_number]
                waiter = Waiter(owner, owner.operations[operation], session.id, number, last, thread, payload)
                session.call_slots[number].waiter = session.waits[number] = waiter
                self._waiters[session.id, number] = waiter
            case _Record.HANDLE, [handle, number, failure]:
                refusal = _refusal(failure)
                session.handles[handle] = refusal if refusal is not None else self._objects[number]
                if refusal is None:
                    self._objects[number].count_handle(handle, 1)
            case _Record.HOLDING, [number]:
                session.holdings[number] = self._objects[number]
            case _Record.PROCESS, [key, is_outlived]:
                session.process, session.is_outlived = key, is_outlived
            case _Record.JOINED, [key]:
                session.owners[key] = None
            case _, [name]:
                session.namespaces[name] = None
            case _:
                raise ProtocolError(f"a snapshot's record {kind} with {len(fields)} fields")


def _refusal(value: Any) -> Refused | None:
    if value is None:
        return None
    if value == GONE.value:
        return GONE
    code, message, details = value
    return Refused(code, message, *details)
