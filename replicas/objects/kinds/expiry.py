# SPDX-License-Identifier: Apache-2.0
"""When the entries of a container expire, or the delayed items of a queue fall due.

The group's clock is current only while a `Time` entry is applied. So `set` merely notes a time to live, and `start`
turns it into a deadline at the next such entry.
"""

from collections.abc import Iterable
from itertools import chain, islice
from typing import Final

from replicas.objects.clock import SOON
from replicas.objects.kinds.blocks import Blocks
from replicas.objects.kinds.shards import BY_SERIAL, Shards, shrink

__all__ = ["Expiry"]

_SERIAL_BITS: Final = 64
"""How many low bits of a `_sort_key` hold the serial."""


class Expiry:
    """The deadlines of entries on the group's clock. An entry is identified by its serial number."""

    __slots__ = ("_by_time", "_due", "_starting")

    def __init__(self) -> None:
        self._starting: dict[int, int] = {}
        """The times to live that wait for `start`, by serial."""
        self._due: Shards[int, int] = Shards(BY_SERIAL)
        """The `_sort_key` of each deadline, by serial. Sharing that int with `_by_time` saves memory."""
        self._by_time: Blocks[int] = Blocks(list)
        """The `_sort_key` of each deadline, in ascending order."""

    def set(self, serial: int, ttl_us: int | None) -> None:
        """Replaces the entry's time to live; None: it does not expire."""
        self._starting.pop(serial, None)
        if (sort_key := self._due.pop(serial)) is not None:
            self._by_time.remove(sort_key)
        if ttl_us is not None:
            self._starting[serial] = ttl_us

    def start(self, now_us: int, most: int) -> None:
        """Turns up to `most` times to live into deadlines, counted from `now_us`."""
        for serial in list(islice(self._starting, most)):
            self._schedule(serial, now_us + self._starting.pop(serial))
        shrink(self._starting)

    def __contains__(self, serial: int) -> bool:
        return serial in self._starting or self._due.get(serial) is not None

    def has_expired(self, serial: int, now_us: int) -> bool:
        """Whether that entry's time is over."""
        sort_key = self._due.get(serial)
        return sort_key is not None and sort_key >> _SERIAL_BITS <= now_us

    def earliest(self, most: int) -> list[tuple[int, int]]:
        """The time and the serial of the first `most` entries to expire, except those that wait for `start`."""
        sort_keys = self._by_time.slice(0, min(most, self._by_time.size))
        return [divmod(sort_key, 1 << _SERIAL_BITS) for sort_key in sort_keys]

    def in_order(self, most: int) -> list[int]:
        """Returns the serials of the first `most` entries to expire. Those that wait for `start` come last."""
        serials = [serial for _, serial in self.earliest(most)]
        return [*serials, *islice(self._starting, most - len(serials))]

    def count_expired(self, now_us: int) -> int:
        """How many entries have expired and are not yet removed."""
        return self._by_time.count_below(_sort_key(now_us + 1, serial=0))

    def expired(self, now_us: int, most: int) -> list[int]:
        """Returns the serials of up to `most` expired entries, the earliest first."""
        return [serial for _, serial in self.earliest(min(most, self.count_expired(now_us)))]

    @property
    def alarm_us(self) -> int | None:
        """When the owner should next call `start` and `expired`; None if no entry has a time to live."""
        if self._starting:
            return SOON
        if not self._by_time.size:
            return None
        return self._by_time.at(0) >> _SERIAL_BITS

    def dump_rows(self) -> Iterable[tuple[int, int | None, int | None]]:
        """Returns (serial, ttl_us, None) for an entry that waits for `start`, or else (serial, None, due_us)."""
        # The copies are made at once: a generator expression evaluates its first iterable when it is created.
        starting = ((serial, ttl_us, None) for serial, ttl_us in self._starting.copy().items())
        running = ((serial, None, sort_key >> _SERIAL_BITS) for serial, sort_key in self._due.copy().items())
        return chain(starting, running)

    def load_row(self, serial: int, ttl_us: int | None, due_us: int | None) -> None:
        """Restores an entry from a row of `dump_rows`."""
        if due_us is None:
            self.set(serial, ttl_us)
        else:
            self._schedule(serial, due_us)

    def _schedule(self, serial: int, due_us: int) -> None:
        sort_key = _sort_key(due_us, serial)
        self._due.set(serial, sort_key)
        self._by_time.add(sort_key)


def _sort_key(due_us: int, serial: int) -> int:
    """Returns an int that sorts like (due_us, serial), and takes less memory than that tuple."""
    return due_us << _SERIAL_BITS | serial
