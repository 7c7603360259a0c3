# SPDX-License-Identifier: Apache-2.0
"""Queue, LifoQueue and PriorityQueue: what they add to SimpleQueue, which is tasks, a shutdown and `peek`."""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from __future__ import annotations

import math
from typing import Any, Final

from dthreading.wire.kinds.batches import BATCH_BYTES_MAX, BATCH_ITEMS_MAX, BATCHES_SINCE
from dthreading.wire.kinds.deliveries import FAILURES_SINCE, REASON_CHARS_MAX
from dthreading.wire.limits import DELAY_US_MAX, NESTING_MAX
from dthreading.wire.notes import NOTES_SINCE
from replicas.objects.base import Blockers, Caller, Refused, Replicated, Services, Waiter, WaitQueue, operation
from replicas.objects.kinds.deliveries import COUNT, KEEP
from replicas.objects.kinds.failed_items import FailingQueue
from replicas.objects.kinds.sorted_store import Sorted
from replicas.objects.kinds.stores import Lifo
from replicas.objects.machine_limits import CLOCK_SINCE
from replicas.objects.resizable import Resizable

__all__ = ["LifoQueue", "PriorityQueue", "Queue"]

_ORDERED: Final = frozenset({int, float, str, bytes, bool})


class Queue(FailingQueue, Resizable):
    """`queue.Queue` as in 3.13, with two or more of its `parameter_names` as arguments. The others may be None.

    A further argument goes at the end of `parameter_names`, and into `_has_options` and `_use_arguments`.
    """

    kind = "Queue"
    parameters = (int, bool)
    parameter_names = ("maxsize", "redeliver", "max_deliveries", "retry_delay", "retry_delay_max")
    parameters_text = "its maxsize and whether it redelivers"
    delivery_mode = COUNT

    def __init__(self, machine: Services, *arguments: Any) -> None:
        super().__init__(machine, *(arguments[:2] if _has_options(arguments, machine) else arguments))
        self.arguments = arguments
        self._use_arguments()
        self.joiners = WaitQueue(self)
        self.retriers = WaitQueue(self)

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
        self._close_block(call, block, taken_in, None if is_done else "its block did not end normally")

    @operation(since=FAILURES_SINCE)
    def fail_block(self, call: Caller, block: int, taken_in: int, reason: str) -> None:
        """Requeues the items of a block, and records the reason for those that have failed."""
        self._close_block(call, block, taken_in, reason[:REASON_CHARS_MAX])

    def _close_block(self, call: Caller, block: int, taken_in: int, reason: str | None) -> None:
        owner = self._taker(call, taken_in)
        entries = self.deliveries.end_block(owner, block)
        self._add_entries(entries, -1)
        if reason is None:
            self._forget(entries)
            self._finish_tasks(len(entries))
        else:
            self._count_returns(entries)
            self._requeue(entries, entries, (reason, owner))
        self._remove_if_done(owner)
        self._turn_getters_away()

    @operation(undo=True, since=FAILURES_SINCE)
    def get_in_block(self, call: Caller, blocking: bool, thread: int, most: int, block: int) -> Any:
        """`get_many` for a caller who is inside a block of this queue. After a shutdown it does not wait for blocks to
        end, since its own cannot.
        """
        if self._is_drained(call.session, in_block=True):
            raise Refused("shutdown")
        return self.get_many(call, blocking, thread, most, block)

    def version_to_serve(self, operation: str, arguments: tuple[Any, ...]) -> int:
        """The machine version from which that call has its present behaviour, if older ones differ in this state."""
        if operation == "fail_block":
            differs = self.max_deliveries > 0
        elif self.putters and operation in {"put", "offer", "put_many"}:
            differs = "put_many" in {operation, next(iter(self.putters)).operation.name}
        elif self.is_shutdown and self.size and operation == "get_many" and any(arguments[3:]):
            differs = True  # it opens a block, and the next getter may arrive before it is applied
        else:
            differs = self.deliveries.in_blocks > 0 and (self.is_shutdown or operation == "shutdown")
        return FAILURES_SINCE if differs else 0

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
            self._finish_tasks(self._discard_items())
            self.returns.clear()
        self._turn_getters_away()
        for waiter in self.putters.unpark_all():
            self._turn_away(waiter, "shutdown")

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

    # --- looking

    @operation(reads=True, since=FAILURES_SINCE)
    def peek(self, call: Caller, start: int, most: int) -> tuple[tuple[bytes, int, Any], ...]:
        """The waiting items from position `start` on, as far as they fit into one answer and are among the first
        BATCH_ITEMS_MAX. Each is (item or item reference, size, failure), where a failure is (reason, time, place).
        """
        rows: list[tuple[bytes, int, Any]] = []
        room = BATCH_BYTES_MAX
        for _, serial, item, _ in self.first_entries(max(0, min(start + most, BATCH_ITEMS_MAX)))[max(0, start) :]:
            failure = self.failures.get(serial)
            room -= len(item) + (4 * (len(failure[0]) + len(failure[2])) if failure else 0)
            if rows and room < 0:
                break
            rows.append((item, sum(map(len, self.parts_of(item))), failure and failure[:3]))
        return tuple(rows)

    @operation(reads=True, since=FAILURES_SINCE)
    def peek_part(self, call: Caller, item_ref: bytes, index: int) -> bytes | None:
        """One part of a large item; None after the last, or if the item has gone."""
        large = self.large_items.find(item_ref)
        return large.parts[index] if large is not None and 0 <= index < len(large.parts) else None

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
        if waiter.queue in {self.joiners, self.retriers}:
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
