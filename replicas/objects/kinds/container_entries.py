# SPDX-License-Identifier: Apache-2.0
"""The entries of a container: their order, versions, expiry and bytes, and the callers who wait for their changes."""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import chain
from typing import Any, ClassVar, Final, NamedTuple, TypeAlias

from dthreading.wire.kinds.containers import identity_of
from dthreading.wire.limits import ITEM_BYTES_MAX, PART_BYTES
from replicas.objects.base import Replicated, Services, Waiter, WaitQueue
from replicas.objects.clock import SOON
from replicas.objects.kinds.blocks import Blocks
from replicas.objects.kinds.expiry import Expiry
from replicas.objects.kinds.large_items import LargeItems
from replicas.objects.kinds.shards import BY_HASH, BY_SERIAL, Shards
from replicas.objects.usage import add_count

__all__ = [
    "ENTRY_BYTES",
    "KEY",
    "SERIAL",
    "SERIAL_BYTES",
    "VERSION",
    "ContainerEntries",
    "ContainerEntry",
    "Row",
    "WaitersByKey",
    "last_piece",
    "pieces",
]

ENTRY_BYTES: Final = 300
"""The memory that an entry takes besides its key and value. It counts against the quota."""

SERIAL_BYTES: Final = 8
"""The size of a serial in an answer, and as the key of a sequence's entry."""

_ENTRY: Final = 0
_PIECE: Final = 1
_STAGED: Final = 2
_EXPIRY: Final = 3
"""The rows of a snapshot: an entry, a leading piece of the next row's bytes, a part that is not written yet, and an
entry's expiry.
"""

Row: TypeAlias = tuple[bytes, bytes, int, int]
"""An entry as clients get it: key, value, assigned, version. The value is empty if it has to be read in parts."""

_new_serials: Final = partial(array, "Q")


class ContainerEntry(NamedTuple):
    """One key and its value. It is stored as a plain tuple, which the garbage collector does not track."""

    version: int
    key: bytes
    value: bytes
    serial: int
    """The version with which the key was inserted."""
    assigned: int
    """The version of the last write that replaced the value, rather than changed one that it had read."""
    writer: int
    """The session whose quota it counts against; 0 for none. Not in snapshots."""

    def row(self, *, with_value: bool = True) -> Row:
        """The entry as clients get it."""
        fits = with_value and len(self.value) <= ITEM_BYTES_MAX
        return self.key, self.value if fits else b"", self.assigned, self.version


VERSION, KEY, SERIAL = map(ContainerEntry._fields.index, ("version", "key", "serial"))

_entry: Final = partial(tuple.__new__, ContainerEntry)
"""Names the fields of a stored entry, without the cost of the Python-level constructor."""


class WaitersByKey(WaitQueue):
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


class ContainerEntries(Replicated):
    """The base of `Container`. An entry that has expired is never found, although it may take a while to remove it."""

    is_sequence: ClassVar[bool] = False

    def __init__(self, machine: Services) -> None:
        super().__init__(machine)
        self.stored: dict[int, int] = {}
        self._reset()
        self.expiry: Expiry | None = None
        self.version = 0
        self.is_written = False
        self.staged = LargeItems(self._add_bytes)
        """Values and batches that are too large for one call, while their parts arrive."""
        self.waiting = WaitersByKey(self)
        self._pieces: list[bytes] = []
        """The leading pieces of large bytes, while a snapshot is loaded."""

    def _reset(self) -> None:
        # Invariant: `order` has the keys of `entries`. In a mapping they ascend, and are the values of `serials`.
        self.entries = Shards(BY_SERIAL)
        self.by_version = Blocks(list)
        """The values of `entries`, the one that was written last at the end."""
        self.serials = Shards(BY_HASH)
        """By the identity of a mapping's key."""
        self.order = Blocks(_new_serials)

    def _find(self, place: bytes | int) -> ContainerEntry | None:
        if isinstance(place, int):
            serial = self.order.at(place % self.order.size) if -self.order.size <= place < self.order.size else None
        elif self.is_sequence:
            serial = int.from_bytes(identity) if len(identity := identity_of(place)) == SERIAL_BYTES else None
        else:
            serial = self.serials.get(identity_of(place))
            if serial and self.expiry is not None and self.expiry.has_expired(serial, self.machine.clock.now_us):
                return None
        return None if serial is None or (stored := self.entries.get(serial)) is None else _entry(stored)

    def _count_expired(self) -> int:
        return 0 if self.expiry is None else self.expiry.count_expired(self.machine.clock.now_us)

    def _size(self) -> int:
        return self.order.size - self._count_expired()

    # --- changes

    def _put(
        self, key: bytes, value: bytes, writer: int, former: ContainerEntry | None, *, assigns: bool = True
    ) -> ContainerEntry:
        """Replaces the entry `former`, or adds a mapping's key. An assignment also ends a time to live."""
        identity = identity_of(key)
        if former is None and self.expiry is not None and (expired := self.serials.get(identity)):
            self._remove(expired)
        self.version = version = self.version + 1
        if former is None:
            stored = version, key, value, version, version, writer
            self.serials.set(identity, version)
            self.order.append(version)
        else:
            stored = version, former.key, value, former.serial, version if assigns else former.assigned, writer
            self.by_version.remove(former)
            if assigns and self.expiry is not None:
                self.expiry.set(former.serial, None)
        entry: ContainerEntry = _entry(stored)
        self.entries.set(entry.serial, stored)
        self.by_version.append(stored)
        if former is None or former.writer != writer or len(former.value) != len(value):
            self._count(entry, 1)
            if former is not None:
                self._count(former, -1)
        self._note_change(identity)
        return entry

    def _insert(self, index: int, values: Sequence[bytes], writer: int) -> None:
        """Adds elements to a sequence."""
        serials = range(self.version + 1, self.version + len(values) + 1)
        self.order.replace(index, index, serials)
        self._add_bytes(writer, sum(map(len, values)) + len(values) * (SERIAL_BYTES + ENTRY_BYTES))
        for serial, value in zip(serials, values, strict=True):
            stored = serial, (key := serial.to_bytes(SERIAL_BYTES)), value, serial, serial, writer
            self.entries.set(serial, stored)
            self.by_version.append(stored)
            self.version = serial
            self._note_change(key)

    def _remove(self, serial: int) -> None:
        """Removes an entry of a mapping."""
        self.order.remove(serial)
        self._forget(serial)

    def _remove_range(self, indexes: range) -> None:
        """Removes the entries at these ascending indexes."""
        if indexes:
            kept = self.order.slice(indexes[0], indexes[-1] + 1)
            removed = kept[:: indexes.step]
            del kept[:: indexes.step]
            self.order.replace(indexes[0], indexes[-1] + 1, kept)
            for serial in removed:
                self._forget(serial)

    def _forget(self, serial: int) -> None:
        self.by_version.remove(entry := _entry(self.entries.pop(serial)))
        identity = identity_of(entry.key)
        if not self.is_sequence:
            self.serials.pop(identity)
        if self.expiry is not None:
            self.expiry.set(serial, None)
        self._count(entry, -1)
        self.version += 1
        self._note_change(identity)

    def _remove_all(self) -> None:
        """As `_remove_range` of all entries, but without looking at each."""
        keys = dict.fromkeys(waiter.payload for waiter in self.waiting)  # the order of `by_key` is not in snapshots
        woken = [key for key in keys if key is not None and self._find(key) is not None]
        for writer, size in tuple(self.stored.items()):
            self._add_bytes(writer, -size)
        for large in self.staged.values():
            self._add_bytes(large.putter, sum(map(len, large.parts)))
        self.version += self.order.size
        self._discard()
        self.expiry = None
        for key in woken or [b""]:
            self._note_change(key)

    def _discard(self) -> None:
        self.machine.discard(*self.entries.dicts.values(), *self.serials.dicts.values())
        self._reset()

    def _note_change(self, identity: bytes) -> None:
        self.is_written = True
        if self.waiting.by_key:
            self.waiting.wake(identity)

    def _count(self, entry: ContainerEntry, sign: int) -> None:
        self._add_bytes(entry.writer, sign * (len(entry.key) + len(entry.value) + ENTRY_BYTES))

    def _add_bytes(self, writer: int, n: int) -> None:
        add_count(self.stored, writer, n)
        self.usage.add_bytes(writer, n)

    # --- expiry

    def _set_ttl(self, serial: int, ttl_us: int | None) -> None:
        if ttl_us is not None:
            self.expiry = self.expiry or Expiry()
            self._set_alarm()
        if self.expiry is not None:
            self.expiry.set(serial, ttl_us)

    def _set_alarm(self) -> None:
        self.may_defer = True
        self.machine.clock.set_alarm(self.number, SOON)

    def _expire(self, most_started: int, most_removed: int) -> None:
        if self.expiry is not None:
            now_us = self.machine.clock.now_us
            self.expiry.start(now_us, most_started)
            for serial in self.expiry.expired(now_us, most_removed):
                self._remove(serial)
            if self.expiry.alarm_us is None:
                self.expiry = None

    # --- hooks of `Replicated`

    def dropped(self) -> None:
        self._discard()

    def dump_rows(self) -> Iterable[Any]:
        entries = self._entry_rows(self.entries.copy(), self.order.slice(0, self.order.size))
        staged = [(_STAGED, *row) for row in self.staged.dump_rows()]
        expiry = ((_EXPIRY, *row) for row in (() if self.expiry is None else self.expiry.dump_rows()))
        return chain(entries, staged, expiry)

    def _entry_rows(self, entries: Shards, serials: Iterable[int]) -> Iterable[Any]:
        yield from chain.from_iterable(map(_snapshot_rows, map(entries.get, serials)))
        self.machine.discard(*entries.dicts.values())  # the container may have been cleared meanwhile

    def load_row(self, row: Any) -> None:
        which, *fields = row
        if which == _STAGED:
            self.staged.load_row(tuple(fields))
        elif which == _PIECE:
            self._pieces += fields
        elif which == _EXPIRY:
            self.expiry = self.expiry or Expiry()
            self.expiry.load_row(*fields)
        else:
            key, piece, serial, assigned, version = fields
            self.entries.set(serial, stored := (version, key, self._joined(piece), serial, assigned, 0))
            if not self.is_sequence:
                self.serials.set(identity_of(key), serial)
            self.order.append(serial)
            self._count(_entry(stored), 1)

    def _joined(self, piece: bytes) -> bytes:
        whole, self._pieces = b"".join([*self._pieces, piece]), []
        return whole

    def restored(self) -> None:
        self.by_version.replace(0, self.by_version.size, sorted(stored for _, stored in self.entries.items()))


def pieces(data: bytes) -> Iterable[tuple[int, bytes]]:
    """The snapshot rows with the leading pieces of `data`, since no row may be large: all but its `last_piece`."""
    return ((_PIECE, data[at : at + PART_BYTES]) for at in range(0, len(data) - PART_BYTES, PART_BYTES))


def last_piece(data: bytes) -> bytes:
    """What `pieces` leaves."""
    return data[max(len(data) - 1, 0) // PART_BYTES * PART_BYTES :]


def _snapshot_rows(stored: tuple[Any, ...]) -> Iterable[tuple[Any, ...]]:
    version, key, value, serial, assigned, _ = stored
    if len(value) <= PART_BYTES:
        return ((_ENTRY, key, value, serial, assigned, version),)
    return chain(pieces(value), ((_ENTRY, key, last_piece(value), serial, assigned, version),))
