# SPDX-License-Identifier: Apache-2.0
"""Queue, LifoQueue and PriorityQueue: what they add to SimpleQueue, which is tasks, a shutdown and failed items."""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from __future__ import annotations

import math
from contextlib import suppress
from typing import Any, Final

from dthreading.wire.kinds.batches import (
    BATCHES_SINCE,
)
from dthreading.wire.kinds.deliveries import FAILED_ARGUMENTS, FAILED_SUFFIX
from dthreading.wire.limits import DELAY_US_MAX, NESTING_MAX
from dthreading.wire.notes import NOTES_SINCE
from replicas.objects.base import Blockers, Caller, Refused, Replicated, Services, Waiter, WaitQueue, operation
from replicas.objects.kinds.delayed_items import DelayedItems
from replicas.objects.kinds.deliveries import COUNT, KEEP
from replicas.objects.kinds.entries import Entry
from replicas.objects.kinds.queue_delays import DelayingQueue
from replicas.objects.kinds.sorted_store import Sorted
from replicas.objects.kinds.stores import Fifo, Lifo
from replicas.objects.machine_limits import CLOCK_SINCE
from replicas.objects.resizable import Resizable

__all__ = ["LifoQueue", "PriorityQueue", "Queue"]

_ORDERED: Final = frozenset({int, float, str, bytes, bool})


class Queue(DelayingQueue, Resizable):
    """`queue.Queue` as in 3.13, with two or more of its `parameter_names` as arguments. The others may be None.

    A further argument goes at the end of `parameter_names`, and into `_has_options` and `_use_arguments`.
    """

    kind = "Queue"
    parameters = (int, bool)
    parameter_names = ("maxsize", "redeliver", "max_deliveries", "retry_delay", "retry_delay_max")
    parameters_text = "its maxsize and whether it redelivers"
    delivery_mode = COUNT

    def __init__(self, machine: Services, *arguments: Any) -> None:
        self.max_deliveries = 0
        """After so many deliveries an item has failed; 0: never."""
        super().__init__(machine, *(arguments[:2] if _has_options(arguments, machine) else arguments))
        self.arguments = arguments
        self._use_arguments()
        self.joiners = WaitQueue(self)

    @classmethod
    def version_needed(cls, arguments: tuple[Any, ...]) -> int:
        """A queue that redelivers has to count deliveries, or one bad item would block it."""
        return CLOCK_SINCE if arguments[3:] else BATCHES_SINCE if any(arguments[1:]) else cls.since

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
            self._requeue(entries, entries)
        self._remove_if_done(owner)

    def _taker(self, call: Caller, taken_in: int) -> int:
        """The session whose tasks the call ends."""
        owner = taken_in or call.session
        if owner != call.session and owner not in self.deliveries:
            raise Refused("lock_lost", f"what session {owner} had not done went back, or was lost, when that was over")
        return owner

    @operation(takes=True)
    def join(self, call: Caller, thread: int = 0) -> Any:
        """Answers True when no task is unfinished. Reports the tasks that were lost while nobody was waiting."""
        if self.lost_tasks:
            lost, self.lost_tasks = self.lost_tasks, 0
            raise self._tasks_lost(lost)
        return call.park(self.joiners, None, thread) if self.unfinished else True

    @operation
    def shutdown(self, call: Caller, immediate: bool) -> None:
        """Refuses further puts. Gets work until it is empty, or with `immediate` not at all."""
        self.is_shutdown = True
        if immediate:
            self.discards = True
            n = self.occupied
            self.store, self.postponed, self.delayed = self.store_class(), Fifo(), DelayedItems()
            self.returns.clear()
            self.large_items.drop(*self.large_items.held_by(0))
            self._finish_tasks(n)
        self._turn_getters_away()
        for waiter in self.putters.unpark_all():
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

    def _is_in_use(self, position: int) -> bool:
        """Tasks end in the way in which they began, with or without `redeliver`."""
        return super()._is_in_use(position) or (position == 1 and bool(self.deliveries.takers))

    def _use_arguments(self) -> None:
        self.redelivers, self.max_deliveries = self.arguments[1], (*self.arguments, 0)[2] or 0
        self.retry_delays = self.arguments[3:]
        self.deliveries.mode = KEEP if self.redelivers else COUNT

    def _set_limit(self, limit: int) -> None:
        self.maxsize = limit

    def _serve_waiters(self) -> None:
        self._admit_putters()

    # --- failed items

    def _remove_failed(self, entries: list[Entry]) -> list[Entry]:
        if not self.max_deliveries:
            return entries
        failed = [entry for entry in entries if self._returns_of(entry) >= self.max_deliveries]
        if not failed or (target := self._failed_queue(create=True)) is None:
            return entries
        others = [entry for entry in entries if self._returns_of(entry) < self.max_deliveries]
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
                found.is_temporary = self.is_temporary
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
        if not self.joiners and self.machine.limits.machine_version >= NOTES_SINCE:
            self.lost_tasks += n
        for waiter in self.joiners.unpark_all():
            waiter.refuse(self._tasks_lost(n))
        self._finish_tasks(n)

    def _tasks_lost(self, n: int) -> Refused:
        what = f"{n} of the tasks of {self.kind} {self.name!r}"
        return Refused("tasks_lost", f"{what} were taken by a client that ended before they were done", n)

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
        return Blockers(takers=takers if sum(takers.values()) + self.occupied <= self.unfinished else None)

    def is_initial(self) -> bool:
        return super().is_initial() and self.maxsize == self.arguments[0]

    def dump(self) -> tuple[Any, ...]:
        added = (self.resized, self.lost_tasks) if self.lost_tasks else (self.resized,) if self.resized else ()
        return (*super().dump(), *added)

    def load(self, state: tuple[Any, ...]) -> None:
        if type(state[-2]) is tuple:
            state, self.lost_tasks = state[:-1], state[-1]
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


def _has_options(arguments: tuple[Any, ...], machine: Services) -> bool:
    """Whether the arguments after the first two are valid at the machine's version."""
    match arguments[2:]:
        case (int(most),):
            return most > 0 and machine.limits.machine_version >= BATCHES_SINCE
        case (most, *delays) if most is None or (type(most) is int and most > 0):
            are_times = all(one is None or (type(one) is float and 0 <= one * 1e6 <= DELAY_US_MAX) for one in delays)
            return are_times and len(delays) in {1, 2} and machine.limits.machine_version >= CLOCK_SINCE
    return False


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
