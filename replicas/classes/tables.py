# SPDX-License-Identifier: Apache-2.0
"""Stores large dicts entry by entry, so that a call pickles only the entries that it has used.

A *table* replaces such a dict in an object's state, and records which entries were *touched* since the last image of
that state (`images.py`). An entry is stored as a *piece*, the pickle of its key and value, under a *serial* that
preserves the order of the entries. The *root* is the pickle of the rest of the object, which refers to each table by
its number.

Separate pickles would duplicate anything mutable that an entry shares with the rest of the object. After `self.current
= self.jobs[7]`, for example, both must still be the same job once the state is loaded again. Such an entry is
*resident* instead: it has no piece, and is pickled with the root each time. So the invariant is that the value in a
piece shares no mutable object with anything else.

`Table` is the dict that the user's code sees, and its `Tracker` has the pieces. `SharingCheck` decides which entries
are resident. `TableSet` holds all the tables of one object.
"""

import gc
import sys
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable, Container, ItemsView, Iterable, Iterator, ValuesView
from types import FunctionType
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Self

from dthreading.wire.classes.instance_parts import ATOMS, is_immutable
from replicas.classes.worker_messages import TABLE_ENTRY_BYTES, TableChanges

# --- Finding shared values


class SharingCheck:
    """Finds out, by CPython's reference counts, whether a dict's value shares a mutable object with anything else.

    The *parts* of a value are the mutable objects that can be reached from it, including itself. The references among
    the parts are subtracted from their reference counts. If only one remains, the dict's own, the value is unshared.

    Counting makes references too, and their number depends on the interpreter. So a *probe*, a new list to which
    nothing else refers, is counted in the same way as the parts.

    The check caches its results, so it is valid only until the object's state changes.

    Args:
        owner: the object. A value that leads back to it is shared.
        shared_types: a value that leads to an instance of one of these counts as shared, too.

    """

    def __init__(self, owner: object, shared_types: tuple[type, ...]) -> None:
        self._shared_types = shared_types
        self._shared_ids = {id(owner)}
        """The owner, and the known parts of shared values, so that linked entries are walked only once."""

    def is_unshared(self, entries: dict[object, object], key: object) -> bool:
        """Whether nothing but `entries` refers to the value at `key`, or to any part of that value."""
        # The `__getitem__` of a subclass is bypassed, since it may record the access.
        if is_immutable(dict.__getitem__(entries, key)):
            return True
        # Neither the probe nor the value may be in a local variable, which would be one more reference.
        parts: list[object] = [[], dict.__getitem__(entries, key)]
        inner_references = dict.fromkeys(map(id, parts), 0)
        is_complete = self._collect_parts(parts, inner_references)
        if is_complete:
            probe_count, *counts = [sys.getrefcount(part) - inner_references[id(part)] for part in parts]
            outside_references = sum(counts) - probe_count * len(counts)
            if outside_references == 1:
                return True
        self._shared_ids.update(map(id, parts[1:]))  # without the probe, whose id will be reused
        return False

    def _collect_parts(self, parts: list[object], inner_references: dict[int, int]) -> bool:
        """Extends `parts` with the mutable objects that they lead to, and counts the references among them by id.

        Returns whether all were found. The search ends early at an object that is known to be shared.
        """
        for part in parts:  # the list grows meanwhile
            if id(part) in self._shared_ids or isinstance(part, self._shared_types):
                return False
            for inner in gc.get_referents(part):
                if type(inner) in ATOMS:
                    continue
                if id(inner) in inner_references:
                    inner_references[id(inner)] += 1
                elif not is_immutable(inner):
                    inner_references[id(inner)] = 1
                    parts.append(inner)
        return True


# --- One table

type Residents = Iterable[tuple[int, object, object]]
"""The serial, key and value of each resident entry."""

type _Entry = tuple[object, object]
"""A key and its value."""

type DumpEntry = Callable[[_Entry], bytes]
type LoadEntry = Callable[[bytes], _Entry]

_NO_DEFAULT: Final = sentinel("_NO_DEFAULT")

_RESIDENT: Final = b""
"""Stands in the place of the piece of a resident entry."""

_NEW: Final = b"?"
"""The piece of an entry that no image has yet. It differs from every real piece."""


class _Row(NamedTuple):
    """An entry as the last image has it."""

    serial: int
    key: object
    piece: bytes
    """The pickled key and value, or `_RESIDENT`."""

    @property
    def is_resident(self) -> bool:
        return self.piece == _RESIDENT


def _footprint_of(rows: Iterable[_Row]) -> int:
    return sum(len(row.piece) + TABLE_ENTRY_BYTES for row in rows)


class Tracker:
    """Tracks the entries of one table: their last pickles, and which have been accessed or deleted since.

    `_rows`, `mutable_keys` and `_resident_keys` describe the last image: each resident key is in `mutable_keys`, and
    each of those has a row. The table records later accesses in `touched` and `deleted`, which `commit`, `undo` and
    `fill` clear.
    """

    def __init__(self, table: Table, number: int) -> None:
        self.table = table
        self.base = table.base
        """The dict class whose methods reach the table's entries without touching them."""
        self.number = number
        """Identifies the table in images and in the log."""
        self._rows: dict[object, _Row] = {}
        """The entries of the last image by key, in the order of their serials."""
        self.mutable_keys: set[object] = set()
        """Keys whose values can change in place, so that reading one counts as touching it."""
        self._resident_keys: dict[object, None] = {}
        """The keys of the resident entries, as an ordered set."""
        self.touched: dict[object, None] = {}
        """Keys of entries that may have changed; new ones are in the order of insertion."""
        self.deleted: set[object] = set()
        """Keys that were deleted since the last image. One that is inserted again is also in `touched`."""
        self._last_serial = 0
        """The highest serial so far. It never decreases, so a new entry comes after all others."""
        self._prepared: dict[object, _Row] = {}
        """The changed rows, between `prepare` and `commit`."""

    # --- Capturing, in two phases, since pickling the rest of the object may fail in between

    def prepare(self, dumps: DumpEntry, user_object: object) -> int:
        """Pickles the touched entries, and returns the size of those that changed."""
        prepared = {}
        size = 0
        sharing = SharingCheck(user_object, shared_types=(Table, FunctionType))
        for key in self.touched:
            row = self._rows.get(key)
            if row is None or key in self.deleted:  # a key that was inserted again has moved to the end
                self._last_serial += 1
                row = _Row(self._last_serial, key, _NEW)
            piece = _RESIDENT
            # Only values are checked for sharing, so an entry with a mutable key is always resident.
            if is_immutable(key) and sharing.is_unshared(self.table, key):
                piece = dumps((row.key, self.base.__getitem__(self.table, key)))
            if piece != row.piece:
                prepared[key] = _Row(row.serial, row.key, piece)
                size += len(piece)
        self._prepared = prepared
        return size

    def preview(self, dumps: DumpEntry, loads: LoadEntry) -> tuple[list[bytes], set[object]]:
        """Returns the pickles of the changed entries that are not resident, and the deleted keys. Records nothing."""
        changed = []
        for key in self.touched:
            row = self._rows.get(key)
            if row is None or key in self.deleted:
                changed.append(dumps((key, self.base.__getitem__(self.table, key))))
            elif not row.is_resident:
                piece = dumps((row.key, self.base.__getitem__(self.table, key)))
                # An entry that was loaded may have another pickle, as a set does in another order.
                if piece != row.piece and piece != dumps(loads(row.piece)):
                    changed.append(piece)
        return changed, {*self.deleted}

    def touch_all(self) -> None:
        """Makes the next `prepare` check every entry."""
        self.touched |= dict.fromkeys(self._rows)

    def pieces(self) -> dict[int, bytes]:
        """Returns the pieces of the last image, by serial."""
        return {row.serial: row.piece for row in self._rows.values()}

    def residents(self) -> Residents:
        """Returns the resident entries as they will be after `commit`, in the order of their serials."""
        rows = [self._rows[key] for key in self._resident_keys if key not in self.deleted and key not in self._prepared]
        rows += [row for row in self._prepared.values() if row.is_resident]
        return [(serial, key, self.base.__getitem__(self.table, key)) for serial, key, _ in sorted(rows)]

    def growth(self) -> int:
        """Returns the bytes that a `commit` would add to the `footprint`."""
        former = [self._rows[key] for key in {*self.deleted, *self._prepared} if key in self._rows]
        return _footprint_of(self._prepared.values()) - _footprint_of(former)

    def footprint(self) -> int:
        """Returns the memory that the committed entries take on a replica."""
        return _footprint_of(self._rows.values())

    def commit(self) -> dict[int, bytes | None]:
        """Accepts what `prepare` has pickled. Returns the changed pieces by serial, with None for a deleted entry."""
        changed: dict[int, bytes | None] = {}
        for key in self.deleted:
            if (row := self._rows.pop(key, None)) is not None:
                changed[row.serial] = None
                self.mutable_keys.discard(key)
                self._resident_keys.pop(key, None)
        for row in self._prepared.values():
            changed[row.serial] = row.piece
            self._store_row(row, self.base.__getitem__(self.table, row.key))
        self._forget_changes()
        return changed

    def _store_row(self, row: _Row, value: object) -> None:
        """Records the row, and updates `mutable_keys` and `_resident_keys`."""
        self._rows[row.key] = row
        if row.is_resident or not is_immutable(value):
            self.mutable_keys.add(row.key)
        else:
            self.mutable_keys.discard(row.key)
        if row.is_resident:
            self._resident_keys[row.key] = None
        else:
            self._resident_keys.pop(row.key, None)

    def _forget_changes(self) -> None:
        self.touched = {}
        self.deleted = set()
        self._prepared = {}

    # --- Loading and rolling back

    def fill(self, pieces: dict[int, bytes], residents: Residents, loads: LoadEntry) -> None:
        """Loads the table from an image."""
        resident_entries = {serial: (key, value) for serial, key, value in residents}
        self.base.clear(self.table)
        self._rows = {}
        self.mutable_keys = set()
        self._resident_keys = {}
        self._forget_changes()
        for serial, piece in pieces.items():
            key, value = resident_entries[serial] if piece == _RESIDENT else loads(piece)
            self.base.__setitem__(self.table, key, value)
            self._store_row(_Row(serial, key, piece), value)
        self._last_serial = max(self._last_serial, max(pieces, default=0))

    def undo(self, residents: Residents, loads: LoadEntry) -> None:
        """Rolls back to the last image. `residents` are that image's resident entries, freshly loaded."""
        if not all(map(is_immutable, self._resident_keys)):
            # A mutable key was loaded as a new object, which may not equal the key that the table has.
            self.fill(self.pieces(), residents, loads)
            return
        for key in (*self.touched, *self.deleted):
            self._restore_entry(key, loads)
        for _, key, value in residents:
            self.base.__setitem__(self.table, key, value)
        if any(key in self._rows for key in self.deleted):
            self._restore_order()
        self._forget_changes()

    def _restore_entry(self, key: object, loads: LoadEntry) -> None:
        """Gives the key its value in the last image, or removes it. A resident entry only gets its place back."""
        row = self._rows.get(key)
        if row is None:
            if key in self.table:
                self.base.__delitem__(self.table, key)
        elif row.is_resident:
            self.base.__setitem__(self.table, key, None)  # `undo` sets the value
        else:
            _, value = loads(row.piece)
            self.base.__setitem__(self.table, key, value)

    def _restore_order(self) -> None:
        """Puts the entries in the order of the last image, since those that were deleted have come back at the end."""
        values = dict(dict.items(self.table))
        self.base.clear(self.table)
        for key in self._rows:
            self.base.__setitem__(self.table, key, values[key])


class _Values(ValuesView[object]):
    """Reads each value through `__getitem__`, so that the table sees the access."""

    _mapping: Table

    def __reversed__(self) -> Iterator[object]:
        return map(self._mapping.__getitem__, reversed(self._mapping))


class _Items(ItemsView[object, object]):
    """Like `_Values`, for `items()`."""

    _mapping: Table

    def __reversed__(self) -> Iterator[object]:
        return ((key, self._mapping[key]) for key in reversed(self._mapping))


if TYPE_CHECKING:
    _Dict = dict[object, Any]
else:
    _Dict = object  # the dict class is the second base of each class in `TABLES`


class Table(_Dict):
    """The base of all tables. A table behaves like the dict that it replaces; only `type()` tells them apart.

    The methods of `dict` bypass `__getitem__` and `__setitem__`, so each one that reaches a value is overridden.
    """

    __slots__ = ()

    base: Any
    """The dict class that the table replaces. Its methods reach the entries without tracking."""
    tracker: Tracker

    def __new__(cls, *arguments: object, **named: object) -> Any:
        return cls.base(*arguments, **named)  # `type(table)(...)` makes a plain dict; only `empty` makes a table

    @classmethod
    def empty(cls, number: int) -> Self:
        """Makes an empty table."""
        table: Self = cls.base.__new__(cls)
        table.tracker = Tracker(table, number)
        return table

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return self.base

    def __reduce_ex__(self, protocol: object) -> tuple[object, ...]:
        arguments = (self.default_factory,) if isinstance(self, defaultdict) else ()
        # A copy or an ordinary pickle is a plain dict: (constructor, arguments, state, list items, dict items).
        return self.base, arguments, None, None, iter(self.items())

    def __iter__(self) -> Any:
        # With `__iter__` overridden, `dict(table)` and `{**table}` read through `__getitem__`.
        return self.base.__iter__(self)

    def __getitem__(self, key: object) -> Any:
        if key in self.tracker.mutable_keys and self.base.__contains__(self, key):
            self.tracker.touched[key] = None
        return self.base.__getitem__(self, key)

    def __setitem__(self, key: object, value: object) -> None:
        if key not in self:
            self.tracker.touched.pop(key, None)  # a new entry goes to the end of `touched`
        self.tracker.touched[key] = None
        self.base.__setitem__(self, key, value)

    def __delitem__(self, key: object) -> None:
        self.base.__delitem__(self, key)
        self.tracker.deleted.add(key)
        self.tracker.touched.pop(key, None)

    def get(self, key: object, default: object = None) -> Any:
        if key in self:
            return self[key]
        return default

    # Reading an immutable value needs no tracking, so the base's faster views serve unless a value is mutable.

    def values(self) -> Any:
        if self.tracker.mutable_keys:
            return _Values(self)
        return self.base.values(self)

    def items(self) -> Any:
        if self.tracker.mutable_keys:
            return _Items(self)
        return self.base.items(self)

    def setdefault(self, key: object, default: object = None) -> Any:
        if key not in self:
            self[key] = default
        return self[key]

    def pop(self, key: object, default: object = _NO_DEFAULT) -> Any:
        if key not in self:
            if default is _NO_DEFAULT:
                raise KeyError(key)
            return default
        value = self[key]
        del self[key]
        return value

    def popitem(self, last: bool = True) -> Any:
        if not self:
            return self.base.popitem(self)  # raises the base's own KeyError
        keys = reversed(self) if last else iter(self)
        key = next(keys)
        return key, self.pop(key)

    def clear(self) -> None:
        self.tracker.deleted.update(self)
        self.tracker.touched.clear()
        self.base.clear(self)

    def update(self, /, *others: Any, **named: Any) -> None:
        if self.base is Counter:
            for key, count in Counter(*others, **named).items():
                self[key] += count
        else:
            for key, value in dict(*others, **named).items():
                self[key] = value

    def __ior__(self: Any, other: Any) -> Any:  # type: ignore[misc]  # as for dict itself
        if self.base is Counter:
            return Counter.__ior__(self, other)
        self.update(other)
        return self


def _move_to_end(self: Any, key: object, last: bool = True) -> None:
    """`OrderedDict.move_to_end` for a table."""
    OrderedDict.move_to_end(self, key, last)
    # Entries are loaded in the order of their serials, so those that are now at the end need new ones.
    renumbered = (key,) if last else self
    for moved in renumbered:
        self.tracker.deleted.add(moved)
        self.tracker.touched.pop(moved, None)
        self.tracker.touched[moved] = None


def _missing(self: defaultdict[object, object], key: object) -> object:
    """`defaultdict.__missing__` for a table. The original bypasses `__setitem__` in newer interpreters."""
    if self.default_factory is None:
        raise KeyError(key)
    value = self.default_factory()
    self[key] = value
    return value


def _table_class(base: type) -> type[Table]:
    """Makes the table class for a dict class. It has the same name, so that reprs and messages do not change."""
    namespace: dict[str, object] = {"__slots__": ("tracker",), "base": base}
    if base is OrderedDict:
        namespace["move_to_end"] = _move_to_end
    elif base is defaultdict:
        namespace["__missing__"] = _missing
    return type(base.__name__, (Table, base), namespace)


TABLES: Final = {base.__name__: _table_class(base) for base in (dict, defaultdict, Counter, OrderedDict)}
"""The table classes, by the name of the dict class that each replaces."""


# --- All the tables of one object

TABLE_ENTRIES_MIN: Final = 200
"""A dict with this many entries is cheaper as a table."""

CONVERSIONS_MAX: Final = 3
"""An attribute that is assigned a new large dict this often stays a plain dict: each new table is logged whole."""

_SEARCH_DEPTH: Final = 2
"""How many levels of nested instances are searched for large dicts."""

type Pieces = dict[int, dict[int, bytes]]
"""The pickled entries, by table number and serial."""


class TableSet:
    """The tables of one object. It makes them from the object's large dicts, and collects their changes for the log.

    Loading takes two steps. Unpickling the root calls `ensure` and `set_state` for each table, and then `fill` or
    `undo` restores the entries. So does capturing: `prepare` comes before the root is pickled, and `commit` after.
    """

    def __init__(self) -> None:
        self.trackers: dict[int, Tracker] = {}
        """The tracker of each table, by the table's number."""
        self._last_number = 0
        """The highest number that a table has been given."""
        self._residents: dict[int, Residents] = {}
        """Between the two steps of loading, the entries that the root holds for each table."""
        self._unlogged: TableChanges = {}
        """The committed changes that are not logged yet."""
        self._conversions: Counter[str] = Counter()
        """How often a dict has become a table, by the attribute's name."""

    # --- Loading

    def ensure(self, class_name: str, number: int) -> Table:
        """Returns the table with this number. If there is none, makes an empty one for the dict class of that name."""
        if number not in self.trackers:
            self.trackers[number] = TABLES[class_name].empty(number).tracker
        return self.trackers[number].table

    def set_state(self, table: Table, default_factory: Callable[[], object] | None, residents: Residents) -> None:
        """Takes the parts of a table that the root holds."""
        self._residents[table.tracker.number] = residents
        if isinstance(table, defaultdict):
            table.default_factory = default_factory

    def fill(self, pieces: Pieces, loads: LoadEntry) -> None:
        """Loads the entries that the log has."""
        for number, tracker in self.trackers.items():
            tracker.fill(pieces.get(number, {}), self._residents.pop(number), loads)
        self._last_number = max(pieces, default=0)

    def undo(self, loads: LoadEntry) -> None:
        """Rolls the entries back to the last `commit`."""
        for number, tracker in self.trackers.items():
            tracker.undo(self._residents.pop(number), loads)

    # --- Capturing

    def prepare(self, dumps: DumpEntry, user_object: object) -> int:
        """Pickles the touched entries, and returns the size of those that have changed."""
        size = 0
        for tracker in self.trackers.values():
            if tracker.touched:
                size += tracker.prepare(dumps, user_object)
        return size

    def preview(self, dumps: DumpEntry, loads: LoadEntry) -> dict[int, object]:
        """Returns `Tracker.preview` of each table that has changed, by the table's number."""
        previews = {number: tracker.preview(dumps, loads) for number, tracker in self.trackers.items()}
        return {number: preview for number, preview in previews.items() if any(preview)}

    def growth(self, numbers_in_use: Container[int]) -> int:
        """Returns the bytes that a `commit` would add to the `footprint`."""
        trackers = self.trackers.items()
        return sum(one.growth() if number in numbers_in_use else -one.footprint() for number, one in trackers)

    def footprint(self) -> int:
        """Returns the memory that the committed entries take on a replica."""
        return sum(tracker.footprint() for tracker in self.trackers.values())

    def commit(self, numbers_in_use: Container[int]) -> int:
        """Accepts the changes of the tables in use, and drops the other tables. Returns how many entries changed."""
        count = 0
        for number, tracker in [*self.trackers.items()]:
            if number not in numbers_in_use:
                del self.trackers[number]
                self._unlogged[number] = None
                if not tracker.table:  # it was emptied, and not replaced with a copy
                    self._conversions.clear()
            elif tracker.touched or tracker.deleted:
                changed = tracker.commit()
                if changed:
                    unlogged = self._unlogged.setdefault(number, {})
                    assert unlogged is not None  # the number of a dropped table is not used again
                    unlogged.update(changed)
                    count += len(changed)
        return count

    def convert_large_dicts(self, user_object: object, own_ids: Container[int]) -> bool:
        """Replaces the large dicts in the object's attributes with tables. Returns whether there were any.

        `own_ids` has the `id()` of each of the user's classes. Only their instances are searched.
        """
        has_converted = False
        for attributes in _attribute_dicts(user_object, own_ids, _SEARCH_DEPTH):
            for name in _convertible_names(attributes):
                if self._conversions[name] < CONVERSIONS_MAX:
                    self._conversions[name] += 1
                    attributes[name] = self.to_table(attributes[name])
                    has_converted = True
        return has_converted

    def to_table(self, plain: dict[object, object]) -> Table:
        """Returns a new table with the same entries. All count as touched, so the next `prepare` pickles them."""
        self._last_number += 1
        table = self.ensure(type(plain).__name__, self._last_number)
        self._unlogged[self._last_number] = {}
        default_factory = plain.default_factory if isinstance(plain, defaultdict) else None
        self.set_state(table, default_factory, residents=())
        for key, value in plain.items():
            table[key] = value
        return table

    # --- Reporting to the log

    def pieces(self) -> Pieces:
        """Returns the pieces of all tables as of the last `commit`."""
        return {number: tracker.pieces() for number, tracker in self.trackers.items()}

    def take_changes(self) -> TableChanges:
        """Returns the changes that are not logged yet, and marks them as logged."""
        changes = self._unlogged
        self._unlogged = {}
        return changes

    def mark_unlogged(self) -> None:
        """Marks all entries as not logged."""
        self._unlogged = {number: {**tracker.pieces()} for number, tracker in self.trackers.items()}


def _convertible_names(attributes: dict[str, object]) -> list[str]:
    """Returns the attributes that are the only reference to a large dict. Any other would keep the old dict."""
    attributes["$"] = {}  # a probe: its count is that of a dict with exactly one reference
    counts = {name: sys.getrefcount(attributes[name]) for name in attributes}
    del attributes["$"]
    return [name for name, value in attributes.items() if counts[name] == counts["$"] and _is_large_dict(value)]


def _is_large_dict(value: Any) -> bool:
    table_class = TABLES.get(type(value).__name__)
    return table_class is not None and type(value) is table_class.base and len(value) >= TABLE_ENTRIES_MIN


def _attribute_dicts(instance: object, own_ids: Container[int], depth: int) -> Iterator[dict[str, Any]]:
    """Yields the `__dict__` of an instance, and those of the user's instances nested in it, down to `depth`."""
    if id(type(instance)) not in own_ids or type(getattr(instance, "__dict__", None)) is not dict:
        return
    yield vars(instance)
    if depth:
        for name in [*vars(instance)]:  # a list of the values would add to their reference counts
            yield from _attribute_dicts(vars(instance)[name], own_ids, depth - 1)
