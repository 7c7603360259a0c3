# SPDX-License-Identifier: Apache-2.0
"""The forms in which a queue stores its items, and the record of each item's returns and failures.

An *item* is a client's opaque bytes. An *entry* (`QueueEntry`) is an item with its priority, the session that put it,
and its *serial*, a number that identifies it within the queue.

A *run* (`Run`) holds consecutive entries by column. A batch passes from `put_many` through a FIFO queue to `get_many`
as a run, without an object for each item. From machine version 4 on, snapshots and audits see runs too. Most functions
here accept `Entries`, which is either a list of entries or a run.

`ItemHistory` records how often single items have come back from a worker, and why they have failed.
"""

from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence, Sized
from dataclasses import dataclass
from functools import partial
from itertools import chain, groupby, islice, repeat
from operator import attrgetter
from typing import Any, Final, NamedTuple

from dthreading.wire.codec import pack_state
from dthreading.wire.kinds.queue_items import SIZE_BYTES, cut, joined, sizes_of
from replicas.objects.large_collections import shrink
from replicas.objects.usage import NO_SESSION

# --- Entries and runs

Priority = Any  # not a `type` statement, since `operation` reads it
"""A number, string, bytes or tuple of those, as a client sent it. None in a queue without priorities."""

UNKNOWN_PRIORITY: Final = (None,)
"""The priority of a failed item whose original priority was not recorded. No client can send this value, and it is
never compared.
"""

type Entries = list[QueueEntry] | Run


ROW_ENTRIES_MAX: Final = 512
"""The most entries in a `RunRow`. The row itself costs as much as some twenty entries in it."""

ROW_BYTES_MAX: Final = 128 * 1024
"""The most bytes of items, and of priorities, in a `RunRow` of several entries: a row is written within one iteration
of the replica's loop, and must stay within what `unpack_state` accepts.
"""

PACKED_BYTES_MAX: Final = 1024
"""The largest item or priority that a store packs with others. Packing larger ones would copy much and save little."""

SHORT_PRIORITY_ELEMENTS: Final = 32
"""The footprint of an item covers a priority with this many elements. A date or a `Decimal` has about twenty."""

ELEMENT_BYTES: Final = 56
"""The memory of a further element, such as a number or a short string, which has only a few bytes in its item."""

_IS_LITTLE_ENDIAN: Final = array("H", [1]).tobytes() == b"\x01\x00"

_item: Final = attrgetter("item")
_putter: Final = attrgetter("putter")


class QueueEntry(NamedTuple):
    """An item in its queue. Entries sort in the order in which a PriorityQueue delivers them."""

    priority: Priority
    serial: int
    """A number that grows with every put. So equal priorities are served in order, and a requeued entry gets its old
    place.
    """
    item: bytes
    putter: int = NO_SESSION
    """The session against whose quota the item counts. It is NO_SESSION after a snapshot is loaded."""

    def row(self) -> tuple[Priority, int, bytes]:
        """Returns what snapshots and audits see. The putter is left out, so that all versions agree."""
        return self.priority, self.serial, self.item


make_entry: Final[Callable[[tuple[Priority, int, bytes, int]], QueueEntry]] = partial(tuple.__new__, QueueEntry)
"""A faster `QueueEntry._make`, which runs no Python code. It is called for every item."""


@dataclass(slots=True)
class Run:
    """One or more entries without priorities, stored by column. A run is never changed."""

    serials: range | array[int]
    sizes: bytes
    """The size of each item, in SIZE_BYTES little-endian bytes, as in a batch on the wire."""
    items: bytes | memoryview
    """The concatenated items."""
    putters: tuple[int, ...]

    @classmethod
    def of(cls, entries: Entries) -> Run:
        """Returns the entries as a run, without their priorities."""
        if isinstance(entries, Run):
            return entries
        _, serials, items, putters = zip(*entries, strict=True)
        return cls(array("Q", serials), *joined(items), putters)

    @classmethod
    def of_batch(cls, first_serial: int, sizes: bytes, items: bytes, putter: int) -> Run:
        """Returns the run of a batch that one session puts."""
        count = len(sizes) // SIZE_BYTES
        return cls(range(first_serial, first_serial + count), sizes, items, (putter,) * count)

    def __len__(self) -> int:
        return len(self.putters)

    def __iter__(self) -> Iterator[QueueEntry]:
        return self.with_priorities(repeat(None))

    def with_priorities(self, priorities: Iterable[Priority]) -> Iterator[QueueEntry]:
        """Yields the run's entries, each with the next of these priorities."""
        items = cut(self.items, sizes_of(self.sizes))
        return map(make_entry, zip(priorities, self.serials, items, self.putters, strict=False))


class RunRow(NamedTuple):
    """A run in a snapshot."""

    begins_block: bool
    """Whether the row starts a new block of a sorted store, so that loading restores the same blocks."""
    priorities: bytes
    """The packed priorities; empty if the store has none."""
    serials: bytes
    """The serials, as big-endian 64-bit numbers."""
    sizes: bytes
    """As `Run.sizes`, but big-endian."""
    items: bytes

    @classmethod
    def of(cls, entries: Entries, priorities: bytes = b"", *, begins_block: bool) -> RunRow:
        """Returns the row for these entries."""
        run = Run.of(entries)
        serials = _swap_serials(run.serials).tobytes()
        return cls(begins_block, priorities, serials, _swap_sizes(run.sizes), bytes(run.items))

    def run(self) -> Run:
        """Returns the row's entries, without their priorities."""
        serials = _swap_serials(self.serials)
        return Run(serials, _swap_sizes(self.sizes), self.items, (NO_SESSION,) * len(serials))


def _swap_serials(serials: range | array[int] | bytes) -> array[int]:
    """Converts between native and big-endian byte order."""
    swapped = array("Q", serials)
    if _IS_LITTLE_ENDIAN:
        swapped.byteswap()
    return swapped


def _swap_sizes(sizes: bytes) -> bytes:
    """Converts sizes between the little-endian order of a run and the big-endian order of a row."""
    swapped = array("I", sizes)
    swapped.byteswap()
    return swapped.tobytes()


def priority_footprint(priority: Priority) -> int:
    """Returns the memory of a long priority, such as `(3, [many numbers])`, beyond that of a short one."""
    if type(priority) is not tuple:
        return 0
    elements = list(priority)
    for element in elements:  # the list grows meanwhile
        if type(element) is tuple:
            elements += element
    return max(0, len(elements) - SHORT_PRIORITY_ELEMENTS) * ELEMENT_BYTES


def split(entries: Entries, n: int) -> tuple[Entries, Entries]:
    """Returns the first `n` entries, and the rest. The parts of a run are views of its items, not copies."""
    if n >= len(entries):
        return entries, []
    if not isinstance(entries, Run):
        return entries[:n], entries[n:]
    serials = entries.serials
    sizes = entries.sizes
    items = memoryview(entries.items)
    putters = entries.putters
    size = sum(sizes_of(sizes, 0, n))
    return (
        Run(serials[:n], sizes[: n * SIZE_BYTES], items[:size], putters[:n]),
        Run(serials[n:], sizes[n * SIZE_BYTES :], items[size:], putters[n:]),
    )


def skip_entries[Block: Sized](
    n: int, blocks: Iterable[Block], entries_of: Callable[[Block], Iterable[QueueEntry]]
) -> Iterator[QueueEntry]:
    """Yields the entries of the blocks, except the first `n`. A block that is skipped whole is not unpacked."""
    for block in blocks:
        if n < len(block):
            yield from islice(entries_of(block), n, None)
        n = max(0, n - len(block))


def concatenate(parts: list[Entries]) -> Entries:
    """Returns the entries of all parts, as a run if any part is one.

    A view from `split` is copied, so that the result does not keep the whole original run in memory.
    """
    if len(parts) == 1:
        (only,) = parts
        is_view = isinstance(only, Run) and isinstance(only.items, memoryview)
        if not is_view:
            return only
    if Run not in map(type, parts):
        return list(chain.from_iterable(parts))
    runs = list(map(Run.of, parts))
    serials = array("Q")
    for run in runs:
        serials.extend(run.serials)
    return Run(
        serials,
        b"".join([run.sizes for run in runs]),
        b"".join([run.items for run in runs]),
        tuple(chain.from_iterable([run.putters for run in runs])),
    )


def as_batch(entries: Entries) -> tuple[bytes, bytes]:
    """Returns the packed sizes and the concatenated items, as `get_many` answers them."""
    if isinstance(entries, Run):
        return entries.sizes, bytes(entries.items)
    return joined(list(map(_item, entries)))


def item_sizes(entries: Entries, n: int) -> Sequence[int]:
    """Returns the sizes of up to `n` items from the start."""
    if isinstance(entries, Run):
        return sizes_of(entries.sizes, 0, min(n, len(entries)))
    return list(map(len, map(_item, entries[:n])))


def bytes_by_putter(entries: Entries) -> Iterable[tuple[int, int]]:
    """Returns pairs of a putter's session and the size of its items. A putter may occur several times."""
    if isinstance(entries, Run):
        putter = entries.putters[0]
        if entries.putters.count(putter) == len(entries):  # one putter, so the run need not be unpacked
            return ((putter, len(entries.items)),)
    elif len(entries) == 1:
        (entry,) = entries
        return ((entry.putter, len(entry.item)),)
    return [(putter, sum(map(len, map(_item, group)))) for putter, group in groupby(entries, _putter)]


# --- The history of single items

TEXT_BYTES: Final = 200
"""The memory of a distinct reason or label of a worker, besides its characters."""

_CHAR_BYTES_MAX: Final = 4
"""The most memory that Python uses for one character of a string."""


class FailureRecord(NamedTuple):
    """The last failure of an item that has used up its deliveries."""

    reason: str
    time_us: int
    """When the item failed, in microseconds since 1970. It is 0 until `date_failures` runs at the next `Time` entry."""
    worker: str
    """The label of the session that had the item."""
    priority: Priority
    """The item's priority in its original queue, which it gets back when it is retried."""


class ItemHistory:
    """The records of one queue, by serial. Most items have none.

    The memory for a record is reserved when its item is put (`RETURN_BYTES`). Only the parts whose size varies are
    counted here, with `add_footprint`: the priority, the reason and the worker. Many items fail for the same reason and
    in the same worker, so each distinct text is stored and counted once.
    """

    __slots__ = ("_add_footprint", "_texts", "errors", "failures", "returns")

    def __init__(self, add_footprint: Callable[[int], None]) -> None:
        self._add_footprint = add_footprint
        self._texts: dict[str, tuple[str, int]] = {}
        """For each text in `failures` and `errors`, the one copy that is stored, and how often it is used."""
        self.returns: dict[int, int] = {}
        """How often each item has come back from a getter that had received it."""
        self.failures: dict[int, tuple[str, int, str, Priority]] = {}
        """In a queue of failed items, their `FailureRecord`s, oldest first. Snapshots need them as plain tuples."""
        self.errors: dict[int, tuple[int, str]] = {}
        """For an item with an id, the number of its last failed attempt, and the reason. Such an item is also in
        `returns` or in `failures`.
        """

    def returns_of(self, entry: QueueEntry) -> int:
        """Returns how often that item has come back."""
        return self.returns.get(entry.serial, 0)

    def count_returns(self, entries: Entries) -> None:
        """Records that these items have come back once more."""
        for entry in entries:
            self.returns[entry.serial] = self.returns_of(entry) + 1

    def record_failure(self, serial: int, failure: FailureRecord) -> None:
        """Adds or replaces the failure of the item with this serial."""
        if serial in self.failures:
            self._count(FailureRecord(*self.failures[serial]), -1)
        reason, worker = self._count(failure, 1)
        self.failures[serial] = (reason, failure.time_us, worker, failure.priority)

    def _count(self, failure: FailureRecord, change: int) -> tuple[str, str]:
        """Counts a record that is added (1) or removed (-1). Returns the stored copies of its reason and its worker."""
        if failure.priority is not None:
            self._add_footprint(change * (len(pack_state(failure.priority)) + priority_footprint(failure.priority)))
        return self._count_text(failure.reason, change), self._count_text(failure.worker, change)

    def _count_text(self, text: str, change: int) -> str:
        stored, uses = self._texts.get(text, (text, 0))
        self._texts[stored] = stored, uses + change
        if not uses:
            self._add_footprint(text_footprint(text))
        elif not uses + change:
            self._add_footprint(-text_footprint(text))
            del self._texts[text]
        return stored

    def record_error(self, serial: int, attempt: int, reason: str) -> None:
        """Adds or replaces the last error of the item with this serial."""
        if serial in self.errors:
            self._count_text(self.errors[serial][1], -1)
        self.errors[serial] = attempt, self._count_text(reason, 1)

    def last_error(self, serial: int) -> tuple[int, str | None]:
        """Returns the item's last failed attempt and the reason, or (0, None) if none is recorded."""
        return self.errors.get(serial, (0, None))

    def failure_of(self, entry: QueueEntry) -> FailureRecord | None:
        """Returns the failure of the entry, or None if none is recorded."""
        if entry.serial not in self.failures:
            return None
        return FailureRecord(*self.failures[entry.serial])

    def shown_failure(self, entry: QueueEntry) -> tuple[str, int, str] | None:
        """Returns the entry's failure as clients see it, (reason, time_us, worker), or None."""
        failure = self.failure_of(entry)
        if failure is None:
            return None
        return failure.reason, failure.time_us, failure.worker

    def date_failures(self, wall_us: int) -> None:
        """Sets the time of the failures that have none yet. They are the newest, so the search starts at the end."""
        for serial in reversed(self.failures):
            failure = FailureRecord(*self.failures[serial])
            if failure.time_us:
                break
            self.failures[serial] = (*failure._replace(time_us=wall_us),)

    def forget(self, entries: Entries) -> None:
        """Drops the records of these items."""
        if self.returns or self.failures:
            for entry in entries:
                self.returns.pop(entry.serial, None)
                if failure := self.failures.pop(entry.serial, None):
                    self._count(FailureRecord(*failure), -1)
                if error := self.errors.pop(entry.serial, None):
                    self._count_text(error[1], -1)
            for table in self.returns, self.failures, self.errors, self._texts:
                shrink(table)

    def restricted_to(self, entries: Iterable[QueueEntry]) -> ItemHistory:
        """Returns a copy that has only the records of these items, and counts them as new.

        Its failures are in the order of their serials.
        """
        serials = [entry.serial for entry in entries]
        copy = ItemHistory(self._add_footprint)
        copy.returns = {serial: self.returns[serial] for serial in serials if serial in self.returns}
        for serial in sorted(self.failures.keys() & serials):
            copy.record_failure(serial, FailureRecord(*self.failures[serial]))
        for serial in sorted(self.errors.keys() & serials):
            copy.record_error(serial, *self.errors[serial])
        return copy


def text_footprint(text: str) -> int:
    """Returns the memory that a distinct reason or label of a worker takes."""
    return TEXT_BYTES + len(text) * (1 if text.isascii() else _CHAR_BYTES_MAX)
