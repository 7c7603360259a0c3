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

What remains grows with the sessions, their calls, the owners and the classes' source. A bug that shows only when all
rows of a large object are together is not found.

The machine that this leaves is of no use, and only the faults are returned. A new type of record is loaded and kept as
usual, so if there can be many of them, `_Trial._take` needs a case for it. A new table of the state that refers to
objects must be cleared in `_Trial._forget`. Otherwise a large state exceeds the memory of a proof (`CHILD_MB_MAX` in
`replicas/daemon/disk/proof.py`), which then gives no verdict.
"""

from __future__ import annotations

import gc
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Any, Final

from replicas.machine.core import Machine
from replicas.machine.faults import Faults, is_bug
from replicas.machine.lenient_loader import OBJECT_AT, LenientLoader
from replicas.machine.sessions import Session
from replicas.machine.snapshot_records import NO_OBJECT, ObjectRecord, RecordType, weight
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
    """A set of objects' numbers, which takes a bit for each if they are close together."""

    def __init__(self) -> None:
        self._pages: defaultdict[int, int] = defaultdict(int)

    def add(self, number: int) -> None:
        page, bit = divmod(number, _NUMBERS_PER_PAGE)
        self._pages[page] |= 1 << bit

    def discard(self, number: int) -> None:
        page, bit = divmod(number, _NUMBERS_PER_PAGE)
        if page in self._pages:
            self._pages[page] &= ~(1 << bit)

    def __iter__(self) -> Iterator[int]:
        for page, bits in self._pages.items():
            yield from (page * _NUMBERS_PER_PAGE + bit for bit in range(bits.bit_length()) if bits >> bit & 1)


class _Trial(LenientLoader):
    """The loader that forgets. It relies on the order of a snapshot: all sessions come before the objects."""

    def __init__(self, machine: Machine, faults: Faults) -> None:
        super().__init__(machine, faults)
        self._called: set[int] = set()
        """The numbers of the objects that waiting calls have called, even if those wait in another object's queue."""
        self._answered: defaultdict[int, list[tuple[Session, tuple[Any, ...]]]] = defaultdict(list)
        """By their objects, the records of answered calls."""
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
            case RecordType.OWNER, key, *_:
                self.load_record(record)
                self._state.registry.owners[key] = self._any_owner
            case RecordType.OBJECT, *_ if len(record) > _FIELDS_BEFORE_KEEPERS + _KEEPERS_AT_ONCE:
                self._take_object_with_many_keepers(record)
            case RecordType.FINISHED, *_:
                self.load_record(record)
                self._state.registry.owners.finished.clear()
            case RecordType.WAIT, *_:
                self._called.add(record[OBJECT_AT[RecordType.WAIT]])
                self.load_record(record)
            case _:
                self.load_record(record)

    def _take_object_with_many_keepers(self, record: tuple[Any, ...]) -> None:
        """Loads a copy of the object for each part of its keepers. The last copy gets the records that follow."""
        head = record[:_FIELDS_BEFORE_KEEPERS]
        for start in range(len(head), len(record), _KEEPERS_AT_ONCE):
            self.load_record(head + record[start : start + _KEEPERS_AT_ONCE])
            assert self._object is not None
            self._object.keepers = {}  # the copy has cycles, so it stays until a garbage collection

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
