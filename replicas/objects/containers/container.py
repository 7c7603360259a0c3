# SPDX-License-Identifier: Apache-2.0
"""The operations of Dict, Namespace, Value, Set, List and Array. Each is a sequence of opaque values under opaque keys.

Each write gives its entry a new *version*, from a counter of the container. A write may be conditional on a version,
which is all that clients need for an atomic read-modify-write. An entry is addressed by a *place*: its key, or its
index. Mappings keep their entries in the order of insertion; sequences make up the keys of theirs. Only `increment`
looks into a value. Expired entries are removed in parts, and are never found meanwhile.

A *batch* is a packed list of values, or of alternating keys and values. A value or batch that is too large for one call
is *staged* in parts first.

A long slice is read in *pages*, and the container keeps no state for the reader. Pages are ordered by the entries'
versions, the oldest first, and the reader asks for the versions after the last that it has. An entry that is written
between two pages gets a new version, and so appears again. Together, the pages therefore give the state at the time of
the last page.
"""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from bisect import bisect_right
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import accumulate, chain
from math import isnan
from operator import itemgetter
from typing import Any, ClassVar, Final, NamedTuple

from dthreading.errors import ProtocolError
from dthreading.wire.codec import pack, unpack
from dthreading.wire.kinds import containers as verbs
from dthreading.wire.kinds.containers import (
    CUT_EXTENDED,
    KEYS_AT_ONCE_MAX,
    READ_AHEAD_BYTES_MAX,
    READ_AHEAD_ENTRIES_MAX,
    TRANSACT,
    WITHOUT_TTL,
    identity_of,
    interleaved,
    pack_numbers,
    pack_strings,
    unpack_numbers,
    unpack_strings,
)
from dthreading.wire.kinds.queue_items import is_item_ref
from dthreading.wire.limits import DELAY_US_MAX, ENTRIES_MAX, ITEM_BYTES_MAX, PART_BYTES
from dthreading.wire.messages import WITHDRAWN
from dthreading.wire.refusal_texts import OTHER_PARAMETERS
from replicas.migration.versions import ASSIGNMENTS_SINCE, FAIR_TRANSACTIONS_SINCE
from replicas.objects.base import (
    PARKED,
    Caller,
    Operation,
    Parked,
    Refused,
    Replicated,
    Services,
    Waiter,
    blaming,
    operation,
)
from replicas.objects.containers.entries import (
    CHANGE_ROW,
    SERIAL_BYTES,
    WHOLE_CONTAINER,
    ContainerEntry,
    EntryStore,
    Row,
    StoredEntry,
    WaitersByKey,
)
from replicas.objects.containers.large_changes import (
    BatchWriter,
    DeferredCalls,
    check_key,
    check_ttl,
    lengths_in,
    mapping_change,
)
from replicas.objects.containers.turns import Turns
from replicas.objects.transactions import BYTES_OR_NONE, INVALID, Transactional, TransactionDraft
from replicas.objects.usage import NO_SESSION

# --- Reading in pages

PAGE_ROWS_MAX: Final = 32_768
"""The most entries in one page. Other calls wait while a page is made, for some twenty milliseconds."""

PAGE_BYTES_MAX: Final = ITEM_BYTES_MAX + 4 * 1024 * 1024
"""The size of a page. It must hold the largest value that travels whole, and fit a frame."""

VALUES_BYTES_MAX: Final = PAGE_BYTES_MAX
"""The size of an answer to `values_at`, for the same reasons. The simulator lowers it without lowering the pages."""

_ROW_BYTES: Final = 32
"""The size in a page of a row without its key and value."""

_version_of, _key_of, _value_of, _serial_of, _assigned_of = map(itemgetter, range(5))


class EntryPage(NamedTuple):
    """The answer of `Container.rows`."""

    version: int
    """The version of the container."""
    numbers: bytes
    """The fields `serial`, `assigned` and `version` of each `ContainerEntry`, packed."""
    strings: bytes
    """Each entry's key and value, packed. A value is empty if it was not asked for, or has to be read in parts."""
    order: bytes | None
    """On the last page, the packed serials of the whole slice, in order. None if more pages follow."""


class ChangePage(NamedTuple):
    """The answer of `Container.rows_since`. `numbers` and `strings` are as in `EntryPage`."""

    version: int
    """The version up to which the pages so far have all writes."""
    numbers: bytes
    strings: bytes
    remain: bytes | None
    """On the last page, a byte for each of the reader's entries, which is 0 if that is gone. Otherwise None."""


def read_page(store: EntryStore, where: slice, after: int, *, with_values: bool) -> EntryPage:
    """Returns the first page of the entries in that slice whose version is above `after`.

    The step of `where` must be None or 1.
    """
    start, stop, _ = where.indices(store.order.size)
    indexes = range(start, max(start, stop))
    most = PAGE_ROWS_MAX + 1  # the extra one shows that another page follows
    if len(indexes) == store.order.size:
        newer = _written_after(store, after, most)
    elif len(indexes) <= 2 * most:  # about two pages, so the sort is seldom repeated
        newer = _sort_newer(store, indexes, after)
    else:
        newer = _scan_newer(store, indexes, after, most)

    numbers, strings, room = _fill_page(newer[:PAGE_ROWS_MAX], with_values=with_values)

    # The order marks the last page. If it does not fit here, the client asks for another page.
    order = None
    if len(newer) <= PAGE_ROWS_MAX and room >= SERIAL_BYTES * len(indexes):
        order = pack_numbers(store.order.slice(indexes.start, indexes.stop))
    return EntryPage(store.version, pack_numbers(numbers), pack_strings(strings), order)


def read_changes(mapping: EntryStore, prefix: bytes, after: int, known: bytes) -> ChangePage:
    """Returns the first page of the entries with that prefix whose version is above `after`.

    `known` has the packed serials of the reader's entries. The cost grows with those and with the newer entries only.
    """
    newer = _written_after(mapping, after, PAGE_ROWS_MAX + 1)
    has_more = len(newer) > PAGE_ROWS_MAX
    del newer[PAGE_ROWS_MAX:]
    wanted = [stored for stored in newer if identity_of(_key_of(stored)).startswith(prefix)]
    numbers, strings, room = _fill_page(wanted, with_values=True)
    remain = None
    if room < 0:
        version = numbers[-1]  # that of the last entry on the page
    elif has_more:
        version, *_ = newer[-1]
    else:
        version = mapping.version
        remain = bytes(map(bool, mapping.by_serial.get_many(unpack_numbers(known))))
    return ChangePage(version, pack_numbers(numbers), pack_strings(strings), remain)


def _fill_page(entries: list[StoredEntry], *, with_values: bool) -> tuple[list[int], list[bytes], int]:
    """Returns the numbers and strings of a page, and the room that is left. That is negative unless all entries fit."""
    keys = list(map(_key_of, entries))
    values = list(map(_value_of, entries)) if with_values else [b""] * len(entries)
    value_bytes = sum(map(len, values))
    if value_bytes > ITEM_BYTES_MAX:
        values = [value if len(value) <= ITEM_BYTES_MAX else b"" for value in values]
        value_bytes = sum(map(len, values))
    room = PAGE_BYTES_MAX - sum(map(len, keys)) - value_bytes - len(entries) * _ROW_BYTES
    if room < 0:
        sizes = (len(key) + len(value) + _ROW_BYTES for key, value in zip(keys, values, strict=True))
        count = bisect_right(list(accumulate(sizes)), PAGE_BYTES_MAX)
        entries, keys, values = entries[:count], keys[:count], values[:count]
    numbers = [list(map(field, entries)) for field in (_serial_of, _assigned_of, _version_of)]
    return interleaved(*numbers), interleaved(keys, values), room


def _written_after(store: EntryStore, after: int, most: int) -> list[StoredEntry]:
    """Returns up to `most` entries whose version is above `after`, the oldest first."""
    first = store.by_version.count_below((after + 1,))
    return list(store.by_version.slice(first, min(first + most, store.order.size)))


def _sort_newer(store: EntryStore, indexes: range, after: int) -> list[StoredEntry]:
    """Returns all entries of a short slice whose version is above `after`, the oldest first."""
    serials = store.order.slice(indexes.start, indexes.stop)
    entries = filter(None, store.by_serial.get_many(serials))
    return sorted([stored for stored in entries if _version_of(stored) > after], key=_version_of)


def _scan_newer(store: EntryStore, indexes: range, after: int, wanted: int) -> list[StoredEntry]:
    """As `_sort_newer`, for a slice that is too long to sort for each page. It may stop after `wanted` entries."""
    order = store.order
    lowest_version = after + 1
    # Collect the serials inside the slice or those outside it, whichever are fewer.
    are_inside = 2 * len(indexes) < order.size
    if are_inside:
        serials = set(order.slice(indexes.start, indexes.stop))
        lowest_version = max(lowest_version, min(serials))  # no entry's version is below its serial
    else:
        serials = {*order.slice(0, indexes.start), *order.slice(indexes.stop, order.size)}

    newer: list[StoredEntry] = []
    first = store.by_version.count_below((lowest_version,))
    for start in range(first, order.size, wanted):
        for stored in store.by_version.slice(start, min(start + wanted, order.size)):
            _, _, _, serial, _, _ = stored
            is_in_slice = (serial in serials) == are_inside
            if is_in_slice:
                newer.append(stored)
        if len(newer) >= wanted:
            break
    return newer


# --- Adding encoded numbers, for `increment`

_PLAIN: Final = b"m"
"""The first byte of a value that is msgpack: see `wire.values`."""

_NUMBER_BYTES_MAX: Final = 10
"""The largest encoded number: `_PLAIN`, msgpack's type byte, and 64 bits."""

_MSGPACK_INTS: Final = range(-(1 << 63), 1 << 64)

ZERO: Final = _PLAIN + pack(0)

_SMALL_INTS: Final = {_PLAIN + pack(number): number for number in range(-32, 128)}
"""The ints that msgpack writes in one byte. Most amounts are among them, and a lookup is quicker than `unpack`."""


def encoded_sum(first: bytes, second: bytes) -> bytes | None:
    """Returns the encoded sum of two encoded ints or floats.

    Returns None if either is no such number, or if the sum is an int beyond 64 bits or NaN. The bits of a NaN vary
    between processors, so the states of the replicas could differ.
    """
    left = _decode(first)
    right = _decode(second)
    if left is None or right is None:
        return None
    total = left + right
    if isnan(total):
        return None
    if isinstance(total, int) and total not in _MSGPACK_INTS:
        return None
    return _PLAIN + pack(total)


def _decode(value: bytes) -> int | float | None:
    """Returns the int or float that `value` encodes, or None if it is anything else, including a bool."""
    if len(value) == len(ZERO) and value in _SMALL_INTS:
        return _SMALL_INTS[value]
    if len(value) > _NUMBER_BYTES_MAX or not value.startswith(_PLAIN):
        return None
    try:
        number = unpack(value.removeprefix(_PLAIN))
    except ProtocolError:
        return None
    if type(number) is int or type(number) is float:
        return number
    return None


# --- Transactions


@dataclass(slots=True)
class _Write:
    """The result of all steps on one key so far."""

    former: ContainerEntry | None
    """The key's entry before the transaction."""
    key: bytes
    value: bytes | None
    """None if the key is missing."""
    ttl_us: int | None = None
    assigns: bool = False
    """False if an existing entry is only incremented, and so keeps its time to live."""


class _ContainerDraft(TransactionDraft):
    """A container's part of a transaction."""

    def __init__(self, container: Container, writer: int) -> None:
        self._container = container
        self._entries = container.entries
        self._writer = writer
        self.is_busy = container.deferred.is_busy


class SequenceDraft(_ContainerDraft):
    """The values that the session `writer` appends to a List."""

    def __init__(self, container: Container, writer: int) -> None:
        super().__init__(container, writer)
        self._values: list[bytes] = []

    def add(self, step: tuple[Any, ...]) -> None:
        match step:
            case verbs.APPEND, bytes(value):
                self._values.append(value)
            case _:
                raise INVALID.fresh()

    def check(self) -> None:
        self._container.batches.check_capacity(len(self._values))

    def apply(self) -> None:
        if self._values:
            self._entries.insert(self._entries.order.size, self._values, self._writer)


class MappingDraft(_ContainerDraft):
    """The writes of the session `writer` to a Dict, Set or Value. Each sees the earlier ones.

    Each key is written only once, with the result of all its steps, so that no waiter sees a value from in between.
    """

    def __init__(self, container: Container, writer: int) -> None:
        super().__init__(container, writer)
        self._writes: dict[bytes, _Write] = {}
        """The pending write of each key, by the key's identity."""

    def stored(self, key: bytes) -> bytes | None:
        entry = self._entries.find(key)
        return None if entry is None else entry.value

    def add(self, step: tuple[Any, ...]) -> None:
        match step:
            case verb, key, value, ttl_us if isinstance(key, bytes) and (ttl_us is None or isinstance(ttl_us, int)):
                pass
            case _:
                raise INVALID.fresh()
        identity = identity_of(key)
        write = self._writes.get(identity)
        if write is None:
            former = self._entries.find(key)
            write = self._writes[identity] = _Write(former, key, None if former is None else former.value)
        if verb == verbs.INCREMENT and isinstance(value, bytes):
            value = self._sum(write.value or ZERO, value)
        elif verb != verbs.SET or not isinstance(value, BYTES_OR_NONE):
            raise INVALID.fresh()
        check_key(len(key))
        if ttl_us is not None:
            self._check_ttl(ttl_us)
        if write.value is None:  # otherwise the key stays, as a dict keeps 1 when 1.0 is assigned
            write.key = key
        if write.value is None or verb == verbs.SET:
            write.ttl_us, write.assigns = ttl_us, True
        write.value = value

    def _check_ttl(self, ttl_us: int) -> None:
        # Unlike a call's argument, a step's number may have too many digits for the message of `check_ttl`.
        if abs(ttl_us) > DELAY_US_MAX and self._container.machine.limits.machine_version >= FAIR_TRANSACTIONS_SINCE:
            raise INVALID.fresh()
        check_ttl(ttl_us)

    def _sum(self, value: bytes, amount: bytes) -> bytes:
        total = encoded_sum(value, amount)
        if total is None:
            raise Refused(
                "type",
                f"the transaction cannot increment a value of {self._container.kind} {self._container.name!r}: it adds"
                " only floats and ints of 64 bits that no serializer has written. Use expect() and set()",
            )
        return total

    def check(self) -> None:
        added = sum([(write.value is not None) - (write.former is not None) for write in self._writes.values()])
        if added > 0:
            self._container.batches.check_capacity(added)

    def apply(self) -> None:
        for write in self._writes.values():
            entry = write.former
            if write.value is None:
                if entry is not None:
                    self._entries.remove(entry.serial)
                continue
            if entry is None:
                entry = self._entries.append(write.key, write.value, self._writer)
            else:
                self._entries.replace(entry, write.value, self._writer, assigns=write.assigns)
            if write.ttl_us is not None:
                self._entries.set_ttl(entry.serial, write.ttl_us)


# --- The containers

type _StoreAnswer = tuple[bool | None, Row | None]

_MISSING: Final = 0
"""The version of an entry that does not exist."""

_VERSIONS_PER_SLOT_MAX: Final = 2 * ENTRIES_MAX
"""The most versions that one log entry uses: it may remove all entries, and add as many."""

_WAITING_METHODS: Final = {"changed": "wait_for", "key_turn": "change"}
"""The method that a program has called when it waits in each of these operations."""


class Container(Transactional):
    """The operations of all containers.

    Their argument `expected` is a version, or _MISSING if the entry must not exist, or None for no condition.

    An attachment may have the argument `(batch,)` with the initial content. That is used if nothing was ever written,
    and is not kept.

    The container's *holders*, whose end it must learn of, are the session with the turn for the whole container, and
    those that have staged a part of a large write.
    """

    is_sequence: ClassVar[bool] = False
    reserved_bytes: ClassVar[int] = 0
    """The memory that the footprint reserves for each entry, beyond the bytes that count for its writer."""
    parameters_text = "its initial content or no arguments"
    footprint = 5000  # that of an empty container, with its indexes

    def __init__(self, machine: Services, *arguments: object) -> None:
        super().__init__(machine)
        self.entries = EntryStore(self, self._note_changes, self.is_sequence, self.reserved_bytes)
        self.stored = self.entries.stored
        self.staged = self.entries.staged
        # Each of the next four has one wait queue. Snapshots refer to those by their order, so it must not change.
        self.waiting = WaitersByKey(self)
        """The callers that wait for a change."""
        self.turns = Turns(self, self.entries)
        self.batches = BatchWriter(self, self.entries, self.turns, self.waiting)
        self.deferred = DeferredCalls(self, self.entries, self.turns, self.batches)
        self._first_arguments = arguments
        """The arguments of the first attachment, until `created` writes them."""
        self.had_initial = False
        """Whether initial content was written. If so, the container is not dropped when it becomes empty, since the
        next client would write that content again.
        """

    # --- reads

    @operation(reads=True)
    def size(self, call: Caller) -> int:
        """Answers the number of entries."""
        return self.entries.count()

    @operation(reads=True)
    def entry(self, call: Caller, place: bytes | int, with_value: bool) -> Row | None:
        """Answers the entry at this place, or None if there is none."""
        entry = self.entries.find(place)
        if entry is None:
            return None
        return entry.row(with_value=with_value)

    @operation(reads=True)
    def values_at(self, call: Caller, batch: bytes) -> tuple[bytes | None, ...]:
        """Answers the values of as many keys as fit into a page. A missing value is None, and a large one is empty."""
        try:
            keys = unpack_strings(batch, KEYS_AT_ONCE_MAX)
        except ValueError as error:
            raise Refused("value", f"{error}; a call reads at most {KEYS_AT_ONCE_MAX} (KEYS_AT_ONCE_MAX)") from None
        values: list[bytes | None] = []
        room = VALUES_BYTES_MAX
        for entry in map(self.entries.find, keys):
            value = None
            if entry is not None:
                _, value, _, _ = entry.row()
                room -= len(value)
            if room < 0:
                break
            values.append(value)
        return tuple(values)

    @operation(reads=True)
    def entries_after(self, call: Caller, key: bytes, most: int) -> tuple[Row, ...]:
        """Answers up to `most` of the entries that follow a key of a mapping, within the limits for reading ahead."""
        previous = self.entries.find(key)
        if previous is None or self.is_sequence or self.entries.count_expired():
            return ()
        start = self.entries.order.count_below(previous.serial) + 1
        count = min(max(most, 0), READ_AHEAD_ENTRIES_MAX, self.entries.order.size - start)
        rows: list[Row] = []
        room = READ_AHEAD_BYTES_MAX
        for serial in self.entries.order.slice(start, start + count):
            entry = ContainerEntry(*self.entries.by_serial[serial])
            room -= len(entry.key) + len(entry.value)
            if room < 0:
                break
            rows.append(entry.row())
        return tuple(rows)

    @operation(reads=True)
    def value_part(self, call: Caller, key: bytes, expected: int, index: int) -> bytes | None:
        """Answers one part of a large value, b"" after the last part, or None if the entry has changed."""
        entry = self.entries.find(key)
        if entry is None or entry.version != expected:
            return None
        return entry.value[index * PART_BYTES : (index + 1) * PART_BYTES]

    @operation(reads=True)
    def rows(self, call: Caller, start: int | None, stop: int | None, after: int, with_values: bool) -> object:
        """Answers the first `EntryPage` of the entries in this slice whose version is above `after`."""
        return tuple(read_page(self.entries, slice(start, stop), after, with_values=with_values))

    @operation(reads=True)
    def rows_since(self, call: Caller, prefix: bytes, after: int, known: bytes) -> object:
        """Answers the first `ChangePage` of the keys with this prefix, for a reader that has the serials `known`."""
        self._check_mapping()
        if len(known) % SERIAL_BYTES:
            raise Refused("value", "those are not packed serials")
        return tuple(read_changes(self.entries, prefix, after, known))

    @operation(takes=True)
    def changed(self, call: Caller, key: bytes | None, expected: int, thread: int) -> bool | Parked:
        """Answers True once that entry, or the container, has another version; False if the caller times out first."""
        if key is None:
            if self.entries.version != expected:
                return True
            return call.park(self.waiting, WHOLE_CONTAINER, thread)
        check_key(len(key))
        if not _matches(self.entries.find(key), expected):
            return True
        return call.park(self.waiting, identity_of(key), thread)

    def first_entries(self, most: int, places: tuple[bytes | int, ...] = ()) -> list[ContainerEntry]:
        """Returns the first entries, or those at these places, for operators. Expired entries are left out."""
        if not places:
            serials = self.entries.order.slice(0, min(most, self.entries.order.size))
            places = tuple(ContainerEntry(*self.entries.by_serial[serial]).key for serial in serials)
        return [entry for entry in map(self.entries.find, places) if entry is not None]

    # --- writes

    @operation(stores=True)
    def store(self, call: Caller, place: bytes | int, value: bytes, expected: int | None) -> _StoreAnswer:
        """Sets one value if the entry has the expected version. A missing key of a mapping is added.

        Answers whether the value was stored, and the entry as it is now. After a successful write the answer omits the
        value, since the caller has it.

        If `WITHOUT_TTL` is expected, an entry with a time to live gives None in the place of False. An empty value then
        only makes that check, and succeeds without a change.
        """
        value = self._take_data(call.session, value)
        former = self.entries.find(place)
        if expected == WITHOUT_TTL and self.machine.limits.machine_version >= ASSIGNMENTS_SINCE:
            if former is not None and self.entries.expiry is not None and former.serial in self.entries.expiry:
                return None, former.row(with_value=False)
            if not value:
                return True, None if former is None else former.row(with_value=False)
            expected = None
        elif not _matches(former, expected):
            return False, self.entries.row_at(place)
        if former is not None:
            entry = self.entries.replace(former, value, call.session, assigns=expected is None)
        elif isinstance(place, bytes) and not self.is_sequence:
            entry = self._add(place, value, call.session)
        else:
            return False, None  # neither an index nor a key of a sequence can add an entry
        return True, entry.row(with_value=False)

    @operation(stores=True)
    def store_for(self, call: Caller, key: bytes, ttl_us: int, value: bytes, expected: int | None) -> _StoreAnswer:
        """As `store`, for an entry of a mapping that expires."""
        self._check_mapping()
        check_ttl(ttl_us)
        is_stored, row = self.store(call, key, value, expected)
        if is_stored and row is not None:
            self.entries.set_ttl(self.entries.serials[identity_of(key)], ttl_us)
        return is_stored, row

    @operation
    def touch(self, call: Caller, key: bytes, ttl_us: int | None) -> bool:
        """Gives an entry a new time to live, or none. Answers whether it exists."""
        self._check_mapping()
        if ttl_us is not None:
            check_ttl(ttl_us)
        entry = self.entries.find(key)
        if entry is not None:
            self.entries.set_ttl(entry.serial, ttl_us)
        return entry is not None

    @operation(stores=True)
    def increment(self, call: Caller, key: bytes, amount: bytes, ttl_us: int | None) -> bytes | None:
        """Adds to an int or float, and answers the sum. A missing key counts as 0, and gets the time to live.

        Answers None, and changes nothing, if `encoded_sum` cannot add the two values.
        """
        self._check_mapping()
        if ttl_us is not None:
            check_ttl(ttl_us)
        entry = self.entries.find(key)
        current = ZERO if entry is None else entry.value
        total = encoded_sum(current, amount)
        if total is None:
            return None
        if entry is None:
            added = self._add(key, total, call.session)
            self.entries.set_ttl(added.serial, ttl_us)
        else:
            self.entries.replace(entry, total, call.session, assigns=False)
        return total

    @operation(stores=True)
    def update(self, call: Caller, batch: bytes, only_first: bool) -> Parked | None:
        """Adds the values of a batch to a sequence, or its keys and values to a mapping.

        With `only_first`, the batch is initial content, and is ignored if the container was ever written.
        """
        batch = self._take_data(call.session, batch)
        if only_first:
            self._initialize(call.session, batch)
            return None
        if self.is_sequence:
            self.batches.extend(call.session, batch)
            return None
        return self.batches.change_mapping(call, mapping_change(call.session, batch), answer=None)

    @operation(stores=True)
    def revise(self, call: Caller, batch: bytes, expected: int | None) -> bool | Parked:
        """As `update` of a mapping, but an empty value removes its key. Answers whether the version was as expected."""
        batch = self._take_data(call.session, batch)
        self._check_mapping()
        if self._conflicts_with(expected):
            return False
        return self.batches.change_mapping(call, mapping_change(call.session, batch, discards=True), answer=True)

    @operation
    def discard(self, call: Caller, batch: bytes, expected: int | None) -> bool | Parked:
        """As `revise` with only empty values, which is allowed to a client that is over its quota."""
        batch = self._take_data(call.session, batch)
        self._check_mapping()
        value_lengths = lengths_in(batch)[1::2]
        if any(value_lengths):
            raise Refused("value", "discard() takes no values")
        if self._conflicts_with(expected):
            return False
        return self.batches.change_mapping(call, mapping_change(call.session, batch, discards=True), answer=True)

    @operation(stores=True)
    def splice(self, call: Caller, start: int | None, stop: int | None, batch: bytes, expected: int | None) -> bool:
        """Replaces a slice of a sequence. Answers False if the container's version is not as expected."""
        batch = self._take_data(call.session, batch)
        count = len(lengths_in(batch))
        if not self.is_sequence:
            raise Refused("type", f"a {self.kind} has no slices")
        if self._conflicts_with(expected):
            return False
        self.batches.splice(call.session, range(self.entries.order.size)[start:stop], batch, count)
        return True

    @operation
    def cut(self, call: Caller, start: int | None, stop: int | None) -> None:
        """Removes a slice. Unlike `splice`, it is allowed to a client that is over its quota."""
        self.batches.splice(call.session, range(self.entries.order.size)[start:stop])

    @operation(name=CUT_EXTENDED)
    def cut_extended(self, call: Caller, start: int | None, stop: int | None, step: int, expected: int | None) -> bool:
        """As `cut`, for a slice with a step. Answers False if the container's version is not as expected."""
        if not 0 < abs(step) <= ENTRIES_MAX + 1:
            raise Refused("value", f"a slice with the step {step}")
        if self._conflicts_with(expected):
            return False
        indexes = range(self.entries.order.size)[start:stop:step]
        if step < 0:
            indexes = indexes[::-1]
        if indexes:
            self.batches.splice(call.session, indexes)
        return True

    @operation
    def remove(self, call: Caller, place: bytes | int, with_value: bool, expected: int | None) -> Row | None:
        """Removes an entry and answers it. Answers None if the entry is missing or has another version.

        If the value is asked for and too large for an answer, the entry stays, so that the client can read it in parts.
        """
        entry = self.entries.find(place)
        if entry is None or not _matches(entry, expected):
            return None
        if with_value and len(entry.value) > ITEM_BYTES_MAX:
            return entry.row()
        if isinstance(place, int):
            index = place % self.entries.order.size
            self.entries.remove_range(range(index, index + 1))
        elif self.is_sequence:
            raise Refused("type", f"an element of a {self.kind} is removed by its index")
        else:
            self.entries.remove(entry.serial)
        return entry.row(with_value=with_value)

    @operation(stores=True)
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

    # --- turns

    @operation(takes=True)
    def key_turn(self, call: Caller, key: bytes, thread: int) -> tuple[bool, Row | None] | Parked:
        """Waits for the turn for `key`. Answers whether the caller had to wait, and the entry's `Row` or None."""
        return self.turns.take_key(call, identity_of(key), thread)

    @operation
    def whole_turn(self, call: Caller, for_ms: int, thread: int) -> bool:
        """Takes the turn for the whole container, and answers True. The call is deferred while another has it."""
        self.turns.take_whole(call.session, for_ms)
        return True

    @operation
    def end_turn(self, call: Caller, key: bytes | None) -> None:
        """Passes on a turn in which the caller has written nothing. A `key` of None means the whole container.

        The turn for a key has no owner, so a late call ends the next caller's turn. That costs only a retry.
        """
        if key is not None:
            self.turns.end(identity_of(key))
        else:
            self.turns.end_whole(call.session)

    # --- helpers

    def _note_changes(self, identities: Iterable[bytes]) -> None:
        """Marks the container as written, wakes the callers that wait for these keys, and ends the turns for them."""
        for identity in identities:
            self.entries.is_written = True
            if not (self.waiting.by_key or self.turns.ticks_left):
                return  # no caller is left that a change could affect
            self.waiting.wake(identity)
            self.turns.end(identity)
            self.turns.end(WHOLE_CONTAINER)

    def _conflicts_with(self, expected: int | None) -> bool:
        """Whether a write expects a version of the container that is not the current one."""
        return expected is not None and expected != self.entries.version

    def _take_data(self, session: int, data: bytes) -> bytes:
        """Returns the bytes that a write carries: `data` itself, or the staged parts that it refers to and uses up."""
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
        """Removes and returns the parts that the session has staged under `item_ref`, or None if there are none."""
        large = self.staged.find(item_ref)
        if large is None or large.holder != session:
            return None
        self.staged.drop(item_ref)
        self.turns.update_holder(session)
        return large.parts

    def _initialize_from(self, arguments: tuple[object, ...]) -> None:
        """Validates the arguments of an attachment, and passes their batch, if any, to `_initialize`."""
        match arguments:
            case ():
                pass
            case ((bytes(batch),),):  # one argument, which is itself the tuple `(batch,)`
                if not self.entries.is_written:
                    self.machine.touch(self)
                    self._initialize(NO_SESSION, self._take_data(NO_SESSION, batch))
            case _:
                raise Refused("type", OTHER_PARAMETERS.format(kind=self.kind, parameters=self.parameters_text))

    def _initialize(self, writer: int, batch: bytes) -> None:
        """Writes initial content, unless the batch is empty or the container was written before."""
        if not lengths_in(batch) or self.entries.is_written:
            return
        if self.is_sequence:
            self.batches.extend(writer, batch)
        else:
            change = mapping_change(writer, batch)
            self.batches.check_all_keys(change)  # at once even if it is large: an attachment has no call to park
            self.batches.begin_change(change)
        self.had_initial = True

    def _add(self, key: bytes, value: bytes, writer: int) -> ContainerEntry:
        """Adds a new key to a mapping, or raises Refused if the key is too long or the mapping is full."""
        check_key(len(key))
        if self.entries.order.size >= ENTRIES_MAX:  # a quick test, since `check_capacity` counts the expired entries
            self.batches.check_capacity(1)
        return self.entries.append(key, value, writer)

    def _check_mapping(self) -> None:
        if self.is_sequence:
            raise Refused("type", f"a {self.kind} has no keys")

    # --- deferred calls and timed work

    def defers(self, operation: Operation, arguments: tuple[object, ...]) -> bool:
        if operation.name == TRANSACT and self.deferred.is_fair:
            return False  # it finds its other containers first, and then calls `defer_transaction`
        return self.deferred.must_wait(operation, arguments, is_behind=bool(self.deferred))

    def defer(self, call: Caller, operation: Operation, arguments: tuple[object, ...]) -> Parked:
        """Parks the call until `on_time` runs it. `operation` is unused, since the waiter gets it from `call`."""
        call.park(self.deferred, arguments)
        waiter = next(reversed(self.deferred))
        self.machine.tell_parked(waiter)  # or the client would take the wait of a read for an outage
        return PARKED

    def defer_transaction(self, call: Caller, arguments: tuple[object, ...], objects: Iterable[Replicated]) -> bool:
        """If any container among `objects` is busy, parks the transaction at all of them. Returns whether it has."""
        containers = [obj for obj in objects if isinstance(obj, Container)]
        if not self.deferred.is_fair or not any(container.deferred.is_busy for container in containers):
            return False
        self.defer(call, self.operations[TRANSACT], arguments)
        waiter = next(reversed(self.deferred))
        for container in containers:
            if container is not self:
                self.machine.touch(container)
                waiter.add_twin(container.deferred)
        return True

    def on_time(self, most: int) -> int | None:
        self.batches.work(most)
        self.turns.tick()
        if self.batches.change is None:
            self.deferred.run_ready(most)
        self.deferred.update_may_defer()
        return self.deferred.next_alarm_us()

    def withdrawn(self, waiter: Waiter) -> None:
        """Refuses a call that has not taken effect yet. The usual answer, False, could be mistaken for its result."""
        if waiter.queue in {self.deferred, self.batches.checking}:
            waiter.leave()
            code, message, _ = WITHDRAWN
            waiter.refuse(Refused(code, message))
        else:
            super().withdrawn(waiter)

    # --- other hooks of `Replicated`

    def would_park(self, session: int, arguments: tuple[object, ...]) -> bool:
        match arguments:
            case (bytes(key), *_):
                return identity_of(key) in self.turns.ticks_left
        return False

    def session_ended(self, session: int) -> None:
        self.staged.drop(*self.staged.held_by(session))
        self.turns.end_whole(session)

    def holders(self) -> tuple[int, ...]:
        sessions = [large.holder for large in self.staged.values()]
        sessions.append(self.turns.rewriter)
        return tuple(session for session in dict.fromkeys(sessions) if session != NO_SESSION)

    def dropped(self) -> None:
        self.entries.discard_indexes()

    def draft(self, call: Caller) -> TransactionDraft:
        if self.is_sequence:
            return SequenceDraft(self, call.session)
        return MappingDraft(self, call.session)

    def created(self) -> None:
        # Clients may still have versions from a dropped container of this name, so start above all of them.
        self.entries.version = self.machine.applied * _VERSIONS_PER_SLOT_MAX
        self._initialize_from(self._first_arguments)
        self._first_arguments = ()

    def admit(self, arguments: tuple[object, ...]) -> bool:
        """Accepts any initial content, and writes it if the container is still untouched."""
        with blaming(self):
            self._initialize_from(arguments)
        return True

    def title(self, waiter: Waiter) -> str:
        if method := _WAITING_METHODS.get(waiter.operation.name):
            return f"{self.kind}.{method}"
        return super().title(waiter)

    def summary(self) -> dict[str, int]:
        return {"entries": self.entries.count(), "bytes": sum(self.stored.values())}

    def is_initial(self) -> bool:
        return not (self.entries.order.size or self.staged or self.had_initial or self.batches.change)

    def dump(self) -> tuple[object, ...]:
        state = self.entries.version, self.entries.is_written, self.had_initial
        if not self.turns.ticks_left and not self.turns.tick_us:
            return state  # as in the machine versions without turns
        return *state, tuple(self.turns.ticks_left.items()), self.turns.rewriter, self.turns.tick_us

    def load(self, state: tuple[Any, ...]) -> None:
        self.entries.version, self.entries.is_written, self.had_initial, *turn_fields = state
        if turn_fields:
            turns, self.turns.rewriter, self.turns.tick_us = turn_fields
            self.turns.ticks_left = dict(turns)

    def dump_rows(self) -> Iterable[object]:
        return chain(self.entries.dump_rows(), self.batches.dump_rows())

    def load_row(self, row: tuple[Any, ...]) -> None:
        if row[0] == CHANGE_ROW:
            self.batches.load_change(*row[1:])
        else:
            self.entries.load_row(row)

    def restored(self) -> None:
        self.entries.restored()
        self.deferred.update_may_defer()


def _matches(entry: ContainerEntry | None, expected: int | None) -> bool:
    """Whether an entry, or its absence, meets the condition `expected`."""
    if expected is None:
        return True
    if entry is None:
        return expected == _MISSING
    return expected == entry.version


# The kinds are distinct so that operators see which class a program has used, and so that opening one name as two
# different classes is refused.


class Dict(Container):
    kind = "Dict"
    reserved_bytes = 250  # for a time to live, which `touch` can add to any entry without being refused


class Namespace(Container):
    kind = "Namespace"


class Value(Container):
    kind = "Value"


class Set(Container):
    kind = "Set"


class List(Container):
    kind = "List"
    is_sequence = True


class Array(List):
    kind = "Array"
