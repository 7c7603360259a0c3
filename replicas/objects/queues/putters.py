# SPDX-License-Identifier: Apache-2.0
"""Puts items into a queue, singly or in batches, at once or after a wait for room.

A bounded queue may have room for only a part of a `put_many`. The batch then enters in several steps, and its caller
waits in between. `PutBatch` records how far it has got, so that the answer can tell the client which items are in the
queue even after a timeout or a shutdown.

The items of waiting putters are already in the replica's memory, so they count as stored bytes.
"""

from collections.abc import Iterable
from contextlib import suppress
from itertools import repeat
from typing import Any, Final, NamedTuple

from dthreading.wire.kinds.containers import TRANSACT
from dthreading.wire.kinds.queue_items import (
    BATCH_BYTES_MAX,
    BATCH_ITEMS_MAX,
    ITEM_REF_BYTES,
    PUT_LABELLED,
    PUT_MANY_LABELLED,
    SIZE_BYTES,
    cut,
    is_item_ref,
    sizes_of,
)
from replicas.migration.versions import BATCH_TURNS_SINCE, LARGE_ITEMS_SINCE
from replicas.objects.base import Caller, Parked, Refused, Waiter, WaitQueue
from replicas.objects.large_items import IN_QUEUE
from replicas.objects.queues.contents import QueueContents
from replicas.objects.queues.entries import Priority, QueueEntry, Run, make_entry
from replicas.objects.queues.getters import Getters
from replicas.objects.queues.labels import Label


class PutBatch(NamedTuple):
    """The items of a `put_many`, and how many of them are in the queue already.

    `bodies` must be the second field, as the item is in the payload of a single `put`: `Putters` counts the bytes of
    both kinds of waiters from that position.
    """

    priorities: tuple[Priority, ...] | None
    """The priority of each item; None unless the queue is a PriorityQueue."""
    bodies: bytes
    """The concatenated items."""
    sizes: bytes
    """The size of each item, in SIZE_BYTES bytes."""
    done: int = 0
    """How many items are in the queue already."""
    offset: int = 0
    """Where the next item begins in `bodies`."""
    delay_us: int = 0
    """How long the items wait before getters can have them."""
    lane: tuple[bytes, int] | tuple[()] = ()
    """The lane of the items and its limit, if they have one."""

    @property
    def payload(self) -> tuple[object, ...]:
        """The fields as a waiter's payload. The last two are omitted unless needed: earlier versions lack them."""
        if self.lane:
            return tuple(self)
        if self.delay_us:
            return self[:-1]
        return self.priorities, self.bodies, self.sizes, self.done, self.offset

    @property
    def left(self) -> int:
        """How many items are not put yet."""
        return len(self.sizes) // SIZE_BYTES - self.done

    def size(self, n: int) -> int:
        """Returns the total size of the next `n` items, in bytes."""
        if n == self.left:
            return len(self.bodies) - self.offset
        return sum(sizes_of(self.sizes, self.done, n))

    def entries(self, n: int, first_serial: int, putter: int) -> Iterable[QueueEntry]:
        """Returns the next `n` items as entries, numbered from `first_serial`. `putter` is their session."""
        sizes = self.sizes[self.done * SIZE_BYTES : (self.done + n) * SIZE_BYTES]
        bodies = self.bodies[self.offset : self.offset + self.size(n)]
        run = Run.of_batch(first_serial, sizes, bodies, putter)
        if self.priorities is None:
            return run
        return run.with_priorities(self.priorities[self.done : self.done + n])


_BATCH_OPERATIONS: Final = frozenset({"put_many", "put_many_later", PUT_MANY_LABELLED})

_FULL: Final = "full"
"""The error code for a lack of room: the only error for which a blocking caller waits."""

_NO_ERROR: Final = ""
"""In the answer to a `put_many`, it takes the place of a code of `dthreading.errors`."""


class Putters(WaitQueue):
    """The callers who wait for room. While there are any, the queue is full for the first of them.

    They are served in order, so one with a low `maxsize` holds up those that wait behind it. But a new put waits only
    if the queue is full by its own session's `maxsize`. So puts with a higher `maxsize` overtake the waiters, and can
    starve them: a waiter with `maxsize=2` waits for as long as a program with `maxsize=10` keeps two items queued.

    The payload of a single put is (priority, item) or (priority, item, delay_us). A batch has `PutBatch.payload`,
    and a transaction or a labelled put its arguments.
    """

    __slots__ = ("_contents", "_getters", "is_admitting")

    def __init__(self, contents: QueueContents, getters: Getters) -> None:
        super().__init__(contents.owner)
        self._contents = contents
        self._getters = getters
        self.is_admitting = False
        """Whether `admit` is running a waiter's call, which need not call it again. False between entries."""

    # --- single items

    def put(
        self, call: Caller, blocking: bool, item: bytes, priority: Priority, thread: int, delay_us: int
    ) -> Parked | None:
        """Puts the item and returns None, or parks the caller."""
        contents = self._contents
        if contents.is_shutdown:
            raise Refused("shutdown")
        self.check_size(len(item))
        priority = contents.check_priority(priority)
        if not contents.is_full(call.session):
            self.enqueue(priority, item, call.session, delay_us)
            return None
        if not blocking:
            raise Refused(_FULL)
        if delay_us:
            return call.park(self, (priority, item, delay_us), thread)
        return call.park(self, (priority, item), thread)  # as in the machine versions without delays

    def check_size(self, size: int) -> None:
        """Refuses an item that is too large."""
        limit = self._contents.machine.limits.item_bytes_max
        if size > limit:
            raise Refused("limit", f"an item of {size} bytes; the group allows {limit} (item_bytes_max)")

    def check_parts(self, item: bytes) -> None:
        """Refuses an item reference that is put twice, or without its parts."""
        if is_item_ref(item) and self._contents.machine.limits.machine_version >= LARGE_ITEMS_SINCE:
            large = self._contents.large_items.find(item)
            if large is None or large.is_put:
                raise Refused("outcome_unknown", "a large item was not put: its session ended while it was sent")

    def enqueue(self, priority: Priority, item: bytes, putter: int, delay_us: int = 0) -> None:
        """Delivers the item to the first waiting getter, or else stores it, even if the queue is full."""
        contents = self._contents
        self.check_parts(item)
        entry = make_entry((priority, contents.serial + 1, item, putter))
        getter = None if delay_us else self._getters.unpark()
        if getter is not None:
            self._getters.hand_over(getter, entry)
        else:
            self._store(entry, delay_us)
            contents.add_bytes(putter, len(item), items=1, priority=priority)
            if contents.large_items:
                contents.set_holder(item, IN_QUEUE)
        contents.count_puts(1)  # last, so that an item that `_store` refuses uses no serial and begins no task

    def _store(self, entry: QueueEntry, delay_us: int) -> None:
        if delay_us:
            self._contents.delay([entry], delay_us)
            return
        try:
            self._contents.ready.store.append(entry)
        except TypeError:
            raise incomparable(entry.priority) from None

    def take_out(self, priority: Priority, serial: int) -> None:
        """Removes the item with this serial as if it had never been put, if it is still in the queue.

        An item that has moved to `ReadyItems.postponed` stays, as in all earlier releases.
        """
        contents = self._contents
        entry = contents.take_out_delayed(serial)
        if entry is None:
            entry = contents.ready.store.take_out(priority, serial)
        if entry is not None:
            contents.uncount_bytes([entry])
            contents.forget([entry])
            self.items_removed(1)

    # --- batches

    def make_batch(self, sizes: bytes, bodies: bytes, priorities: Any) -> PutBatch:
        """Validates the arguments of a `put_many`, and returns them as a batch. Raises Refused if they are invalid."""
        if not 0 < len(sizes) // SIZE_BYTES <= BATCH_ITEMS_MAX or len(bodies) > BATCH_BYTES_MAX:
            raise Refused("limit", f"a batch has 1 to {BATCH_ITEMS_MAX} items, and at most {BATCH_BYTES_MAX} bytes")
        lengths = sizes_of(sizes)
        has_all_priorities = priorities is None or (type(priorities) is tuple and len(priorities) == len(lengths))
        has_right_sizes = len(sizes) % SIZE_BYTES == 0 and sum(lengths) == len(bodies)
        if not has_right_sizes or not has_all_priorities:
            raise Refused("value", "the sizes, bodies and priorities of this batch do not match")
        self.check_size(max(lengths))
        # The test of the lengths saves cutting up a batch that cannot contain an item reference.
        if ITEM_REF_BYTES in lengths and any(map(is_item_ref, cut(bodies, lengths))):
            raise Refused("value", "a large item cannot be part of a batch")
        if not self._contents.ready.has_priorities:
            return PutBatch(None, bodies, sizes)
        if priorities is None:
            priorities = repeat(None, len(lengths))
        return PutBatch(tuple(map(self._contents.check_priority, priorities)), bodies, sizes)

    def put_batch(self, call: Caller, blocking: bool, batch: PutBatch, thread: int) -> tuple[int, str] | Parked:
        """Puts the items that fit, and parks a blocking caller with the rest.

        The answer is (number of items put, error code). Errors are not raised, because the client has to know how much
        of the batch is in the queue.
        """
        if self._contents.is_shutdown:
            return 0, "shutdown"
        # Sorted insertions and labels are slow to replay from the log, so they count towards the next snapshot. Other
        # items take a tenth of the time, and count only by their bytes.
        if self._contents.ready.has_priorities or batch.lane:
            self._contents.machine.elements += batch.left
        batch, error_code = self._put_from(batch, call.session)
        if error_code == _FULL and blocking:
            return call.park(self, batch.payload, thread)
        return batch.done, error_code

    def _put_from(self, batch: PutBatch, putter: int) -> tuple[PutBatch, str]:
        """Puts as many items as fit. Returns the advanced batch, and an error code as for `put_batch`.

        Waiting getters make room as they are served, so this may take several rounds.
        """
        contents = self._contents
        while batch.left:
            if contents.is_full(putter):
                return batch, _FULL
            occupied_before = contents.occupied
            fitting = batch.left
            if (maxsize := contents.maxsize_for(putter)) > 0:
                fitting = min(fitting, maxsize - occupied_before)
            entries = batch.entries(fitting, contents.serial + 1, putter)
            if batch.lane:
                label = Label(b"", *batch.lane)
                for entry in entries:
                    contents.use_labels().add(label, None, entry.item, putter, batch.delay_us)
            elif batch.delay_us:
                contents.delay(entries, batch.delay_us)
            else:
                with suppress(TypeError):  # a priority cannot be compared; the items before it stay in the queue
                    contents.ready.store.extend(entries)
            added = contents.occupied - occupied_before
            size = batch.size(added)
            if not batch.lane:  # `Labels.add` counts its items itself
                contents.add_bytes(putter, size, items=added)
                contents.count_puts(added)
            if batch.priorities:
                contents.count_priorities(batch.priorities[batch.done : batch.done + added])
            batch = batch._replace(done=batch.done + added, offset=batch.offset + size)
            self._getters.serve()
            if added < fitting:  # a TypeError was suppressed above
                return batch, "type"
        return batch, _NO_ERROR

    # --- waiting for room

    def admit(self) -> None:
        """Completes waiting puts, in order, while there is room."""
        while self._waiters:
            waiter = next(iter(self))
            if self._contents.is_full(waiter.session):
                return
            if _has_batch(waiter):
                self._admit_batch(waiter)
            elif waiter.operation.name in {TRANSACT, PUT_LABELLED}:
                waiter.leave()
                was_admitting, self.is_admitting = self.is_admitting, True
                try:
                    waiter.run_deferred()  # which checks all its steps again
                finally:
                    self.is_admitting = was_admitting
            else:
                self._admit_item(waiter)

    def items_removed(self, n: int) -> None:
        """Ends the tasks of `n` items that have left without being delivered, and lets the waiters go on."""
        self.admit()  # first, so that joiners see no moment without tasks
        self._contents.finish_tasks(n)
        self._getters.refuse_drained()

    def _admit_item(self, waiter: Waiter) -> None:
        """Puts the item of a waiting single put, and answers the caller."""
        waiter.leave()
        priority, item, *optional_delay = waiter.payload
        try:
            self.enqueue(priority, item, waiter.session, *optional_delay)
        except Refused as refusal:
            waiter.refuse(refusal)
            return
        if waiter.operation.undoable:  # an `offer`, whose answer identifies the item for `take_out`
            waiter.answer((priority, self._contents.serial))
        else:
            waiter.answer(None)

    def _admit_batch(self, waiter: Waiter) -> None:
        """Puts as much of a waiting batch as fits. From BATCH_TURNS_SINCE on, the rest goes behind other putters."""
        batch, error_code = self._put_from(PutBatch(*waiter.payload), waiter.session)
        if error_code != _FULL:
            waiter.leave()
            waiter.answer((batch.done, error_code))
            return
        waiter.amend(batch.payload)
        if self._contents.machine.limits.machine_version >= BATCH_TURNS_SINCE:
            waiter.leave()
            self.park(waiter)

    def refuse(self, waiter: Waiter, error_code: str) -> None:
        """Ends a wait with that error code. The caller of `put_many` also learns how many items were put."""
        waiter.leave()
        if _has_batch(waiter):
            waiter.answer((PutBatch(*waiter.payload).done, error_code))
        elif waiter.operation.name == TRANSACT and error_code == _FULL:
            waiter.answer(False)
        else:
            waiter.refuse(Refused(error_code))

    # --- the items of waiters count as stored bytes

    def park(self, waiter: Waiter) -> None:
        super().park(waiter)
        self._contents.add_bytes(waiter.session, _bytes_of(waiter))

    def unpark(self) -> Waiter | None:
        waiter = super().unpark()
        if waiter is not None:
            self._contents.add_bytes(waiter.session, -_bytes_of(waiter))
        return waiter

    def remove(self, waiter: Waiter) -> None:
        super().remove(waiter)
        self._contents.add_bytes(waiter.session, -_bytes_of(waiter))

    def count_bytes(self) -> None:
        """Counts the items of all waiters, after the queue's count was reset."""
        for waiter in self:
            self._contents.add_bytes(waiter.session, _bytes_of(waiter))


def incomparable(priority: Priority) -> Refused:
    """Returns the refusal of an item that has no place in the order of a PriorityQueue."""
    return Refused("type", f"this {type(priority).__name__} cannot be compared with the priorities in the queue")


def _has_batch(waiter: Waiter) -> bool:
    return waiter.operation.name in _BATCH_OPERATIONS


def _bytes_of(waiter: Waiter) -> int:
    """Returns the size of a waiting putter's items, which are the second field in every kind of payload.

    A batch counts in full even when a part of it is put, so that `remove` subtracts what `park` has added.
    """
    _, bodies, *_ = waiter.payload
    return len(bodies)
