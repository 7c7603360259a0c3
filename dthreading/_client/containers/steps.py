# SPDX-License-Identifier: Apache-2.0
"""The operations of containers on encoded keys and values, without I/O, so that threads and coroutines share them.

Each is a generator that yields the calls to make, is sent their answers, and returns its result.
"""

import os
from collections.abc import Callable, Generator, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

from dthreading._client.calls import runtime
from dthreading._client.primitives.arguments import timeout_in_seconds
from dthreading._client.session.calls import CALL, GIVE_BACK, READ, WAIT_EVENT, CallPolicy
from dthreading._system.os_calls import monotonic
from dthreading.errors import DThreadingError, LimitExceeded
from dthreading.wire.kinds.containers import pack_strings, unpack_numbers, unpack_strings
from dthreading.wire.kinds.item_refs import RANDOM_BYTES, item_ref_of
from dthreading.wire.limits import ENTRIES_MAX, ITEM_BYTES_MAX, LARGE_ITEM_BYTES_MAX, PART_BYTES

T = TypeVar("T")

Place: TypeAlias = bytes | int
"""An encoded key, or an index."""

WHOLE: Final = slice(None)


class Step(NamedTuple):
    """One call of a container."""

    operation: str
    arguments: tuple[Any, ...]
    policy: CallPolicy
    timeout: float | None = None


Steps: TypeAlias = Generator[Step, Any, T]


class Row(NamedTuple):
    """One entry. The fields are explained in `replicas.objects.kinds.container`."""

    key: bytes
    value: bytes
    assigned: int
    version: int


class Snapshot(NamedTuple):
    """Entries as they were at one moment, and the container's version then."""

    rows: list[Row]
    version: int


# --- reads


def size() -> Steps[int]:
    """The number of entries."""
    answer: int = yield Step("size", (), READ)
    return answer


def exists(place: Place) -> Steps[bool]:
    """Whether there is an entry at that place."""
    return (yield Step("entry", (place, False), READ)) is not None


def fetch(place: Place) -> Steps[Row | None]:
    """The entry at that place, if there is one."""
    while (answer := (yield Step("entry", (place, True), READ))) is not None:
        row = Row(*answer)
        if (whole := row if row.value else (yield from _with_value(row))) is not None:
            return whole
    return None


def _with_value(row: Row) -> Steps[Row | None]:
    """Reads a large value in parts. None: the entry has changed meanwhile."""
    parts: list[bytes] = []
    while part := (yield Step("value_part", (row.key, row.version, len(parts)), READ)):
        parts.append(part)
    return None if part is None else row._replace(value=b"".join(parts))


def snapshot(where: slice = WHOLE, *, with_values: bool = True) -> Steps[Snapshot]:
    """The entries in a slice without a step."""
    by_serial: dict[int, Row] = {}
    after = 0
    while True:
        version, packed, texts, order = yield Step("rows", (where.start, where.stop, after, with_values), READ)
        numbers, strings = unpack_numbers(packed), unpack_strings(texts, len(texts))
        page = map(Row, strings[::2], strings[1::2], numbers[1::3], numbers[2::3])
        by_serial.update(zip(numbers[::3], page, strict=True))
        after = numbers[-1] if numbers else after
        if order is None:
            continue
        rows: list[Row] = []
        for serial in unpack_numbers(order):
            row = by_serial.get(serial)
            if row is not None and with_values and not row.value:
                row = yield from _with_value(row)
            if row is None:  # an old entry has moved into the slice, or a large value has changed
                break
            rows.append(row)
        else:
            return Snapshot(rows, version)
        by_serial, after = {}, 0


def wait_for(key: bytes | None, judge: Callable[[list[Row]], list[T]], timeout: float | None) -> Steps[T]:
    """Waits until `judge` accepts that entry, or all entries if `key` is None. It does so by returning `[result]`.

    Raises:
        TimeoutError: it did not within `timeout` seconds.

    """
    seconds = timeout_in_seconds(timeout)
    until = None if seconds is None else monotonic() + seconds
    while True:
        if key is None:
            rows, version = yield from snapshot()
        else:
            row = yield from fetch(key)
            rows, version = ([], 0) if row is None else ([row], row.version)
        if accepted := judge(rows):
            return accepted[0]
        left = None if until is None else until - monotonic()
        step = Step("changed", (key, version, runtime.thread_token()), WAIT_EVENT, left)
        if (left is not None and left <= 0) or not (yield step):
            raise TimeoutError(f"wait_for() timed out after {timeout} s")


# --- writes


def check_size(entries: int) -> None:
    """Refuses more entries than a container can have, before anything is built."""
    if entries > ENTRIES_MAX:
        raise LimitExceeded(f"a container has at most {ENTRIES_MAX} entries (ENTRIES_MAX)")


def _write(operation: str, before: tuple[Any, ...], data: bytes, last: object) -> Steps[Any]:
    """Calls `operation(*before, data, last)`. Data that is too large for one call is sent ahead in parts."""
    if len(data) <= ITEM_BYTES_MAX:
        return (yield Step(operation, (*before, data, last), CALL))
    if len(data) > LARGE_ITEM_BYTES_MAX:
        raise LimitExceeded(f"a write of {len(data)} bytes; the most is {LARGE_ITEM_BYTES_MAX} (LARGE_ITEM_BYTES_MAX)")
    item_ref = item_ref_of(os.urandom(RANDOM_BYTES))
    try:
        for index, start in enumerate(range(0, len(data), PART_BYTES)):
            yield Step("stage", (item_ref, index, data[start : start + PART_BYTES]), CALL)
        return (yield Step(operation, (*before, item_ref, last), CALL))
    except GeneratorExit:
        raise
    except BaseException:
        with suppress(DThreadingError):  # then the end of the session drops the parts
            yield Step("unstage", (item_ref,), GIVE_BACK)
        raise


def store(place: Place, value: bytes) -> Steps[Row | None]:
    """Sets a value, and returns the new entry. None: the index is out of range."""
    _, entry = yield from _write("store", (place,), value, None)
    return None if entry is None else Row(entry[0], value, *entry[2:])


def store_if(
    place: Place, value: bytes, expected: int | None, ttl_us: int | None = None
) -> Steps[tuple[bool, Row | None]]:
    """Sets a value if the entry's version is `expected`: 0 for a missing entry, None for any.

    Returns whether it did, and the entry as it is now. The value of another writer is empty if it is large.
    """
    operation, before = ("store", (place,)) if ttl_us is None else ("store_for", (place, ttl_us))
    is_stored, entry = yield from _write(operation, before, value, expected)
    return is_stored, entry and Row(entry[0], value if is_stored else entry[1], *entry[2:])


def update(strings: Sequence[bytes], *, only_first: bool = False) -> Steps[None]:
    """Adds values to a sequence, or alternating keys and values to a mapping; as initial content if `only_first`."""
    if strings:
        yield from _write("update", (), pack_strings(strings), only_first)


def splice(where: slice, values: Sequence[bytes], expected: int | None = None) -> Steps[bool]:
    """Replaces a slice without a step. False: the container's version is not `expected`."""
    return _write("splice", (where.start, where.stop), pack_strings(values), expected)


def revise(strings: Sequence[bytes], expected: int | None = None) -> Steps[bool]:
    """As `update` of a mapping, but an empty value removes its key. False: its version is not `expected`."""
    return _write("revise" if any(strings[1::2]) else "discard", (), pack_strings(strings), expected)


def cut(where: slice = WHOLE) -> Steps[None]:
    """Removes a slice without a step."""
    yield Step("cut", (where.start, where.stop), CALL)


def delete(place: Place, expected: int | None = None) -> Steps[bytes | None]:
    """Removes an entry, and returns its key. None: there is none, or its version is not `expected`."""
    answer = yield Step("remove", (place, False, expected), CALL)
    return None if answer is None else Row(*answer).key


def pop(place: Place) -> Steps[Row | None]:
    """Removes an entry and returns it, if there is one."""
    while (answer := (yield Step("remove", (place, True, None), CALL))) is not None:
        row = Row(*answer)
        if row.value:
            return row
        whole = yield from _with_value(row)
        if whole is not None and (yield from delete(place, row.version)):
            return whole
    return None
