# SPDX-License-Identifier: Apache-2.0
"""The state that all parts of a queue share: its items at each stage, its count of tasks, and its bytes.

`QueueContents` is that state. It holds the items that a getter can have now in `ReadyItems`, and the items that become
available later in `DelayedItems`. The classes that move items, such as `Putters` and `Getters`, have no items of their
own.

Two sums are maintained for the quotas. The *stored bytes* are the sizes of the items, by the session that put them. The
*footprint* estimates the queue's memory, and includes an overhead for each item (see `objects/usage.py`). The stores
count nothing themselves: code that adds or removes an item must also call `add_bytes`, `count_bytes` or
`uncount_bytes`.
"""

import math
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Any, Final

from dthreading.wire.codec import pack_state, unpack_state
from dthreading.wire.kinds.queue_items import (
    BATCH_BYTES_MAX,
    LABEL_BYTES_MAX,
    SIZE_BYTES,
    WireLabel,
    WireStatus,
    cut,
    sizes_of,
)
from dthreading.wire.kinds.queue_rules import QueueOptions
from dthreading.wire.limits import NESTING_MAX
from dthreading.wire.versions import BACKOFF_SINCE
from replicas.migration.versions import BATCHES_SINCE, KEPT_PRIORITIES_SINCE, LATEST_TAKERS_SINCE
from replicas.objects.base import Refused, Replicated, WaitQueue
from replicas.objects.clock import SOON
from replicas.objects.large_collections import Expiry, shrink
from replicas.objects.large_items import IN_QUEUE, LargeItems
from replicas.objects.queues.deliveries import FORGET, Deliveries
from replicas.objects.queues.entries import (
    UNKNOWN_PRIORITY,
    Entries,
    ItemHistory,
    Priority,
    QueueEntry,
    Run,
    as_batch,
    bytes_by_putter,
    priority_footprint,
)
from replicas.objects.queues.labels import Labels
from replicas.objects.queues.results import Results, ResultWaiters
from replicas.objects.queues.sorted_store import Sorted
from replicas.objects.queues.stores import Fifo, IndexedFifo, IndexedLifo, Lifo, Store
from replicas.objects.usage import NO_SESSION, add_count

# --- Delayed items

type _Batch = bytes
"""The items of one put: `pack_state` of (priorities or (), packed sizes, concatenated items, putter's session).

Each retry is a batch of its own, so there may be a million. Packed, a batch takes a third of the memory or less.
"""

type _TimeRow = tuple[int, int | None, int | None]
"""A row of `Expiry.dump_rows`, which begins with the serial."""


class DelayedItems:
    """The delayed entries of one queue, in batches with consecutive serials.

    A batch is identified by its last serial, which stays the same while entries are removed from its front.

    An item is delayed if it was put with a delay, or waits for a retry. It is an unfinished task and counts against
    `maxsize`, but no getter sees it. The items of one put stay together, without an object for each.
    """

    __slots__ = ("_batches", "size", "times")

    def __init__(self) -> None:
        self._batches: dict[int, _Batch] = {}
        self.times = Expiry()
        """When each batch falls due."""
        self.size = 0
        """The number of items in all batches."""

    def add(self, entries: Iterable[QueueEntry], delay_us: int) -> None:
        """Holds back the entries of one putter. The delay begins at the next reading of the clock."""
        priorities: tuple[Priority, ...] = ()
        if isinstance(entries, Run):
            last_serial = entries.serials[-1]
            putter = entries.putters[-1]
        else:
            entries = list(entries)
            priority, last_serial, _, putter = entries[-1]
            if priority is not None:
                priorities = tuple([entry.priority for entry in entries])
        sizes, items = as_batch(entries)
        self._batches[last_serial] = pack_state((priorities, sizes, items, putter))
        self.times.set(last_serial, delay_us)
        self.size += len(entries)

    def pop_due(self, now_us: int, most: int) -> list[Entries]:
        """Starts the delays of new batches. Then removes and returns up to `most` due entries, the earliest first."""
        self.times.start(now_us, most)
        due = []
        for last_serial in self.times.expired(now_us, most):
            entries = self._pop(last_serial, most)
            due.append(entries)
            most -= len(entries)
            if not most:
                break
        return due

    def peek(self, most: int) -> list[tuple[int, int, bytes]]:
        """Returns (time, serial, item) for the first `most` items to fall due."""
        timed: list[tuple[int, int, bytes]] = []
        for due_us, last_serial in self.times.earliest(most):
            _, sizes, items, _ = unpack_state(self._batches[last_serial])
            first_serial = last_serial - len(sizes) // SIZE_BYTES + 1
            timed += [(due_us, *numbered) for numbered in enumerate(cut(items, sizes_of(sizes)), first_serial)]
            if len(timed) >= most:
                break
        return timed[:most]

    def first(self, most: int) -> list[QueueEntry]:
        """Returns the first `most` entries to fall due, without their priorities. Each must have been added alone."""
        return [QueueEntry(None, serial, self.item_of(serial)) for serial in self.times.in_order(most)]

    def item_of(self, serial: int) -> bytes:
        """Returns the item of an entry that was added alone, or b"" if it is not there."""
        return unpack_state(self._batches[serial])[2] if serial in self._batches else b""

    def priorities(self) -> Iterator[Priority]:
        """Yields the priority of each entry that has one."""
        for batch in self._batches.values():
            yield from unpack_state(batch)[0]

    def take_out(self, serial: int) -> QueueEntry | None:
        """Removes and returns the entry of a single put, if it is there."""
        if serial not in self._batches:
            return None
        (entry,) = self._pop(serial, 1)
        return entry

    def _pop(self, last_serial: int, most: int) -> Entries:
        """Removes the first `most` entries of that batch."""
        priorities, sizes, items, putter = unpack_state(self._batches[last_serial])
        length = len(sizes) // SIZE_BYTES
        if most < length:
            sizes_end = most * SIZE_BYTES
            items_end = sum(sizes_of(sizes, 0, most))
            self._batches[last_serial] = pack_state((priorities[most:], sizes[sizes_end:], items[items_end:], putter))
            sizes = sizes[:sizes_end]
            items = items[:items_end]
        else:
            del self._batches[last_serial]
            shrink(self._batches)
            self.times.set(last_serial, ttl_us=None)
        first_serial = last_serial - length + 1
        run = Run.of_batch(first_serial, sizes, items, putter)
        self.size -= len(run)
        if priorities:
            return list(run.with_priorities(priorities))
        return run

    def dump_rows(self) -> Iterable[object]:
        """Returns a row for each batch as it is now."""
        return _rows(self.times.dump_rows(), self._batches.copy())

    def load_row(self, row: Any) -> int:
        """Restores a batch from a row of `dump_rows`. Returns the size of its items in bytes."""
        time_row, priorities, sizes, items = row
        last_serial, *_ = time_row
        self._batches[last_serial] = pack_state((unpack_state(priorities), sizes, items, NO_SESSION))
        self.times.load_row(*time_row)
        self.size += len(sizes) // SIZE_BYTES
        return len(items)


def _rows(time_rows: Iterable[_TimeRow], batches: dict[int, _Batch]) -> Iterator[tuple[object, ...]]:
    """Yields the snapshot rows. This generator is separate so that `dump_rows` takes its copies at once."""
    for time_row in time_rows:
        last_serial, *_ = time_row
        priorities, sizes, items, _ = unpack_state(batches[last_serial])
        yield time_row, pack_state(priorities), sizes, items


# --- Ready items

SORTED_WEIGHT: Final = 8
"""How many units of `clock.WORK_AT_ONCE` it costs to add one item with a priority or a label. Other items cost one
unit, but a sorted insertion may have to unpack or split a block of the store, and a label has several indexes.
"""


class ReadyItems:
    """The items that a getter can have now, in the order of their delivery.

    `store` has them in the queue's own order. `postponed` is the *tail*, whose items come after all of those.
    """

    __slots__ = ("has_priorities", "postponed", "store")

    def __init__(self, store: Store) -> None:
        self.store = store
        self.postponed = Fifo()
        """The tail of a queue that is not FIFO: these items are delivered when the store is empty."""
        self.has_priorities = isinstance(store, Sorted)

    @property
    def next_store(self) -> Store | None:
        """The store that has the next item to deliver, or None if no item is ready."""
        if self.store.size:
            return self.store
        if self.postponed.size:
            return self.postponed
        return None

    def peek(self, stop: int, start: int = 0) -> list[QueueEntry]:
        """Returns the entries in that range of the order in which getters would get them."""
        in_tail = self.postponed.entries_from(max(0, start - self.store.size))
        return list(islice(chain(self.store.entries_from(start), in_tail), max(0, stop - start)))

    def oldest(self) -> int:
        """Returns the serial of the entry that has waited longest. There must be one."""
        return min(store.oldest() for store in (self.store, self.postponed) if store)

    def index(self, is_labelled: Callable[[int], object]) -> None:
        """Lets `take_out` and `swap` find the labelled entries, of which there are none yet."""
        if isinstance(self.store, Fifo):
            self.store = (IndexedLifo if isinstance(self.store, Lifo) else IndexedFifo)(self.store, is_labelled)
        self.postponed = IndexedFifo(self.postponed, is_labelled)

    def find(self, priority: Priority, serial: int) -> QueueEntry:
        """Returns a labelled entry."""
        store = self._store_of(serial)
        assert isinstance(store, IndexedFifo | Sorted)
        return store.find(priority, serial)

    def take_out(self, priority: Priority, serial: int) -> QueueEntry:
        """Removes and returns a labelled entry."""
        entry = self._store_of(serial).take_out(priority, serial)
        assert entry is not None
        return entry

    def swap(self, priority: Priority, entry: QueueEntry) -> QueueEntry:
        """Replaces the labelled entry that has this priority and the new one's serial, and returns it."""
        if isinstance(self.store, IndexedFifo) and self.store.has(entry.serial):
            return self.store.swap(entry)
        former = self.take_out(priority, entry.serial)
        self.add_due([entry])
        return former

    def _store_of(self, serial: int) -> Store:
        is_in_tail = isinstance(self.postponed, IndexedFifo) and self.postponed.has(serial)
        return self.postponed if is_in_tail else self.store

    def garbage(self) -> Iterator[dict[int, Any]]:
        """The dicts that keep the labelled entries alive, for `Services.discard`."""
        for store in self.store, self.postponed:
            if isinstance(store, IndexedFifo):
                yield from store.garbage()

    def items_for(self, work: int, *, are_labelled: bool = False) -> int:
        """Returns how many items may be added for `work` units of `clock.WORK_AT_ONCE`."""
        if self.has_priorities or are_labelled:
            return work // SORTED_WEIGHT
        return work

    def add_due(self, entries: Entries) -> None:
        """Adds delayed entries as if they were put now. One whose priority cannot be compared goes to the tail."""
        if isinstance(self.store, Sorted):
            rejected = self.store.reinsert(list(entries))
            self.postponed.extend(rejected)
        else:
            self.store.extend(entries)

    def add_to_tail(self, entries: list[QueueEntry]) -> None:
        """Adds entries behind all others."""
        if type(self.store) in {Fifo, IndexedFifo}:  # not `isinstance`, since `Lifo` is a subclass
            self.store.extend(entries)
        else:
            self.postponed.extend(entries)

    def put_back(self, entries: list[QueueEntry], machine_version: int) -> None:
        """Returns delivered entries to their former places.

        An entry whose priority is unknown, or cannot be compared with those now in the store, goes to the tail. Before
        machine version `BATCHES_SINCE` it went to the head, and logs of that time must replay alike.
        """
        if not isinstance(self.store, Sorted) or machine_version < BATCHES_SINCE:
            self.store.put_back(entries)
            return
        with_priority = [entry for entry in reversed(entries) if entry.priority != UNKNOWN_PRIORITY]
        rejected = frozenset(entry.serial for entry in self.store.reinsert(with_priority))
        for entry in entries:
            if entry.priority == UNKNOWN_PRIORITY or entry.serial in rejected:
                self.postponed.append(entry)

    def promote(self, most: int, is_eligible: Callable[[QueueEntry], bool]) -> bool:
        """Moves the eligible ones among the first `most` entries of the tail to the store. Returns whether any moved.

        An entry whose priority is unknown, or cannot be compared with those in the store, stays where it is.
        """
        assert isinstance(self.store, Sorted)
        entries = list(self.postponed.peek(most))
        eligible = [entry for entry in entries if is_eligible(entry) and entry.priority != UNKNOWN_PRIORITY]
        rejected = self.store.reinsert(eligible)
        moved = frozenset(entry.serial for entry in eligible).difference(entry.serial for entry in rejected)
        if moved:
            self.postponed.pop_many(len(entries))
            self.postponed.put_back([entry for entry in entries if entry.serial not in moved])
        return bool(moved)


# --- All contents of a queue

type PeekedItem = tuple[bytes, int, tuple[str, int, str] | None]
"""An item as `peek` answers it: the item or its item reference, its size, and its `ItemHistory.shown_failure`."""

ITEM_BYTES: Final = 64
"""The memory of an item besides its bytes: its serial, size and putter, and a short priority."""

RETURN_BYTES: Final = 400
"""The memory that is reserved in addition for an item that is a task, from the moment at which it is put.

Any task may be postponed, retried or fail. It then leaves its packed block, and gets a timer, a count of its returns or
a record of its failure. The quota cannot refuse that, since the worker has to give the item back. And it happens to all
items at once if, say, the workers' database is down.
"""

_NO_TAKERS: Final[tuple[int, int]] = (NO_SESSION, NO_SESSION)

_CHAR_BYTES_MAX: Final = 4  # in UTF-8

_SCALAR_TYPES: Final = frozenset({int, float, str, bytes, bool})


class QueueContents:
    """The state of the queue `owner`, which its `Putters`, `Getters`, `Redelivery` and `FailedItems` share.

    An item is `delayed`, in `backoffs`, `held`, `ready`, or in `deliveries`. The defaults here suit a SimpleQueue; a
    Queue also sets `options`, `maxsize`, `joiners` and the mode of `deliveries`. Each item adds `item_bytes` to the
    footprint, besides its own bytes.
    """

    watched_sessions: tuple[int, ...] = ()
    """The sessions whose end the queue's `Ownership` must learn of at once. They count among the `holders`."""
    users_bytes = 0
    """The memory of the records of the queue's `Ownership`, which is part of the footprint."""

    def __init__(self, owner: Replicated, store_class: type[Store], item_bytes: int) -> None:
        self.owner = owner
        self.machine = owner.machine
        self.options = QueueOptions()
        self.maxsize = 0
        """The limit in force, which differs from `options.maxsize` after a resize. There is none if it is <= 0."""
        self.serial = 0
        """The serial number of the item that was put last."""
        self.unfinished = 0
        """The number of tasks that `join` waits for."""
        self.is_shutdown = False
        self.discards = False
        """Whether returning items are discarded, as they are after an immediate shutdown."""
        self.stored: dict[int, int] = {}
        """The bytes in this queue, by the session that put them. They include the queued, delayed and retained items,
        ids and lanes, the parts of large items, and the items of waiting putters.
        """
        self._store_class = store_class
        self._item_bytes = item_bytes
        self._copies = 2 if store_class is Sorted else 1  # an item of plain values is its own priority, and kept twice
        self.ready = ReadyItems(store_class())
        self.delayed = DelayedItems()
        self.backoffs = DelayedItems()
        """The items that wait because they keep failing: see `BACKOFF_FAILURES`. They count as queued."""
        self.deliveries = Deliveries(FORGET)
        self.large_items = LargeItems(self.add_bytes)
        self.history = ItemHistory(owner.add_footprint)
        self.labels: Labels | None = None
        """The ids and lanes of the items, once one has had any."""
        self.held = 0
        """How many items wait in `labels` for their turn. They count as queued, but not for `size`."""
        self.origin: tuple[str, tuple[object, ...]] | tuple[()] = ()
        """In a queue of failed items, the (kind, arguments) of the queue in which they failed. They are recorded here
        because the original queue is dropped while it is unused. It is empty until a failure is recorded.
        """
        self.latest_takers = _NO_TAKERS
        """The last session that has taken or discarded items, and the last other one."""
        self.joiners: WaitQueue | None = None
        """The callers who wait until no task is unfinished. A SimpleQueue has no tasks."""
        self.results: Results | None = None
        """The finished jobs, once one has been kept."""
        self.result_waiters: ResultWaiters | None = None
        """The callers who wait until a job has ended. A SimpleQueue has no jobs."""

    @property
    def size(self) -> int:
        """How many items wait for a getter."""
        return self.ready.store.size + self.ready.postponed.size

    @property
    def qsize(self) -> int:
        """The number of queued items: the ready ones, and those that wait for their turn or the end of a backoff."""
        return self.size + self.held + self.backoffs.size

    @property
    def occupied(self) -> int:
        """How many items count against `maxsize`: the delayed ones too."""
        return self.ready.store.size + self.ready.postponed.size + self.delayed.size + self.held + self.backoffs.size

    @property
    def keeps_priorities(self) -> bool:
        """Whether an item keeps its priority however often it returns."""
        version = self.machine.limits.machine_version
        is_kept = version >= BACKOFF_SINCE or (version >= KEPT_PRIORITIES_SINCE and bool(self.options.retry_delay))
        return is_kept and self.ready.has_priorities

    def schedule_promotion(self) -> None:
        """Sets an alarm if the tail may have items that should now have their priorities: see `Redelivery.promote`."""
        if self.ready.postponed.size and self.keeps_priorities:
            self.machine.touch(self.owner)  # an upgrade calls all objects without touching them
            self.machine.clock.set_alarm(self.owner.number, SOON)

    def check_priority(self, priority: Priority) -> Priority:
        """Validates a priority and returns its sort key, which is None except in a PriorityQueue."""
        if not self.ready.has_priorities:
            return None
        if priority is None:
            return ()  # unlike None, the empty tuple supports `<`
        _check_sortable(priority, NESTING_MAX)
        return priority

    def check_label(self, label: object) -> WireLabel:
        """Returns the label of a put, or refuses it."""
        match label:
            case bytes(item_id), bytes(lane), int(limit), bool(replaces) if limit >= 0 and (item_id or lane):
                if max(len(item_id), len(lane)) <= LABEL_BYTES_MAX and (self.owner.kind == "Queue" or not lane):
                    return item_id, lane, limit, replaces
        raise Refused("value", "the item has an invalid id or lane")

    def use_labels(self) -> Labels:
        """Returns `labels`, which it makes at the first call."""
        if self.labels is None:
            self.labels = Labels(self)
            self.ready.index(self.labels.has)
            self.deliveries.on_forgotten = self.labels.forget
        return self.labels

    def use_results(self) -> Results:
        """Returns `results`, which it makes at the first call."""
        if self.results is None:
            self.results = Results(self.owner, self.add_bytes)
        return self.results

    def done_status(self, job_id: bytes) -> WireStatus | None:
        """Returns the status of the job with this id if it is done and still kept, and otherwise None."""
        return None if self.results is None else self.results.status(job_id)

    def queued(self, stop: int, start: int = 0) -> list[QueueEntry]:
        """Returns that range of the queued entries: the ready ones, the held ones, and then the `backoffs`."""
        entries = self.ready.peek(stop, start)
        if self.labels is not None and (missing := stop - start - len(entries)) > 0:
            entries += islice(self.labels.held_from(max(0, start - self.size)), missing)
        if self.backoffs.size and stop > (before := self.size + self.held):
            entries += self.backoffs.first(stop - before)[max(0, start - before) :]
        return entries

    def maxsize_for(self, session: int) -> int:
        """Returns the `maxsize` that applies to the puts of this session."""
        return self.owner.limit_of(session) if self.owner.has_own_limits else self.maxsize

    def is_full(self, session: int) -> bool:
        """Whether a put of that session has to wait."""
        maxsize = self.maxsize_for(session) if self.owner.has_own_limits else self.maxsize  # saves a call in each put
        return 0 < maxsize <= self.occupied

    def count_puts(self, n: int) -> None:
        """Uses up the serials of `n` new items, and begins their tasks."""
        self.serial += n
        self.machine.queue_counts.puts[self.owner.number] += n
        if self.deliveries.mode != FORGET:
            self.unfinished += n

    def count_finishes(self, n: int) -> None:
        """Counts `n` finished tasks for operators' reports."""
        self.machine.queue_counts.finishes[self.owner.number] += n

    def count_failures(self, n: int) -> None:
        """Counts `n` failed attempts for operators' reports."""
        self.machine.queue_counts.failures[self.owner.number] += n

    def finish_tasks(self, n: int) -> None:
        """Ends `n` tasks, and answers the joiners after the last."""
        self.unfinished = max(0, self.unfinished - n)
        if not self.unfinished and self.joiners:
            for waiter in self.joiners.unpark_all():
                waiter.answer(True)

    def note_taker(self, session: int) -> None:
        """Records in `latest_takers` that the session has taken or discarded items."""
        latest, _ = self.latest_takers
        if session != latest and self.machine.limits.machine_version >= LATEST_TAKERS_SINCE:
            self.latest_takers = (session, latest)

    def delay(self, entries: Iterable[QueueEntry], delay_us: int, *, is_backoff: bool = False) -> None:
        """Holds the entries back until `on_time` finds them due."""
        (self.backoffs if is_backoff else self.delayed).add(entries, delay_us)
        self.machine.clock.set_alarm(self.owner.number, SOON)

    def take_out_delayed(self, serial: int) -> QueueEntry | None:
        """Removes and returns an entry that was delayed alone, or is in its backoff. Returns None for any other."""
        return self.delayed.take_out(serial) or self.backoffs.take_out(serial)

    def forget(self, entries: Entries) -> None:
        """Drops the records and the parts of items that have left the queue for good."""
        self.history.forget(entries)
        if self.labels is not None:
            self.labels.forget(entries)
        if self.large_items:
            self.large_items.drop(*[entry.item for entry in entries])

    def release_if_done(self, session: int) -> None:
        """Removes the session from the `holders` if it has no deliveries or large items, and is not watched."""
        if session in self.deliveries.takers or session in self.watched_sessions:
            return
        if not self.large_items or not self.large_items.held_by(session):
            self.machine.remove_holder(session, self.owner)

    def discard_items(self) -> int:
        """Discards the ready, held and delayed items without visiting them, and returns how many there were.

        The caller has to count the bytes of waiting putters again.
        """
        discarded = self.occupied
        old_history = self.history
        old_ready = self.ready
        self.ready = ReadyItems(self._store_class())
        self.delayed = DelayedItems()
        self.backoffs = DelayedItems()
        self.large_items.drop(*self.large_items.held_by(IN_QUEUE))
        self._recount_after_discard()
        self.history = old_history.restricted_to(chain.from_iterable(self.deliveries.retained()))
        self.machine.discard(old_history.returns, old_history.failures, old_history.errors)
        if self.labels is not None:
            self.machine.discard(*self.labels.garbage(), *old_ready.garbage())
            self._keep_delivered_labels(self.labels)
        if self.result_waiters:
            for job_id in dict.fromkeys([waiter.payload for waiter in self.result_waiters]):
                self.result_waiters.answer_if_ended(job_id)
        return discarded

    def _keep_delivered_labels(self, former: Labels) -> None:
        """Replaces `labels` by those of the items that getters have."""
        self.labels = None
        self.held = 0
        labels = self.use_labels()
        deliveries = [delivery for taker in self.deliveries.takers.values() for delivery in taker.items.values()]
        delivered = [(entry.serial, entry.putter) for delivery in deliveries for entry in delivery.entries]
        for serial, putter in sorted(delivered):
            if (label := former.get(serial)) is not None:
                labels.load_label(serial, label, putter)

    def peek(self, start: int, stop: int) -> tuple[PeekedItem, ...]:
        """Returns the queued items in that range, as many as fit into one answer."""
        answer: list[PeekedItem] = []
        room = BATCH_BYTES_MAX
        for entry in self.queued(stop, start):
            room -= len(entry.item)
            failure = self.history.shown_failure(entry)
            if failure is not None:
                reason, _, worker = failure
                room -= _CHAR_BYTES_MAX * (len(reason) + len(worker))
            if answer and room < 0:  # the first item is answered whatever its size
                break
            size = sum(map(len, self.parts_of(entry.item)))
            answer.append((entry.item, size, failure))
        return tuple(answer)

    # --- stored bytes, for quotas

    def add_bytes(self, putter: int, n: int, items: int = 0, priority: Priority = None) -> None:
        """Counts `n` more bytes stored here for that session, and that many more items of that priority."""
        add_count(self.stored, putter, n)
        self.owner.usage.add_bytes(putter, n)
        self.owner.add_footprint(n * self._copies + items * self._item_bytes)
        if priority is not None:
            self.count_priorities([priority], items)

    def count_priorities(self, priorities: Iterable[Priority], sign: int = 1) -> None:
        """Adds the memory of long priorities to the footprint, or subtracts it if `sign` is -1."""
        self.owner.add_footprint(sign * sum(map(priority_footprint, priorities)))

    def count_bytes(self, entries: Entries) -> None:
        """Counts these items as stored."""
        for putter, size in bytes_by_putter(entries):
            self.add_bytes(putter, size)
        self.owner.add_footprint(len(entries) * self._item_bytes)
        if self.ready.has_priorities:
            self.count_priorities(entry.priority for entry in entries)

    def uncount_bytes(self, entries: Entries) -> None:
        """The inverse of `count_bytes`."""
        for putter, size in bytes_by_putter(entries):
            self.add_bytes(putter, -size)
        self.owner.add_footprint(-len(entries) * self._item_bytes)
        if self.ready.has_priorities:
            self.count_priorities((entry.priority for entry in entries), -1)

    def count_loaded(self) -> None:
        """Completes the counts after a snapshot is loaded. Its rows have counted only the bytes of the queued items."""
        self.owner.add_footprint(self.occupied * self._item_bytes)
        if isinstance(self.ready.store, Sorted):
            self.owner.add_footprint(self.ready.store.priorities_footprint())
            self.count_priorities(chain(self.delayed.priorities(), self.backoffs.priorities()))
            self.count_priorities(entry.priority for entry in self.ready.postponed.entries_from(0))
            if self.labels is not None:
                self.count_priorities(self.labels.held_priorities())
        self.count_retained()

    def count_retained(self) -> None:
        """Adds the bytes of the delivered items that the queue retains until their tasks end to `stored`."""
        for entries in self.deliveries.retained():
            self.count_bytes(entries)

    def _recount_after_discard(self) -> None:
        """Resets `stored` to the bytes of the retained deliveries, the results and the remaining large items."""
        for putter, size in tuple(self.stored.items()):
            self.add_bytes(putter, -size)
        self.owner.add_footprint(self.users_bytes - self.owner.data_footprint)
        self.count_retained()
        if self.results is not None:
            self.results.count_again()
        for large in self.large_items.values():
            self.add_bytes(large.putter, large.size)

    # --- large items

    def parts_of(self, item: bytes) -> list[bytes]:
        """Returns the parts of the large item to which `item` refers. An ordinary item is its own single part."""
        if large := self.large_items.find(item):
            return large.parts
        return [item]

    def set_holder(self, item: bytes, holder: int) -> None:
        """If `item` refers to a large item, marks that item as put and gives it to `holder`: a session, or IN_QUEUE."""
        if (large := self.large_items.find(item)) is not None:
            former = large.holder
            large.holder = holder
            large.is_put = True
            self.release_if_done(former)

    # --- for the hooks of the queue

    def holders(self) -> tuple[int, ...]:
        """Returns the sessions that have items or parts of one, and the `watched_sessions`."""
        holders = [large.holder for large in self.large_items.values() if large.holder != IN_QUEUE]
        return tuple(dict.fromkeys((*self.deliveries.takers, *holders, *self.watched_sessions)))

    def is_initial(self) -> bool:
        """Whether the queue has no items, tasks or results, and is not shut down."""
        if self.results is not None and self.results.size:
            return False
        return not (self.occupied or self.deliveries.takers or self.large_items or self.unfinished or self.is_shutdown)

    def summary(self) -> dict[str, int]:
        """Returns the figures that operators see."""
        summary = {"size": self.qsize, "maxsize": self.maxsize, "unfinished": self.unfinished}
        if self.delayed.size:
            summary["delayed"] = self.delayed.size
        if self.results is not None and self.results.size:
            summary["results"] = self.results.size
        if self.is_shutdown:
            summary["shut_down"] = True
        return summary

    def dump(self) -> tuple[object, ...]:
        """Returns the fields that a snapshot has beside the rows."""
        return (self.maxsize, self.serial, self.unfinished, self.is_shutdown, self.discards, self.deliveries.ticket)

    def load(self, state: tuple[Any, ...]) -> None:
        """The inverse of `dump`."""
        self.maxsize, self.serial, self.unfinished, self.is_shutdown, self.discards, self.deliveries.ticket = state


def _check_sortable(priority: Priority, levels_left: int) -> None:
    """Raises Refused unless `priority` is a scalar other than NaN, or tuples of them at most `levels_left` deep."""
    kind = type(priority)
    if kind is tuple and levels_left:
        for element in priority:
            # Save the call for the usual element: a scalar that equals itself, as all but NaN do.
            if type(element) not in _SCALAR_TYPES or element != element:  # noqa: PLR0124 - NaN
                _check_sortable(element, levels_left - 1)
    elif kind not in _SCALAR_TYPES:
        raise Refused("type", f"a {kind.__name__} cannot be a priority: numbers, strings, bytes and tuples of them can")
    elif kind is float and math.isnan(priority):
        raise Refused("value", "NaN has no place in an order, so it cannot be a priority")
