# SPDX-License-Identifier: Apache-2.0
"""Tries whether a snapshot can be loaded, with little memory, and names what cannot.

A second copy of the state would not fit the documented limits of memory. So every record goes through the real loader,
but is forgotten as soon as no later record needs it:

- An object is forgotten after its last record. If a call waits at it, a copy without rows stands in.
- A large object is loaded as a series of *windows*: copies that each get some of its rows. A window begins only at a
  row that an empty object can load. **So a row may depend only on the rows back to the last such row.**
- An object with many keepers is loaded once for each part of them.
- Of sessions' handles and holdings, only the objects' numbers are kept, and of an owner only its key.
- An answered call is kept without its value, until its object has come.
- If many calls wait, the later ones stay packed until their object has come. They are then parked in parts, each at a
  copy of its own, and forgotten. Of a call that waits at several objects, that tries only the wait at the called one.

What remains grows with the sessions, their packed calls, the owners and the classes' source. A bug that shows only
when all rows of a large object are together is not found.

The machine that this leaves is of no use, and only the faults are returned. A new type of record is loaded and kept as
usual, so if there can be many of them, `_Trial._take` needs a case for it. A new table of the state that refers to
objects must be cleared in `_Trial._forget`. Otherwise a large state exceeds the memory of a proof (`CHILD_MB_MAX` in
`replicas/daemon/disk/proof.py`), which then gives no verdict.
"""

import gc
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Final

from dthreading.wire.codec import pack_state, unpack_state
from replicas.machine.core import Machine
from replicas.machine.faults import Faults, is_bug
from replicas.machine.lenient_loader import OBJECT_AT, LenientLoader
from replicas.machine.sessions import Session
from replicas.machine.snapshot_records import NO_OBJECT, ObjectRecord, RecordType, length_prefix, split_records, weight
from replicas.objects.base import Replicated
from replicas.objects.owners import Owner

__all__ = ["faults_in"]

WINDOW_WEIGHT: Final = 1024 * 1024
"""How much of an object's rows is loaded into one copy, and how much is forgotten between two garbage collections."""

_OBJECT_WEIGHT: Final = 500
"""What an object without rows counts towards a garbage collection."""

_FIELDS_BEFORE_KEEPERS: Final = 1 + len(ObjectRecord._fields) + 1
"""The fields of an object's first record without its keepers: the type, an `ObjectRecord`, and the run."""

_KEEPERS_AT_ONCE: Final = 1024
"""How many keepers one copy of an object gets. A service that forks for each job leaves one for each job of a day."""

CALLS_AT_ONCE: Final = 2048
"""How many waiting calls are kept to the end, and how many of the others are parked at one copy of an object."""

_CALL_WEIGHT: Final = 500
"""What a parked call counts towards a garbage collection."""

_CALL_SLOT_INDEXES: Final = 1 << 64
"""Exceeds the index of every call slot, so that one number can stand for a session and an index."""

_NUMBERS_PER_PAGE: Final = 1024
"""How many numbers share one integer of a `_NumberSet`. Each change copies that integer, so it has to be small."""


def faults_in(chunks: Iterable[bytes]) -> Faults:
    """What a replica could not load of this snapshot.

    Raises:
        Exception: as `LenientLoader.load`.

    """
    faults: Faults = {}
    gc.freeze()  # the caller may hold a whole state, which each of our collections would traverse
    try:
        _Trial(Machine(), faults).load(chunks)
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


class _Trial(LenientLoader):
    """The loader that forgets. It relies on the order of a snapshot: all sessions come before the objects."""

    def __init__(self, machine: Machine, faults: Faults) -> None:
        super().__init__(machine, faults)
        self._called: set[int] = set()
        """The numbers of the objects that waiting calls have called, even if those wait in another object's queue."""
        self._answered: defaultdict[int, list[tuple[Session, tuple[Any, ...]]]] = defaultdict(list)
        """By their objects, the records of answered calls."""
        self._unanswered = _NumberSet()
        """The `_call_key` of each call slot that has no answer."""
        self._kept_calls = 0
        """How many waiting calls are kept to the end. Those beyond `CALLS_AT_ONCE` are packed."""
        self._packed_calls: defaultdict[int, bytearray] = defaultdict(bytearray)
        """By the objects that they have called, records of (session, WAIT record) in the format of a snapshot."""
        self._packed_keys = _NumberSet()
        self._places: defaultdict[int, _NumberSet] = defaultdict(_NumberSet)
        """By the index of a wait queue of the last object, the keys of the packed calls in it."""
        self._any_owner = Owner(sessions=1)
        """Stands for every owner. It has a session, so that it is neither idle nor dropped."""
        self._awaited = _NumberSet()
        """The objects that sessions have attached or hold, and that have not come yet."""
        self._first_queued = 0
        """Where the last object's calls begin in `_queued`."""
        self._window_weight = 0
        """The `weight` of the rows in the present window: about their bytes."""
        self._forgotten_weight = 0
        """That of all that was forgotten since the last garbage collection."""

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
        if self._kept_calls < CALLS_AT_ONCE or session.id not in self._state.sessions:
            self._kept_calls += 1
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
        """Removes them from `_places`, and yields each with the index of its wait queue."""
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
