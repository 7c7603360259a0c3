# SPDX-License-Identifier: Apache-2.0
"""Tries whether a snapshot can be loaded, and loads one without the parts that cannot.

A bug of ours may write a snapshot that no replica can load, and every replica writes the same one. Two subclasses of
the `Loader` in `snapshot_loader.py` deal with that. Read that module first.

- `faults_in` uses `_TrialLoader` to check a snapshot with little memory, and names what cannot be loaded.
- `restore_leniently` uses `LenientLoader` to load a snapshot without the objects and records at which a bug raises.
  Only a new group may be made of such a state, since it differs from that of the replicas that still run.

A record is a tuple of its type and its fields, which `RecordType` lists. These loaders read some fields by position, so
a new type of record that refers to an object must be added to `OBJECT_AT` or `_LOST_WITH_OBJECT`.
"""

import gc
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, Final

import msgpack

from dthreading.errors import ProtocolError
from dthreading.wire.codec import pack_state, unpack_state
from replicas.machine.bugs import Fault, Faults, ObjectIdentity, describe_error, is_bug
from replicas.machine.core import Machine
from replicas.machine.sessions import Session, error_reply
from replicas.machine.snapshot_loader import OF_OBJECT, Loader
from replicas.machine.snapshot_records import NO_OBJECT, ObjectRecord, RecordType, length_prefix, split_records, weight
from replicas.migration.legacy_state import may_be_in_no_queue
from replicas.objects.base import Replicated
from replicas.objects.owners import Owner
from replicas.objects.registry import GONE

# --- Loading without the faulty parts

OBJECT_AT: Final = {RecordType.CALL_SLOT: 4, RecordType.WAIT: 3, RecordType.HANDLE: 2, RecordType.HOLDING: 1}
"""For the records of a session that refer to an object, the index of that object's number. The type has index 0."""

_LOST_WITH_OBJECT: Final = OF_OBJECT | {RecordType.OBJECT, RecordType.ALARM}
"""The records of the last object. An error in one of them costs the whole object, and the others are then skipped."""

_NAMING_FIELDS: Final = 5
"""An object's record begins with its type, number, namespace, name and kind."""


def restore_leniently(read: Callable[[], Iterable[bytes]], faults: Faults) -> Machine:
    """Loads a snapshot without the objects in `faults`, and adds all else that it has to leave out.

    A snapshot that a replica would load is loaded in the same way, so nothing is left out of it. Only one copy of the
    state is in memory at a time.

    Args:
        read: returns the snapshot's chunks, anew for each attempt.
        faults: empty, or the result of an earlier call for the same snapshot.

    Raises:
        Exception: as `LenientLoader.load`.

    """
    if not faults:
        try:
            return Machine.restore(read())
        except Exception as error:
            if not is_bug(error):
                raise
    # An attempt that finds a new fault may have left a part of it in the machine, so only one that finds none counts.
    while True:
        gc.collect()  # the state of the last attempt has cycles
        known = len(faults)
        machine = Machine()
        LenientLoader(machine, faults).load(read())
        if len(faults) == known:
            return machine
        del machine


class LenientLoader(Loader):
    """Reads a snapshot once. It skips the objects in `faults`, and adds whatever else raises.

    If it has added an object, the machine may hold a part of that object, and must not be used.

    To the sessions, an object that is left out is a deleted one: its handles are `GONE`, and its waiters are refused.
    An object that fails halfway has already changed counters and owners, so the snapshot is then read again without it.

    The base class's `finish` raises at a reference that it cannot resolve. So `load` resolves or removes those
    beforehand, in the lists that the base class keeps between its two passes. `_TrialLoader` extends this class through
    `_take`, `_end_object` and `_connect_sessions`.
    """

    def __init__(self, machine: Machine, faults: Faults) -> None:
        super().__init__(machine)
        self._faults = faults
        self._head: tuple[Any, ...] = (RecordType.OBJECT, NO_OBJECT, "", "", "")
        """The first record of the last object."""

    @property
    def _last_number(self) -> int:
        """The number of the last object, even if that could not be loaded; NO_OBJECT before the first."""
        number: int = self._head[1]
        return number

    def load(self, chunks: Iterable[bytes]) -> None:
        """Loads all records, and connects them.

        Raises:
            ProtocolError: it is no snapshot, or is cut short.
            Exception: its first record cannot be loaded, or an error is no bug (see `is_bug`).

        """
        bodies = split_records(chunks)
        self._load_first(next(bodies, b""))
        for body in bodies:
            self._load_leniently(body)
        self._end_object()
        self._connect_sessions()
        self._drop_unmatched_waiters()
        self._drop_empty_owners()
        self.finish()

    def _take(self, record: tuple[Any, ...], body: bytes) -> None:  # noqa: ARG002 - for subclasses
        """Loads one record, whose encoded form is `body`. An error is blamed on the record, or on its object."""
        self.load_record(record)

    def _end_object(self) -> None:
        """A hook for subclasses. It runs before each object's first record, and after the last record of all."""

    def _blame(self, error: Exception, subject: ObjectIdentity | str, number: int | None = None) -> None:
        """Records the fault of the object with that number, or of a record. Raises `error` if it is no bug."""
        if not is_bug(error):
            raise error
        key = str(subject) if number is None else number
        self._faults.setdefault(key, Fault(subject, describe_error(error)))

    # --- reading the records

    def _load_first(self, body: bytes) -> None:
        """Loads the record with the format and the machine version, without which the others mean nothing."""
        record = unpack_state(body)
        if type(record) is not tuple or record[:1] != (RecordType.STATE,):
            raise ProtocolError("it is no snapshot")
        self._take(record, body)

    def _load_leniently(self, body: bytes) -> None:
        try:
            record = unpack_state(body)
        except ProtocolError as error:
            record = _decodable_beginning(body)
            self._begin_record(record)
            self._blame_record(error, record)
            return
        self._begin_record(record)
        if record[0] in _LOST_WITH_OBJECT and self._last_number in self._faults:
            return
        try:
            self._take(record, body)
        except Exception as error:  # noqa: BLE001 - `_blame` raises what is no bug
            self._blame_record(error, record)

    def _begin_record(self, record: Any) -> None:
        """Notes whose records follow. Raises ProtocolError if even that is unknown, since they could be anybody's."""
        if type(record) is not tuple or not record or type(record[0]) is not int:
            raise ProtocolError("a record of the snapshot has no type")
        if record[0] == RecordType.OBJECT:
            if len(record) < _NAMING_FIELDS or type(record[1]) is not int:
                raise ProtocolError("an object of the snapshot has no name")
            self._end_object()
            self._head = record
        elif record[0] == RecordType.SESSION:
            self._session = None  # if it fails, its records must not go to the session before it

    def _blame_record(self, error: Exception, record: tuple[Any, ...]) -> None:
        if record[0] in _LOST_WITH_OBJECT:
            _, number, namespace, name, kind = self._head[:_NAMING_FIELDS]
            self._blame(error, ObjectIdentity(namespace, name, kind), number)
        elif record[0] == RecordType.CLASS and record[1:]:
            self._blame(error, f"the source of a class in namespace {record[1]!r}")
        else:
            self._blame(error, f"a record {_name_of_type(record[0])} of the snapshot")

    # --- leaving `finish` only what it can connect

    def _connect_sessions(self) -> None:
        """Loads the sessions' records in place of `finish`, so that an error costs only its record."""
        records, self._session_records = self._session_records, []
        for session, record in records:
            try:
                self._connect_session_record(session, record)
            except Exception as error:  # noqa: BLE001 - `_blame` raises what is no bug
                self._blame(error, f"a record {_name_of_type(record[0])} of the program {session.label!r}")

    def _connect_session_record(self, session: Session, record: tuple[Any, ...]) -> None:
        """Loads a session's record. If its object is left out, a handle becomes `GONE`, a call slot loses only its
        reference to the object, and a waiting call is refused. Any other record, such as a holding, is dropped.
        """
        record_type, *fields = record
        is_of_lost_object = record_type in OBJECT_AT and record[OBJECT_AT[record_type]] in self._faults
        if not is_of_lost_object:
            self._load_session_record(session, record_type, fields)
        elif record_type == RecordType.HANDLE:
            session.handles[fields[0]] = GONE
        elif record_type == RecordType.CALL_SLOT:
            index, number, reply, _, _ = fields
            self._load_session_record(session, record_type, [index, number, reply, NO_OBJECT, ""])
        elif record_type == RecordType.WAIT:
            index, number, *_ = fields
            session.call_slots[index].complete(error_reply(index, number, GONE))

    def _drop_unmatched_waiters(self) -> None:
        """Keeps only the calls that both their session and a wait queue have. The others are refused.

        A waiting call has two records: WAIT in its session (`_waiters`), and QUEUED at its object (`_queued`). A lone
        one is a fault of its own only if nothing else was left out, since that may have taken the other record along.
        """
        is_whole = not self._faults
        queued = []
        for call in self._queued:
            if call.queue_index >= len(call.obj.queues):
                self._blame(IndexError("it has no such wait queue"), ObjectIdentity.of(call.obj), call.obj.number)
            if call.obj.number not in self._faults and (call.session, call.call_slot) in self._waiters:
                queued.append(call)
            elif is_whole and call.session not in self._state.sessions:
                self._blame(LookupError("it has no session"), f"a call that waits for {ObjectIdentity.of(call.obj)}")
        self._queued = queued
        places = {(call.session, call.call_slot) for call in queued}
        for session_id, index in sorted(self._waiters.keys() - places):
            if is_whole and may_be_in_no_queue(self._waiters[session_id, index]):
                continue  # `finish` gives it a stand-in
            session = self._state.sessions[session_id]
            waiter = self._waiters.pop((session_id, index))
            del session.waits[index]
            session.call_slots[index].complete(error_reply(index, waiter.number, GONE))
            if is_whole:
                self._blame(LookupError("it is in no queue"), f"a waiting call of the program {session.label!r}")

    def _drop_empty_owners(self) -> None:
        """Removes the owners that had only objects which are left out. Nothing else would ever remove them."""
        owners = self._state.registry.owners
        for key in [key for key, owner in owners.items() if not owner.sessions and not owner.objects]:
            del owners[key]
            owners.finished.pop(key, None)

    def _finish_object(self, obj: Replicated) -> None:
        try:
            if obj.number not in self._faults:
                super()._finish_object(obj)
        except Exception as error:  # noqa: BLE001 - `_blame` raises what is no bug
            self._blame(error, ObjectIdentity.of(obj), obj.number)


def _decodable_beginning(body: bytes) -> tuple[Any, ...]:
    """Returns the first fields of a record that cannot be decoded as a whole. They tell which object it belongs to."""
    unpacker = msgpack.Unpacker(max_buffer_size=len(body), max_array_len=0, max_map_len=0)  # only names are wanted
    unpacker.feed(body)
    fields = []
    with suppress(ValueError, msgpack.UnpackException):
        for _ in range(min(unpacker.read_array_header(), _NAMING_FIELDS)):
            fields.append(unpacker.unpack())  # noqa: PERF401 - the fields before an error are kept
    return tuple(fields)


def _name_of_type(record_type: int) -> str:
    return next((known.name for known in RecordType if known == record_type), f"of type {record_type}")


# --- Trying a snapshot with little memory

WINDOW_WEIGHT: Final = 1024 * 1024
"""How much of an object's rows is loaded into one copy, and how much is forgotten between two garbage collections."""

_OBJECT_WEIGHT: Final = 500
"""The weight of an object without rows, in the count that triggers a garbage collection."""

_FIELDS_BEFORE_KEEPERS: Final = 1 + len(ObjectRecord._fields) + 1
"""The fields of an object's first record without its keepers: the type, an `ObjectRecord`, and the run."""

_KEEPERS_AT_ONCE: Final = 1024
"""How many keepers one copy of an object gets. A service that forks for each job leaves one for each job of a day."""

CALLS_AT_ONCE: Final = 2048
"""How many waiting calls are kept to the end, and how many of the others are parked at one copy of an object."""

_CALL_WEIGHT: Final = 500
"""The weight of a parked call, in the count that triggers a garbage collection."""

_CALL_SLOT_INDEXES: Final = 1 << 64
"""Exceeds the index of every call slot, so that one number can stand for a session and an index."""

_NUMBERS_PER_PAGE: Final = 1024
"""How many numbers share one integer of a `_NumberSet`. Each change copies that integer, so it has to be small."""


def faults_in(chunks: Iterable[bytes]) -> Faults:
    """Returns the objects and records of this snapshot that a replica could not load.

    Raises:
        Exception: as `LenientLoader.load`.

    """
    faults: Faults = {}
    gc.freeze()  # the caller may hold a whole state, which each of our collections would traverse
    try:
        _TrialLoader(Machine(), faults).load(chunks)
    finally:
        gc.unfreeze()
    return faults


class _NumberSet:
    """A set of numbers, which takes a bit for each if they are close together."""

    def __init__(self) -> None:
        self._pages: defaultdict[int, int] = defaultdict(int)

    def add(self, number: int) -> None:
        page, bit = divmod(number, _NUMBERS_PER_PAGE)
        self._pages[page] |= 1 << bit

    def discard(self, number: int) -> None:
        page, bit = divmod(number, _NUMBERS_PER_PAGE)
        if page in self._pages:
            self._pages[page] &= ~(1 << bit)

    def __contains__(self, number: int) -> bool:
        page, bit = divmod(number, _NUMBERS_PER_PAGE)
        return bool(self._pages.get(page, 0) >> bit & 1)

    def __iter__(self) -> Iterator[int]:
        for page, bits in self._pages.items():
            yield from (page * _NUMBERS_PER_PAGE + bit for bit in range(bits.bit_length()) if bits >> bit & 1)


def _call_key(session: int, index: int) -> int:
    return session * _CALL_SLOT_INDEXES + index


class _TrialLoader(LenientLoader):
    """Tries each record of a snapshot, and then forgets it. It relies on all sessions coming before the objects.

    A second copy of the state would not fit the documented limits of memory. So every record goes through the real
    loader, but is forgotten as soon as no later record needs it:

    - An object is forgotten after its last record. If a call waits at it, a copy without rows stands in.
    - A large object is loaded as a series of *windows*: copies that each get some of its rows. A window begins only at
      a row that an empty object can load. **So a row may depend only on the rows back to the last such row.**
    - An object with many keepers is loaded once for each part of them.
    - Of sessions' handles and holdings, only the objects' numbers are kept, and of an owner only its key.
    - An answered call is kept without its value, until its object has come.
    - If many calls wait, the later ones stay packed until their object has come. They are then parked in parts, each at
      a copy of its own, and forgotten. Of a call that waits at several objects, that tries only the wait at the called
      one.

    What remains grows with the sessions, their packed calls, the owners and the classes' source. A bug that shows only
    when all rows of a large object are together is not found.

    The machine that this leaves is of no use, and only the faults are returned. A new type of record is loaded and kept
    as usual, so if there can be many of them, `_TrialLoader._take` needs a case for it. A new table of the state that
    refers to objects must be cleared in `_TrialLoader._forget`. Otherwise a large state exceeds the memory of a proof
    (`CHILD_MB_MAX` in `replicas/daemon/disk/snapshot_check.py`), which then gives no verdict.
    """

    def __init__(self, machine: Machine, faults: Faults) -> None:
        super().__init__(machine, faults)
        self._called: set[int] = set()
        """The numbers of the objects that waiting calls have called, even if those wait in another object's queue."""
        self._answered: defaultdict[int, list[tuple[Session, tuple[Any, ...]]]] = defaultdict(list)
        """The records of answered calls, by the number of their object."""
        self._unanswered = _NumberSet()
        """The `_call_key` of each call slot that has no answer."""
        self._loaded_calls = 0
        """How many waiting calls are kept to the end. Those beyond `CALLS_AT_ONCE` are packed."""
        self._packed_calls: defaultdict[int, bytearray] = defaultdict(bytearray)
        """Packed records of (session, WAIT record), by the number of the object that each call has called."""
        self._packed_keys = _NumberSet()
        self._places: defaultdict[int, _NumberSet] = defaultdict(_NumberSet)
        """The keys of the packed calls in each wait queue of the last object, by the queue's index."""
        self._any_owner = Owner(sessions=1)
        """Stands for every owner. It has a session, so that it is neither idle nor dropped."""
        self._awaited = _NumberSet()
        """The objects that sessions have attached or hold, and that have not come yet."""
        self._first_queued = 0
        """Where the last object's calls begin in `_queued`."""
        self._window_weight = 0
        """The `weight` of the rows in the present window: about their bytes."""
        self._forgotten_weight = 0
        """The `weight` of everything that was forgotten since the last garbage collection."""

    def load(self, chunks: Iterable[bytes]) -> None:
        super().load(chunks)
        for number in self._awaited:
            if number not in self._faults:
                self._blame(KeyError(number), "an object that a program has open, but that the snapshot lacks")

    def _connect_sessions(self) -> None:
        for calls in self._answered.values():  # their objects are gone
            self._session_records += calls
        for number in [number for number in self._packed_calls if number not in self._faults]:
            for session, wait in self._unpacked_calls(number):
                self._keep_call(session, wait)
        super()._connect_sessions()

    def _take(self, record: tuple[Any, ...], body: bytes) -> None:
        """Loads a record, or keeps the least of it that a later check needs. `RecordType` lists the fields."""
        match record:
            case RecordType.ROW, row:
                # `weight` compares the type by identity, and a decoded record has a plain int there.
                self._take_row(record, weight((RecordType.ROW, row), body))
            case (RecordType.HANDLE, _, number, None, *_) | (RecordType.HOLDING, number):
                # None: the handle is not refused, so its object must come.
                self._awaited.add(number)
            case RecordType.CALL_SLOT, index, call, (status, _), number, operation:
                assert self._session is not None
                without_value = RecordType.CALL_SLOT, index, call, (status, None), number, operation
                self._answered[number].append((self._session, without_value))
            case RecordType.CALL_SLOT, index, _, None, _, _:
                assert self._session is not None
                self._unanswered.add(_call_key(self._session.id, index))
            case RecordType.OWNER, key, *_:
                self.load_record(record)
                self._state.registry.owners[key] = self._any_owner
            case RecordType.OBJECT, *_ if len(record) > _FIELDS_BEFORE_KEEPERS + _KEEPERS_AT_ONCE:
                self._take_object_with_many_keepers(record)
            case RecordType.FINISHED, *_:
                self.load_record(record)
                self._state.registry.owners.finished.clear()
            case RecordType.WAIT, *_:
                self._take_wait(record)
            case RecordType.QUEUED, queue_index, session, index if _call_key(session, index) in self._packed_keys:
                assert _call_key(session, index) not in self._places[queue_index], "a call slot waits once"
                self._places[queue_index].add(_call_key(session, index))
            case _:
                self.load_record(record)

    def _take_object_with_many_keepers(self, record: tuple[Any, ...]) -> None:
        """Loads a copy of the object for each part of its keepers. The last copy gets the records that follow."""
        head = record[:_FIELDS_BEFORE_KEEPERS]
        for start in range(len(head), len(record), _KEEPERS_AT_ONCE):
            self.load_record(head + record[start : start + _KEEPERS_AT_ONCE])
            assert self._object is not None
            self._object.keepers = {}  # the copy has cycles, so it stays until a garbage collection

    # --- waiting calls

    def _take_wait(self, wait: tuple[Any, ...]) -> None:
        session = self._session
        assert session is not None
        if self._loaded_calls < CALLS_AT_ONCE or session.id not in self._state.sessions:
            self._loaded_calls += 1
            self._keep_call(session, wait)
        else:
            self._packed_keys.add(_call_key(session.id, wait[1]))
            body = pack_state((session.id, wait))
            self._packed_calls[wait[OBJECT_AT[RecordType.WAIT]]] += length_prefix(body) + body

    def _unpacked_calls(self, number: int) -> Iterator[tuple[Session, tuple[Any, ...]]]:
        """Removes the packed calls of an object, and yields the session and the WAIT record of each."""
        for body in split_records([self._packed_calls.pop(number, b"")]):
            session, wait = unpack_state(body)
            yield self._state.sessions[session], wait

    def _keep_call(self, session: Session, wait: tuple[Any, ...]) -> None:
        self._called.add(wait[OBJECT_AT[RecordType.WAIT]])
        self._session_records += self._records_of_call(session, wait)

    def _records_of_call(self, session: Session, wait: tuple[Any, ...]) -> Iterator[tuple[Session, tuple[Any, ...]]]:
        _, index, call, *_ = wait
        if _call_key(session.id, index) in self._unanswered:
            yield session, (RecordType.CALL_SLOT, index, call, None, NO_OBJECT, "")
        yield session, wait

    def _try_packed_calls(self, number: int) -> None:
        """Tries the packed calls that wait at the last object and have called it. Its others are kept to the end."""
        calls = self._calls_in_own_queues(number)
        while number not in self._faults and (part := list(islice(calls, CALLS_AT_ONCE))):
            self._try_to_park(part)
        for queue_index, keys in self._places.items():
            for key in keys:
                self.load_record((RecordType.QUEUED, queue_index, *divmod(key, _CALL_SLOT_INDEXES)))

    def _calls_in_own_queues(self, number: int) -> Iterator[tuple[int, Session, tuple[Any, ...]]]:
        """Yields the packed calls that wait at the object they have called, each after the index of its wait queue.

        It removes them from `_places`.
        """
        for session, wait in self._unpacked_calls(number):
            key = _call_key(session.id, wait[1])
            queue_index = next((at for at, keys in self._places.items() if key in keys), None)
            if queue_index is None:
                self._keep_call(session, wait)
            else:
                self._places[queue_index].discard(key)
                yield queue_index, session, wait

    def _try_to_park(self, calls: list[tuple[int, Session, tuple[Any, ...]]]) -> None:
        """Takes only these calls through the steps that end a load, at a new copy of the last object."""
        kept = self._session_records, self._queued, self._waiters
        self._session_records, self._queued, self._waiters = [], [], {}
        copy = self._load_empty_copy()
        for queue_index, session, wait in calls:
            self._session_records += self._records_of_call(session, wait)
            self.load_record((RecordType.QUEUED, queue_index, session.id, wait[1]))
        super()._connect_sessions()
        self._drop_unmatched_waiters()
        self._park_waiters()
        self._finish_object(copy)
        self._forget(copy)
        for _, session, (_, index, *_) in calls:
            session.waits.pop(index, None)
            session.call_slots.pop(index, None)
        self._session_records, self._queued, self._waiters = kept
        self._window_weight += _CALL_WEIGHT * len(calls)
        self._end_window()

    # --- windows

    def _take_row(self, record: tuple[Any, ...], row_weight: int) -> None:
        """Loads a row. Once the window is full, each row is tried as the first of a new one, until one can be."""
        has_begun_window = self._window_weight >= WINDOW_WEIGHT and self._try_to_begin_window(record)
        if not has_begun_window:
            self.load_record(record)
        self._window_weight += row_weight

    def _try_to_begin_window(self, row_record: tuple[Any, ...]) -> bool:
        """Goes on with a new copy of the object if that can load the row. Returns whether it could."""
        full = self._object
        assert full is not None
        self._load_empty_copy()
        try:
            self.load_record(row_record)
        except Exception as error:
            if not is_bug(error):
                raise
            self._object = full  # the row needs earlier ones, or has a fault which will show there too
            return False
        self._finish_object(full)
        del full
        self._end_window()
        return True

    def _load_empty_copy(self) -> Replicated:
        """Makes the last object again. The copy replaces it in the registry, and gets the rows that follow."""
        self.load_record(self._head[:_FIELDS_BEFORE_KEEPERS])
        assert self._object is not None
        return self._object

    def _end_window(self) -> None:
        self._forgotten_weight += self._window_weight + _OBJECT_WEIGHT
        self._window_weight = 0
        if self._forgotten_weight >= WINDOW_WEIGHT:
            self._forgotten_weight = 0
            gc.collect()  # objects have cycles

    # --- forgetting an object

    def _end_object(self) -> None:
        """Finishes and forgets the last object. If calls wait at it, a copy without rows stays for `finish`."""
        number = self._last_number
        if number == NO_OBJECT:
            return
        self._awaited.discard(number)
        if self._object is not None:  # otherwise its first record could not be loaded
            self._try_answered_calls(number)
            self._finish_object(self._object)
            self._forget(self._object)
            self._try_packed_calls(number)
        self._places.clear()
        calls = self._queued[self._first_queued :]
        if number not in self._faults and (calls or number in self._called):
            stand_in = self._load_empty_copy()
            self._queued[self._first_queued :] = [call._replace(obj=stand_in) for call in calls]
        self._first_queued = len(self._queued)
        self._object = None
        self._end_window()

    def _try_answered_calls(self, number: int) -> None:
        """Connects the answered calls of the last object, and forgets them."""
        if calls := self._answered.pop(number, None):
            # The base class connects all of `_session_records`, but the other records' objects may be still to come.
            others, self._session_records = self._session_records, calls
            super()._connect_sessions()
            self._session_records = others
            for session, (_, index, *_) in calls:
                session.call_slots.pop(index, None)

    def _forget(self, obj: Replicated) -> None:
        """Removes all references to the object and its earlier windows."""
        registry = self._state.registry
        del registry.objects[obj.namespace, obj.name], registry.numbers[obj.number]
        self._state.clock.alarms.set(obj.number, None)
        self._any_owner.objects.clear()
