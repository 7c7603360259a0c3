# SPDX-License-Identifier: Apache-2.0
"""Large dicts, stored entry by entry. A *table* tracks which entries were accessed since the last image, and only those
are pickled again.

That works for an entry that shares nothing mutable with the rest of the object. One that does is *resident*: it is
pickled with the rest, each time. Reference counts tell the two apart, the one thing here that relies on CPython.
"""

from __future__ import annotations

import gc
import sys
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable, ItemsView, Iterator, ValuesView
from types import FunctionType
from typing import Any, Final, NamedTuple

from dthreading.wire.classes.instance_parts import ATOMS, is_immutable

__all__ = ["TABLES", "Table", "Tracker"]

_NOTHING: Final[Any] = object()


class _Row(NamedTuple):
    """An entry as the last image has it."""

    serial: int
    key: Any
    piece: bytes
    """Key and value, pickled. Empty: it is resident."""


class Tracker:
    """Tracks the entries of one table: their last pickles, and which have been accessed or deleted since."""

    def __init__(self, table: Any, base: Any, number: int) -> None:
        self.table, self.base, self.number = table, base, number
        self.rows: dict[Any, _Row] = {}
        self.mutable: set[Any] = set()
        """Keys whose values can change in place, so that reading one counts as touching it."""
        self.resident: dict[Any, None] = {}
        self.touched: dict[Any, None] = {}
        """Keys of entries that may have changed; new ones are in the order of insertion."""
        self.gone: set[Any] = set()
        self._serial = 0
        self._prepared: dict[Any, _Row] = {}

    # --- to an image, in two phases, since pickling the rest of the object may fail in between

    def prepare(self, dumps: Callable[[Any], bytes], root: object) -> int:
        """Pickles what was touched; returns how many bytes of it are new."""
        prepared, size = {}, 0
        shared: set[int] = set()
        for key in self.touched:
            row = None if key in self.gone else self.rows.get(key)
            if row is None:
                self._serial += 1
                row = _Row(self._serial, key, b"?")
            is_alone = is_immutable(key) and self._is_alone(key, root, shared)
            piece = dumps((row.key, self.base.__getitem__(self.table, key))) if is_alone else b""
            if piece != row.piece:
                prepared[key] = _Row(row.serial, row.key, piece)
                size += len(piece)
        self._prepared = prepared
        return size

    def residents(self) -> list[tuple[int, Any, Any]]:
        """Serial, key and value of the resident entries, which the image itself holds."""
        rows = [self.rows[key] for key in self.resident if key not in self.gone and key not in self._prepared]
        rows += [row for row in self._prepared.values() if not row.piece]
        return [(serial, key, self.base.__getitem__(self.table, key)) for serial, key, _ in sorted(rows)]

    def commit(self) -> dict[int, bytes | None]:
        """The image is taken; returns what has changed, by serial."""
        changed: dict[int, bytes | None] = {}
        for key in self.gone:
            if (row := self.rows.pop(key, None)) is not None:
                changed[row.serial] = None
                self.mutable.discard(key)
                self.resident.pop(key, None)
        for row in self._prepared.values():
            changed[row.serial] = row.piece
            self._enter(row, self.base.__getitem__(self.table, row.key))
        self.touched, self.gone, self._prepared = {}, set(), {}
        return changed

    def _enter(self, row: _Row, value: Any) -> None:
        self.rows[row.key] = row
        (self.mutable.discard if row.piece and is_immutable(value) else self.mutable.add)(row.key)
        if row.piece:
            self.resident.pop(row.key, None)
        else:
            self.resident[row.key] = None

    def _is_alone(self, key: Any, root: object, shared: set[int]) -> bool:
        """Whether only the table refers to the mutable parts of that value.

        `shared` collects the ids of the parts of values that are not alone, so that linked entries are walked once.
        """
        if is_immutable(self.base.__getitem__(self.table, key)):
            return True
        # An empty list shows how many references the counting itself makes, on this interpreter.
        start: list[Any] = [self.base.__getitem__(self.table, key), []]
        parts, inside = _parts(start, root, shared)
        outside = [sys.getrefcount(part) - inside[id(part)] for part in parts]
        if parts and sum(outside) == len(outside) * outside[0] + 1:
            return True
        shared.update(inside.keys() - {id(start[1])})
        return False

    # --- and back

    def fill(self, pieces: dict[int, bytes], residents: Any, loads: Callable[[bytes], Any]) -> None:
        """Loads the table from an image."""
        held = {serial: (key, value) for serial, key, value in residents}
        self.base.clear(self.table)
        self.rows, self.mutable, self.resident, self.touched, self.gone = {}, set(), {}, {}, set()
        for serial, piece in pieces.items():
            key, value = loads(piece) if piece else held[serial]
            self.base.__setitem__(self.table, key, value)
            self._enter(_Row(serial, key, piece), value)
        self._serial, self._prepared = max(self._serial, max(pieces, default=0)), {}

    def undo(self, residents: Any, loads: Callable[[bytes], Any]) -> None:
        """Rolls back to the last image. `residents`: that image's resident entries, freshly loaded."""
        table, base, rows = self.table, self.base, self.rows
        if not all(map(is_immutable, self.resident)):
            self.fill({row.serial: row.piece for row in rows.values()}, residents, loads)
            return
        for key in (*self.touched, *self.gone):
            row = rows.get(key)
            if row is not None:
                _, value = loads(row.piece) if row.piece else (key, None)
                base.__setitem__(table, key, value)
            elif key in table:
                base.__delitem__(table, key)
        for _, key, value in residents:
            base.__setitem__(table, key, value)
        if any(key in rows for key in self.gone):  # restore the order of deleted entries
            values = dict(dict.items(table))
            base.clear(table)
            for key in rows:
                base.__setitem__(table, key, values[key])
        self.touched, self.gone, self._prepared = {}, set(), {}


def _parts(start: list[Any], root: object, shared: set[int]) -> tuple[list[Any], dict[int, int]]:
    """The mutable objects reachable from the value in `start`, after its probe, and the references to each from among
    them. No objects if they lead to the instance, a table, a function or one whose id is in `shared`.
    """
    value, probe = start
    parts, inside = [probe, value], {id(probe): 1, id(value): 1}
    for part in parts:
        if part is root or id(part) in shared or isinstance(part, Table | FunctionType):
            return [], inside
        for inner in gc.get_referents(part):
            if type(inner) in ATOMS:
                continue
            if id(inner) in inside:
                inside[id(inner)] += 1
            elif not is_immutable(inner):
                inside[id(inner)] = 1
                parts.append(inner)
    return parts, inside


class _Values(ValuesView[Any]):
    """Reads each value through `__getitem__`, so that the table sees the access."""

    _mapping: Any

    def __reversed__(self) -> Iterator[Any]:
        return map(self._mapping.__getitem__, reversed(self._mapping))


class _Items(ItemsView[Any, Any]):
    _mapping: Any

    def __reversed__(self) -> Iterator[Any]:
        return ((key, self._mapping[key]) for key in reversed(self._mapping))


class Table:
    """The base of all tables. A table behaves like the dict that it replaces; only `type()` tells them apart."""

    __slots__ = ()

    base: Any
    tracker: Tracker

    def __new__(cls, *arguments: Any, **named: Any) -> Any:
        return cls.base(*arguments, **named)  # a copy is a plain dict

    @classmethod
    def made(cls, number: int) -> Any:
        """Makes an empty table."""
        table = cls.base.__new__(cls)
        table.tracker = Tracker(table, cls.base, number)
        return table

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return self.base

    def __reduce_ex__(self: Any, protocol: Any) -> Any:
        return self.base, (self.default_factory,) if self.base is defaultdict else (), None, None, iter(self.items())

    def __iter__(self) -> Any:  # else C code would copy the entries without asking for them
        return self.base.__iter__(self)

    def __getitem__(self, key: Any) -> Any:
        if key in self.tracker.mutable and self.base.__contains__(self, key):
            self.tracker.touched[key] = None
        return self.base.__getitem__(self, key)

    def __setitem__(self: Any, key: Any, value: Any) -> None:
        if key not in self:
            self.tracker.touched.pop(key, None)
        self.tracker.touched[key] = None
        self.base.__setitem__(self, key, value)

    def __delitem__(self, key: Any) -> None:
        self.base.__delitem__(self, key)
        self.tracker.gone.add(key)
        self.tracker.touched.pop(key, None)

    def get(self: Any, key: Any, default: Any = None) -> Any:
        return self[key] if key in self else default  # noqa: SIM401 - this is `get`

    def values(self: Any) -> Any:
        return _Values(self) if self.tracker.mutable else self.base.values(self)

    def items(self: Any) -> Any:
        return _Items(self) if self.tracker.mutable else self.base.items(self)

    def setdefault(self: Any, key: Any, default: Any = None) -> Any:
        if key not in self:
            self[key] = default
        return self[key]

    def pop(self: Any, key: Any, default: Any = _NOTHING) -> Any:
        if key not in self:
            if default is _NOTHING:
                raise KeyError(key)
            return default
        value = self[key]
        del self[key]
        return value

    def popitem(self: Any, last: bool = True) -> Any:
        if not self:
            return self.base.popitem(self)
        key = next(reversed(self) if last else iter(self))
        return key, self.pop(key)

    def clear(self: Any) -> None:
        self.tracker.gone.update(self)
        self.tracker.touched.clear()
        self.base.clear(self)

    def update(self: Any, /, *others: Any, **named: Any) -> None:
        if self.base is Counter:
            for key, count in Counter(*others, **named).items():
                self[key] += count
        else:
            for key, value in dict(*others, **named).items():
                self[key] = value

    def __ior__(self: Any, other: Any) -> Any:
        if self.base is Counter:
            return Counter.__ior__(self, other)
        self.update(other)
        return self


def _move_to_end(self: Any, key: Any, last: bool = True) -> None:
    OrderedDict.move_to_end(self, key, last)
    for moved in (key,) if last else self:  # entries come back in the order of their serials
        self.tracker.gone.add(moved)
        self.tracker.touched.pop(moved, None)
        self.tracker.touched[moved] = None


def _missing(self: Any, key: Any) -> Any:
    """Newer interpreters insert the default without calling `__setitem__`."""
    if self.default_factory is None:
        raise KeyError(key)
    value = self[key] = self.default_factory()
    return value


def _table_class(base: type) -> Any:
    own: dict[type, Any] = {OrderedDict: {"move_to_end": _move_to_end}, defaultdict: {"__missing__": _missing}}
    return type(base.__name__, (Table, base), {"__slots__": ("tracker",), "base": base, **own.get(base, {})})


TABLES: Final = {base.__name__: _table_class(base) for base in (dict, defaultdict, Counter, OrderedDict)}
"""The table classes, by the name of the dict class that each replaces."""
