# SPDX-License-Identifier: Apache-2.0
"""Queue, LifoQueue, PriorityQueue, SimpleQueue: items are opaque bytes, and both putters and getters can wait.

An item goes to exactly one getter, and can return to the queue until that getter's client acknowledges it. Tasks that a
session had taken and not done when it ends are lost (joiners get an error), or requeued if the queue redelivers.
"""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from __future__ import annotations

import math
from collections.abc import Iterable
from itertools import chain
from typing import Any, ClassVar, Final, cast

from dthreading.wire.limits import NESTING_MAX
from dthreading.wire.vouchers import is_item_ref
from replicas.objects.base import Blockers, Caller, Refused, Replicated, Services, operation
from replicas.objects.kinds.deliveries import COUNT, FORGET, KEEP, Deliveries
from replicas.objects.kinds.large_items import LargeItems
from replicas.objects.kinds.stores import RUNS_SINCE, Entry, Fifo, Lifo, Sorted, Store
from replicas.objects.usage import add_count
from replicas.objects.wait_queue import Waiter, WaitQueue

__all__ = ["LifoQueue", "PriorityQueue", "Queue", "SimpleQueue"]

_STORE: Final = 0
_DELIVERY: Final = 1
_PART: Final = 2
_RUN: Final = 3

LARGE_ITEMS_SINCE: Final = 3
"""The machine version that added large items."""


def _call_slot_of(item_ref: bytes) -> int:
    """The call slot under which an item reference is delivered. No client has it, so acknowledging the `get` does not
    acknowledge the item.
    """
    return -1 - int.from_bytes(item_ref[-7:])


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
        # Invariants: bool(getters) implies that the store is empty. bool(putters) implies that it is full.
        self.store: Store = self.store_class()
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
        if len(item) > self.machine.limits.item_bytes_max:
            limit = self.machine.limits.item_bytes_max
            raise Refused("limit", f"an item of {len(item)} bytes; the group allows {limit} (item_bytes_max)")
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
        if len(self.store):
            entry = self.store.pop()
            _, _, item, putter = entry
            self.add_bytes(putter, -len(item))
            self._deliver(call.session, call.call_slot, thread, entry)
            self._admit_putters()
            return item
        if self.is_shutdown:
            raise Refused("shutdown")
        if not blocking:
            raise Refused("empty")
        return call.park(self.getters, None, thread)

    @operation(reads=True)
    def qsize(self, call: Caller) -> int:
        """How many items are in it; those handed out do not count."""
        return len(self.store)

    @operation(reads=True)
    def state(self, call: Caller) -> tuple[int, int, int, bool]:
        """(qsize, maxsize, unfinished tasks, shut down)."""
        return (len(self.store), self.maxsize, self.unfinished, self.is_shutdown)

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
        if not self.redelivers:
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

    def _is_full(self) -> bool:
        return 0 < self.maxsize <= len(self.store)

    def _enqueue(self, priority: Any, item: bytes, putter: int) -> None:
        """Delivers the item to the first waiting getter, or else stores it."""
        self._check_parts(item)
        entry = (priority, self.serial + 1, item, putter)
        waiter = self.getters.unpark()
        if waiter is not None:
            self._answer_getter(waiter, entry)
        else:
            try:
                self.store.append(entry)
                self.add_bytes(putter, len(item))
                self._set_holder(item, 0)
            except TypeError:
                kind = type(priority).__name__
                raise Refused("type", f"this {kind} cannot be compared with the priorities in the queue") from None
        self.serial += 1
        if self.deliveries.mode != FORGET:
            self.unfinished += 1

    def _admit_putters(self) -> None:
        """Completes waiting puts, in order, while there is room."""
        while not self._is_full() and (waiter := self.putters.unpark()) is not None:
            priority, item = waiter.payload
            try:
                self._enqueue(priority, item, waiter.session)
            except Refused as refusal:
                waiter.refuse(refusal)
            else:
                waiter.answer((priority, self.serial) if waiter.operation.undoable else None)

    def _deliver(self, session: int, call_slot: int, thread: int, entry: Entry) -> None:
        if session not in self.deliveries:
            self.machine.add_holder(session, self)
        _, _, item, putter = entry
        if self.large_items.find(item) is not None:
            call_slot = _call_slot_of(item)
            self._set_holder(item, session)
        self.deliveries.handed(session, call_slot, thread, entry)
        if self.redelivers:
            self.add_bytes(putter, len(item))

    def _answer_getter(self, waiter: Waiter, entry: Entry) -> None:
        self._deliver(waiter.session, waiter.call_slot, waiter.thread, entry)
        waiter.answer(entry[2])

    def _requeue(self, entries: list[Entry]) -> None:
        """Gives delivered items to waiting getters, and puts the rest back at the head."""
        if self.discards:
            self.large_items.drop(*(entry[2] for entry in entries))
            self._finish_tasks(len(entries))
            return
        rest = iter(entries)
        for entry in rest:
            waiter = self.getters.unpark()
            if waiter is None:
                self.store.put_back(back := [entry, *rest])
                for _, _, item, putter in back:
                    self.add_bytes(putter, len(item))
                    self._set_holder(item, 0)
                return
            self._answer_getter(waiter, entry)

    def _take_out(self, priority: Any, serial: int) -> None:
        """Removes that item as if it had never been put, if it is still in the queue."""
        entry = self.store.take_out(priority, serial)
        if entry is not None:
            _, _, item, putter = entry
            self.add_bytes(putter, -len(item))
            self.large_items.drop(item)
            self._admit_putters()  # first, so that joiners see no moment without tasks
            self._finish_tasks(1)

    def add_bytes(self, putter: int, n: int) -> None:
        """Counts `n` more bytes stored here for that session."""
        add_count(self.stored, putter, n)
        self.usage.add_bytes(putter, n)

    def _uncount_kept(self, entries: list[Entry]) -> None:
        """Stops counting delivered entries that were stored for redelivery."""
        if self.redelivers:
            for _, _, item, putter in entries:
                self.add_bytes(putter, -len(item))

    def _finish_tasks(self, n: int) -> None:
        self.unfinished = max(0, self.unfinished - n)

    # --- hooks of `Replicated`

    def title(self, waiter: Waiter) -> str:
        return f"{self.kind}.put" if waiter.queue is self.putters else super().title(waiter)

    def withdrawn(self, waiter: Waiter) -> None:
        code = "empty" if waiter.queue is self.getters else "full"
        waiter.leave()
        waiter.refuse(Refused(code))

    def undo(self, operation: str, session: int, call_slot: int, answer: Any) -> None:
        if operation == "offer":
            self._take_out(*answer)
            return
        if is_item_ref(answer) and self.machine.limits.machine_version >= LARGE_ITEMS_SINCE:
            call_slot = _call_slot_of(answer)
        entries = self.deliveries.taken_back(session, call_slot)
        self._uncount_kept(entries)
        self._remove_if_done(session)
        self._requeue(entries)
        self._remove_if_done(session)  # it held a large item until now

    def acknowledged(self, session: int, call_slot: int) -> None:
        self.deliveries.acknowledged(session, call_slot)
        self._remove_if_done(session)

    def _remove_if_done(self, session: int) -> None:
        if session not in self.deliveries and not (self.large_items and self.large_items.held_by(session)):
            self.machine.remove_holder(session, self)

    def session_ended(self, session: int) -> None:
        entries, lost = self.deliveries.ended(session)
        self._uncount_kept(entries)
        # A task_done from another session lowers no taker's count, so cap the loss at what is unfinished.
        delivered = max(0, self.unfinished - len(self.store))
        if self.redelivers:
            entries = entries[max(0, len(entries) - delivered) :]
        self._requeue(entries)
        self.large_items.drop(*self.large_items.held_by(session))
        lost = min(lost, max(0, delivered - len(entries)))
        if lost:
            self._lose_tasks(lost)

    def _lose_tasks(self, n: int) -> None:
        """A session has ended with `n` tasks taken and not done."""

    def holders(self) -> tuple[int, ...]:
        holders = [large.holder for large in self.large_items.values() if large.holder]
        return tuple(dict.fromkeys((*self.deliveries.takers, *holders)))

    def is_initial(self) -> bool:
        return not (
            len(self.store) or self.deliveries.takers or self.large_items or self.unfinished or self.is_shutdown
        )

    def summary(self) -> dict[str, Any]:
        return {"size": len(self.store), "maxsize": self.maxsize, "unfinished": self.unfinished}

    def dump(self) -> tuple[Any, ...]:
        return (self.maxsize, self.serial, self.unfinished, self.is_shutdown, self.discards, self.deliveries.ticket)

    def load(self, state: tuple[Any, ...]) -> None:
        self.maxsize, self.serial, self.unfinished, self.is_shutdown, self.discards, self.deliveries.ticket = state

    def dump_rows(self) -> Iterable[Any]:
        has_runs = self.machine.limits.machine_version >= RUNS_SINCE
        which, stored = (_RUN, self.store.dump_runs()) if has_runs else (_STORE, self.store.dump_rows())
        handed = self.deliveries.dump_rows()
        parts = [(_PART, row) for row in self.large_items.dump_rows()]
        return chain(((which, row) for row in stored), ((_DELIVERY, row) for row in handed), parts)

    def load_row(self, row: Any) -> None:
        which, value = row
        if which == _PART:
            self.large_items.load_row(value)
        elif which == _RUN:
            self.add_bytes(0, self.store.load_run(value))
        elif which == _STORE:
            _, _, item, putter = self.store.load_row(value)
            self.add_bytes(putter, len(item))
        else:
            self.deliveries.load_row(value)

    def restored(self) -> None:
        for _, _, item, putter in self.deliveries.kept():
            self.add_bytes(putter, len(item))


class Queue(SimpleQueue):
    """`queue.Queue` as in 3.13, with arguments (maxsize, redeliver)."""

    kind = "Queue"
    parameters = (int, bool)
    parameters_text = "its maxsize and whether it redelivers"
    delivery_mode = COUNT

    def __init__(self, machine: Services, *arguments: Any) -> None:
        super().__init__(machine, *arguments)
        self.joiners = WaitQueue(self)

    @operation
    def task_done(self, call: Caller, thread: int = 0, taken_in: int = 0) -> None:
        """Ends the oldest task that this thread took. `taken_in`: the session that took it, if known. If that session
        has ended, its tasks were already requeued or lost.
        """
        owner = taken_in or call.session
        if owner != call.session and owner not in self.deliveries:
            raise Refused("lock_lost", f"what session {owner} had not done went back, or was lost, when that was over")
        if self.unfinished <= 0:
            raise Refused("value", "task_done() called too many times")
        if owner in self.deliveries:
            self._uncount_kept(kept := self.deliveries.done(owner, thread))
            self.large_items.drop(*(entry[2] for entry in kept))
            self._remove_if_done(owner)
        self._finish_tasks(1)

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
            n = len(self.store)
            self.store = self.store_class()
            self.large_items.drop(*self.large_items.held_by(0))
            self._finish_tasks(n)
        for queue in (self.getters, self.putters):
            for waiter in queue.unpark_all():
                waiter.refuse(Refused("shutdown"))
        if immediate:
            for putter, size in tuple(self.stored.items()):
                self.add_bytes(putter, -size)
            for _, _, item, putter in self.deliveries.kept():
                self.add_bytes(putter, len(item))
            for large in self.large_items.values():
                self.add_bytes(large.putter, sum(map(len, large.parts)))

    @operation
    def set_maxsize(self, call: Caller, n: int) -> None:
        """Assigns `maxsize` of a queue in use."""
        self.maxsize = n
        self._admit_putters()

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
        takers = {session: taker.count + len(taker.items) for session, taker in self.deliveries.takers.items()}
        # If fewer are unfinished, other sessions call task_done too, so the takers are not the only way on.
        return Blockers(takers=takers if sum(takers.values()) + len(self.store) <= self.unfinished else None)

    def is_initial(self) -> bool:
        return super().is_initial() and self.maxsize == self.arguments[0]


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
            _check_plain(element, depth - 1)
    elif kind not in {int, float, str, bytes, bool}:
        raise Refused("type", f"a {kind.__name__} cannot be a priority: numbers, strings, bytes and tuples of them can")
    elif kind is float and math.isnan(priority):
        raise Refused("value", "NaN has no place in an order, so it cannot be a priority")
