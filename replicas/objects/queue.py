# SPDX-License-Identifier: Apache-2.0
"""Queue, LifoQueue, PriorityQueue, SimpleQueue: items that are opaque bytes, with putters and getters both in line.

An item is handed to exactly one getter, and until that getter's client has shown that it arrived it can come back.
What a session that ends had taken and not done is lost (its joiners hear so), or redelivered where the queue was made
to.
"""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from __future__ import annotations

import math
from collections.abc import Iterable
from itertools import chain
from typing import Any, ClassVar, Final, cast

from dthreading.wire.limits import NESTING_MAX
from dthreading.wire.vouchers import is_voucher
from replicas.objects.base import Blockers, Caller, Refused, Replicated, Services, operation
from replicas.objects.deliveries import COUNT, FORGET, KEEP, Deliveries
from replicas.objects.parcels import Parcels
from replicas.objects.stores import Entry, Fifo, Lifo, Sorted, Store
from replicas.objects.usage import add
from replicas.objects.wait_queue import Waiter, WaitQueue

__all__ = ["LifoQueue", "PriorityQueue", "Queue", "SimpleQueue"]

_STORE: Final = 0
_DELIVERY: Final = 1
_PART: Final = 2

PARCELS_SINCE: Final = 3
"""The machine version that has brought large items."""


def _call_slot_of(voucher: bytes) -> int:
    """A voucher is handed out on a call slot that no client has: an answered `get` says nothing of the item."""
    return -1 - int.from_bytes(voucher[-7:])


class _Putters(WaitQueue):
    """Those who wait for room. What they bring is kept meanwhile, and counts."""

    __slots__ = ()

    def park(self, waiter: Waiter) -> None:
        super().park(waiter)
        self._weigh(waiter, 1)

    def unpark(self) -> Waiter | None:
        waiter = super().unpark()
        if waiter is not None:
            self._weigh(waiter, -1)
        return waiter

    def remove(self, waiter: Waiter) -> None:
        super().remove(waiter)
        self._weigh(waiter, -1)

    def _weigh(self, waiter: Waiter, sign: int) -> None:
        cast("SimpleQueue", self.owner).weigh(waiter.session, sign * len(waiter.payload[1]))


class SimpleQueue(Replicated):
    """`queue.SimpleQueue`: unbounded, and nobody counts what is done. What all four share stands here."""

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
        self.parcels = Parcels(self.weigh)
        self.serial = 0
        self.unfinished = 0
        self.is_shutdown = False
        self.discards = False
        """It was shut down at once: what comes back is thrown away, as what was in it."""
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
        self._enter(priority, item, call.session)
        return None

    @operation(undo=True, takes=True, since=3)
    def offer(self, call: Caller, item: bytes, priority: Any, thread: int) -> Any:
        """A put that an undo takes back, unless somebody has got the item. Answers its priority and serial."""
        return self.put(call, True, item, priority, thread) or (self.check_priority(priority), self.serial)

    @operation(undo=True)
    def get(self, call: Caller, blocking: bool, thread: int = 0) -> Any:
        """Answers the item."""
        if len(self.store):
            entry = self.store.pop()
            _, _, item, putter = entry
            self.weigh(putter, -len(item))
            self._hand(call.session, call.call_slot, thread, entry)
            self._let_in()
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

    @operation(takes=True, since=PARCELS_SINCE)
    def add_part(self, call: Caller, voucher: bytes, index: int, part: bytes) -> None:
        """Of an item that is to be put by its voucher."""
        if self.is_shutdown:
            raise Refused("shutdown")
        if not is_voucher(voucher):
            raise Refused("value", "that is no voucher")
        self.parcels.add(call.session, voucher, index, part)
        self.machine.add_holder(call.session, self)

    @operation(reads=True, since=PARCELS_SINCE)
    def part(self, call: Caller, voucher: bytes, index: int) -> bytes | None:
        """Of the item whose voucher the caller has got; None behind the last."""
        parts = self.parcels.handed(call.session, voucher).parts
        return parts[index] if 0 <= index < len(parts) else None

    @operation(since=PARCELS_SINCE)
    def arrived(self, call: Caller, voucher: bytes) -> None:
        """The caller has all its parts."""
        self.parcels.handed(call.session, voucher)
        if not self.redelivers:
            self.parcels.drop(voucher)
        self.acknowledged(call.session, _call_slot_of(voucher))

    @operation(since=PARCELS_SINCE)
    def give_up(self, call: Caller, voucher: bytes) -> None:
        """The caller does not put it after all, or does not fetch it."""
        parcel = self.parcels.of(voucher)
        if parcel is not None and parcel.keeper == call.session:
            if not parcel.is_put:
                self.parcels.drop(voucher)
            self.undo("get", call.session, 0, voucher)

    def _check_parts(self, item: bytes) -> None:
        """A voucher comes in once, and behind its parts."""
        if is_voucher(item) and self.machine.limits.machine_version >= PARCELS_SINCE:
            parcel = self.parcels.of(item)
            if parcel is None or parcel.is_put:
                raise Refused("outcome_unknown", "a large item was not put: its session ended while it was sent")

    def _pass(self, item: bytes, keeper: int) -> None:
        """If it is a voucher: that session has it from now on; 0: the queue."""
        if (parcel := self.parcels.of(item)) is not None:
            former, parcel.keeper, parcel.is_put = parcel.keeper, keeper, True
            self._unstake_if_done(former)

    # --- in and out

    def check_priority(self, priority: Any) -> Any:
        """What an item is ordered by; only a PriorityQueue looks at it."""
        return None

    def _is_full(self) -> bool:
        return 0 < self.maxsize <= len(self.store)

    def _enter(self, priority: Any, item: bytes, putter: int) -> None:
        """An item comes in, straight into the first getter's hands if one waits."""
        self._check_parts(item)
        entry = (priority, self.serial + 1, item, putter)
        waiter = self.getters.unpark()
        if waiter is not None:
            self._answer_getter(waiter, entry)
        else:
            try:
                self.store.append(entry)
                self.weigh(putter, len(item))
                self._pass(item, 0)
            except TypeError:
                kind = type(priority).__name__
                raise Refused("type", f"this {kind} cannot be compared with the priorities in the queue") from None
        self.serial += 1
        if self.deliveries.mode != FORGET:
            self.unfinished += 1

    def _let_in(self) -> None:
        """There is room: whoever waits to put does so, in order."""
        while not self._is_full() and (waiter := self.putters.unpark()) is not None:
            priority, item = waiter.payload
            try:
                self._enter(priority, item, waiter.session)
            except Refused as refusal:
                waiter.refuse(refusal)
            else:
                waiter.answer((priority, self.serial) if waiter.operation.undoable else None)

    def _hand(self, session: int, call_slot: int, thread: int, entry: Entry) -> None:
        if session not in self.deliveries:
            self.machine.add_holder(session, self)
        _, _, item, putter = entry
        if self.parcels.of(item) is not None:
            call_slot = _call_slot_of(item)
            self._pass(item, session)
        self.deliveries.handed(session, call_slot, thread, entry)
        if self.redelivers:
            self.weigh(putter, len(item))

    def _answer_getter(self, waiter: Waiter, entry: Entry) -> None:
        self._hand(waiter.session, waiter.call_slot, waiter.thread, entry)
        waiter.answer(entry[2])

    def _come_back(self, entries: list[Entry]) -> None:
        """Items that were handed out and are nobody's now: to those who wait, the rest to the head."""
        if self.discards:
            self.parcels.drop(*(entry[2] for entry in entries))
            self._lessen(len(entries))
            return
        rest = iter(entries)
        for entry in rest:
            waiter = self.getters.unpark()
            if waiter is None:
                self.store.put_back(back := [entry, *rest])
                for _, _, item, putter in back:
                    self.weigh(putter, len(item))
                    self._pass(item, 0)
                return
            self._answer_getter(waiter, entry)

    def _take_out(self, priority: Any, serial: int) -> None:
        """As if that item had never been put, if it is still here."""
        entry = self.store.take_out(priority, serial)
        if entry is not None:
            _, _, item, putter = entry
            self.weigh(putter, -len(item))
            self.parcels.drop(item)
            self._let_in()  # first: joiners are not to see a moment without tasks
            self._lessen(1)

    def weigh(self, putter: int, n: int) -> None:
        """So many bytes more are kept here of what that session has put."""
        add(self.stored, putter, n)
        self.usage.weigh(putter, n)

    def _no_longer_kept(self, entries: list[Entry]) -> None:
        """They were handed out, and are not held until their tasks are done any more."""
        if self.redelivers:
            for _, _, item, putter in entries:
                self.weigh(putter, -len(item))

    def _lessen(self, n: int) -> None:
        """`n` tasks fewer are unfinished."""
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
        if is_voucher(answer) and self.machine.limits.machine_version >= PARCELS_SINCE:
            call_slot = _call_slot_of(answer)
        entries = self.deliveries.taken_back(session, call_slot)
        self._no_longer_kept(entries)
        self._unstake_if_done(session)
        self._come_back(entries)
        self._unstake_if_done(session)  # where it had a large one

    def acknowledged(self, session: int, call_slot: int) -> None:
        self.deliveries.acknowledged(session, call_slot)
        self._unstake_if_done(session)

    def _unstake_if_done(self, session: int) -> None:
        if session not in self.deliveries and not (self.parcels and self.parcels.kept_by(session)):
            self.machine.remove_holder(session, self)

    def session_ended(self, session: int) -> None:
        entries, lost = self.deliveries.ended(session)
        self._no_longer_kept(entries)
        # Tasks that another session has reported done are in no taker's count: as many as are unfinished can be lost.
        in_hands = max(0, self.unfinished - len(self.store))
        if self.redelivers:
            entries = entries[max(0, len(entries) - in_hands) :]
        self._come_back(entries)
        self.parcels.drop(*self.parcels.kept_by(session))
        lost = min(lost, max(0, in_hands - len(entries)))
        if lost:
            self._lost(lost)

    def _lost(self, n: int) -> None:
        """A session has ended with `n` tasks taken and not done."""

    def holders(self) -> tuple[int, ...]:
        keepers = [parcel.keeper for parcel in self.parcels.values() if parcel.keeper]
        return tuple(dict.fromkeys((*self.deliveries.takers, *keepers)))

    def is_initial(self) -> bool:
        return not (len(self.store) or self.deliveries.takers or self.parcels or self.unfinished or self.is_shutdown)

    def summary(self) -> dict[str, Any]:
        return {"size": len(self.store), "maxsize": self.maxsize, "unfinished": self.unfinished}

    def dump(self) -> tuple[Any, ...]:
        return (self.maxsize, self.serial, self.unfinished, self.is_shutdown, self.discards, self.deliveries.ticket)

    def load(self, state: tuple[Any, ...]) -> None:
        self.maxsize, self.serial, self.unfinished, self.is_shutdown, self.discards, self.deliveries.ticket = state

    def dump_rows(self) -> Iterable[Any]:
        stored, handed = self.store.dump_rows(), self.deliveries.dump_rows()
        parts = [(_PART, row) for row in self.parcels.dump_rows()]
        return chain(((_STORE, row) for row in stored), ((_DELIVERY, row) for row in handed), parts)

    def load_row(self, row: Any) -> None:
        which, value = row
        if which == _PART:
            self.parcels.load_row(value)
        elif which == _STORE:
            self.store.load_row(value)
            self.weigh(0, len((value[0] if len(value) == 2 else value)[2]))
        else:
            self.deliveries.load_row(value)
            if self.redelivers and len(value) > 2:
                self.weigh(0, len(value[4][2]))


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
        """One task is done: the oldest that this thread took. `taken_in`: the session that took it, as far as is known.
        If that one is over, what became of its tasks is settled.
        """
        owner = taken_in or call.session
        if owner != call.session and owner not in self.deliveries:
            raise Refused("lock_lost", f"what session {owner} had not done went back, or was lost, when that was over")
        if self.unfinished <= 0:
            raise Refused("value", "task_done() called too many times")
        if owner in self.deliveries:
            self._no_longer_kept(kept := self.deliveries.done(owner, thread))
            self.parcels.drop(*(entry[2] for entry in kept))
            self._unstake_if_done(owner)
        self._lessen(1)

    @operation(takes=True)
    def join(self, call: Caller, thread: int = 0) -> Any:
        """Answers True when no task is unfinished."""
        return call.park(self.joiners, None, thread) if self.unfinished else True

    @operation
    def shutdown(self, call: Caller, immediate: bool) -> None:
        """No more puts; gets until it is empty, or none at all."""
        self.is_shutdown = True
        if immediate:
            self.discards = True
            n = len(self.store)
            self.store = self.store_class()
            self.parcels.drop(*self.parcels.kept_by(0))
            self._lessen(n)
        for queue in (self.getters, self.putters):
            for waiter in queue.unpark_all():
                waiter.refuse(Refused("shutdown"))
        if immediate:
            for putter, size in tuple(self.stored.items()):
                self.weigh(putter, -size)
            for _, _, item, putter in self.deliveries.kept():
                self.weigh(putter, len(item))
            for parcel in self.parcels.values():
                self.weigh(parcel.putter, sum(map(len, parcel.parts)))

    @operation
    def set_maxsize(self, call: Caller, n: int) -> None:
        """Assigns `maxsize` of a queue in use."""
        self.maxsize = n
        self._let_in()

    def _lessen(self, n: int) -> None:
        super()._lessen(n)
        if not self.unfinished:
            for waiter in self.joiners.unpark_all():
                waiter.answer(True)

    def _lost(self, n: int) -> None:
        message = (
            f"{n} of the tasks of {self.kind} {self.name!r} were taken by a client that ended before they were done"
        )
        for waiter in self.joiners.unpark_all():
            waiter.refuse(Refused("tasks_lost", message, n))
        self._lessen(n)

    def withdrawn(self, waiter: Waiter) -> None:
        if waiter.queue is self.joiners:
            Replicated.withdrawn(self, waiter)
        else:
            super().withdrawn(waiter)

    def blockers(self, waiter: Waiter) -> Blockers:
        if waiter.queue is not self.joiners:
            return Blockers()
        takers = {session: taker.count + len(taker.items) for session, taker in self.deliveries.takers.items()}
        # Fewer are unfinished where others than the takers say that they are done.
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
