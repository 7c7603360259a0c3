# SPDX-License-Identifier: Apache-2.0
"""Reads a slice of a container in pages, without keeping any state for the reader.

Pages are ordered by the entries' versions, the oldest first, and the reader asks for the versions after the last that
it has. An entry that is written between two pages gets a new version, and so appears again. Together, the pages
therefore give the state at the time of the last page.
"""

from bisect import bisect_right
from itertools import accumulate
from operator import itemgetter
from typing import Final, NamedTuple

from dthreading.wire.kinds.containers import identity_of, interleaved, pack_numbers, pack_strings, unpack_numbers
from dthreading.wire.limits import ITEM_BYTES_MAX
from replicas.objects.kinds.containers.entries import SERIAL_BYTES, ContainerEntries, StoredEntry

__all__ = ["PAGE_BYTES_MAX", "ChangePage", "EntryPage", "read_changes", "read_page"]

PAGE_ROWS_MAX: Final = 32_768
"""The most entries in one page. Other calls wait while a page is made, for some twenty milliseconds."""

PAGE_BYTES_MAX: Final = ITEM_BYTES_MAX + 4 * 1024 * 1024
"""The size of a page. It must hold the largest value that travels whole, and fit a frame."""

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


def read_page(container: ContainerEntries, where: slice, after: int, *, with_values: bool) -> EntryPage:
    """Returns the first page of the entries in that slice whose version is above `after`.

    The step of `where` must be None or 1.
    """
    start, stop, _ = where.indices(container.order.size)
    indexes = range(start, max(start, stop))
    most = PAGE_ROWS_MAX + 1  # the extra one shows that another page follows
    if len(indexes) == container.order.size:
        newer = _written_after(container, after, most)
    elif len(indexes) <= 2 * most:  # about two pages, so the sort is seldom repeated
        newer = _sort_newer(container, indexes, after)
    else:
        newer = _scan_newer(container, indexes, after, most)

    numbers, strings, room = _fill_page(newer[:PAGE_ROWS_MAX], with_values=with_values)

    # The order marks the last page. If it does not fit here, the client asks for another page.
    order = None
    if len(newer) <= PAGE_ROWS_MAX and room >= SERIAL_BYTES * len(indexes):
        order = pack_numbers(container.order.slice(indexes.start, indexes.stop))
    return EntryPage(container.version, pack_numbers(numbers), pack_strings(strings), order)


def read_changes(mapping: ContainerEntries, prefix: bytes, after: int, known: bytes) -> ChangePage:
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
        remain = bytes(map(bool, mapping.entries.get_many(unpack_numbers(known))))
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


def _written_after(container: ContainerEntries, after: int, most: int) -> list[StoredEntry]:
    """Returns up to `most` entries whose version is above `after`, the oldest first."""
    first = container.by_version.count_below((after + 1,))
    return list(container.by_version.slice(first, min(first + most, container.order.size)))


def _sort_newer(container: ContainerEntries, indexes: range, after: int) -> list[StoredEntry]:
    """Returns all entries of a short slice whose version is above `after`, the oldest first."""
    serials = container.order.slice(indexes.start, indexes.stop)
    entries = filter(None, container.entries.get_many(serials))
    return sorted([stored for stored in entries if _version_of(stored) > after], key=_version_of)


def _scan_newer(container: ContainerEntries, indexes: range, after: int, wanted: int) -> list[StoredEntry]:
    """As `_sort_newer`, for a slice that is too long to sort for each page. It may stop after `wanted` entries."""
    order = container.order
    lowest_version = after + 1
    # Collect the serials inside the slice or those outside it, whichever are fewer.
    are_inside = 2 * len(indexes) < order.size
    if are_inside:
        serials = set(order.slice(indexes.start, indexes.stop))
        lowest_version = max(lowest_version, min(serials))  # no entry's version is below its serial
    else:
        serials = {*order.slice(0, indexes.start), *order.slice(indexes.stop, order.size)}

    newer: list[StoredEntry] = []
    first = container.by_version.count_below((lowest_version,))
    for start in range(first, order.size, wanted):
        for stored in container.by_version.slice(start, min(start + wanted, order.size)):
            _, _, _, serial, _, _ = stored
            is_in_slice = (serial in serials) == are_inside
            if is_in_slice:
                newer.append(stored)
        if len(newer) >= wanted:
            break
    return newer
