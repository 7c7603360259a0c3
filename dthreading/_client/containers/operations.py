# SPDX-License-Identifier: Apache-2.0
"""The reads and writes of a container's encoded entries, from which the methods of all containers are built.

Each function is a generator that yields the calls to make, is sent their answers, and returns its result. It does no
I/O itself, so threads and coroutines can both run it. For example, `row = yield from fetch(key)` reads one entry.

Every write gives the container a new *version*, and each entry remembers the version of its last write. A write can
name the version that it expects, and then fails if another writer came first. `read_modify_write.py` builds on that.

A *batch* is a flat list for one write: the values of a sequence, or the alternating keys and values of a mapping. A
value or a batch that is too large for one call is written and read in parts.

The replicas' side of each call is in `replicas/objects/containers/container.py`.
"""

from array import array
from collections.abc import Callable, Generator, Sequence
from contextlib import suppress
from functools import partial
from itertools import compress, count
from operator import not_
from typing import Any, Final, NamedTuple

from dthreading._client.handles.arguments import timeout_in_seconds
from dthreading._client.session.calls import CALL, GIVE_BACK, READ, WAIT_EVENT, CallPolicy
from dthreading._client.transport import runtime
from dthreading._system.os_calls import monotonic, urandom
from dthreading.errors import DThreadingError, LimitExceeded
from dthreading.wire.kinds.containers import (
    CUT_EXTENDED,
    WITHOUT_TTL,
    pack_numbers,
    pack_strings,
    unpack_numbers,
    unpack_strings,
)
from dthreading.wire.kinds.queue_items import RANDOM_BYTES, item_ref_of
from dthreading.wire.limits import ENTRIES_MAX, ITEM_BYTES_MAX, LARGE_ITEM_BYTES_MAX, PART_BYTES

type Place = bytes | int
"""An encoded key, or an index."""

WHOLE: Final = slice(None)
"""The slice of all entries."""

ABSENT: Final = 0
"""The version of an entry that does not exist."""

ANY_VERSION: Final = None
"""The expected version of an unconditional write."""

UNKNOWN_VERSION: Final = 0
"""Both versions of a `Row` that this process has written in a batch, since the answer to a batch has none."""

OMITTED: Final = b""
"""The value of a `Row` if it was not asked for, or is so large that it has to be read in parts."""

REMOVED: Final = b""
"""The value that removes its key, in a batch for `revise`."""

# Whether an answer includes the value of its entry. The arguments of a step are positional.
_WITH_VALUE: Final = True
_WITHOUT_VALUE: Final = False


class Step(NamedTuple):
    """One call to the group. `policy` says how it waits and is retried, and `timeout` limits a call that may wait."""

    operation: str
    arguments: tuple[object, ...]
    policy: CallPolicy
    timeout: float | None = None


type Steps[T] = Generator[Step, Any, T]
"""An operation with a result of type T. The type of each answer depends on the step."""


class Row(NamedTuple):
    """One entry of a container, as the group returns it."""

    key: bytes
    value: bytes
    """The encoded value, or OMITTED."""
    assigned: int
    """The version of the entry's last plain assignment. A change of a value that was read first leaves it alone."""
    version: int
    """The container's version at the entry's last write."""


_make_row: Final[Callable[[tuple[bytes, bytes, int, int]], Row]] = partial(tuple.__new__, Row)
"""Does what `Row._make` does, but runs no Python code. Each write uses it."""


class Snapshot(NamedTuple):
    """Entries as they were at one moment, and the container's version then.

    It has a column for each field of `Row`, since most readers need only one or two.
    """

    keys: list[bytes]
    values: list[bytes]
    assigned: Sequence[int]
    versions: Sequence[int]
    version: int

    @property
    def rows(self) -> list[Row]:
        """The entries, in a new list."""
        return list(map(_make_row, zip(self.keys, self.values, self.assigned, self.versions, strict=True)))

    def with_step(self, step: int) -> Snapshot:
        """The entries that the slice `[::step]` selects."""
        return Snapshot(
            self.keys[::step], self.values[::step], self.assigned[::step], self.versions[::step], self.version
        )


class Selection(NamedTuple):
    """The entries of a mapping whose keys have one prefix, as they were at that version of the mapping.

    `rows` has them by their *serial*, a number that an entry keeps for life.
    """

    rows: dict[int, Row]
    version: int


type StoreOutcome = tuple[bool, Row | None]
"""Whether a conditional write has succeeded, and the entry as it is now. A plain tuple, since writes are a hot path."""

SERIALS_SENT_MAX: Final = 1000
"""The most serials that `refresh` sends with its first call. They cost less than the call that they may save."""


# --- reads


def size() -> Steps[int]:
    """Returns the number of entries."""
    answer: int = yield Step("size", (), READ)
    return answer


def exists(place: Place) -> Steps[bool]:
    """Returns whether there is an entry at that place."""
    entry = yield Step("entry", (place, _WITHOUT_VALUE), READ)
    return entry is not None


def locate(place: Place) -> Steps[Row | None]:
    """Returns the entry at that place without its value, or None if there is none."""
    entry = yield Step("entry", (place, _WITHOUT_VALUE), READ)
    return None if entry is None else Row(*entry)


def fetch(place: Place) -> Steps[Row | None]:
    """Returns the entry at that place, or None. It starts again if a large value changes while it is read."""
    while True:
        answer = yield Step("entry", (place, _WITH_VALUE), READ)
        if answer is None:
            return None
        row = Row(*answer)
        if row.value != OMITTED:
            return row
        whole = yield from _with_value(row)
        if whole is not None:
            return whole


def _with_value(row: Row) -> Steps[Row | None]:
    """Reads a large value in parts. Returns None if the entry has changed meanwhile."""
    parts: list[bytes] = []
    while True:
        part = yield Step("value_part", (row.key, row.version, len(parts)), READ)
        if part is None:
            return None
        if not part:  # an empty part marks the end
            return row._replace(value=b"".join(parts))
        parts.append(part)


def snapshot(where: slice = WHOLE, *, with_values: bool = True) -> Steps[Snapshot]:
    """Returns the entries in a contiguous slice, as they were at one moment."""
    while True:
        result = yield from _try_snapshot(where, with_values=with_values)
        if result is not None:
            return result


def _try_snapshot(where: slice, *, with_values: bool) -> Steps[Snapshot | None]:
    """Reads a slice page by page. Returns None if the read has to start again.

    Pages are ordered by version, so an entry that is written meanwhile comes again on a later page. Its *serial*, a
    number that it keeps for life, identifies it. The read fails if an unchanged entry has moved into the slice, and so
    is on no page, or if a large value changes while its parts are read.
    """
    numbers = unpack_numbers(b"")
    strings: list[bytes] = []
    after = 0  # the latest version on the pages so far
    while True:
        version, page_numbers, page_strings, order = yield Step(
            "rows", (where.start, where.stop, after, with_values), READ
        )
        numbers += unpack_numbers(page_numbers)
        strings += unpack_strings(page_strings, len(page_strings))
        if order is not None:  # only the last page has the order of all entries
            break
        after = numbers[-1] if numbers else after
    result = _in_order(numbers, strings, order, version)
    if result is not None and with_values and not all(result.values):  # OMITTED is the only empty value
        for index, row in enumerate(result.rows):
            if row.value == OMITTED:
                whole = yield from _with_value(row)
                if whole is None:
                    return None
                result.values[index] = whole.value
    return result


def _in_order(numbers: array[int], strings: list[bytes], order: bytes, version: int) -> Snapshot | None:
    """Returns the latest entry of each serial in `order`, from the content of pages; None if one is missing."""
    serials, wanted = numbers[::3], unpack_numbers(order)
    columns: list[Any] = [strings[::2], strings[1::2], numbers[1::3], numbers[2::3]]
    if serials != wanted:
        index_of = dict(zip(serials, count()))
        try:
            indexes = list(map(index_of.__getitem__, wanted))
        except KeyError:
            return None
        columns = [[column[index] for index in indexes] for column in columns]
    return Snapshot._make([*columns, version])


def first_page(most: int) -> tuple[str, tuple[object, ...]]:
    """Returns the operation and arguments for a single read of the first `most` entries (see `rows_in_order`)."""
    return "rows", (0, most, 0, _WITH_VALUE)


def rows_in_order(page: Sequence[Any]) -> list[Row]:
    """Returns the entries in the answer to `first_page`; none if they are too large for one page together."""
    version, numbers, strings, order = page
    if order is None:
        return []
    entries = _in_order(unpack_numbers(numbers), unpack_strings(strings, len(strings)), order, version)
    assert entries is not None, "a single page has all entries"
    return entries.rows


def refresh(prefix: bytes, known: Selection) -> Steps[tuple[Selection, set[int]]]:
    """Returns the present entries that have the prefix, and the serials that were written or removed since `known`.

    It reads only the entries that were written. To learn of removals it has to send all serials. But each write and
    each removal takes one version, so nothing was removed if an entry has come for each new version.
    """
    rows, version = known
    rows = rows.copy()
    changed: set[int] = set()
    sends_serials = len(rows) <= SERIALS_SENT_MAX
    while True:
        after, serials = version, list(rows) if sends_serials else []
        version, numbers, strings, remain = yield Step("rows_since", (prefix, after, pack_numbers(serials)), READ)
        is_complete = remain is not None
        if is_complete:
            for serial in compress(serials, map(not_, remain)):
                del rows[serial]
                changed.add(serial)
        page = _unpack_page(numbers, strings)
        if not sends_serials and version - after != len(page):
            sends_serials, is_complete = True, False
        for serial, row in page.items():
            if row.value == OMITTED:
                whole = yield from _with_value(row)
                if whole is None:  # it has changed, so a later page replaces or removes it
                    is_complete = False
                else:
                    page[serial] = whole
        rows.update(page)
        changed.update(page)
        if is_complete:
            return Selection(rows, version), changed


def _unpack_page(packed_numbers: bytes, packed_strings: bytes) -> dict[int, Row]:
    """Returns the entries of a page by their serial. Each has three numbers and two strings."""
    numbers = unpack_numbers(packed_numbers)
    strings = unpack_strings(packed_strings, len(packed_strings))
    serials, assigned, versions = numbers[::3], numbers[1::3], numbers[2::3]
    keys, values = strings[::2], strings[1::2]
    return dict(zip(serials, map(_make_row, zip(keys, values, assigned, versions, strict=True)), strict=True))


class Watch:
    """The steps of a `wait_for`: reading an entry or all entries, and waiting until they change."""

    def __init__(self, timeout: float | None) -> None:
        self._timeout = timeout
        """The timeout as the caller gave it, for the error message."""
        self._seconds = timeout_in_seconds(timeout)
        self._began = monotonic()
        self._key: bytes | None = None
        """The key that was last read; None for the whole container."""
        self._version = ABSENT
        """The version that the last read has returned."""

    def read_entry(self, key: bytes) -> Steps[Row | None]:
        """Returns the entry of that key, or None, and remembers its version for `wait`."""
        row = yield from fetch(key)
        self._key = key
        self._version = ABSENT if row is None else row.version
        return row

    def read_all(self) -> Steps[list[Row]]:
        """Returns all entries, and remembers the container's version for `wait`."""
        entries = yield from snapshot()
        self._key = None
        self._version = entries.version
        return entries.rows

    def wait(self) -> Steps[None]:
        """Waits until the last read is out of date. Raises TimeoutError if the time runs out first."""
        left_s = None
        if self._seconds is not None:
            left_s = self._began + self._seconds - monotonic()
        if left_s is None or left_s > 0:
            has_changed = yield Step("changed", (self._key, self._version, runtime.thread_token()), WAIT_EVENT, left_s)
            if has_changed:
                return
        raise TimeoutError(f"wait_for() timed out after {self._timeout} s")


# --- writes


def check_size(entries: int) -> None:
    """Refuses more entries than a container can have, before anything is built."""
    if entries > ENTRIES_MAX:
        raise LimitExceeded(f"a container has at most {ENTRIES_MAX} entries (ENTRIES_MAX)")


def _write(operation: str, before: tuple[object, ...], data: bytes, last: object) -> Steps[Any]:
    """Calls `operation(*before, data, last)`.

    Data that is too large for one call is sent ahead in parts, and a reference to them takes its place.
    """
    if len(data) <= ITEM_BYTES_MAX:
        return (yield Step(operation, (*before, data, last), CALL))
    if len(data) > LARGE_ITEM_BYTES_MAX:
        raise LimitExceeded(f"a write of {len(data)} bytes; the most is {LARGE_ITEM_BYTES_MAX} (LARGE_ITEM_BYTES_MAX)")
    item_ref = item_ref_of(urandom(RANDOM_BYTES))
    try:
        for index, start in enumerate(range(0, len(data), PART_BYTES)):
            yield Step("stage", (item_ref, index, data[start : start + PART_BYTES]), CALL)
        return (yield Step(operation, (*before, item_ref, last), CALL))
    except GeneratorExit:
        raise  # a generator that is being closed cannot make another call
    except BaseException:
        with suppress(DThreadingError):  # then the end of the session drops the parts
            yield Step("unstage", (item_ref,), GIVE_BACK)
        raise


def store(place: Place, value: bytes, expected: int | None = ANY_VERSION) -> Steps[Row | None]:
    """Sets a value, and returns the new entry.

    Returns None, and changes nothing, if the index is out of range, or if WITHOUT_TTL is `expected` and the entry has a
    time to live.
    """
    is_stored, entry = yield from _write("store", (place,), value, expected)
    if not is_stored:
        return None
    key, _, assigned, version = entry
    return _make_row((key, value, assigned, version))


def assign_nothing(key: bytes) -> Steps[tuple[bool, Row | None]]:
    """Stores nothing, but returns whether the entry has a time to live, and the entry if there is one."""
    is_allowed, entry = yield Step("store", (key, OMITTED, WITHOUT_TTL), CALL)
    return is_allowed is None, None if entry is None else Row(*entry)


def store_if(place: Place, value: bytes, expected: int | None, ttl_us: int | None = None) -> Steps[StoreOutcome]:
    """Sets a value if the entry's version is `expected`: ABSENT for a missing entry, ANY_VERSION for any.

    After a conflict, the outcome has the other writer's entry, in which a large value is OMITTED.
    """
    if ttl_us is None:
        is_stored, entry = yield from _write("store", (place,), value, expected)
    else:
        is_stored, entry = yield from _write("store_for", (place, ttl_us), value, expected)
    if entry is None:  # the key or index does not exist
        return False, None
    if not is_stored:
        return False, Row(*entry)
    key, _, assigned, version = entry
    return True, Row(key, value, assigned, version)


def update(batch: Sequence[bytes], *, only_first: bool = False) -> Steps[None]:
    """Adds a batch to the container.

    With `only_first` it is the initial content, which is ignored if the container was ever written.
    """
    if batch:
        yield from _write("update", (), pack_strings(batch), only_first)


def splice(where: slice, values: Sequence[bytes], expected: int | None = ANY_VERSION) -> Steps[bool]:
    """Replaces a contiguous slice. Returns False if the container's version is not `expected`."""
    return _write("splice", (where.start, where.stop), pack_strings(values), expected)


def revise(batch: Sequence[bytes], expected: int | None = ANY_VERSION) -> Steps[bool]:
    """Writes a batch to a mapping, in which REMOVED removes its key. Returns False unless the version is `expected`."""
    stores_values = any(batch[1::2])  # REMOVED is the only empty value
    if stores_values:
        return _write("revise", (), pack_strings(batch), expected)
    return _write("discard", (), pack_strings(batch), expected)  # unlike "revise", it is allowed over a quota


def cut(where: slice = WHOLE) -> Steps[None]:
    """Removes a contiguous slice."""
    yield Step("cut", (where.start, where.stop), CALL)


def cut_extended(where: slice, expected: int | None = ANY_VERSION) -> Steps[bool]:
    """Removes an extended slice. Returns False if the container's version is not `expected`."""
    is_done = yield Step(CUT_EXTENDED, (where.start, where.stop, where.step, expected), CALL)
    return bool(is_done)


def delete(place: Place, expected: int | None = ANY_VERSION) -> Steps[bytes | None]:
    """Removes an entry, and returns its key. Returns None if there is none, or its version is not `expected`."""
    answer = yield Step("remove", (place, _WITHOUT_VALUE, expected), CALL)
    return None if answer is None else Row(*answer).key


def pop(place: Place) -> Steps[Row | None]:
    """Removes an entry and returns it, if there is one."""
    while True:
        answer = yield Step("remove", (place, _WITH_VALUE, ANY_VERSION), CALL)
        if answer is None:
            return None
        row = Row(*answer)
        if row.value != OMITTED:
            return row
        # A large value was left in place. Read it, and then remove it unless it has changed.
        whole = yield from _with_value(row)
        if whole is not None and (yield from delete(place, row.version)):
            return whole
