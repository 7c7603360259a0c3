# SPDX-License-Identifier: Apache-2.0
"""How a queue hands out its items, and takes them back.

An item goes to exactly one getter, and can return to the queue until that getter's client acknowledges it. Tasks that a
session had taken and not done when it ends are lost (joiners get an error), or requeued if the queue redelivers. Those
of a `with task()` block are always requeued. An item that keeps coming back goes to the tail, or to the failed items.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import takewhile
from operator import itemgetter
from typing import Any, Final, TypeAlias

from dthreading.wire.kinds.batches import BATCH_BYTES_MAX, BATCHES_SINCE, count_fitting
from dthreading.wire.kinds.deliveries import FAILURES_SINCE, RETURNS_TO_TAIL
from dthreading.wire.kinds.item_refs import is_item_ref
from replicas.objects.base import Refused, Waiter
from replicas.objects.clock import SOON
from replicas.objects.kinds.deliveries import Delivery
from replicas.objects.kinds.entries import Entries, Entry, as_batch
from replicas.objects.kinds.queue_contents import QueueContents
from replicas.objects.kinds.sorted_store import Sorted
from replicas.objects.kinds.stores import Fifo, Store

__all__ = ["UNKNOWN_PRIORITY", "Cause", "DeliveringQueue", "call_slot_of"]

UNKNOWN_PRIORITY: Final = (None,)
"""That of a failed item whose own was not recorded. No client can give it, and it is never compared."""

Cause: TypeAlias = tuple[str, int]
"""Why items come back, and from which session."""

_serial: Final = itemgetter(1)
_item: Final = itemgetter(2)


def call_slot_of(item_ref: bytes) -> int:
    """The call slot under which an item reference is delivered. No client has it, so acknowledging the `get` does not
    acknowledge the item.
    """
    return -1 - int.from_bytes(item_ref[-7:])


class DeliveringQueue(QueueContents):
    """The part of a queue that follows each item from its delivery until it is done or has come back."""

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

    def _is_drained(self, session: int, *, in_block: bool = False) -> bool:
        """Whether it is shut down, and has no item for a getter, now or later. The items of blocks may come back, but
        a getter who is `in_block` itself cannot wait for that. A client of 0.3.0 does not say so, and counts as
        inside a block while its session has one.
        """
        if not self.is_shutdown or self.occupied:
            return False
        waits_for_blocks = not (in_block or self.discards) and self.machine.limits.machine_version >= FAILURES_SINCE
        if not (waits_for_blocks and self.deliveries.in_blocks):
            return True
        return self.deliveries.has_block(session) and self.machine.is_legacy(session)

    def _turn_getters_away(self) -> None:
        """Ends the waits of the getters for whom the queue is drained."""
        for waiter in tuple(self.getters) if self.is_shutdown and not self.occupied else ():
            if self._is_drained(waiter.session, in_block=waiter.operation.name == "get_in_block"):
                waiter.leave()
                waiter.refuse(Refused("shutdown"))

    def _delay(self, entries: Iterable[Entry], delay_us: int) -> None:
        """Holds back entries whose bytes count as stored."""
        self.delayed.add(entries, delay_us)
        self.machine.clock.set_alarm(self.number, SOON)

    def _deliver(
        self, session: int, call_slot: int, thread: int, wanted: tuple[int, int] | None, entries: Entries
    ) -> Any:
        """Records the delivery of entries whose bytes count as stored, and returns the answer that carries them."""
        _, block = wanted or (1, 0)
        answer = as_batch(entries) if wanted else _item(next(iter(entries)))
        if session not in self.deliveries:
            self.machine.add_holder(session, self)
        if self.large_items and self.large_items.find(first := _item(next(iter(entries)))) is not None:
            call_slot = call_slot_of(first)
            self._set_holder(first, session)
        delivery = Delivery(call_slot, block or thread, entries, is_block=block != 0)
        self.deliveries.handed(session, delivery)
        if not self.deliveries.keeps(delivery):
            self._add_entries(entries, -1)
            self._forget_returns(entries)
        return answer

    def _answer_getter(self, waiter: Waiter, entries: Entries) -> None:
        waiter.answer(self._deliver(waiter.session, waiter.call_slot, waiter.thread, waiter.payload, entries))

    def _set_holder(self, item: bytes, holder: int) -> None:
        """If `item` is an item reference, that session holds it from now on; 0: the queue."""
        if (large := self.large_items.find(item)) is not None:
            former, large.holder, large.is_put = large.holder, holder, True
            self._remove_if_done(former)

    # --- items that come back

    def _returns_of(self, entry: Entry) -> int:
        return self.returns.get(_serial(entry), 0)

    def _count_returns(self, entries: Entries) -> None:
        if self.machine.limits.machine_version >= BATCHES_SINCE:
            for serial in map(_serial, entries):
                self.returns[serial] = self.returns.get(serial, 0) + 1

    def _forget_returns(self, entries: Entries) -> None:
        if self.returns or self.failures:
            for serial in map(_serial, entries):
                self.returns.pop(serial, None)
                self.failures.pop(serial, None)

    def _forget(self, entries: Entries) -> None:
        """These entries have left the queue for good."""
        self._forget_returns(entries)
        if self.large_items:
            self.large_items.drop(*map(_item, entries))

    def _requeue(self, entries: Entries, counted: Entries | tuple[()] = (), cause: Cause | None = None) -> None:
        """Takes delivered items back. `counted`: those whose return was counted just now, which makes them retries."""
        if self.discards:
            self._forget(entries)
            self._finish_tasks(len(entries))
            return
        entries = self._delay_retries(self._remove_failed([*entries], cause), map(_serial, counted))
        self._add_entries(entries, 1)
        self._restore(entries)

    def _restore(self, entries: list[Entry]) -> None:
        """Gives items that are back to waiting getters. The rest go to the head, or the tail if they keep returning."""
        head = [entry for entry in entries if self._returns_of(entry) < RETURNS_TO_TAIL]
        tail = [entry for entry in entries if self._returns_of(entry) >= RETURNS_TO_TAIL]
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
        self._turn_getters_away()

    def _put_back(self, entries: list[Entry]) -> None:
        """Returns entries to their places. One whose priority can no longer be compared goes to the tail."""
        if isinstance(self.store, Sorted) and self.machine.limits.machine_version >= BATCHES_SINCE:
            known = [entry for entry in reversed(entries) if entry[0] != UNKNOWN_PRIORITY]
            rejected = frozenset(map(_serial, self.store.reinsert(known)))
            self.postponed.extend(one for one in entries if one[0] == UNKNOWN_PRIORITY or one[1] in rejected)
        else:
            self.store.put_back(entries)

    def _remove_failed(self, entries: list[Entry], cause: Cause | None) -> list[Entry]:  # noqa: ARG002
        """Takes the entries that may not be delivered again out of the queue. Returns the others."""
        return entries

    def _delay_retries(self, entries: list[Entry], counted: Iterable[int]) -> list[Entry]:  # noqa: ARG002
        """Holds back the entries with the `counted` serials, if the queue has a `retry_delay`. Returns the others."""
        return entries

    # --- hooks of `Replicated`

    def acknowledged(self, session: int, call_slot: int) -> None:
        self.deliveries.acknowledged(session, call_slot)
        self._remove_if_done(session)

    def _remove_if_done(self, session: int) -> None:
        if session not in self.deliveries and not (self.large_items and self.large_items.held_by(session)):
            self.machine.remove_holder(session, self)

    def session_ended(self, session: int) -> None:
        # A task_done from another session lowers no taker's count, so cap the loss at what is unfinished.
        delivered = max(0, self.unfinished - self.occupied - self.deliveries.in_blocks)
        deliveries, lost = self.deliveries.ended(session)
        outside_blocks = sum(len(delivery.entries) for delivery in deliveries if not delivery.is_block)
        done_elsewhere = max(0, outside_blocks - delivered) if self.redelivers else 0
        entries: list[Entry] = []
        counted: list[Entry] = []
        for delivery in deliveries:
            self._uncount_kept(delivery)
            done = 0 if delivery.is_block else min(done_elsewhere, len(delivery.entries))
            done_elsewhere -= done
            if delivery.has_arrived:
                self._count_returns(delivery.entries)
                counted += delivery.entries
            delivered_entries = list(delivery.entries)
            self._forget_returns(delivered_entries[:done])
            entries += delivered_entries[done:]
        self._requeue(entries, counted, ("the worker's session ended", session))
        self.large_items.drop(*self.large_items.held_by(session))
        lost = min(lost, max(0, delivered - outside_blocks))
        if lost:
            self._lose_tasks(lost)

    def _lose_tasks(self, n: int) -> None:
        """A session has ended with `n` tasks taken and not done."""
