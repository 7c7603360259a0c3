# SPDX-License-Identifier: Apache-2.0
"""Queue, LifoQueue, PriorityQueue, SimpleQueue: items are opaque bytes, and both putters and getters can wait.

An item goes to exactly one getter, and can return to the queue until that getter's client acknowledges it. Tasks that a
session had taken and not done when it ends are lost (joiners get an error), or requeued if the queue redelivers. Those
of a `with task()` block are always requeued. An item that keeps coming back goes to the tail, or to the failed items.
"""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from __future__ import annotations

import math
from collections.abc import Iterable
from contextlib import suppress
from itertools import chain, repeat, takewhile
from operator import itemgetter
from typing import Any, ClassVar, Final, NamedTuple, cast

from dthreading.wire.kinds.batches import (
    BATCH_BYTES_MAX,
    BATCH_ITEMS_MAX,
    BATCHES_SINCE,
    SIZE_BYTES,
    count_fitting,
    cut,
    sizes_of,
)
from dthreading.wire.kinds.deliveries import FAILED_ARGUMENTS, FAILED_SUFFIX, RETURNS_TO_TAIL
from dthreading.wire.kinds.item_refs import ITEM_REF_BYTES, is_item_ref
from dthreading.wire.limits import NESTING_MAX
from replicas.objects.base import Blockers, Caller, Refused, Replicated, Services, operation
from replicas.objects.kinds.deliveries import COUNT, FORGET, KEEP, Deliveries, Delivery
from replicas.objects.kinds.entries import RUNS_SINCE, Entries, Entry, Run, as_batch, bytes_by_putter
from replicas.objects.kinds.large_items import LargeItems
from replicas.objects.kinds.sorted_store import Sorted
from replicas.objects.kinds.stores import Fifo, Lifo, Store
from replicas.objects.resizable import Resizable
from replicas.objects.usage import add_count
from replicas.objects.wait_queue import Waiter, WaitQueue

__all__ = ["LifoQueue", "PriorityQueue", "Queue", "SimpleQueue"]

_STORE: Final = 0
_DELIVERY: Final = 1
_PART: Final = 2
_RUN: Final = 3
_RETURNS: Final = 4
_POSTPONED: Final = 5

_serial: Final = itemgetter(1)
_item: Final = itemgetter(2)

_ORDERED: Final = frozenset({int, float, str, bytes, bool})

LARGE_ITEMS_SINCE: Final = 3
"""The machine version that added large items."""


def _call_slot_of(item_ref: bytes) -> int:
    """The call slot under which an item reference is delivered. No client has it, so acknowledging the `get` does not
    acknowledge the item.
    """
    return -1 - int.from_bytes(item_ref[-7:])


class _Batch(NamedTuple):
    """The items of a `put_many`, and how far it has come. It begins like the payload of a waiting `put`."""

    priorities: tuple[Any, ...] | None
    bodies: bytes
    sizes: bytes
    done: int = 0
    offset: int = 0
    """Where the next item begins in `bodies`."""

    def size(self, n: int) -> int:
        """The bytes of the next `n` items."""
        if (self.done + n) * SIZE_BYTES == len(self.sizes):
            return len(self.bodies) - self.offset
        return sum(sizes_of(self.sizes, self.done, n))

    def entries(self, n: int, first_serial: int, putter: int) -> Iterable[Entry]:
        """The next `n` items as entries."""
        sizes = self.sizes[self.done * SIZE_BYTES : (self.done + n) * SIZE_BYTES]
        run = Run.of_batch(first_serial, sizes, self.bodies[self.offset : self.offset + self.size(n)], putter)
        return run if self.priorities is None else run.with_priorities(self.priorities[self.done : self.done + n])


class _Putters(WaitQueue):
    """The callers who wait for room. Their items count as stored bytes meanwhile."""

    __slots__ = ()

    def park(self, waiter: Waiter) -> None:
        super().park(waiter)
        self._add_bytes(waiter, 1)

    def unpark(self) -> Waiter | None:
        waiter = super().unpark()
        if waiter is not None:
            self._add_bytes(waiter, -1)
        return waiter

    def remove(self, waiter: Waiter) -> None:
        super().remove(waiter)
        self._add_bytes(waiter, -1)

    def _add_bytes(self, waiter: Waiter, sign: int) -> None:
        cast("SimpleQueue", self.owner).add_bytes(waiter.session, sign * len(waiter.payload[1]))


class SimpleQueue(Replicated):
    """`queue.SimpleQueue`: unbounded, without task counting. Also the base of the other three."""

    kind = "SimpleQueue"
    store_class: ClassVar[type[Store]] = Fifo
    delivery_mode: ClassVar[str] = FORGET

    def __init__(self, machine: Services, *arguments: Any) -> None:
        super().__init__(machine, *arguments)
        maxsize, redelivers = arguments or (0, False)
        self.maxsize: int = maxsize
        self.redelivers: bool = redelivers
        self.stored: dict[int, int] = {}
        # Invariants: bool(getters) implies that the queue is empty. bool(putters) implies that it is full.
        self.store: Store = self.store_class()
        self.postponed = Fifo()
        """The tail of a queue that is not FIFO: these items are delivered when the store is empty."""
        self.returns: dict[int, int] = {}
        """By serial, how often each item has come back from a getter that had received it."""
        self.deliveries = Deliveries(KEEP if self.redelivers else self.delivery_mode)
        self.large_items = LargeItems(self.add_bytes)
        self.serial = 0
        self.unfinished = 0
        self.is_shutdown = False
        self.discards = False
        """After an immediate shutdown, items that would be requeued are discarded."""
        self.getters = WaitQueue(self)
        self.putters = _Putters(self)

    @operation(takes=True)
    def put(self, call: Caller, blocking: bool, item: bytes, priority: Any = None, thread: int = 0) -> Any:
        """`priority` orders a PriorityQueue: plain values that compare with `<`."""
        if self.is_shutdown:
            raise Refused("shutdown")
        self._check_size(len(item))
        priority = self.check_priority(priority)
        if self._is_full():
            if not blocking:
                raise Refused("full")
            return call.park(self.putters, (priority, item), thread)
        self._enqueue(priority, item, call.session)
        return None

    @operation(undo=True, takes=True, since=3)
    def offer(self, call: Caller, item: bytes, priority: Any, thread: int) -> Any:
        """A put that can be undone until a getter has the item. Answers its priority and serial."""
        return self.put(call, True, item, priority, thread) or (self.check_priority(priority), self.serial)

    @operation(undo=True)
    def get(self, call: Caller, blocking: bool, thread: int = 0) -> Any:
        """Answers the item."""
        return self._get(call, blocking, thread, None)

    def _get(self, call: Caller, blocking: bool, thread: int, wanted: tuple[int, int] | None) -> Any:
        """`wanted`: the last two arguments of `get_many`; None for a `get`."""
        if source := self.store or self.postponed:
            entries = self._pop(source, wanted[0]) if wanted else [source.pop()]
            answer = self._deliver(call.session, call.call_slot, thread, wanted, entries)
            self._admit_putters()
            return answer
        if self.is_shutdown:
            raise Refused("shutdown")
        if not blocking:
            raise Refused("empty")
        return call.park(self.getters, wanted, thread)

    @operation(reads=True)
    def qsize(self, call: Caller) -> int:
        """How many items are in it; those handed out do not count."""
        return self.size

    @operation(reads=True)
    def state(self, call: Caller) -> tuple[int, int, int, bool]:
        """(qsize, maxsize, unfinished tasks, shut down)."""
        return (self.size, self.maxsize, self.unfinished, self.is_shutdown)

    @property
    def size(self) -> int:
        """How many items wait for a getter."""
        return len(self.store) + len(self.postponed)

    # --- batches

    @operation(takes=True, since=BATCHES_SINCE)
    def put_many(self, call: Caller, blocking: bool, sizes: bytes, bodies: bytes, priorities: Any, thread: int) -> Any:
        """Puts the items in order, with no other item in between. Answers how many were put, and the error code that
        has stopped it, or "".
        """
        batch = self._checked_batch(sizes, bodies, priorities)
        if self.is_shutdown:
            return 0, "shutdown"
        batch, code = self._put_from(batch, call.session)
        if code == "full" and blocking:
            return call.park(self.putters, tuple(batch), thread)
        return batch.done, code

    @operation(undo=True, since=BATCHES_SINCE)
    def get_many(self, call: Caller, blocking: bool, thread: int, most: int, block: int) -> Any:
        """Waits for one item, and answers up to `most` as (sizes, bodies). An item reference is answered alone.
        `block`: the token of the `with task()` block that takes them, or 0.
        """
        if not 0 < most <= BATCH_ITEMS_MAX:
            raise Refused("limit", f"a batch has 1 to {BATCH_ITEMS_MAX} items (BATCH_ITEMS_MAX)")
        if block and self.delivery_mode == FORGET:
            raise Refused("type", f"a {self.kind} has no tasks")
        return self._get(call, blocking, thread, (most, block))

    def _checked_batch(self, sizes: bytes, bodies: bytes, priorities: Any) -> _Batch:
        if not 0 < len(sizes) // SIZE_BYTES <= BATCH_ITEMS_MAX or len(bodies) > BATCH_BYTES_MAX:
            raise Refused("limit", f"a batch has 1 to {BATCH_ITEMS_MAX} items, and at most {BATCH_BYTES_MAX} bytes")
        lengths = sizes_of(sizes)
        has_all_priorities = priorities is None or (type(priorities) is tuple and len(priorities) == len(lengths))
        if len(sizes) % SIZE_BYTES or sum(lengths) != len(bodies) or not has_all_priorities:
            raise Refused("value", "the sizes, bodies and priorities of this batch do not match")
        self._check_size(max(lengths))
        if ITEM_REF_BYTES in lengths and any(map(is_item_ref, cut(bodies, lengths))):
            raise Refused("value", "a large item cannot be part of a batch")
        if self.store_class is not Sorted:
            return _Batch(None, bodies, sizes)
        return _Batch(tuple(map(self.check_priority, priorities or repeat(None, len(lengths)))), bodies, sizes)

    def _put_from(self, batch: _Batch, putter: int) -> tuple[_Batch, str]:
        """Puts as many items as fit. Returns the batch at its new position, and the code of what stopped it, or ""."""
        while left := len(batch.sizes) // SIZE_BYTES - batch.done:
            if self._is_full():
                return batch, "full"
            fitting = min(left, self.maxsize - self.size) if self.maxsize > 0 else left
            before = len(self.store)
            with suppress(TypeError):  # a priority cannot be compared; the items before it are in
                self.store.extend(batch.entries(fitting, self.serial + 1, putter))
            added = len(self.store) - before
            size = batch.size(added)
            self.add_bytes(putter, size)
            self._count_puts(added)
            batch = batch._replace(done=batch.done + added, offset=batch.offset + size)
            self._serve_getters()
            if added < fitting:
                return batch, "type"
        return batch, ""

    def _pop(self, source: Store, most: int) -> Entries:
        """Removes the entries of one answer from a store that is not empty."""
        if most == 1:
            return [source.pop()]
        if self.large_items:
            small = takewhile(lambda item: not is_item_ref(item), map(_item, source.peek(most)))
            most = max(1, len(list(small)))
        return source.pop_many(count_fitting(source.peek_sizes(most), BATCH_BYTES_MAX))

    def _serve_getters(self) -> None:
        """Hands stored items to waiting getters. Those who want many get equal shares, so that none stays idle."""
        while self.getters and self.size:
            share = -(-self.size // len(self.getters))
            waiter = self.getters.unpark()
            assert waiter is not None
            most, _ = waiter.payload or (1, 0)
            self._answer_getter(waiter, self._pop(self.store or self.postponed, min(most, share)))

    # --- large items

    @operation(takes=True, since=LARGE_ITEMS_SINCE)
    def add_part(self, call: Caller, item_ref: bytes, index: int, part: bytes) -> None:
        """Adds a part to a large item, whose item reference is put afterwards."""
        if self.is_shutdown:
            raise Refused("shutdown")
        if not is_item_ref(item_ref):
            raise Refused("value", "that is no voucher")
        self.large_items.add(call.session, item_ref, index, part)
        self.machine.add_holder(call.session, self)

    @operation(reads=True, since=LARGE_ITEMS_SINCE)
    def part(self, call: Caller, item_ref: bytes, index: int) -> bytes | None:
        """One part of the item whose item reference the caller got; None after the last."""
        parts = self.large_items.handed(call.session, item_ref).parts
        return parts[index] if 0 <= index < len(parts) else None

    @operation(since=LARGE_ITEMS_SINCE)
    def arrived(self, call: Caller, item_ref: bytes) -> None:
        """Acknowledges a large item: the caller has all its parts."""
        self.large_items.handed(call.session, item_ref)
        delivery = self.deliveries.in_transit(call.session, _call_slot_of(item_ref))
        if not self.redelivers and not (delivery is not None and delivery.is_block):
            self.large_items.drop(item_ref)
        self.acknowledged(call.session, _call_slot_of(item_ref))

    @operation(since=LARGE_ITEMS_SINCE)
    def give_up(self, call: Caller, item_ref: bytes) -> None:
        """The caller abandons sending or fetching a large item."""
        large = self.large_items.find(item_ref)
        if large is not None and large.holder == call.session:
            if not large.is_put:
                self.large_items.drop(item_ref)
            self.undo("get", call.session, 0, item_ref)

    def _check_parts(self, item: bytes) -> None:
        """An item reference is put only once, and after its parts."""
        if is_item_ref(item) and self.machine.limits.machine_version >= LARGE_ITEMS_SINCE:
            large = self.large_items.find(item)
            if large is None or large.is_put:
                raise Refused("outcome_unknown", "a large item was not put: its session ended while it was sent")

    def _set_holder(self, item: bytes, holder: int) -> None:
        """If `item` is an item reference, that session holds it from now on; 0: the queue."""
        if (large := self.large_items.find(item)) is not None:
            former, large.holder, large.is_put = large.holder, holder, True
            self._remove_if_done(former)

    # --- in and out

    def check_priority(self, priority: Any) -> Any:
        """The validated sort key; only a PriorityQueue has one."""
        return None

    def _check_size(self, size: int) -> None:
        if size > (limit := self.machine.limits.item_bytes_max):
            raise Refused("limit", f"an item of {size} bytes; the group allows {limit} (item_bytes_max)")

    def _is_full(self) -> bool:
        return 0 < self.maxsize <= self.size

    def _enqueue(self, priority: Any, item: bytes, putter: int) -> None:
        """Delivers the item to the first waiting getter, or else stores it."""
        self._check_parts(item)
        entry = (priority, self.serial + 1, item, putter)
        waiter = self.getters.unpark()
        if waiter is not None:
            self.add_bytes(putter, len(item))
            self._answer_getter(waiter, [entry])
        else:
            try:
                self.store.append(entry)
                self.add_bytes(putter, len(item))
                self._set_holder(item, 0)
            except TypeError:
                kind = type(priority).__name__
                raise Refused("type", f"this {kind} cannot be compared with the priorities in the queue") from None
        self._count_puts(1)

    def _count_puts(self, n: int) -> None:
        self.serial += n
        if self.deliveries.mode != FORGET:
            self.unfinished += n

    def _admit_putters(self) -> None:
        """Completes waiting puts, in order, while there is room."""
        while self.putters and not self._is_full():
            waiter = next(iter(self.putters))
            if waiter.operation.name == "put_many":
                self._admit_batch(waiter)
                continue
            waiter.leave()
            priority, item = waiter.payload
            try:
                self._enqueue(priority, item, waiter.session)
            except Refused as refusal:
                waiter.refuse(refusal)
            else:
                waiter.answer((priority, self.serial) if waiter.operation.undoable else None)

    def _admit_batch(self, waiter: Waiter) -> None:
        batch, code = self._put_from(_Batch(*waiter.payload), waiter.session)
        if code == "full":
            waiter.amend(tuple(batch))
        else:
            waiter.leave()
            waiter.answer((batch.done, code))

    def _deliver(
        self, session: int, call_slot: int, thread: int, wanted: tuple[int, int] | None, entries: Entries
    ) -> Any:
        """Records the delivery of entries whose bytes count as stored, and returns the answer that carries them."""
        _, block = wanted or (1, 0)
        answer = as_batch(entries) if wanted else _item(next(iter(entries)))
        if session not in self.deliveries:
            self.machine.add_holder(session, self)
        if self.large_items and self.large_items.find(first := _item(next(iter(entries)))) is not None:
            call_slot = _call_slot_of(first)
            self._set_holder(first, session)
        delivery = Delivery(call_slot, block or thread, entries, is_block=block != 0)
        self.deliveries.handed(session, delivery)
        if not self.deliveries.keeps(delivery):
            self._add_entries(entries, -1)
            self._forget_returns(entries)
        return answer

    def _answer_getter(self, waiter: Waiter, entries: Entries) -> None:
        waiter.answer(self._deliver(waiter.session, waiter.call_slot, waiter.thread, waiter.payload, entries))

    # --- items that come back

    def _count_returns(self, entries: Entries) -> None:
        if self.machine.limits.machine_version >= BATCHES_SINCE:
            for serial in map(_serial, entries):
                self.returns[serial] = self.returns.get(serial, 0) + 1

    def _forget_returns(self, entries: Entries) -> None:
        if self.returns:
            for serial in map(_serial, entries):
                self.returns.pop(serial, None)

    def _forget(self, entries: Entries) -> None:
        """These entries have left the queue for good."""
        self._forget_returns(entries)
        if self.large_items:
            self.large_items.drop(*map(_item, entries))

    def _requeue(self, entries: Entries) -> None:
        """Gives delivered items to waiting getters. The rest go to the head, or the tail if they keep coming back."""
        if self.discards:
            self._forget(entries)
            self._finish_tasks(len(entries))
            return
        entries = self._remove_failed([*entries])
        head = [entry for entry in entries if self.returns.get(_serial(entry), 0) < RETURNS_TO_TAIL]
        tail = [entry for entry in entries if self.returns.get(_serial(entry), 0) >= RETURNS_TO_TAIL]
        self._add_entries(entries, 1)
        served = 0
        while served < len(head) and self.getters and (waiter := next(iter(self.getters))).payload is None:
            waiter.leave()  # in the order of their delivery, which a PriorityQueue's store would change
            self._answer_getter(waiter, [head[served]])
            served += 1
        del head[:served]
        (self.store if self.store_class is Fifo else self.postponed).extend(tail)
        self._put_back(head)
        for item in map(_item, head + tail) if self.large_items else ():
            self._set_holder(item, 0)
        self._serve_getters()

    def _put_back(self, entries: list[Entry]) -> None:
        """Returns entries to their places. One whose priority can no longer be compared goes to the tail."""
        if isinstance(self.store, Sorted) and self.machine.limits.machine_version >= BATCHES_SINCE:
            self.postponed.extend(reversed([entry for entry in reversed(entries) if not self.store.reinsert(entry)]))
        else:
            self.store.put_back(entries)

    def _remove_failed(self, entries: list[Entry]) -> list[Entry]:
        """Takes the entries that may not be delivered again out of the queue. Returns the others."""
        return entries

    def _take_out(self, priority: Any, serial: int) -> None:
        """Removes that item as if it had never been put, if it is still in the queue."""
        entry = self.store.take_out(priority, serial)
        if entry is not None:
            _, _, item, putter = entry
            self.add_bytes(putter, -len(item))
            self._forget([entry])
            self._admit_putters()  # first, so that joiners see no moment without tasks
            self._finish_tasks(1)

    def add_bytes(self, putter: int, n: int) -> None:
        """Counts `n` more bytes stored here for that session."""
        add_count(self.stored, putter, n)
        self.usage.add_bytes(putter, n)

    def _add_entries(self, entries: Entries, sign: int) -> None:
        """Counts the bytes of these entries as stored, or with a `sign` of -1 no longer."""
        for putter, size in bytes_by_putter(entries):
            self.add_bytes(putter, sign * size)

    def _count_kept(self) -> None:
        for entries in self.deliveries.kept():
            self._add_entries(entries, 1)

    def _uncount_kept(self, delivery: Delivery) -> None:
        """Stops counting the entries of a delivery, if they were stored for redelivery."""
        if self.deliveries.keeps(delivery):
            self._add_entries(delivery.entries, -1)

    def _finish_tasks(self, n: int) -> None:
        self.unfinished = max(0, self.unfinished - n)

    # --- hooks of `Replicated`

    def title(self, waiter: Waiter) -> str:
        return f"{self.kind}.put" if waiter.queue is self.putters else super().title(waiter)

    def withdrawn(self, waiter: Waiter) -> None:
        code = "empty" if waiter.queue is self.getters else "full"
        waiter.leave()
        self._turn_away(waiter, code)

    def _turn_away(self, waiter: Waiter, code: str) -> None:
        if waiter.operation.name == "put_many":
            waiter.answer((_Batch(*waiter.payload).done, code))
        else:
            waiter.refuse(Refused(code))

    def undo(self, operation: str, session: int, call_slot: int, answer: Any) -> None:
        if operation == "offer":
            self._take_out(*answer)
            return
        if operation == "get_many":
            sizes, bodies = answer
            answer = bodies if len(sizes) == SIZE_BYTES else b""
        if is_item_ref(answer) and self.machine.limits.machine_version >= LARGE_ITEMS_SINCE:
            call_slot = _call_slot_of(answer)
        delivery = self.deliveries.taken_back(session, call_slot)
        self._remove_if_done(session)
        if delivery is not None:
            self._uncount_kept(delivery)
            self._requeue(delivery.entries)
            self._remove_if_done(session)  # it held a large item until now

    def acknowledged(self, session: int, call_slot: int) -> None:
        self.deliveries.acknowledged(session, call_slot)
        self._remove_if_done(session)

    def _remove_if_done(self, session: int) -> None:
        if session not in self.deliveries and not (self.large_items and self.large_items.held_by(session)):
            self.machine.remove_holder(session, self)

    def session_ended(self, session: int) -> None:
        # A task_done from another session lowers no taker's count, so cap the loss at what is unfinished.
        delivered = max(0, self.unfinished - self.size - self.deliveries.in_blocks)
        deliveries, lost = self.deliveries.ended(session)
        outside_blocks = sum(len(delivery.entries) for delivery in deliveries if not delivery.is_block)
        done_elsewhere = max(0, outside_blocks - delivered) if self.redelivers else 0
        entries: list[Entry] = []
        for delivery in deliveries:
            self._uncount_kept(delivery)
            done = 0 if delivery.is_block else min(done_elsewhere, len(delivery.entries))
            done_elsewhere -= done
            if delivery.has_arrived:
                self._count_returns(delivery.entries)
            delivered_entries = list(delivery.entries)
            self._forget_returns(delivered_entries[:done])
            entries += delivered_entries[done:]
        self._requeue(entries)
        self.large_items.drop(*self.large_items.held_by(session))
        lost = min(lost, max(0, delivered - outside_blocks))
        if lost:
            self._lose_tasks(lost)

    def _lose_tasks(self, n: int) -> None:
        """A session has ended with `n` tasks taken and not done."""

    def holders(self) -> tuple[int, ...]:
        holders = [large.holder for large in self.large_items.values() if large.holder]
        return tuple(dict.fromkeys((*self.deliveries.takers, *holders)))

    def is_initial(self) -> bool:
        return not (self.size or self.deliveries.takers or self.large_items or self.unfinished or self.is_shutdown)

    def summary(self) -> dict[str, Any]:
        return {"size": self.size, "maxsize": self.maxsize, "unfinished": self.unfinished}

    def dump(self) -> tuple[Any, ...]:
        return (self.maxsize, self.serial, self.unfinished, self.is_shutdown, self.discards, self.deliveries.ticket)

    def load(self, state: tuple[Any, ...]) -> None:
        self.maxsize, self.serial, self.unfinished, self.is_shutdown, self.discards, self.deliveries.ticket = state

    def dump_rows(self) -> Iterable[Any]:
        has_runs = self.machine.limits.machine_version >= RUNS_SINCE
        which, stored = (_RUN, self.store.dump_runs()) if has_runs else (_STORE, self.store.dump_rows())
        handed = self.deliveries.dump_rows()
        parts = [(_PART, row) for row in self.large_items.dump_rows()]
        postponed = zip(repeat(_POSTPONED), self.postponed.dump_rows())
        returns = zip(repeat(_RETURNS), list(self.returns.items()))
        return chain(((which, row) for row in stored), ((_DELIVERY, row) for row in handed), parts, postponed, returns)

    def load_row(self, row: Any) -> None:
        which, value = row
        if which == _PART:
            self.large_items.load_row(value)
        elif which == _RUN:
            self.add_bytes(0, self.store.load_run(value))
        elif which == _RETURNS:
            serial, returns = value
            self.returns[serial] = returns
        elif which == _POSTPONED:
            _, _, item, putter = self.postponed.load_row(value)
            self.add_bytes(putter, len(item))
        elif which == _STORE:
            _, _, item, putter = self.store.load_row(value)
            self.add_bytes(putter, len(item))
        else:
            self.deliveries.load_row(value)

    def restored(self) -> None:
        self._count_kept()


class Queue(SimpleQueue, Resizable):
    """`queue.Queue` as in 3.13, with the arguments (maxsize, redeliver) or (maxsize, redeliver, max_deliveries)."""

    kind = "Queue"
    parameters = (int, bool)
    parameters_text = "its maxsize and whether it redelivers"
    delivery_mode = COUNT

    def __init__(self, machine: Services, *arguments: Any) -> None:
        self.max_deliveries = 0
        """After so many deliveries an item has failed; 0: never."""
        match arguments:
            case (_, _, int(most)) if most > 0 and machine.limits.machine_version >= BATCHES_SINCE:
                self.max_deliveries = most
        super().__init__(machine, *(arguments[:2] if self.max_deliveries else arguments))
        self.arguments = arguments
        self.joiners = WaitQueue(self)

    @classmethod
    def version_needed(cls, arguments: tuple[Any, ...]) -> int:
        """A queue that redelivers has to count deliveries, or one bad item would block it."""
        return BATCHES_SINCE if any(arguments[1:]) else cls.since

    @operation
    def task_done(self, call: Caller, thread: int = 0, taken_in: int = 0) -> None:
        """Ends the oldest task that this thread took. `taken_in`: the session that took it, if known. If that session
        has ended, its tasks were already requeued or lost.
        """
        self.tasks_done(call, thread, taken_in, 1)

    @operation(since=BATCHES_SINCE)
    def tasks_done(self, call: Caller, thread: int, taken_in: int, n: int) -> None:
        """`task_done` for `n` tasks: all of them, or none."""
        owner = self._taker(call, taken_in)
        if not 0 < n <= self.unfinished - self.deliveries.in_blocks:
            raise Refused("value", "task_done() called too many times")
        if owner in self.deliveries:
            kept = self.deliveries.done(owner, thread, n)
            if kept:
                self._add_entries(kept, -1)
                self._forget(kept)
            self._remove_if_done(owner)
        self._finish_tasks(n)

    @operation(since=BATCHES_SINCE)
    def end_block(self, call: Caller, block: int, taken_in: int, is_done: bool) -> None:
        """Ends the tasks of a `with task()` block, or requeues its items. A block without items changes nothing."""
        owner = self._taker(call, taken_in)
        entries = self.deliveries.end_block(owner, block)
        self._add_entries(entries, -1)
        if is_done:
            self._forget(entries)
            self._finish_tasks(len(entries))
        else:
            self._count_returns(entries)
            self._requeue(entries)
        self._remove_if_done(owner)

    def _taker(self, call: Caller, taken_in: int) -> int:
        """The session whose tasks the call ends."""
        owner = taken_in or call.session
        if owner != call.session and owner not in self.deliveries:
            raise Refused("lock_lost", f"what session {owner} had not done went back, or was lost, when that was over")
        return owner

    @operation(takes=True)
    def join(self, call: Caller, thread: int = 0) -> Any:
        """Answers True when no task is unfinished."""
        return call.park(self.joiners, None, thread) if self.unfinished else True

    @operation
    def shutdown(self, call: Caller, immediate: bool) -> None:
        """Refuses further puts. Gets work until it is empty, or with `immediate` not at all."""
        self.is_shutdown = True
        if immediate:
            self.discards = True
            n = self.size
            self.store, self.postponed = self.store_class(), Fifo()
            self.returns.clear()
            self.large_items.drop(*self.large_items.held_by(0))
            self._finish_tasks(n)
        for queue in (self.getters, self.putters):
            for waiter in queue.unpark_all():
                self._turn_away(waiter, "shutdown")
        if immediate:
            for putter, size in tuple(self.stored.items()):
                self.add_bytes(putter, -size)
            self._count_kept()
            for large in self.large_items.values():
                self.add_bytes(large.putter, sum(map(len, large.parts)))

    @operation
    def set_maxsize(self, call: Caller, n: int) -> None:
        """Assigns `maxsize` of a queue in use."""
        self.maxsize = n
        self._admit_putters()

    def _set_limit(self, limit: int) -> None:
        self.maxsize = limit

    def _serve_waiters(self) -> None:
        self._admit_putters()

    # --- failed items

    def _remove_failed(self, entries: list[Entry]) -> list[Entry]:
        if not self.max_deliveries:
            return entries
        failed = [entry for entry in entries if self.returns.get(_serial(entry), 0) >= self.max_deliveries]
        if not failed or (target := self._failed_queue(create=True)) is None:
            return entries
        others = [entry for entry in entries if self.returns.get(_serial(entry), 0) < self.max_deliveries]
        self.machine.touch(target)
        for _, _, item, putter in failed:
            self.large_items.move(item, target.large_items)
            target._enqueue(None, item, putter)  # noqa: SLF001 - even if it is full or shut down: nothing is lost
        self._forget_returns(failed)
        self._finish_tasks(len(failed))
        return others

    def _failed_queue(self, *, create: bool = False) -> Queue | None:
        """The queue of its failed items. None if it does not exist, or its name belongs to something else."""
        name = self.name + FAILED_SUFFIX
        found = self.machine.find(self.namespace, name)
        if found is None and create:
            with suppress(Refused):  # the name is too long
                found = self.machine.make(self.namespace, name, Queue.kind, FAILED_ARGUMENTS, self.lifetime)
        return found if type(found) is Queue and found.fault is None else None

    def is_needed(self) -> bool:
        """The failed items of a private queue last as long as that queue."""
        if not self.name.endswith(FAILED_SUFFIX):
            return False
        origin = self.machine.find(self.namespace, self.name.removesuffix(FAILED_SUFFIX))
        return isinstance(origin, Queue) and origin.max_deliveries > 0

    def dropped(self) -> None:
        if self.max_deliveries and (failed := self._failed_queue()) is not None:
            self.machine.pin(failed)
            self.machine.unpin(failed)  # so that it is dropped too, if nothing else needs it

    def summary(self) -> dict[str, Any]:
        if not self.max_deliveries:
            return super().summary()
        failed = self._failed_queue()
        return {**super().summary(), "max_deliveries": self.max_deliveries, "failed": failed.size if failed else 0}

    # --- joiners

    def _finish_tasks(self, n: int) -> None:
        super()._finish_tasks(n)
        if not self.unfinished:
            for waiter in self.joiners.unpark_all():
                waiter.answer(True)

    def _lose_tasks(self, n: int) -> None:
        message = (
            f"{n} of the tasks of {self.kind} {self.name!r} were taken by a client that ended before they were done"
        )
        for waiter in self.joiners.unpark_all():
            waiter.refuse(Refused("tasks_lost", message, n))
        self._finish_tasks(n)

    def withdrawn(self, waiter: Waiter) -> None:
        if waiter.queue is self.joiners:
            Replicated.withdrawn(self, waiter)
        else:
            super().withdrawn(waiter)

    def blockers(self, waiter: Waiter) -> Blockers:
        if waiter.queue is not self.joiners:
            return Blockers()
        takers = {session: taker.tasks for session, taker in self.deliveries.takers.items()}
        # If fewer are unfinished, other sessions call task_done too, so the takers are not the only way on.
        return Blockers(takers=takers if sum(takers.values()) + self.size <= self.unfinished else None)

    def is_initial(self) -> bool:
        return super().is_initial() and self.maxsize == self.arguments[0]

    def dump(self) -> tuple[Any, ...]:
        return (*super().dump(), self.resized) if self.resized else super().dump()

    def load(self, state: tuple[Any, ...]) -> None:
        if type(state[-1]) is tuple:
            state, self.resized = state[:-1], state[-1]
        super().load(state)


class LifoQueue(Queue):
    """`queue.LifoQueue`."""

    kind = "LifoQueue"
    store_class = Lifo


class PriorityQueue(Queue):
    """`queue.PriorityQueue`: ordered by the `priority` given with each item, ties first come, first served."""

    kind = "PriorityQueue"
    store_class = Sorted

    def check_priority(self, priority: Any) -> Any:
        if priority is None:
            return ()
        _check_plain(priority, NESTING_MAX)
        return priority


def _check_plain(priority: Any, depth: int) -> None:
    kind = type(priority)
    if kind is tuple and depth:
        for element in priority:
            if type(element) not in _ORDERED or element != element:  # noqa: PLR0124 - NaN
                _check_plain(element, depth - 1)
    elif kind not in _ORDERED:
        raise Refused("type", f"a {kind.__name__} cannot be a priority: numbers, strings, bytes and tuples of them can")
    elif kind is float and math.isnan(priority):
        raise Refused("value", "NaN has no place in an order, so it cannot be a priority")
