# SPDX-License-Identifier: Apache-2.0
"""SimpleQueue, the base of all queues, with the operations that put and get. Items are opaque bytes.

    putters -> delayed -> ready -> getters -> deliveries
                  ^         ^                     |
                  '---------'----- redelivery <---'

`delayed`, `ready` and `deliveries` hold the items, and belong to `contents`. The other three move the items.

A *large item* is sent and fetched in parts, and a short *item reference* takes its place in the queue.

This module also has `Redelivery`, which takes delivered items back, and the functions that turn the contents of a queue
into the rows of a snapshot and back.
"""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from collections.abc import Iterable
from itertools import chain, repeat
from typing import Any, ClassVar, Final

from dthreading.wire.kinds.containers import TRANSACT
from dthreading.wire.kinds.queue_items import BATCH_ITEMS_MAX, SIZE_BYTES, is_item_ref
from dthreading.wire.kinds.queue_rules import BACKOFF_FAILURES, backoff_us, retry_delay_us
from dthreading.wire.versions import BACKOFF_SINCE, JOBS_SINCE
from replicas.migration.versions import BATCHES_SINCE, LARGE_ITEMS_SINCE, STRICT_DELIVERIES_SINCE
from replicas.objects.base import PARKED, Caller, Operation, Refused, Replicated, Services, Waiter, WaitQueue, operation
from replicas.objects.large_items import IN_QUEUE
from replicas.objects.queues.contents import ITEM_BYTES, QueueContents
from replicas.objects.queues.deliveries import COUNT, FORGET, Delivery, call_slot_of
from replicas.objects.queues.entries import Entries, FailureRecord, Priority, QueueEntry
from replicas.objects.queues.failed_items import FailedItems, ReturnCause
from replicas.objects.queues.getters import Getters
from replicas.objects.queues.labels import Label, Labels
from replicas.objects.queues.ownership import ALLOWED_AFTER_REFUSAL, Ownership
from replicas.objects.queues.putters import Putters
from replicas.objects.queues.stores import Fifo, Store
from replicas.objects.usage import NO_SESSION

# --- Taking delivered items back

_UNDONE: Final = ReturnCause("max_deliveries was lowered", session=0)
"""The cause that is recorded if an item fails when its get is undone. Undoing uses up no delivery, so this can only
happen if `max_deliveries` was lowered meanwhile.
"""


class Redelivery:
    """Takes the items of one queue back from their getters.

    Any item can come back until its getter's client acknowledges it. After that it does so only if the queue redelivers
    or a `with task()` block has it, and then it is a *retry*. A retry may be delayed, and one that keeps coming back
    waits for a backoff, or moves to the failed items. The other tasks of a session that ends are lost, and joiners get
    an error.

    Before `BACKOFF_SINCE`, an item that kept coming back went to the tail of its queue instead of waiting for a
    backoff.
    """

    __slots__ = ("_contents", "_getters", "failed")

    def __init__(self, contents: QueueContents, getters: Getters) -> None:
        self._contents = contents
        self._getters = getters
        self.failed: FailedItems | None = None
        """Where items go that have used up their deliveries. `Queue` sets it; a SimpleQueue's items cannot fail."""

    def undo_get(self, session: int, call_slot: int) -> None:
        """Takes back the items that the get in `call_slot` has received, unless the client has acknowledged them."""
        contents = self._contents
        delivery = contents.deliveries.take_back(session, call_slot)
        contents.release_if_done(session)
        if delivery is not None:
            self._uncount_retained(delivery)
            self._requeue(delivery.entries, retries=[], cause=_UNDONE)
            contents.release_if_done(session)  # again, as the session may have held a large item until now

    def put_back(self, session: int, thread: int, items: tuple[bytes, ...], priorities: tuple[Priority, ...]) -> None:
        """Takes back the items of the thread's latest get, after the client has acknowledged them."""
        contents = self._contents
        if contents.options.redeliver:
            contents.large_items.drop(*items)  # copies of those that the queue has retained
            entries = contents.deliveries.take_back_latest(session, thread)
            contents.uncount_bytes(entries)
        else:
            entries = self._new_entries(session, items, priorities)
            if session in contents.deliveries.takers and contents.deliveries.mode == COUNT:
                # This only takes the tasks off the session's count. They stay unfinished in the queue.
                contents.deliveries.mark_done(session, thread, len(items))
        self._requeue(entries, retries=[], cause=_UNDONE)
        contents.release_if_done(session)

    def _new_entries(
        self, session: int, items: tuple[bytes, ...], priorities: tuple[Priority, ...]
    ) -> list[QueueEntry]:
        """Gives new serials to items that the queue has forgotten, as if the session had put them."""
        contents = self._contents
        entries = [
            QueueEntry(contents.check_priority(priority), serial, item, session)
            for serial, (priority, item) in enumerate(zip(priorities, items, strict=True), contents.serial + 1)
        ]
        contents.serial += len(items)  # only now, since `check_priority` may refuse the call
        return entries

    def retry(self, entries: Entries, cause: ReturnCause) -> None:
        """Takes back the items of a `with task()` block that has failed."""
        self._contents.history.count_returns(entries)
        self._contents.count_failures(len(entries))
        self._requeue(entries, retries=entries, cause=cause)

    def reject(self, entries: Entries, cause: ReturnCause) -> None:
        """As `retry`, but this was the items' last delivery."""
        self._contents.history.count_returns(entries)
        self._contents.count_failures(len(entries))
        self._requeue(entries, retries=entries, cause=cause, is_final=True)

    def postpone(self, entries: Entries, delay_us: int) -> None:
        """Takes back the items of a block, and delays them by `delay_us`, which may be 0. No delivery is used up."""
        self._requeue(entries, retries=[], cause=_UNDONE, delay_us=delay_us)

    def end_session(self, session: int) -> int:
        """Takes back those items of an ended session that the queue still has. Returns how many tasks are lost.

        Another session may have called `task_done` for tasks that this session took. The queue cannot tell for which,
        but sees that fewer tasks are open than this session has. A queue that redelivers then treats the session's
        oldest items as done, and drops them. Items in a `with task()` block always return, as only the block ends their
        tasks.
        """
        contents = self._contents
        # The delivered tasks of all sessions that await `task_done`. This must be read before the session is removed.
        open_tasks = max(0, contents.unfinished - contents.occupied - contents.deliveries.in_blocks)
        deliveries, counted_tasks = contents.deliveries.end_session(session)
        outside_blocks = sum(len(delivery.entries) for delivery in deliveries if not delivery.is_block)
        done_elsewhere = 0
        if contents.options.redeliver:
            done_elsewhere = max(0, outside_blocks - open_tasks)
        for delivery in deliveries:
            self._uncount_retained(delivery)
        retries = self._record_retries(deliveries)
        contents.count_failures(max(0, len(retries) - done_elsewhere))
        returning = self._drop_oldest(deliveries, done_elsewhere)
        self._requeue(returning, retries, ReturnCause("the worker's session ended", session))
        contents.large_items.drop(*contents.large_items.held_by(session))
        # Tasks that were only counted have no items to return. They are lost, unless other sessions have ended them.
        still_open = max(0, open_tasks - outside_blocks)
        return min(counted_tasks, still_open)

    def _record_retries(self, deliveries: list[Delivery]) -> list[QueueEntry]:
        """Counts a return for each entry that has reached its getter, and returns those entries."""
        if self._contents.machine.limits.machine_version < BATCHES_SINCE:
            return []  # these versions do not count deliveries
        retries: list[QueueEntry] = []
        for delivery in deliveries:
            if delivery.has_arrived:
                self._contents.history.count_returns(delivery.entries)
                retries += delivery.entries
        return retries

    def _drop_oldest(self, deliveries: list[Delivery], n: int) -> list[QueueEntry]:
        """Forgets the first `n` entries that are outside blocks, and returns all others in their order."""
        remaining: list[QueueEntry] = []
        for delivery in deliveries:
            entries = list(delivery.entries)
            if not delivery.is_block:
                dropped = entries[:n]
                entries = entries[n:]
                n -= len(dropped)
                self._contents.history.forget(dropped)
                if self._contents.labels is not None:
                    self._contents.labels.forget(dropped)
            remaining += entries
        return remaining

    def _uncount_retained(self, delivery: Delivery) -> None:
        """Subtracts a delivery's bytes if they still count as stored, since `_requeue` adds them again."""
        if self._contents.deliveries.retains(delivery):
            self._contents.uncount_bytes(delivery.entries)

    def _requeue(
        self, entries: Entries, retries: Entries, cause: ReturnCause, delay_us: int = 0, *, is_final: bool = False
    ) -> None:
        """Discards, fails, delays or restores each returning entry, as the queue's options say.

        The bytes of `entries` must not count as stored yet. `retries` are the entries that have used up a delivery.
        """
        contents = self._contents
        if contents.discards:
            contents.forget(entries)
            contents.finish_tasks(len(entries))
            return
        entries = list(entries)
        # Replaced items are dropped first. They must not be recorded as failed, since their ids are in use again.
        if contents.labels is not None:
            entries = contents.labels.without_replaced(entries)
            self._record_errors(retries, cause.reason)
        if self.failed is not None and not delay_us:
            entries = self.failed.set_aside(entries, cause, is_final=is_final)
        # The remaining items stay in this queue, so their bytes count again.
        contents.count_bytes(entries)
        if contents.labels is not None:
            contents.labels.rest(entries)
        if delay_us:
            for entry in entries:
                contents.delay([entry], delay_us)
                contents.set_holder(entry.item, IN_QUEUE)
            entries = []
        self.restore(self._delay_retries(entries, retries))

    def _record_errors(self, retries: Entries, reason: str) -> None:
        """Records why the jobs among `retries` have come back. A failed job keeps the error from its own queue."""
        contents = self._contents
        if contents.machine.limits.machine_version >= JOBS_SINCE:
            for entry in retries:
                label = contents.use_labels().get(entry.serial)
                if label and label.id and not label.former and (attempts := contents.history.returns_of(entry)):
                    contents.history.record_error(entry.serial, attempts, reason)

    def _delay_retries(self, entries: list[QueueEntry], retries: Entries) -> list[QueueEntry]:
        """Delays the entries that are among `retries`, by the `retry_delay` or a backoff. Returns the others."""
        contents = self._contents
        options = contents.options
        if not options.retry_delay:
            retries = list(filter(self._backs_off, retries))
        serials = frozenset(entry.serial for entry in retries)
        for entry in entries:
            if entry.serial in serials:
                returns = contents.history.returns_of(entry)
                if options.retry_delay:
                    delay_us = retry_delay_us(entry.serial, returns, options.retry_delay, options.retry_delay_max)
                    contents.delay([entry], delay_us)
                else:
                    contents.delay([entry], backoff_us(entry.serial, returns, options.retry_delay_max), is_backoff=True)
                contents.set_holder(entry.item, IN_QUEUE)
        return [entry for entry in entries if entry.serial not in serials]

    def _backs_off(self, entry: QueueEntry) -> bool:
        """Returns whether the entry has failed so often that it waits for the default backoff."""
        options = self._contents.options
        if options.retry_delay is not None or options.max_deliveries:
            return False
        return self._keeps_returning(entry) and self._contents.machine.limits.machine_version >= BACKOFF_SINCE

    def restore(self, entries: list[QueueEntry]) -> None:
        """Gives returned items to waiting getters. The rest go back to their places."""
        contents = self._contents
        if contents.labels is not None:
            entries = contents.labels.resume(entries)
        head = [entry for entry in entries if not self._goes_to_tail(entry)]
        tail = [entry for entry in entries if self._goes_to_tail(entry)]
        head = self._getters.serve_in_order(head)  # first, since the store of a PriorityQueue would reorder them
        contents.ready.add_to_tail(tail)
        contents.ready.put_back(head, contents.machine.limits.machine_version)
        if contents.large_items:
            for entry in head + tail:
                contents.set_holder(entry.item, IN_QUEUE)
        self._getters.serve()
        self._getters.refuse_drained()

    def _goes_to_tail(self, entry: QueueEntry) -> bool:
        """Returns whether the entry goes behind all others, as one that keeps failing did before BACKOFF_SINCE."""
        if self._contents.machine.limits.machine_version >= BACKOFF_SINCE:
            return False
        return self._keeps_returning(entry) and not self._contents.keeps_priorities

    def _keeps_returning(self, entry: QueueEntry) -> bool:
        return self._contents.history.returns_of(entry) >= BACKOFF_FAILURES

    def promote(self, work: int) -> bool:
        """Gives items at the tail their priorities back, for `work` units of `WORK_AT_ONCE`. Returns whether any moved.

        They went there before the group was upgraded, or at an earlier version before the queue had a `retry_delay`.
        """
        contents = self._contents
        if not contents.keeps_priorities:
            return False
        return contents.ready.promote(contents.ready.items_for(work), self._keeps_returning)


# --- Snapshots

type Row = tuple[int, Any]
"""A row of a queue in a snapshot: a tag, and a row of the part that the tag names."""


# The tags are stored in snapshots, and must not change; some are unused. The queues load the public ones.
_ENTRY: Final = 0
_DELIVERY: Final = 1
_LARGE_ITEM: Final = 2
_RUN: Final = 3
_RETURNS: Final = 4
_POSTPONED: Final = 5
_FAILURE: Final = 6
FAILED_ITEMS: Final = 7
_DELAYED: Final = 9
FORMER_OPTIONS: Final = 10
_LABEL: Final = 11
_HELD: Final = 12
_LATEST_TAKERS: Final = 13
_BACKOFF: Final = 14
OWNERSHIP: Final = 20
_ERROR: Final = 21
_RESULT: Final = 22
_CHECKPOINT: Final = 23


def dump_items(contents: QueueContents) -> Iterable[Row]:
    """Returns the rows of the parts that every queue has. Their order is part of the audit digest.

    The rows are consumed later, while the queue goes on changing, so each part is copied now.
    """
    return chain(
        () if contents.labels is None else _dump_labels(contents.labels),  # first, so that the stores can index them
        _tagged(_RUN, contents.ready.store.dump_runs()),
        _tagged(_DELIVERY, contents.deliveries.dump_rows()),
        _tagged(_LARGE_ITEM, contents.large_items.dump_rows()),
        _tagged(_POSTPONED, contents.ready.postponed.dump_rows()),
        _tagged(_RETURNS, contents.history.returns.copy().items()),
        _tagged(_DELAYED, contents.delayed.dump_rows()),
        _tagged(_BACKOFF, contents.backoffs.dump_rows()),
        _tagged(_FAILURE, contents.history.failures.copy().items()),
        _tagged(_LATEST_TAKERS, [contents.latest_takers] if any(contents.latest_takers) else []),
        _tagged(_ERROR, contents.history.errors.copy().items()),
        () if contents.results is None else _tagged(_RESULT, contents.results.dump_jobs()),
        () if contents.results is None else _tagged(_CHECKPOINT, contents.results.dump_checkpoints()),
    )


def _dump_labels(labels: Labels) -> Iterable[Row]:
    """The first row is empty. It records that the queue has `labels`, even if no item has one now."""
    return chain([(_LABEL, ())], _tagged(_LABEL, labels.dump_labels()), _tagged(_HELD, labels.dump_held()))


def _tagged(tag: int, rows: Iterable[object]) -> Iterable[Row]:
    return zip(repeat(tag), rows)


def load_item_row(contents: QueueContents, row: Row) -> None:
    """Restores one row that `dump_items` returned. Snapshots do not record which session has put an item."""
    tag, value = row
    if tag == _RUN:
        contents.add_bytes(NO_SESSION, contents.ready.store.load_run(value))
    elif tag == _ENTRY:
        contents.add_bytes(NO_SESSION, len(contents.ready.store.load_row(value).item))
    elif tag == _POSTPONED:
        contents.add_bytes(NO_SESSION, len(contents.ready.postponed.load_row(value).item))
    elif tag in {_DELAYED, _BACKOFF}:
        contents.add_bytes(NO_SESSION, (contents.delayed if tag == _DELAYED else contents.backoffs).load_row(value))
    elif tag == _LARGE_ITEM:
        contents.large_items.load_row(value)
    elif tag == _RETURNS:
        serial, count = value
        contents.history.returns[serial] = count
    elif tag == _FAILURE:
        serial, failure = value
        contents.history.record_failure(serial, FailureRecord(*failure))
    elif tag == _LATEST_TAKERS:
        contents.latest_takers = value
    elif tag in {_LABEL, _HELD}:
        _load_label_row(contents, row)
    elif tag in {_ERROR, _RESULT, _CHECKPOINT}:
        _load_job_row(contents, row)
    else:  # _DELIVERY
        contents.deliveries.load_row(value)


def _load_job_row(contents: QueueContents, row: Row) -> None:
    tag, value = row
    if tag == _ERROR:
        serial, error = value
        contents.history.record_error(serial, *error)
    elif tag == _RESULT:
        contents.use_results().load_job(*value)
    else:
        contents.use_results().load_checkpoint(*value)


def _load_label_row(contents: QueueContents, row: Row) -> None:
    tag, value = row
    labels = contents.use_labels()
    if tag == _HELD:
        serial, item = value
        labels.load_held(serial, item)
        contents.add_bytes(NO_SESSION, len(item))
    elif value:
        serial, *fields = value
        labels.load_label(serial, Label(*fields), NO_SESSION)


# --- The queue

_NO_DELAY: Final = 0

# The operations that can be undone, by the shape of their answers. All other answers begin with a batch.
_ANSWERS_SERIAL: Final = frozenset({"offer", "offer_later"})
_ANSWERS_ITEM: Final = frozenset({"get"})


class SimpleQueue(Replicated):
    """`queue.SimpleQueue`: unbounded, without task counting. Also the base of Queue, LifoQueue and PriorityQueue."""

    kind = "SimpleQueue"
    store_class: ClassVar[type[Store]] = Fifo
    item_bytes: ClassVar[int] = ITEM_BYTES
    """The memory that is counted for each item besides its bytes."""

    has_other_retry_options = False
    """Whether a program gives retry options that are not in force. It saves a call, and is not part of the state."""

    ownership: Ownership | None = None
    """The users of an unnamed queue, once one has declared its roles."""

    footprint = 6000  # that of an empty queue, with its stores and wait queues

    def __init__(self, machine: Services, *arguments: object) -> None:
        super().__init__(machine, *arguments)
        self.contents = QueueContents(self, self.store_class, self.item_bytes)
        # Snapshots refer to wait queues by the order of their creation, so keep the order of these three.
        self.getters = Getters(self.contents)
        self.putters = Putters(self.contents, self.getters)
        self.awaiting_owner = WaitQueue(self)
        """The gets that wait for the end of another program, which owns the queue."""
        self.redelivery = Redelivery(self.contents, self.getters)
        self.stored = self.contents.stored

    @property
    def is_idle(self) -> bool:
        """Whether a blocking get would only wait, and the end of a task would let no other caller go on."""
        contents = self.contents
        if contents.labels is not None and not contents.labels.is_empty:
            return False
        return self.fault is None and not (contents.size or contents.is_shutdown or contents.joiners)

    def apply_retry_options(self, session: int, *, takes: bool) -> None:
        """Called before a session takes or puts. A SimpleQueue has no such options."""

    # --- operations. `@operation` checks arguments against their annotations; those of type `Any` arrive unchecked.

    @operation(stores=True)
    def put(self, call: Caller, blocking: bool, item: bytes, priority: Priority = None, thread: int = 0) -> object:
        """Adds an item. `priority` is a plain value that orders a PriorityQueue by `<`; other queues have None."""
        if self.has_other_retry_options:
            self.apply_retry_options(call.session, takes=False)
        return self.putters.put(call, blocking, item, priority, thread, _NO_DELAY)

    @operation(undo=True, stores=True)
    def offer(self, call: Caller, item: bytes, priority: Priority, thread: int) -> object:
        """A blocking put that can be undone until a getter has the item. Answers (priority, serial), for `undo`."""
        if self.put(call, blocking=True, item=item, priority=priority, thread=thread) is PARKED:
            return PARKED
        return self.contents.check_priority(priority), self.contents.serial

    @operation(undo=True)
    def get(self, call: Caller, blocking: bool, thread: int = 0) -> object:
        """Removes the next item, and answers it."""
        if self.has_other_retry_options:
            self.apply_retry_options(call.session, takes=True)
        answer = self.getters.get(call, blocking, thread, wanted=None)
        if answer is not PARKED:
            self._after_get()
        return answer

    @operation(stores=True)
    def put_back(self, call: Caller, thread: int, items: Any, priorities: Any) -> None:
        """Undoes the thread's latest get after its acknowledgement, since its caller was interrupted.

        The call brings the items, because only a queue that redelivers still has them.
        """
        if type(items) is not tuple or type(priorities) is not tuple or len(items) != len(priorities):
            raise Refused("value", "the items and their priorities do not match")
        if len(items) > BATCH_ITEMS_MAX or any(type(item) is not bytes for item in items):
            raise Refused("value", f"up to {BATCH_ITEMS_MAX} byte strings can be put back")
        for item in items:
            self.putters.check_size(len(item))
            self.putters.check_parts(item)
        if self.machine.limits.machine_version >= STRICT_DELIVERIES_SINCE and _repeats_item_ref(items):
            raise Refused("value", "a large item can be put back only once")  # its first getter would drop the parts
        self.redelivery.put_back(call.session, thread, items, priorities)
        self.settle()

    @operation
    def clear(self, call: Caller) -> int:
        """Discards the waiting and the delayed items, and answers how many. Those that workers have are left alone."""
        discarded = self._discard_items()
        if discarded:
            self.contents.note_taker(call.session)
        self.putters.items_removed(discarded)
        return discarded

    def settle(self) -> None:
        """Lets the waiters go on after a change that may have given a held item its turn (see `labels.py`)."""
        if self.contents.labels is not None:
            self.getters.serve()
            if not self.putters.is_admitting:
                self.putters.admit()
            self.getters.refuse_drained()

    def _discard_items(self) -> int:
        discarded = self.contents.discard_items()
        self.putters.count_bytes()  # `discard_items` has reset the count
        return discarded

    @operation(reads=True)
    def qsize(self, call: Caller) -> int:
        """Answers the number of queued items. Delivered and delayed items do not count."""
        return self.contents.qsize

    @operation(reads=True)
    def state(self, call: Caller) -> tuple[int, int, int, bool]:
        """Answers (the number of items including delayed ones, maxsize, unfinished tasks, whether it is shut down)."""
        contents = self.contents
        return (contents.occupied, contents.maxsize_for(call.session), contents.unfinished, contents.is_shutdown)

    @operation(reads=True)
    def latest_takers(self, call: Caller) -> tuple[int, ...]:
        """Answers the last two sessions that have taken or discarded items, or as many as there have been."""
        return tuple(filter(None, self.contents.latest_takers))

    # --- overlapping runs of a program

    @operation(takes=True)
    def declare(self, call: Caller, lineage: str, roles: int, if_owned: int) -> object:
        """Records how the caller's process uses this unnamed queue, or refuses it: see `ownership`."""
        return self._use_ownership().declare(call, lineage, roles, if_owned)

    def _use_ownership(self) -> Ownership:
        self.ownership = self.ownership or Ownership(self.contents, self.putters, self.awaiting_owner)
        return self.ownership

    def defers(self, operation: Operation, arguments: tuple[Any, ...]) -> bool:
        return operation.name not in ALLOWED_AFTER_REFUSAL

    def defer(self, call: Caller, operation: Operation, arguments: tuple[object, ...]) -> object:
        """Runs the call unless `Ownership` has refused its session.

        Nothing is deferred here. The queue only uses this hook to check calls, and only while it has a refused session.
        """
        self._use_ownership().check(call.session)
        return operation.function(self, call, *arguments)

    # --- batches

    @operation(stores=True)
    def put_many(
        self, call: Caller, blocking: bool, sizes: bytes, bodies: bytes, priorities: Any, thread: int
    ) -> object:
        """Puts the items in order. Answers how many were put, and the error code that has stopped it, if any."""
        batch = self.putters.make_batch(sizes, bodies, priorities)
        self.apply_retry_options(call.session, takes=False)
        return self.putters.put_batch(call, blocking, batch, thread)

    @operation(undo=True)
    def get_many(self, call: Caller, blocking: bool, thread: int, most: int, block: int) -> object:
        """Waits for one item, and answers up to `most` as (sizes, bodies). An item reference is answered alone.

        `block` is the token of the `with task()` block that takes them, or 0.
        """
        if not 0 < most <= BATCH_ITEMS_MAX:
            raise Refused("limit", f"a batch has 1 to {BATCH_ITEMS_MAX} items (BATCH_ITEMS_MAX)")
        if block and self.contents.deliveries.mode == FORGET:
            raise Refused("type", f"a {self.kind} has no tasks")
        if self.has_other_retry_options:
            self.apply_retry_options(call.session, takes=True)
        answer = self.getters.get(call, blocking, thread, wanted=(most, block))
        if answer is not PARKED:
            self._after_get()
        return answer

    # --- large items

    @operation(stores=True)
    def add_part(self, call: Caller, item_ref: bytes, index: int, part: bytes) -> None:
        """Adds a part to a large item, whose item reference is put afterwards."""
        if self.contents.is_shutdown:
            raise Refused("shutdown")
        if not is_item_ref(item_ref):
            raise Refused("value", "that is not the reference of a large item")
        self.contents.large_items.add(call.session, item_ref, index, part)
        self.machine.add_holder(call.session, self)

    @operation(reads=True)
    def part(self, call: Caller, item_ref: bytes, index: int) -> bytes | None:
        """Answers one part of a large item whose reference the caller has got, or None after the last part."""
        parts = self.contents.large_items.require_received(call.session, item_ref).parts
        if not 0 <= index < len(parts):
            return None
        return parts[index]

    @operation
    def arrived(self, call: Caller, item_ref: bytes) -> None:
        """Acknowledges a large item: the caller has all its parts."""
        contents = self.contents
        contents.large_items.require_received(call.session, item_ref)
        delivery = contents.deliveries.unacknowledged(call.session, call_slot_of(item_ref))
        is_in_block = delivery is not None and delivery.is_block
        if delivery is None and self.machine.limits.machine_version >= STRICT_DELIVERIES_SINCE:  # it has arrived before
            is_in_block = contents.deliveries.is_in_block(call.session, call_slot_of(item_ref))
        if not (contents.options.redeliver or is_in_block):  # otherwise the item may return, and needs its parts
            contents.large_items.drop(item_ref)
        self.acknowledged(call.session, call_slot_of(item_ref))

    @operation
    def give_up(self, call: Caller, item_ref: bytes) -> None:
        """Abandons a large item that the caller was sending or fetching."""
        large = self.contents.large_items.find(item_ref)
        if large is not None and large.holder == call.session:
            if not large.is_put:  # the caller was sending it
                self.contents.large_items.drop(item_ref)
            self.redelivery.undo_get(call.session, call_slot_of(item_ref))
            self.settle()

    # --- hooks of `Replicated`

    def withdrawn(self, waiter: Waiter) -> None:
        if waiter.queue is self.putters:
            self.putters.refuse(waiter, "full")
        elif waiter.queue is self.getters:
            if not self.serve_from_backoff(waiter):
                waiter.leave()
                waiter.refuse(Refused("empty"))
        else:
            super().withdrawn(waiter)

    def serve_from_backoff(self, getter: Waiter) -> bool:
        """Gives a getter whose time is up an item that is in its backoff. Returns whether there was one."""
        source = self.getters.end_backoff(getter.payload)
        if source is None:
            return False
        getter.leave()
        self.getters.answer(getter, source.pop())
        self._after_get()
        return True

    def _after_get(self) -> None:
        """Lets the waiters go on after an item has left.

        Other getters can be waiting only if its backoff has just been ended. Its lane may now have an item for them,
        or the queue may be drained.
        """
        if self.getters:
            self.getters.serve()
            self.getters.refuse_drained()
        self.putters.admit()

    def undo(self, operation: str, session: int, call_slot: int, answer: Any) -> None:
        """Reverts a withdrawn offer or get, to which the queue had already given `answer`."""
        if operation in _ANSWERS_SERIAL:
            priority, serial = answer
            self.putters.take_out(priority, serial)
            return
        item = answer if operation in _ANSWERS_ITEM else _only_item(*answer[:2])
        # In earlier machine versions, an item that looks like a reference is an ordinary item.
        if item is not None and is_item_ref(item) and self.machine.limits.machine_version >= LARGE_ITEMS_SINCE:
            call_slot = call_slot_of(item)  # a large item is delivered under a call slot of its own
        self.redelivery.undo_get(session, call_slot)
        self.settle()

    def acknowledged(self, session: int, call_slot: int) -> None:
        self.contents.deliveries.acknowledge(session, call_slot)
        self.contents.release_if_done(session)

    def session_ended(self, session: int) -> None:
        self.redelivery.end_session(session)
        if self.ownership is not None:
            self.ownership.end_session(session)

    def holders(self) -> tuple[int, ...]:
        return self.contents.holders()

    def is_initial(self) -> bool:
        return self.contents.is_initial()

    def dropped(self) -> None:
        self.machine.queue_counts.forget(self.number)

    def title(self, waiter: Waiter) -> str:
        if waiter.queue is self.putters and waiter.operation.name != TRANSACT:
            return f"{self.kind}.put"
        if waiter.queue is self.awaiting_owner:
            return f"{self.kind}.get"
        return super().title(waiter)

    def summary(self) -> dict[str, Any]:
        return {**self.contents.summary(), **(self.ownership.summary() if self.ownership else {})}

    def dump(self) -> tuple[object, ...]:
        return self.contents.dump()

    def load(self, state: tuple[Any, ...]) -> None:
        self.contents.load(state)

    def dump_rows(self) -> Iterable[Row]:
        users = [(OWNERSHIP, row) for row in self.ownership.dump_rows()] if self.ownership else []
        return chain(dump_items(self.contents), users)

    def load_row(self, row: Row) -> None:
        if row[0] == OWNERSHIP:
            self._use_ownership().load_row(row[1])
        else:
            load_item_row(self.contents, row)

    def restored(self) -> None:
        self.contents.count_loaded()


def _repeats_item_ref(items: tuple[bytes, ...]) -> bool:
    item_refs = [item for item in items if is_item_ref(item)]
    return len(set(item_refs)) < len(item_refs)


def _only_item(sizes: bytes, bodies: bytes) -> bytes | None:
    """Returns the item of a batch, or None unless the batch has exactly one."""
    return bodies if len(sizes) == SIZE_BYTES else None
