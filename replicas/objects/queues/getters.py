# SPDX-License-Identifier: Apache-2.0
"""Hands each item of a queue to exactly one getter, at once or after a wait.

A *block* is a client's `with queue.task():` statement, which a nonzero token identifies. Its items return to the queue
if it fails. This matters after a shutdown. Suppose that worker A has the last item in a block, and worker B calls
`get`. If B got `ShutDown` and exited, and A then died, nobody would be left to repeat the item. So B waits until the
queue is *drained*: shut down and empty, with no block that can return an item.

All items of a batch fail together, although only one may be at fault. So an item that has failed before gets its *last
attempt* alone, and moves to the failed items only for its own error.

Invariant: while a getter waits, no item is ready. Code that makes items ready must call `Getters.serve` afterwards.
"""

import math
from itertools import islice, takewhile
from typing import Final, NamedTuple

from dthreading.wire.kinds.queue_items import BATCH_BYTES_MAX, LABELLED_BATCH_MAX, count_fitting, is_item_ref
from dthreading.wire.kinds.queue_rules import GET_FIRST
from dthreading.wire.versions import JOBS_SINCE, SINGLE_LAST_ATTEMPTS_SINCE
from replicas.migration.versions import FAILURES_SINCE
from replicas.objects.base import Caller, Parked, Refused, Waiter, WaitQueue
from replicas.objects.queues.contents import QueueContents
from replicas.objects.queues.deliveries import FORGET, KEEP, Delivery, call_slot_of
from replicas.objects.queues.entries import Entries, QueueEntry, as_batch
from replicas.objects.queues.labels import NEEDS_TASK
from replicas.objects.queues.stores import Store

type GetRequest = tuple[int, int] | None
"""The request of a getter, which is also its payload while it waits.

For `get` it is None. For `get_many` it is the most items to take, and the token of their block or _NO_BLOCK.
"""

_NO_BLOCK: Final = 0

_GET_IN_BLOCK: Final = "get_in_block"
"""The operation of a getter that is inside a block of the same queue."""


class GetFirstRequest(NamedTuple):
    """The payload of a `get_first`. It is stored as a plain tuple, which begins like that of a `get_many`."""

    most: int
    block: int
    queues: tuple[int, ...]
    """The number of each handle's queue."""
    in_block: bool
    """Whether the caller is inside a block of one of these queues."""


class Getters(WaitQueue):
    """The callers who wait for an item. While there are any, no item is ready."""

    __slots__ = ("_contents", "_unchecked")

    def __init__(self, contents: QueueContents) -> None:
        super().__init__(contents.owner)
        self._contents = contents
        self._unchecked = 0
        """How many of the newest getters `refuse_drained` has yet to check.

        Invariant: as long as items may return, `is_drained` is false for all older getters. Too high a count only
        repeats checks, so it is not replicated: a replica that loads a snapshot counts all getters as unchecked.
        """

    def park(self, waiter: Waiter) -> None:
        super().park(waiter)
        self._unchecked += 1

    def get(
        self, call: Caller, blocking: bool, thread: int, wanted: GetRequest
    ) -> bytes | tuple[bytes, bytes] | Parked:
        """Returns the answer that carries the next items, or parks the caller until there are some."""
        contents = self._contents
        if contents.labels is not None and contents.labels.refuses(wanted):
            raise NEEDS_TASK.fresh()
        source = contents.ready.next_store
        if source is None and not blocking and not self._continues_batch(call, wanted):
            source = self.end_backoff(wanted)
        if source is not None:
            if wanted is None:
                return self._deliver_item(call, thread, source.pop())
            most, block = wanted
            if not blocking and contents.history.returns and self._joins_last_attempt(call, block, source):
                raise Refused("empty")
            return self._deliver_batch(call, thread, block, self._pop_batch(source, most, block))
        if self.is_drained(call.session):
            raise Refused("shutdown")
        if not blocking:
            raise Refused("empty")
        return call.park(self, wanted, thread)

    def _continues_batch(self, call: Caller, wanted: GetRequest) -> bool:
        """Whether the get is for a block that has items already. A subclass's `get` fills a batch item by item."""
        return wanted is not None and self._contents.deliveries.is_open(call.session, wanted[1])

    def _joins_last_attempt(self, call: Caller, block: int, source: Store) -> bool:
        """Whether adding the next item to the items that the block has would put a last attempt into a batch."""
        contents = self._contents
        first = next(contents.deliveries.entries_of(call.session, block), None)
        if first is None:
            return False
        return 0 < self._last_attempt_from <= max(map(contents.history.returns_of, (first, *source.peek(1))))

    @property
    def _last_attempt_from(self) -> int:
        """The number of returns from which an item is delivered alone, or 0 if batches always stay whole."""
        contents = self._contents
        if contents.machine.limits.machine_version < SINGLE_LAST_ATTEMPTS_SINCE:
            return 0
        return (contents.options.max_deliveries or 1) - 1

    def end_backoff(self, wanted: GetRequest) -> Store | None:
        """Makes the item ready whose backoff ends first, for a getter that would otherwise raise `Empty`.

        Returns the store that now has the item, or None. The caller must deliver it, and then serve the other getters.
        """
        contents = self._contents
        labels = contents.labels
        if labels is not None and labels.refuses(wanted):
            return None
        while contents.backoffs.size and not contents.size:  # it repeats if the item's lane has no room
            (serial,) = contents.backoffs.times.in_order(1)
            entry = contents.backoffs.take_out(serial)
            assert entry is not None
            entries = [entry] if labels is None else labels.resume([entry])
            contents.ready.put_back(entries, contents.machine.limits.machine_version)
        return contents.ready.next_store

    def serve(self) -> None:
        """Hands ready items to waiting getters. Callers of `get_many` get equal shares, so that none stays idle."""
        contents = self._contents
        while self:
            source = contents.ready.next_store
            if source is None:
                return
            share = math.ceil(contents.size / len(self))
            waiter = self.unpark()
            assert waiter is not None
            if contents.labels is not None and contents.labels.refuses(waiter.payload):
                waiter.refuse(NEEDS_TASK.fresh())
            elif waiter.payload is None:
                self.answer(waiter, source.pop())
            else:
                most, block, *_ = waiter.payload
                self._answer_batch(waiter, self._pop_batch(source, min(most, share), block))

    def serve_in_order(self, entries: list[QueueEntry]) -> list[QueueEntry]:
        """Hands one entry to each waiting `get`, up to the first `get_many`. Returns the remaining entries."""
        for served, entry in enumerate(entries):
            waiter = next(iter(self), None)
            if waiter is None or waiter.payload is not None:
                return entries[served:]
            waiter.leave()
            self.answer(waiter, entry)
        return []

    def answer(self, waiter: Waiter, entry: QueueEntry) -> None:
        """Delivers one entry to a getter that has left this wait queue. Its bytes must already be counted as stored."""
        if waiter.payload is None:
            waiter.answer(self._deliver_item(waiter, waiter.thread, entry))
        else:
            self._answer_batch(waiter, [entry])

    def _answer_batch(self, waiter: Waiter, entries: Entries) -> None:
        block = waiter.payload[1]
        batch = self._deliver_batch(waiter, waiter.thread, block, entries)
        if waiter.operation.name == GET_FIRST:
            index = GetFirstRequest(*waiter.payload).queues.index(self.owner.number)
            waiter.answer((*batch, index))
        else:
            waiter.answer(batch)

    def hand_over(self, waiter: Waiter, entry: QueueEntry) -> None:
        """Delivers a new entry, whose bytes are not counted yet, to a getter that has left this wait queue.

        If a plain `get` takes it and the queue does not retain it, the bytes need not be added and subtracted.
        """
        contents = self._contents
        if waiter.payload is None and contents.deliveries.mode != KEEP:
            entries = [entry]
            self._deliver(waiter.session, Delivery(waiter.call_slot, waiter.thread, entries))
            contents.history.forget(entries)  # a failed item has a record before it is put
            waiter.answer(entry.item)
        else:
            contents.add_bytes(entry.putter, len(entry.item), items=1, priority=entry.priority)
            self.answer(waiter, entry)

    def _pop_batch(self, source: Store, most: int, block: int) -> Entries:
        """Removes the entries of one answer from a store that is not empty.

        A large item is answered alone. So is a last attempt, unless this get cannot fail.
        """
        if most == 1:
            return [source.pop()]
        labels = self._contents.labels
        if labels is not None and not labels.is_empty:
            most = min(most, LABELLED_BATCH_MAX)
        if self._contents.large_items:
            small = takewhile(lambda entry: not is_item_ref(entry.item), source.peek(most))
            most = max(1, len(list(small)))
        may_fail = block != _NO_BLOCK or self._contents.deliveries.mode == KEEP
        if may_fail and self._contents.history.returns and (last := self._last_attempt_from):
            returns_of = self._contents.history.returns_of
            most = max(1, len(list(takewhile(lambda entry: returns_of(entry) < last, source.peek(most)))))
        return source.pop_many(count_fitting(source.peek_sizes(most), BATCH_BYTES_MAX))

    def _deliver_item(self, getter: Caller | Waiter, thread: int, entry: QueueEntry) -> bytes:
        """Returns the answer to a `get`, and records it."""
        contents = self._contents
        entries = [entry]
        self._deliver(getter.session, Delivery(getter.call_slot, thread, entries))
        if contents.deliveries.mode != KEEP:
            contents.add_bytes(entry.putter, -len(entry.item), items=-1, priority=entry.priority)
            contents.history.forget(entries)
        return entry.item

    def _deliver_batch(self, getter: Caller | Waiter, thread: int, block: int, entries: Entries) -> tuple[bytes, bytes]:
        """Returns the answer to a `get_many`, and records it: under the token of its block, if it has one."""
        contents = self._contents
        delivery = Delivery(getter.call_slot, block or thread, entries, is_block=block != _NO_BLOCK)
        if block and contents.machine.limits.machine_version >= JOBS_SINCE:
            delivery.fence = contents.machine.next_fence()
        self._deliver(getter.session, delivery)
        if not contents.deliveries.retains(delivery):
            contents.uncount_bytes(entries)
            contents.history.forget(entries)
        if contents.is_shutdown and delivery.is_block:
            self._recheck_if_legacy(getter.session)
        return as_batch(entries)

    def _deliver(self, session: int, delivery: Delivery) -> None:
        """Makes the session responsible for the items."""
        contents = self._contents
        deliveries = contents.deliveries
        if session not in deliveries.takers:
            contents.machine.add_holder(session, self.owner)
        if session != contents.latest_takers[0]:  # saves the call for a single worker
            contents.note_taker(session)
        if contents.large_items:
            first = next(iter(delivery.entries))
            if contents.large_items.find(first.item) is not None:  # a large item is acknowledged only once fetched
                delivery.call_slot = call_slot_of(first.item)
                contents.set_holder(first.item, session)
        deliveries.add(session, delivery)
        if deliveries.mode == FORGET:  # a SimpleQueue has no tasks
            contents.count_finishes(len(delivery.entries))
        if contents.labels is not None:
            contents.labels.delivered(delivery.entries, is_retained=deliveries.retains(delivery))

    # --- after a shutdown

    def is_drained(self, session: int, *, in_block: bool = False) -> bool:
        """Whether the queue is shut down, and will never have an item for a getter of this session.

        A getter normally waits for open blocks, whose items may return. If it is `in_block` itself, it would wait for
        its own block for ever. Clients of release 0.3.0 do not report whether a getter is in a block, so their getters
        count as such whenever their session has an open block.
        """
        contents = self._contents
        if not contents.is_shutdown or contents.occupied:
            return False
        if in_block or not self._may_items_return():
            return True
        return contents.machine.is_legacy(session) and contents.deliveries.has_block(session)

    def _recheck_if_legacy(self, session: int) -> None:
        """Keeps the invariant of `_unchecked` when a session gets a block.

        If its client is of release 0.3.0, its waiting getters now count as inside a block: see `is_drained`.
        """
        if self._contents.machine.is_legacy(session):
            self._unchecked = len(self)

    def _may_items_return(self) -> bool:
        """Returns whether an open block could still give items back to the queue."""
        contents = self._contents
        if contents.discards or contents.machine.limits.machine_version < FAILURES_SINCE:
            return False
        return contents.deliveries.in_blocks > 0

    def refuse_drained(self) -> None:
        """Refuses each waiting getter for which this queue, and any other at which it waits, is drained.

        This runs at the end of every block, so checking all getters each time would take quadratic time. A getter that
        has been checked is skipped until no item can return.
        """
        if not self._contents.is_shutdown or self._contents.occupied:
            return
        if not self._may_items_return():
            self._unchecked = len(self)
        newest_first = list(islice(reversed(self), self._unchecked))
        self._unchecked = 0
        for waiter in reversed(newest_first):
            if not _is_drained_for(waiter):
                continue
            if all(map(_is_drained_for, waiter.twins or ())):
                waiter.leave()
                waiter.refuse(Refused("shutdown"))
            else:
                self._keep_unchecked()

    def _keep_unchecked(self) -> None:
        """Keeps the invariant of `_unchecked` when a getter stays only because its other queues are not drained.

        A delayed retry can make this queue hold that getter again, and this queue may then be the last to be drained.
        """
        self._unchecked = len(self)


def _is_drained_for(getter: Waiter) -> bool:
    """Whether the queue in which this waiter stands will never have an item for it."""
    assert isinstance(getter.queue, Getters)
    if getter.operation.name == GET_FIRST:
        in_block = GetFirstRequest(*getter.payload).in_block
    else:
        in_block = getter.operation.name == _GET_IN_BLOCK
    return getter.queue.is_drained(getter.session, in_block=in_block)
