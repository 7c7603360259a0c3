# SPDX-License-Identifier: Apache-2.0
"""Items that become available later: those that are put with a delay, and retries.

A delayed item is an unfinished task and takes up room, but no getter sees it. When it is due, it goes where it would go
without a delay if it were put, or came back, at that moment.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from dthreading.wire.kinds.deliveries import retry_delay_us
from dthreading.wire.limits import DELAY_US_MAX
from replicas.objects.base import Caller, Refused, operation
from replicas.objects.kinds.entries import Entry
from replicas.objects.kinds.simple_queue import SimpleQueue
from replicas.objects.kinds.sorted_store import Sorted
from replicas.objects.machine_limits import CLOCK_SINCE

__all__ = ["DelayingQueue"]

SORTED_WEIGHT: Final = 8
"""An item with a priority counts as so many of `WORK_AT_ONCE`: it may have a block of the store unpacked or split."""


class DelayingQueue(SimpleQueue):
    """Each operation is the one without "_later" in its name, with a delay as its last argument."""

    retry_delays: tuple[Any, ...] = ()
    """The arguments `retry_delay` and `retry_delay_max`, as far as they were given."""

    @operation(takes=True, since=CLOCK_SINCE)
    def put_later(self, call: Caller, blocking: bool, item: bytes, priority: Any, thread: int, delay_us: int) -> Any:
        """A caller who waits for room starts the delay when there is some."""
        _check_delay(delay_us)
        return self._put(call, blocking, item, priority, thread, delay_us)

    @operation(undo=True, takes=True, since=CLOCK_SINCE)
    def offer_later(self, call: Caller, item: bytes, priority: Any, thread: int, delay_us: int) -> Any:
        """See `offer`."""
        parked = self.put_later(call, True, item, priority, thread, delay_us)
        return parked or (self.check_priority(priority), self.serial)

    @operation(takes=True, since=CLOCK_SINCE)
    def put_many_later(
        self, call: Caller, blocking: bool, sizes: bytes, bodies: bytes, priorities: Any, thread: int, delay_us: int
    ) -> Any:
        """See `put_many`."""
        _check_delay(delay_us)
        batch = self._checked_batch(sizes, bodies, priorities)
        return self._put_batch(call, blocking, batch._replace(delay_us=delay_us), thread)

    def _delay_retries(self, entries: list[Entry], counted: Iterable[int]) -> list[Entry]:
        if not any(self.retry_delays[:1]):
            return entries
        serials = frozenset(counted)
        for entry in entries:
            if (serial := entry[1]) in serials:
                self.add_bytes(entry[3], len(entry[2]))
                self._delay([entry], retry_delay_us(serial, self.returns[serial], *self.retry_delays))
                self._set_holder(entry[2], 0)
        return [entry for entry in entries if entry[1] not in serials]

    def _items_in(self, work: int) -> int:
        """How many items may be stored with that share of `WORK_AT_ONCE`."""
        return work // SORTED_WEIGHT if self.store_class is Sorted else work

    def on_time(self, most: int) -> int | None:
        retries: list[Entry] = []
        for entries in self.delayed.pop_due(self.machine.clock.now_us, self._items_in(most)):
            if len(entries) == 1 and self._returns_of(next(iter(entries))):
                retries += entries
            elif isinstance(self.store, Sorted):
                self.postponed.extend(self.store.reinsert(list(entries)))
            else:
                self.store.extend(entries)
        self._restore(retries)
        self._admit_putters()
        return self.delayed.times.alarm_us


def _check_delay(delay_us: int) -> None:
    if not 0 < delay_us <= DELAY_US_MAX:
        raise Refused("value", f"a delay is 1 to {DELAY_US_MAX} microseconds (DELAY_US_MAX)")
