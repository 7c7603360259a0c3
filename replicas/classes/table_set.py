# SPDX-License-Identifier: Apache-2.0
"""All the tables of one object: makes them of its large dicts, and collects their changes for the log.

`tables.py` explains *tables*, their *pieces* and their *resident* entries. The *root* is the pickle of the rest of the
object, which refers to each table by its number.
"""

import sys
from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterator
from typing import Any, Final

from replicas.classes.tables import TABLES, DumpEntry, LoadEntry, Residents, Table, Tracker
from replicas.classes.worker_messages import TableChanges

__all__ = ["Pieces", "TableSet"]

TABLE_ENTRIES_MIN: Final = 200
"""A dict with this many entries is cheaper as a table."""

CONVERSIONS_MAX: Final = 3
"""An attribute that is assigned a new large dict this often stays a plain dict: each new table is logged whole."""

_SEARCH_DEPTH: Final = 2
"""How many levels of nested instances are searched for large dicts."""

type Pieces = dict[int, dict[int, bytes]]
"""The pickled entries, by table number and serial."""


class TableSet:
    """The tables of one object.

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

    # --- loading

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

    # --- capturing

    def prepare(self, dumps: DumpEntry, user_object: object) -> int:
        """Pickles the touched entries, and returns the size of those that have changed."""
        size = 0
        for tracker in self.trackers.values():
            if tracker.touched:
                size += tracker.prepare(dumps, user_object)
        return size

    def preview(self, dumps: DumpEntry, loads: LoadEntry) -> dict[int, object]:
        """As `Tracker.preview`, by number, for the tables that have changed."""
        previews = {number: tracker.preview(dumps, loads) for number, tracker in self.trackers.items()}
        return {number: preview for number, preview in previews.items() if any(preview)}

    def growth(self, numbers_in_use: Container[int]) -> int:
        """What a `commit` would add to the `footprint`."""
        trackers = self.trackers.items()
        return sum(one.growth() if number in numbers_in_use else -one.footprint() for number, one in trackers)

    def footprint(self) -> int:
        """The memory that the committed entries take on a replica."""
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

    # --- for the log

    def pieces(self) -> Pieces:
        """The entries as of the last `commit`."""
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
    """The attributes that are the only reference to a large dict. Any other reference would keep the old dict."""
    attributes["$"] = {}  # a probe: its count is that of a dict with exactly one reference
    counts = {name: sys.getrefcount(attributes[name]) for name in attributes}
    del attributes["$"]
    return [name for name, value in attributes.items() if counts[name] == counts["$"] and _is_large_dict(value)]


def _is_large_dict(value: Any) -> bool:
    table_class = TABLES.get(type(value).__name__)
    return table_class is not None and type(value) is table_class.base and len(value) >= TABLE_ENTRIES_MIN


def _attribute_dicts(instance: object, own_ids: Container[int], depth: int) -> Iterator[dict[str, Any]]:
    """The `__dict__` of an instance, and those of the user's instances nested in it, to `depth`."""
    if id(type(instance)) not in own_ids or type(getattr(instance, "__dict__", None)) is not dict:
        return
    yield vars(instance)
    if depth:
        for name in [*vars(instance)]:  # a list of the values would add to their reference counts
            yield from _attribute_dicts(vars(instance)[name], own_ids, depth - 1)
