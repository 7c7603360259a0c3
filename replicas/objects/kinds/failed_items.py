# SPDX-License-Identifier: Apache-2.0
"""The items that have used up `max_deliveries`: how they move to a second queue, why they have failed, and how they
move back.
"""

# ruff: noqa: SLF001 - the two queues are of one class

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from itertools import chain, repeat, takewhile
from typing import Any, Final

from dthreading.wire.kinds.deliveries import FAILED_ARGUMENTS, FAILED_SUFFIX, FAILURES_SINCE
from dthreading.wire.messages import Attach
from replicas.objects.base import Caller, Refused, Replicated, Services, WaitQueue, operation
from replicas.objects.clock import SOON, WORK_AT_ONCE
from replicas.objects.kinds.entries import Entry
from replicas.objects.kinds.queue_delays import DelayingQueue
from replicas.objects.kinds.queue_delivery import UNKNOWN_PRIORITY, Cause
from replicas.objects.kinds.sorted_store import Sorted

__all__ = ["FailingQueue", "check_failed_name"]

_FAILURE: Final = 6
_FIELDS: Final = 7


class FailingQueue(DelayingQueue):
    """Either of the two queues."""

    max_deliveries = 0
    """After so many deliveries an item has failed; 0: never."""
    origin: tuple[Any, ...] = ()
    """The kind and arguments of the queue whose failed items it has. That one is dropped while it is unused."""
    retrying = 0
    """How many failed items have yet to move back."""
    retriers: WaitQueue
    """The callers of `retry_failed` who wait for that. The payload is the number of their items."""

    def failed_queue(self, *, create: bool = False) -> FailingQueue | None:
        """The queue of its failed items. None if it does not exist, or its name belongs to something else."""
        name = self.name + FAILED_SUFFIX
        found = self.machine.find(self.namespace, name)
        if found is None and create:
            with suppress(Refused):  # the name is too long
                found = self.machine.make(self.namespace, name, "Queue", FAILED_ARGUMENTS, self.lifetime)
                found.is_temporary = self.is_temporary
        return found if isinstance(found, FailingQueue) and found.kind == "Queue" and found.fault is None else None

    def _remove_failed(self, entries: list[Entry], cause: Cause | None) -> list[Entry]:
        if not self.max_deliveries:
            return entries
        failed = [entry for entry in entries if self._returns_of(entry) >= self.max_deliveries]
        if not failed or (target := self.failed_queue(create=True)) is None:
            return entries
        others = [entry for entry in entries if self._returns_of(entry) < self.max_deliveries]
        self.machine.touch(target)
        if self.machine.limits.machine_version >= FAILURES_SINCE:
            self._record_failures(failed, target, *cause or ("max_deliveries was lowered", 0))
        for _, _, item, putter in failed:
            self.large_items.move(item, target.large_items)
            target._enqueue(None, item, putter)  # even if it is full or shut down: nothing is lost
        self._forget_returns(failed)
        self._finish_tasks(len(failed))
        return others

    def _record_failures(self, failed: list[Entry], target: FailingQueue, reason: str, session: int) -> None:
        """For entries that are about to be put into `target`. Their time is added at the next reading of the clock."""
        where = self.machine.label_of(session)
        for serial, (priority, _, _, _) in enumerate(failed, target.serial + 1):
            target.failures[serial] = (reason, 0, where, priority)
        target.origin = (self.kind, self.arguments)
        self.machine.clock.set_alarm(target.number, SOON)

    # --- moving them back

    @operation(since=FAILURES_SINCE)
    def retry_failed(self, call: Caller, most: int) -> Any:
        """Puts the first `most` failed items again, or all if that is negative, and answers how many.

        Many items move in parts, one for each `Time` entry, so that other calls come in between. An item is always in
        exactly one of the queues, and the move goes on if the caller dies.
        """
        if self.is_shutdown:
            raise Refused("shutdown")
        failed = self.failed_queue()
        left = max(0, failed.size - self.retrying) if failed else 0
        count = left if most < 0 else min(most, left)
        self.retrying += count
        self._retry_some(WORK_AT_ONCE)
        if not self.retrying:
            return count
        self.machine.clock.set_alarm(self.number, SOON)
        return call.park(self.retriers, count)

    def _retry_some(self, most: int) -> None:
        failed = None if self.is_shutdown else self.failed_queue()
        if failed is not None:
            count = min(self.retrying, failed.size, self._items_in(most))
            self.retrying -= count
            self._move_back(failed, count)
        if not (self.retrying and failed and failed.size):
            missing, self.retrying = self.retrying, 0  # others have taken them, or the queue was shut down
            for waiter in self.retriers.unpark_all():
                waiter.answer(max(0, waiter.payload - missing))
                missing = max(0, missing - waiter.payload)

    def _move_back(self, failed: FailingQueue, count: int) -> None:
        self.machine.pin(failed)
        taken, entries = [failed.store.pop() for _ in range(count)], []
        for _, serial, item, putter in taken:
            *_, priority = failed.failures.get(serial, (None,))
            self._count_puts(1)
            priority = UNKNOWN_PRIORITY if priority is None else priority
            entries.append((priority if self.store_class is Sorted else None, self.serial, item, putter))
            failed.large_items.move(item, self.large_items)
            self._set_holder(item, 0)
        self._add_entries(entries, 1)
        (self._put_back if self.store_class is Sorted else self.store.extend)(entries)
        self._serve_getters()
        failed._add_entries(taken, -1)
        failed._forget_returns(taken)
        failed._admit_putters()
        failed._finish_tasks(count)
        failed._turn_getters_away()
        self.machine.unpin(failed)

    # --- hooks of `Replicated`

    def on_time(self, most: int) -> int | None:
        failures = self.failures
        for serial in list(takewhile(lambda serial: not failures[serial][1], reversed(failures))):
            reason, _, where, priority = failures[serial]
            failures[serial] = (reason, self.machine.clock.wall_us, where, priority)
        if self.retrying:
            self._retry_some(most)
        due_us = super().on_time(most)
        return SOON if self.retrying else due_us

    def is_initial(self) -> bool:
        return super().is_initial() and not self.retrying

    def is_needed(self) -> bool:
        """The failed items of a private queue last as long as that queue."""
        return _origin_of(self.machine, self.namespace, self.name) is not None

    def dropped(self) -> None:
        if self.max_deliveries and (failed := self.failed_queue()) is not None:
            self.machine.pin(failed)
            self.machine.unpin(failed)  # so that it is dropped too, if nothing else needs it

    def summary(self) -> dict[str, Any]:
        failed = self.failed_queue()
        if not self.max_deliveries:  # it may have had a limit before
            return super().summary() | ({"failed": failed.size} if failed and failed.origin else {})
        return {**super().summary(), "max_deliveries": self.max_deliveries, "failed": failed.size if failed else 0}

    def dump_rows(self) -> Iterable[Any]:
        fields = [(_FIELDS, (self.origin, self.retrying))] if self.origin or self.retrying else []
        return chain(super().dump_rows(), zip(repeat(_FAILURE), self.failures.copy().items()), fields)

    def load_row(self, row: Any) -> None:
        which, value = row
        if which == _FAILURE:
            self.failures.update([value])
        elif which == _FIELDS:
            self.origin, self.retrying = value
        else:
            super().load_row(row)


def _origin_of(machine: Services, namespace: str, name: str) -> Replicated | None:
    """The queue whose failed items go to that name."""
    origin = machine.find(namespace, name.removesuffix(FAILED_SUFFIX)) if name.endswith(FAILED_SUFFIX) else None
    return origin if isinstance(origin, FailingQueue) and origin.max_deliveries else None


def check_failed_name(machine: Services, wanted: Attach, found: Replicated | None) -> None:
    """Refuses an `Attach` after which the name of a queue's failed items would be too long, or taken."""
    if machine.limits.machine_version < FAILURES_SINCE:
        return
    name, kind = wanted.name, "Queue"
    if found is None and _origin_of(machine, wanted.namespace, name) is not None:
        kind = wanted.kind
    if kind == "Queue" and wanted.kind.endswith("Queue") and any(wanted.arguments[2:3]):
        name += FAILED_SUFFIX
        if len(name.encode()) > (limit := machine.limits.name_bytes_max):
            what = f"the name of a queue with max_deliveries, with {FAILED_SUFFIX!r} added,"
            raise Refused("limit", f"{what} has more than {limit} bytes (name_bytes_max)")
        if _origin_of(machine, wanted.namespace, name) is None and (other := machine.find(wanted.namespace, name)):
            kind = other.kind
    if kind != "Queue":
        what = f"{name!r} in namespace {wanted.namespace!r} cannot name both this {kind} and the failed items"
        raise Refused("mismatch", f"{what} of {name.removesuffix(FAILED_SUFFIX)!r}, which has max_deliveries")
