# SPDX-License-Identifier: Apache-2.0
"""SimpleQueue, whose puts and gets all queues have: items are opaque bytes, and both putters and getters can wait."""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from itertools import count, repeat
from typing import Any, Final, NamedTuple

from dthreading.wire.kinds.batches import BATCH_BYTES_MAX, BATCH_ITEMS_MAX, BATCHES_SINCE, SIZE_BYTES, cut, sizes_of
from dthreading.wire.kinds.deliveries import FAILURES_SINCE
from dthreading.wire.kinds.item_refs import ITEM_REF_BYTES, is_item_ref
from replicas.objects.base import Caller, Refused, Waiter, operation
from replicas.objects.kinds.deliveries import COUNT, FORGET
from replicas.objects.kinds.entries import Entries, Entry, Run
from replicas.objects.kinds.queue_delivery import DeliveringQueue, call_slot_of
from replicas.objects.kinds.sorted_store import Sorted

__all__ = ["SimpleQueue"]

LARGE_ITEMS_SINCE: Final = 3
"""The machine version that added large items."""

PUT_BACK_SINCE: Final = 5

TURNS_SINCE: Final = 5
"""The machine version from which a waiting batch takes turns with other putters."""


class _Batch(NamedTuple):
    """The items of a `put_many`, and how far it has come. It begins like the payload of a waiting `put`."""

    priorities: tuple[Any, ...] | None
    bodies: bytes
    sizes: bytes
    done: int = 0
    offset: int = 0
    """Where the next item begins in `bodies`."""
    delay_us: int = 0

    @property
    def payload(self) -> tuple[Any, ...]:
        """As a waiter has it. Below machine version 5 there is no delay."""
        return tuple(self) if self.delay_us else self[:-1]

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


class SimpleQueue(DeliveringQueue):
    """`queue.SimpleQueue`: unbounded, without task counting. Also the base of the other three."""

    kind = "SimpleQueue"

    @operation(takes=True)
    def put(self, call: Caller, blocking: bool, item: bytes, priority: Any = None, thread: int = 0) -> Any:
        """`priority` orders a PriorityQueue: plain values that compare with `<`."""
        return self._put(call, blocking, item, priority, thread, 0)

    def _put(self, call: Caller, blocking: bool, item: bytes, priority: Any, thread: int, delay_us: int) -> Any:
        if self.is_shutdown:
            raise Refused("shutdown")
        self._check_size(len(item))
        priority = self.check_priority(priority)
        if self._is_full():
            if not blocking:
                raise Refused("full")
            return call.park(self.putters, (priority, item, delay_us) if delay_us else (priority, item), thread)
        self._enqueue(priority, item, call.session, delay_us)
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
        if self._is_drained(call.session):
            raise Refused("shutdown")
        if not blocking:
            raise Refused("empty")
        return call.park(self.getters, wanted, thread)

    @operation(takes=True, since=PUT_BACK_SINCE)
    def put_back(self, call: Caller, thread: int, items: Any, priorities: Any) -> None:
        """Undoes the thread's latest get after its acknowledgement, since its caller was interrupted. The call brings
        the items, because only a queue that redelivers still has them.
        """
        if type(items) is not tuple or type(priorities) is not tuple or len(items) != len(priorities):
            raise Refused("value", "the items and their priorities do not match")
        if len(items) > BATCH_ITEMS_MAX or any(type(item) is not bytes for item in items):
            raise Refused("value", f"up to {BATCH_ITEMS_MAX} byte strings can be put back")
        for item in items:
            self._check_size(len(item))
            self._check_parts(item)
        session, is_taker = call.session, call.session in self.deliveries
        entries: Entries
        if self.redelivers:
            self.large_items.drop(*items)
            entries = self.deliveries.take_back_latest(session, thread) if is_taker else []
            self._add_entries(entries, -1)
        else:
            entries = list(zip(map(self.check_priority, priorities), count(self.serial + 1), items, repeat(session)))
            self.serial += len(items)
            if is_taker and self.delivery_mode == COUNT:
                self.deliveries.done(session, thread, len(items))
        self._requeue(entries)
        self._remove_if_done(session)

    @operation(since=FAILURES_SINCE)
    def clear(self, call: Caller) -> int:
        """Discards the waiting and the delayed items, and answers how many. Those that workers have are left alone."""
        n = self._discard_items()
        self._admit_putters()  # first, so that joiners see no moment without tasks
        self._finish_tasks(n)
        self._turn_getters_away()
        return n

    @operation(reads=True)
    def qsize(self, call: Caller) -> int:
        """How many items are in it; those handed out do not count."""
        return self.size

    @operation(reads=True)
    def state(self, call: Caller) -> tuple[int, int, int, bool]:
        """(items with the delayed ones, maxsize, unfinished tasks, shut down)."""
        return (self.occupied, self.maxsize, self.unfinished, self.is_shutdown)

    # --- batches

    @operation(takes=True, since=BATCHES_SINCE)
    def put_many(self, call: Caller, blocking: bool, sizes: bytes, bodies: bytes, priorities: Any, thread: int) -> Any:
        """Puts the items in order. Answers how many were put, and the error code that has stopped it, if any."""
        return self._put_batch(call, blocking, self._checked_batch(sizes, bodies, priorities), thread)

    def _put_batch(self, call: Caller, blocking: bool, batch: _Batch, thread: int) -> Any:
        if self.is_shutdown:
            return 0, "shutdown"
        batch, code = self._put_from(batch, call.session)
        if code == "full" and blocking:
            return call.park(self.putters, batch.payload, thread)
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
            fitting = min(left, self.maxsize - self.occupied) if self.maxsize > 0 else left
            before, entries = self.occupied, batch.entries(fitting, self.serial + 1, putter)
            if batch.delay_us:
                self._delay(entries, batch.delay_us)
            else:
                with suppress(TypeError):  # a priority cannot be compared; the items before it are in
                    self.store.extend(entries)
            added = self.occupied - before
            size = batch.size(added)
            self.add_bytes(putter, size)
            self._count_puts(added)
            batch = batch._replace(done=batch.done + added, offset=batch.offset + size)
            self._serve_getters()
            if added < fitting:
                return batch, "type"
        return batch, ""

    # --- large items

    @operation(takes=True, since=LARGE_ITEMS_SINCE)
    def add_part(self, call: Caller, item_ref: bytes, index: int, part: bytes) -> None:
        """Adds a part to a large item, whose item reference is put afterwards."""
        if self.is_shutdown:
            raise Refused("shutdown")
        if not is_item_ref(item_ref):
            raise Refused("value", "that is not the reference of a large item")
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
        delivery = self.deliveries.in_transit(call.session, call_slot_of(item_ref))
        if not self.redelivers and not (delivery is not None and delivery.is_block):
            self.large_items.drop(item_ref)
        self.acknowledged(call.session, call_slot_of(item_ref))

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

    # --- puts

    def check_priority(self, priority: Any) -> Any:
        """The validated sort key; only a PriorityQueue has one."""
        return None

    def _check_size(self, size: int) -> None:
        if size > (limit := self.machine.limits.item_bytes_max):
            raise Refused("limit", f"an item of {size} bytes; the group allows {limit} (item_bytes_max)")

    def _is_full(self) -> bool:
        return 0 < self.maxsize <= self.occupied

    def _enqueue(self, priority: Any, item: bytes, putter: int, delay_us: int = 0) -> None:
        """Delivers the item to the first waiting getter, or else stores it."""
        self._check_parts(item)
        entry = (priority, self.serial + 1, item, putter)
        waiter = None if delay_us else self.getters.unpark()
        if waiter is not None:
            self.add_bytes(putter, len(item))
            self._answer_getter(waiter, [entry])
        else:
            try:
                if delay_us:
                    self._delay([entry], delay_us)
                else:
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
            if waiter.operation.name.startswith("put_many"):
                self._admit_batch(waiter)
                continue
            waiter.leave()
            priority, item, *delay_us = waiter.payload
            try:
                self._enqueue(priority, item, waiter.session, *delay_us)
            except Refused as refusal:
                waiter.refuse(refusal)
            else:
                waiter.answer((priority, self.serial) if waiter.operation.undoable else None)

    def _admit_batch(self, waiter: Waiter) -> None:
        """Puts as much of a waiting batch as fits. The rest waits behind the other putters."""
        batch, code = self._put_from(_Batch(*waiter.payload), waiter.session)
        if code == "full":
            waiter.amend(batch.payload)
            if self.machine.limits.machine_version >= TURNS_SINCE:
                waiter.leave()
                self.putters.park(waiter)
        else:
            waiter.leave()
            waiter.answer((batch.done, code))

    def _take_out(self, priority: Any, serial: int) -> None:
        """Removes that item as if it had never been put, if it is still in the queue."""
        entry = self.delayed.take_out(serial) or self.store.take_out(priority, serial)
        if entry is not None:
            _, _, item, putter = entry
            self.add_bytes(putter, -len(item))
            self._forget([entry])
            self._admit_putters()  # first, so that joiners see no moment without tasks
            self._finish_tasks(1)
            self._turn_getters_away()

    # --- hooks of `Replicated`

    def title(self, waiter: Waiter) -> str:
        return f"{self.kind}.put" if waiter.queue is self.putters else super().title(waiter)

    def withdrawn(self, waiter: Waiter) -> None:
        code = "empty" if waiter.queue is self.getters else "full"
        waiter.leave()
        self._turn_away(waiter, code)

    def _turn_away(self, waiter: Waiter, code: str) -> None:
        if waiter.operation.name.startswith("put_many"):
            waiter.answer((_Batch(*waiter.payload).done, code))
        else:
            waiter.refuse(Refused(code))

    def undo(self, operation: str, session: int, call_slot: int, answer: Any) -> None:
        if operation.startswith("offer"):
            self._take_out(*answer)
            return
        if operation in {"get_many", "get_in_block"}:
            sizes, bodies = answer
            answer = bodies if len(sizes) == SIZE_BYTES else b""
        if is_item_ref(answer) and self.machine.limits.machine_version >= LARGE_ITEMS_SINCE:
            call_slot = call_slot_of(answer)
        delivery = self.deliveries.taken_back(session, call_slot)
        self._remove_if_done(session)
        if delivery is not None:
            self._uncount_kept(delivery)
            self._requeue(delivery.entries)
            self._remove_if_done(session)  # it held a large item until now
