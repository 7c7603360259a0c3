# SPDX-License-Identifier: Apache-2.0
"""Dict, Namespace, Value, List and Array: one class, a sequence of opaque values under opaque keys.

Each write gives its entry a new *version*, from a counter of the container. A write may be conditional on a version,
which is all that clients need for an atomic read-modify-write. An entry is addressed by a *place*: its key, or its
index. Mappings keep their entries in the order of insertion; sequences make up the keys of theirs.
"""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from itertools import chain
from operator import attrgetter
from typing import Any, ClassVar, Final, NamedTuple, TypeAlias

from dthreading.wire.kinds.containers import identity_of, pack_numbers, pack_strings, unpack_strings
from dthreading.wire.kinds.item_refs import is_item_ref
from dthreading.wire.limits import ENTRIES_MAX, ITEM_BYTES_MAX, KEY_BYTES_MAX, PART_BYTES
from replicas.objects.base import Caller, Refused, Replicated, Services, Waiter, WaitQueue, operation
from replicas.objects.kinds.large_items import LargeItems
from replicas.objects.usage import add_count

__all__ = ["Array", "Container", "Dict", "List", "Namespace", "Value"]

ENTRY_BYTES: Final = 300
"""The memory that an entry takes besides its key and value. It counts against the quota."""

PAGE_ROWS_MAX: Final = 32_768
"""The rows of one answer of `rows`. Other calls wait while it is made, for some twenty milliseconds."""

PAGE_BYTES_MAX: Final = ITEM_BYTES_MAX + 4 * 1024 * 1024
"""The size of that answer. It must hold the largest value that travels whole, and fit a frame."""

_ROW_BYTES: Final = 32
_SERIAL_BYTES: Final = 8
"""The sizes in a page of a row without its key and value, and of one serial in the order."""

_ENTRY: Final = 0
_PIECE: Final = 1
_STAGED: Final = 2
"""The rows of a snapshot: an entry, a leading piece of the next entry's value, and a part that is not written yet."""

Row: TypeAlias = tuple[bytes, bytes, int, int]
"""An entry as clients get it: key, value, assigned, version. The value is empty if it has to be read in parts."""

_version_of: Final = attrgetter("version")


class Entry(NamedTuple):
    """One key and its value."""

    key: bytes
    value: bytes
    serial: int
    """The version with which the key was inserted."""
    assigned: int
    """The version of the last write that replaced the value, rather than changed one that it had read."""
    version: int
    writer: int
    """The session whose quota it counts against; 0 for none. Not in snapshots."""

    def row(self, *, with_value: bool = True) -> Row:
        fits = with_value and len(self.value) <= ITEM_BYTES_MAX
        return self.key, self.value if fits else b"", self.assigned, self.version


class _WaitersByKey(WaitQueue):
    """Waiters whose payload is a key, or None for the whole container. A write looks only at those of its key."""

    __slots__ = ("by_key",)

    def __init__(self, owner: Replicated) -> None:
        super().__init__(owner)
        self.by_key: dict[bytes | None, dict[Waiter, None]] = {}

    def park(self, waiter: Waiter) -> None:
        super().park(waiter)
        self.by_key.setdefault(waiter.payload, {})[waiter] = None

    def remove(self, waiter: Waiter) -> None:
        super().remove(waiter)
        del self.by_key[waiter.payload][waiter]
        if not self.by_key[waiter.payload]:
            del self.by_key[waiter.payload]

    def wake(self, key: bytes) -> None:
        """Answers those who wait for a change of that key, or of any."""
        for waiter in (*self.by_key.get(key, ()), *self.by_key.get(None, ())):
            waiter.leave()
            waiter.answer(True)


class Container(Replicated):
    """The argument of an attachment, if any, is `(batch,)` with the initial content. It is used if nothing was ever
    written, and is not kept. `expected` is always a version, with 0 for a missing entry and None for any.
    """

    since = 4
    parameters_text = "its initial content or no arguments"
    is_sequence: ClassVar[bool] = False

    def __init__(self, machine: Services, *arguments: Any) -> None:
        super().__init__(machine)
        self._initial = arguments
        self.stored: dict[int, int] = {}
        # Invariant: `order` has the keys of `entries`. In a mapping, their serials ascend.
        self.entries: dict[bytes, Entry] = {}
        self.order: list[bytes] = []
        self.version = 0
        self.is_written = False
        self.had_initial = False
        """If so it is kept when it is empty, or the next client would bring the initial content back."""
        self.staged = LargeItems(self._add_bytes)
        """Values and batches that are too large for one call, while their parts arrive."""
        self.waiting = _WaitersByKey(self)
        self._pieces: list[bytes] = []
        """The leading pieces of a large value, while a snapshot is loaded."""

    # --- reads

    @operation(reads=True)
    def size(self, call: Caller) -> int:
        """The number of entries."""
        return len(self.order)

    @operation(reads=True)
    def entry(self, call: Caller, place: bytes | int, with_value: bool) -> Row | None:
        """The entry at that place, if there is one."""
        found = self._find(place)
        return None if found is None else found.row(with_value=with_value)

    @operation(reads=True)
    def value_part(self, call: Caller, key: bytes, expected: int, index: int) -> bytes | None:
        """One part of a large value; empty after the last. None if the entry has changed."""
        found = self._find(key)
        if found is None or found.version != expected:
            return None
        return found.value[index * PART_BYTES : (index + 1) * PART_BYTES]

    @operation(reads=True)
    def rows(self, call: Caller, start: int | None, stop: int | None, after: int, with_values: bool) -> Any:
        """A page of the entries in that slice whose version is above `after`, the oldest first.

        Answers the container's version, each row's (serial, assigned, version), each row's (key, value), and on the
        last page the serials of the whole slice, in order. An entry that is written between two pages comes again on a
        later one, so the pages add up to the state at the last.
        """
        chosen = [self.entries[key] for key in self.order[start:stop]]
        numbers: list[int] = []
        strings: list[bytes] = []
        room = PAGE_BYTES_MAX
        newer = sorted([entry for entry in chosen if entry.version > after], key=_version_of)
        for entry in newer[:PAGE_ROWS_MAX]:
            key, value, assigned, version = entry.row(with_value=with_values)
            room -= len(key) + len(value) + _ROW_BYTES
            if room < 0:
                break
            numbers += (entry.serial, assigned, version)
            strings += (key, value)
        is_last = len(newer) <= PAGE_ROWS_MAX and room >= _SERIAL_BYTES * len(chosen)
        order = pack_numbers([entry.serial for entry in chosen]) if is_last else None
        return self.version, pack_numbers(numbers), pack_strings(strings), order

    @operation(takes=True)
    def changed(self, call: Caller, key: bytes | None, expected: int, thread: int) -> Any:
        """Answers True once that entry, or the container, has another version; False if the caller times out first."""
        if key is None:
            return self.version != expected or call.park(self.waiting, None, thread)
        _check_key(key)
        return not _matches(self._find(key), expected) or call.park(self.waiting, identity_of(key), thread)

    # --- writes

    @operation(takes=True)
    def store(self, call: Caller, place: bytes | int, value: bytes, expected: int | None) -> tuple[bool, Row | None]:
        """Sets one value, if the entry is as expected. Only a key of a mapping can be added.

        Answers whether it did, and the entry as it is now; after a write without the value, which the caller has.
        """
        value = self._received(call.session, value)
        found = self._find(place)
        if not _matches(found, expected):
            return False, None if found is None else found.row()
        if found is not None:
            entry = self._put(found.key, value, call.session, keeps_assigned=expected is not None)
        elif isinstance(place, bytes) and not self.is_sequence:
            self._put_all(call.session, [place, value])
            entry = self.entries[self.order[-1]]
        else:
            return False, None
        return True, entry.row(with_value=False)

    @operation(takes=True)
    def update(self, call: Caller, batch: bytes, only_first: bool) -> None:
        """Adds the values of a batch to a sequence, or its keys and values to a mapping. With `only_first`, the batch
        is the initial content.
        """
        strings = _unpacked(self._received(call.session, batch))
        if only_first:
            self._initialize(call.session, strings)
        else:
            self._put_all(call.session, strings)

    @operation(takes=True)
    def splice(self, call: Caller, start: int | None, stop: int | None, batch: bytes, expected: int | None) -> bool:
        """Replaces a slice of a sequence. Answers False if the container's version is not as expected."""
        values = _unpacked(self._received(call.session, batch))
        if not self.is_sequence:
            raise Refused("type", f"a {self.kind} has no slices")
        if expected not in {None, self.version}:
            return False
        self._splice(call.session, slice(start, stop), values)
        return True

    @operation
    def cut(self, call: Caller, start: int | None, stop: int | None) -> None:
        """Removes a slice. Unlike `splice`, it is allowed to a client that is over its quota."""
        self._splice(call.session, slice(start, stop), [])

    @operation
    def remove(self, call: Caller, place: bytes | int, with_value: bool, expected: int | None) -> Row | None:
        """Removes an entry and answers it. None: there is none, or it is not as expected. If the value is asked for and
        too large for an answer, the entry stays.
        """
        found = self._find(place)
        if found is None or not _matches(found, expected):
            return None
        if with_value and len(found.value) > ITEM_BYTES_MAX:
            return found.row()
        if isinstance(place, int):
            index = place % len(self.order)
        elif self.is_sequence:
            raise Refused("type", f"an element of a {self.kind} is removed by its index")
        else:
            index = bisect_left(self.order, found.serial, key=lambda key: self.entries[key].serial)
        self._splice(call.session, slice(index, index + 1), [])
        return found.row(with_value=with_value)

    @operation(takes=True)
    def stage(self, call: Caller, item_ref: bytes, index: int, part: bytes) -> None:
        """Adds a part to a large value or batch. A write then names it by its item reference."""
        if not is_item_ref(item_ref):
            raise Refused("value", "that is not an item reference")
        self.staged.add(call.session, item_ref, index, part)
        self.machine.add_holder(call.session, self)

    @operation
    def unstage(self, call: Caller, item_ref: bytes) -> None:
        """Drops the parts of a write that the caller has abandoned."""
        self._take_staged(call.session, item_ref)

    # --- inside

    def _find(self, place: bytes | int) -> Entry | None:
        if isinstance(place, bytes):
            return self.entries.get(identity_of(place))
        return self.entries[self.order[place]] if -len(self.order) <= place < len(self.order) else None

    def _received(self, session: int, data: bytes) -> bytes:
        """The argument itself, or the staged bytes that it refers to."""
        if is_item_ref(data):
            parts = self._take_staged(session, data)
            if parts is None:
                raise Refused("outcome_unknown", "a large value was not written: its session ended while it was sent")
            return b"".join(parts)
        limit = self.machine.limits.item_bytes_max
        if len(data) > limit:
            raise Refused("limit", f"a write of {len(data)} bytes; the group allows {limit} (item_bytes_max)")
        return data

    def _take_staged(self, session: int, item_ref: bytes) -> list[bytes] | None:
        large = self.staged.find(item_ref)
        if large is None or large.holder != session:
            return None
        self.staged.drop(item_ref)
        if not self.staged.held_by(session):
            self.machine.remove_holder(session, self)
        return large.parts

    def _initialize(self, writer: int, strings: list[bytes]) -> None:
        if strings and not self.is_written:
            self._put_all(writer, strings)
            self.had_initial = True

    def _put_all(self, writer: int, strings: list[bytes]) -> None:
        """Checks the whole batch, and then writes it."""
        if self.is_sequence:
            self._splice(writer, slice(len(self.order), None), strings)
            return
        keys, values = strings[::2], strings[1::2]
        if len(keys) != len(values):
            raise Refused("value", "a batch has a key without a value")
        for key in keys:
            _check_key(key)
        added = {identity: None for identity in map(identity_of, keys) if identity not in self.entries}
        self._check_room(len(added))
        self.order += added
        for key, value in zip(keys, values, strict=True):
            self._put(key, value, writer)

    def _splice(self, writer: int, where: slice, values: list[bytes]) -> None:
        removed = self.order[where]
        self._check_room(len(values) - len(removed))
        for key in removed:
            self._count(self.entries.pop(key), -1)
            self._note_change(key)
        added = [(self.version + n).to_bytes(_SERIAL_BYTES) for n in range(1, len(values) + 1)]
        self.order[where] = added
        for key, value in zip(added, values, strict=True):
            self._put(key, value, writer)

    def _put(self, key: bytes, value: bytes, writer: int, *, keeps_assigned: bool = False) -> Entry:
        """Writes an entry whose key is in `order` already."""
        identity = identity_of(key)
        self._note_change(identity)
        version, former = self.version, self.entries.get(identity)
        if former is None:
            entry = Entry(key, value, version, version, version, writer)
        else:
            assigned = former.assigned if keeps_assigned else version
            entry = Entry(former.key, value, former.serial, assigned, version, writer)
        self.entries[identity] = entry
        if former is None or former.writer != writer or len(former.value) != len(value):
            self._count(entry, 1)
            if former is not None:
                self._count(former, -1)
        return entry

    def _note_change(self, identity: bytes) -> None:
        self.version += 1
        self.is_written = True
        if self.waiting.by_key:
            self.waiting.wake(identity)

    def _check_room(self, added: int) -> None:
        if len(self.order) + added > ENTRIES_MAX:
            raise Refused(
                "limit", f"{self.kind} {self.name!r} would have more than {ENTRIES_MAX} entries (ENTRIES_MAX)"
            )

    def _count(self, entry: Entry, sign: int) -> None:
        self._add_bytes(entry.writer, sign * (len(entry.key) + len(entry.value) + ENTRY_BYTES))

    def _add_bytes(self, writer: int, n: int) -> None:
        add_count(self.stored, writer, n)
        self.usage.add_bytes(writer, n)

    # --- hooks of `Replicated`

    def created(self) -> None:
        # A slot changes at most 2 * ENTRIES_MAX entries, so no earlier object of this name had any of our versions.
        self.version = self.machine.applied * 2 * ENTRIES_MAX
        initial, self._initial = self._initial, ()
        self.admit(initial)

    def admit(self, arguments: tuple[Any, ...]) -> bool:
        match arguments:
            case ():
                pass
            case ((bytes(batch),),):
                if not self.is_written:
                    self.machine.touch(self)
                    self._initialize(0, _unpacked(self._received(0, batch)))
            case _:
                raise Refused("type", f"{self.kind}() takes {self.parameters_text}")
        return True

    def session_ended(self, session: int) -> None:
        self.staged.drop(*self.staged.held_by(session))

    def holders(self) -> tuple[int, ...]:
        return tuple(dict.fromkeys(large.holder for large in self.staged.values()))

    def title(self, waiter: Waiter) -> str:
        return f"{self.kind}.wait_for"

    def summary(self) -> dict[str, Any]:
        return {"entries": len(self.order), "bytes": sum(self.stored.values())}

    def is_initial(self) -> bool:
        return not (self.order or self.staged or self.had_initial)

    def dump(self) -> tuple[Any, ...]:
        return (self.version, self.is_written, self.had_initial)

    def load(self, state: tuple[Any, ...]) -> None:
        self.version, self.is_written, self.had_initial = state

    def dump_rows(self) -> Iterable[Any]:
        entries = list(map(self.entries.__getitem__, self.order))
        staged = [(_STAGED, *row) for row in self.staged.dump_rows()]
        return chain(chain.from_iterable(map(_snapshot_rows, entries)), staged)

    def load_row(self, row: Any) -> None:
        which, *fields = row
        if which == _STAGED:
            self.staged.load_row(tuple(fields))
        elif which == _PIECE:
            self._pieces += fields
        else:
            key, last_piece, serial, assigned, version = fields
            entry = Entry(key, b"".join([*self._pieces, last_piece]), serial, assigned, version, 0)
            self._pieces.clear()
            self.order.append(identity_of(key))
            self.entries[self.order[-1]] = entry
            self._count(entry, 1)


def _snapshot_rows(entry: Entry) -> Iterable[tuple[Any, ...]]:
    """The rows of one entry. The pieces of a large value come first, since no row may be large."""
    start = 0
    while len(entry.value) - start > PART_BYTES:
        yield _PIECE, entry.value[start : start + PART_BYTES]
        start += PART_BYTES
    yield _ENTRY, entry.key, entry.value[start:], entry.serial, entry.assigned, entry.version


def _matches(entry: Entry | None, expected: int | None) -> bool:
    return expected is None or expected == (0 if entry is None else entry.version)


def _check_key(key: bytes) -> None:
    if len(key) > KEY_BYTES_MAX:
        raise Refused("limit", f"a key of {len(key)} bytes; the most is {KEY_BYTES_MAX} (KEY_BYTES_MAX)")


def _unpacked(batch: bytes) -> list[bytes]:
    try:
        return unpack_strings(batch, 2 * ENTRIES_MAX)
    except ValueError as error:
        raise Refused("value", f"{error}; a container has at most {ENTRIES_MAX} entries (ENTRIES_MAX)") from None


# The names differ so that an operator sees what a program has made, and a name that is used for two of them is refused.


class Dict(Container):
    kind = "Dict"


class Namespace(Container):
    kind = "Namespace"


class Value(Container):
    kind = "Value"


class List(Container):
    kind = "List"
    is_sequence = True


class Array(List):
    kind = "Array"
