# SPDX-License-Identifier: Apache-2.0
"""Stores the entries of a container, counts their bytes, and lets them expire.

Each change raises the container's *version*. An entry's *serial* is the version at which it was inserted, and
identifies it for life; a sequence also uses it as the entry's key. Keys are compared by their *identity*
(`identity_of`), since equal keys may be encoded differently. A *place* is a key or an index.

In a snapshot, a container is a series of rows, each a tuple that begins with a tag. No row may be large, so a long
value or batch is cut into *pieces*. Its own row has the last piece, and directly follows one PIECE_ROW for each of the
others.
"""

from array import array
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import chain, compress, groupby, repeat
from operator import itemgetter, not_
from typing import Any, Final, NamedTuple

from dthreading.wire.kinds.containers import identities_of, identity_of
from dthreading.wire.limits import ITEM_BYTES_MAX, PART_BYTES
from replicas.objects.base import Replicated, Waiter, WaitQueue
from replicas.objects.clock import SOON
from replicas.objects.large_collections import BY_HASH, BY_SERIAL, Blocks, Expiry, Shards
from replicas.objects.large_items import LargeItems
from replicas.objects.usage import NO_SESSION, add_count

# --- Snapshot rows

# The tags, each with the fields that follow it. Snapshots store them, so they must not change.
ENTRY_ROW: Final = 0  # key, last piece of the value, serial, assigned, version
PIECE_ROW: Final = 1  # piece
STAGED_ROW: Final = 2  # a row of `LargeItems.dump_rows`
EXPIRY_ROW: Final = 3  # a row of `Expiry.dump_rows`
CHANGE_ROW: Final = 4  # last piece of the batch, and the other fields of `PartialChange` except `writer`


def piece_rows(data: bytes) -> Iterable[tuple[int, bytes]]:
    """Returns the rows for all of `data` but its `last_piece`."""
    return ((PIECE_ROW, data[at : at + PART_BYTES]) for at in range(0, len(data) - PART_BYTES, PART_BYTES))


def last_piece(data: bytes) -> bytes:
    """Returns the end of `data` that `piece_rows` omits, which is at most PART_BYTES long."""
    leading_pieces = max(len(data) - 1, 0) // PART_BYTES
    return data[leading_pieces * PART_BYTES :]


class PieceBuffer:
    """Joins the pieces of a value while a snapshot is loaded."""

    __slots__ = ("_leading",)

    def __init__(self) -> None:
        self._leading: list[bytes] = []

    def add(self, piece: bytes) -> None:
        """Keeps the piece of a PIECE_ROW."""
        self._leading.append(piece)

    def finish(self, last: bytes) -> bytes:
        """Returns the whole value that ends with the piece `last`, and empties the buffer."""
        whole = b"".join([*self._leading, last])
        self._leading = []
        return whole


# --- Waiting for a change

WHOLE_CONTAINER: Final = None
"""Takes the place of a key in a wait or a turn for the whole container."""


class WaitersByKey(WaitQueue):
    """A wait queue that is indexed by payload: a key's identity, or WHOLE_CONTAINER.

    Waiters must leave through `remove`, since `unpark` does not update the index.
    """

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
        """Answers the callers that wait for a change of `key`, or of the whole container."""
        for waiter in (*self.by_key.get(key, ()), *self.by_key.get(WHOLE_CONTAINER, ())):
            waiter.leave()
            waiter.answer(True)


# --- The entries

ENTRY_BYTES: Final = 300
"""The memory that an entry takes besides its key and value. It counts against the quota."""

SERIAL_BYTES: Final = 8
"""The size of a serial in an answer, and as the key of a sequence's entry."""

type Row = tuple[bytes, bytes, int, int]
"""An entry as clients get it: key, value, assigned, version. The value is empty if it has to be read in parts."""

_new_serials: Final = partial(array, "Q")


class ContainerEntry(NamedTuple):
    """One key and its value."""

    version: int
    key: bytes
    value: bytes
    serial: int
    """The version with which the key was inserted."""
    assigned: int
    """The version of the last assignment. Unlike `version`, it stays the same after a read-modify-write."""
    writer: int
    """The session against whose quota the entry counts, or NO_SESSION. Snapshots omit it."""

    def row(self, *, with_value: bool = True) -> Row:
        """Returns the entry as clients get it."""
        if with_value and len(self.value) <= ITEM_BYTES_MAX:
            return self.key, self.value, self.assigned, self.version
        return self.key, b"", self.assigned, self.version


type StoredEntry = tuple[int, bytes, bytes, int, int, int]
"""A `ContainerEntry` as it is stored: a plain tuple, which the garbage collector does not track."""

_as_entry: Final = partial(tuple.__new__, ContainerEntry)
"""Names the fields of a stored entry, without the cost of the Python-level constructor."""

_version_of: Final = itemgetter(0)
_key_of: Final = itemgetter(1)
_value_of: Final = itemgetter(2)
_writer_of: Final = itemgetter(5)


def set_alarm(container: Replicated) -> None:
    """Asks for `on_time` at the next `Time` entry. Until that work is done, calls may have to be deferred."""
    container.may_defer = True
    container.machine.clock.set_alarm(container.number, SOON)


class EntryStore:
    """The entries of a container, with their indexes and times to live.

    An entry that has expired is never found, although it may take a while to remove it.

    Args:
        owner: the container, against whose footprint and namespace the entries count.
        on_change: is called after each change, with the identities of the keys that have changed.
        is_sequence: whether the store makes up the keys of its entries.
        reserved_bytes: the memory that the footprint reserves for each entry, beyond what counts for its writer.

    """

    def __init__(
        self, owner: Replicated, on_change: Callable[[Iterable[bytes]], None], is_sequence: bool, reserved_bytes: int
    ) -> None:
        self._owner = owner
        self._on_change = on_change
        self.is_sequence = is_sequence
        self.reserved_bytes = reserved_bytes
        self.stored: dict[int, int] = {}
        """The bytes that each session has written."""
        self._create_indexes()
        self.expiry: Expiry | None = None
        """The entries' deadlines. It is created when the first entry gets a time to live."""
        self.version = 0
        self.is_written = False
        """Whether the container was ever changed. If so, clients' initial content is ignored."""
        self.staged = LargeItems(self._add_bytes)
        """Values and batches that are too large for one call, while their parts arrive."""
        self.pieces = PieceBuffer()

    def _create_indexes(self) -> None:
        # Invariant: `order` has the keys of `by_serial`. In a mapping they ascend, and are the values of `serials`.
        self.by_serial: Shards[int, StoredEntry] = Shards(BY_SERIAL)
        """The entries, by serial."""
        self.by_version: Blocks[tuple[Any, ...]] = Blocks(list)
        """The values of `by_serial`, the one that was written last at the end. They sort by their first field."""
        self.serials: Shards[bytes, int] = Shards(BY_HASH)
        """The serials of a mapping's entries, by the identity of their keys."""
        self.order: Blocks[int] = Blocks(_new_serials)
        """The serials, in the order of iteration."""

    def find(self, place: bytes | int) -> ContainerEntry | None:
        """Returns the entry at a place, or None. Only a key is checked for expiry: see `DeferredCalls.must_wait`."""
        if isinstance(place, int) or self.is_sequence:
            serial = self._serial_at(place)
        else:
            serial = self.serials.get(identity_of(place))
            if serial and self.expiry is not None and self.expiry.has_expired(serial, self._owner.machine.clock.now_us):
                return None
        if serial is None:
            return None
        stored = self.by_serial.get(serial)
        if stored is None:
            return None
        return _as_entry(stored)

    def _serial_at(self, place: bytes | int) -> int | None:
        """Returns the serial at an index, or the serial that a sequence's key consists of."""
        if isinstance(place, int):
            if -self.order.size <= place < self.order.size:
                return self.order.at(place % self.order.size)
            return None
        identity = identity_of(place)
        if len(identity) == SERIAL_BYTES:
            return int.from_bytes(identity)
        return None

    def row_at(self, place: bytes | int) -> Row | None:
        entry = self.find(place)
        if entry is None:
            return None
        return entry.row()

    def count_expired(self) -> int:
        if self.expiry is None:
            return 0
        return self.expiry.count_expired(self._owner.machine.clock.now_us)

    def count(self) -> int:
        """Returns the number of entries that have not expired."""
        return self.order.size - self.count_expired()

    # --- changes

    def append(self, key: bytes, value: bytes, writer: int) -> ContainerEntry:
        """Adds an entry to a mapping in which `find` does not find `key`, and returns it."""
        identity = identity_of(key)
        if self.expiry is not None:
            expired = self.serials.get(identity)
            if expired is not None:
                self.remove(expired)
        self.version += 1
        serial = self.version  # of a new entry, this is the `version`, the `serial` and `assigned`
        stored = serial, key, value, serial, serial, writer
        self.serials.set(identity, serial)
        self.order.append(serial)
        self.by_serial.set(serial, stored)
        self.by_version.append(stored)
        entry: ContainerEntry = _as_entry(stored)
        self._count_bytes(entry, sign=1)
        self._on_change([identity])
        return entry

    def replace(self, former: ContainerEntry, value: bytes, writer: int, *, assigns: bool) -> ContainerEntry:
        """Gives an entry a new value and version, and returns the result.

        `assigns` is false for a read-modify-write, which keeps the entry's `assigned` and its time to live.
        """
        self.version += 1
        assigned = former.assigned
        if assigns:
            assigned = self.version
            if self.expiry is not None:
                self.expiry.set(former.serial, None)
        stored = self.version, former.key, value, former.serial, assigned, writer
        self.by_version.remove(former)
        self.by_version.append(stored)
        self.by_serial.set(former.serial, stored)
        entry: ContainerEntry = _as_entry(stored)
        if former.writer != writer or len(former.value) != len(value):
            self._count_bytes(entry, sign=1)
            self._count_bytes(former, sign=-1)
        self._on_change([identity_of(former.key)])
        return entry

    def assign_many(self, identities: list[bytes], keys: list[bytes], values: list[bytes], writer: int) -> None:
        """As `append` or `replace` of each key, for distinct keys of a mapping in which no entry expires."""
        versions = list(range(self.version + 1, self.version + len(keys) + 1))
        found = self.serials.get_many(identities)
        former = list(filter(None, self.by_serial.get_many(filter(None, found))))
        serials = [serial or version for serial, version in zip(found, versions, strict=True)]
        is_new = list(map(not_, found))
        added = list(compress(serials, is_new))
        self.serials.set_many(list(compress(identities, is_new)), added)
        self.order.extend(added)
        former_keys = map(_key_of, former)  # an entry keeps its key, which may be spelled differently
        keys = [next(former_keys) if serial else key for serial, key in zip(found, keys, strict=True)]
        self._store_many(versions, keys, values, serials, writer)
        self._unindex(former)
        self._on_change(identities)

    def insert(self, index: int, values: Sequence[bytes], writer: int) -> None:
        """Adds elements to a sequence."""
        serials = list(range(self.version + 1, self.version + len(values) + 1))
        keys = list(map(int.to_bytes, serials, repeat(SERIAL_BYTES)))
        if index == self.order.size:
            self.order.extend(serials)
        else:
            self.order.replace(index, index, serials)
        self._store_many(serials, keys, values, serials, writer)
        self._on_change(keys)

    def _store_many(
        self, versions: list[int], keys: list[bytes], values: Sequence[bytes], serials: list[int], writer: int
    ) -> None:
        """Puts assigned entries, which have the next versions, into `by_serial` and `by_version`, and counts them."""
        stored = list(zip(versions, keys, values, serials, versions, repeat(writer)))
        self.by_serial.set_many(serials, stored)
        self.by_version.extend(stored)
        self.version += len(stored)
        self._add_bytes(writer, sum(map(len, keys)) + sum(map(len, values)) + len(stored) * ENTRY_BYTES)
        self._owner.add_footprint(len(stored) * self.reserved_bytes)

    def _unindex(self, former: list[StoredEntry]) -> None:
        """Takes replaced or removed entries out of `by_version`, and out of their writers' usage."""
        former = sorted(former, key=_version_of)
        self.by_version.remove_many(former)
        for writer, group in groupby(former, _writer_of):
            own = list(group)
            size = sum(map(len, map(_key_of, own))) + sum(map(len, map(_value_of, own)))
            self._add_bytes(writer, -size - len(own) * ENTRY_BYTES)
        self._owner.add_footprint(-len(former) * self.reserved_bytes)

    def remove(self, serial: int) -> None:
        """Removes an entry of a mapping."""
        self.order.remove(serial)
        self._forget(serial)

    def remove_range(self, indexes: range) -> None:
        """Removes the entries at these ascending indexes."""
        if not indexes:
            return
        stop = indexes[-1] + 1
        span = self.order.slice(indexes.start, stop)
        removed = span[:: indexes.step]
        del span[:: indexes.step]
        self.order.replace(indexes.start, stop, span)
        if len(removed) == 1 or self.expiry is not None:
            for serial in removed:
                self._forget(serial)
        else:
            self._forget_many(removed)

    def _forget(self, serial: int) -> None:
        """Completes the removal of an entry that the caller has taken out of `order`."""
        stored = self.by_serial.pop(serial)
        assert stored is not None
        entry = _as_entry(stored)
        self.by_version.remove(entry)
        identity = identity_of(entry.key)
        if not self.is_sequence:
            self.serials.pop(identity)
        if self.expiry is not None:
            self.expiry.set(serial, None)
        self._count_bytes(entry, sign=-1)
        self.version += 1
        self._on_change([identity])

    def _forget_many(self, serials: Sequence[int]) -> None:
        """As `_forget` of each entry, in a container in which none expires."""
        former = self.by_serial.pop_many(list(serials))
        self._unindex(former)
        identities = identities_of(list(map(_key_of, former)))
        if not self.is_sequence:
            self.serials.pop_many(identities)
        self.version += len(former)
        self._on_change(identities)

    def remove_all(self, waiting: WaitQueue) -> None:
        """As `remove_range` of all entries, but without looking at each.

        It reports only the keys for which a caller in `waiting` waits, so the turn for any other key does not end.
        """
        # Follow the order of the wait queue: that of `by_key` differs on a replica that has loaded a snapshot.
        keys = dict.fromkeys(waiter.payload for waiter in waiting)
        awaited = [key for key in keys if key is not WHOLE_CONTAINER and self.find(key) is not None]
        self._uncount_all_entries()
        self.version += self.order.size  # as if they were removed one by one
        self.discard_indexes()
        self.expiry = None
        self._on_change(awaited or [b""])  # any key will do to wake the callers that wait for the whole container

    def discard_indexes(self) -> None:
        """Replaces the indexes with empty ones, and lets the machine free the old entries gradually."""
        # A snapshot may share the shards of `by_serial`. That is safe: they have at most 2**BY_SERIAL items, which is
        # too few for `discard` to empty them.
        self._owner.machine.discard(*self.by_serial.dicts.values(), *self.serials.dicts.values())
        self._create_indexes()

    # --- stored bytes, for quotas

    def _count_bytes(self, entry: ContainerEntry, sign: int) -> None:
        """Adds the entry's size to its writer's usage, or subtracts it if `sign` is -1."""
        self._add_bytes(entry.writer, sign * (len(entry.key) + len(entry.value) + ENTRY_BYTES), entries=sign)

    def _uncount_all_entries(self) -> None:
        """Subtracts the size of all entries from their writers' usage, so that only staged writes still count."""
        for writer, size in tuple(self.stored.items()):
            self._add_bytes(writer, -size)
        self._owner.add_footprint(-self.order.size * self.reserved_bytes)
        for large in self.staged.values():
            self._add_bytes(large.putter, large.size)

    def _add_bytes(self, writer: int, n: int, entries: int = 0) -> None:
        add_count(self.stored, writer, n)
        self._owner.usage.add_bytes(writer, n)
        self._owner.add_footprint(n + entries * self.reserved_bytes)

    # --- expiry

    def set_ttl(self, serial: int, ttl_us: int | None) -> None:
        """Gives an entry a time to live, or removes its time to live if `ttl_us` is None."""
        if ttl_us is not None:
            if self.expiry is None:
                self.expiry = Expiry()
            set_alarm(self._owner)
        if self.expiry is not None:
            self.expiry.set(serial, ttl_us)

    def expire(self, most_started: int, most_removed: int) -> None:
        """Starts up to `most_started` new times to live, and removes up to `most_removed` expired entries."""
        if self.expiry is not None:
            now_us = self._owner.machine.clock.now_us
            self.expiry.start(now_us, most_started)
            for serial in self.expiry.expired(now_us, most_removed):
                self.remove(serial)
            if self.expiry.alarm_us is None:
                self.expiry = None

    # --- snapshots

    def dump_rows(self) -> Iterable[object]:
        entries = self._entry_rows(self.by_serial.copy(), self.order.slice(0, self.order.size))
        staged = [(STAGED_ROW, *row) for row in self.staged.dump_rows()]
        if self.expiry is None:
            return chain(entries, staged)
        expiry = ((EXPIRY_ROW, *row) for row in self.expiry.dump_rows())
        return chain(entries, staged, expiry)

    def _entry_rows(self, entries: Shards[int, StoredEntry], serials: Iterable[int]) -> Iterable[object]:
        """Yields the rows of the entries. Both arguments must be copies, since the container changes meanwhile."""
        yield from chain.from_iterable(map(_snapshot_rows, map(entries.__getitem__, serials)))
        # If the container was cleared meanwhile, this copy is the last, and freeing it at once would take too long.
        self._owner.machine.discard(*entries.dicts.values())

    def load_row(self, row: tuple[Any, ...]) -> None:
        tag, *fields = row
        if tag == STAGED_ROW:
            self.staged.load_row(tuple(fields))
        elif tag == PIECE_ROW:
            self.pieces.add(*fields)
        elif tag == EXPIRY_ROW:
            if self.expiry is None:
                self.expiry = Expiry()
            self.expiry.load_row(*fields)
        else:  # ENTRY_ROW
            self._load_entry(*fields)

    def _load_entry(self, key: bytes, piece: bytes, serial: int, assigned: int, version: int) -> None:
        stored = version, key, self.pieces.finish(piece), serial, assigned, NO_SESSION
        self.by_serial.set(serial, stored)
        if not self.is_sequence:
            self.serials.set(identity_of(key), serial)
        self.order.append(serial)
        self._count_bytes(_as_entry(stored), sign=1)

    def restored(self) -> None:
        """Builds `by_version` once all rows are loaded."""
        self.by_version.replace(0, self.by_version.size, sorted(stored for _, stored in self.by_serial.items()))


def _snapshot_rows(stored: StoredEntry) -> Iterable[object]:
    version, key, value, serial, assigned, _ = stored
    if len(value) <= PART_BYTES:
        return ((ENTRY_ROW, key, value, serial, assigned, version),)
    return chain(piece_rows(value), ((ENTRY_ROW, key, last_piece(value), serial, assigned, version),))
