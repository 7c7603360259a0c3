# SPDX-License-Identifier: Apache-2.0
"""When the entries of one container expire."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain, islice
from typing import Final

from replicas.objects.clock import SOON
from replicas.objects.kinds.blocks import Blocks
from replicas.objects.kinds.shards import BY_SERIAL, Shards

__all__ = ["Expiry"]

_SERIAL_BITS: Final = 64


class Expiry:
    """Entries are named by their serials, and times are those of the group's clock."""

    __slots__ = ("_by_time", "_due", "_starting")

    def __init__(self) -> None:
        self._starting: dict[int, int] = {}
        """The times to live that begin at the next reading of the clock."""
        self._due = Shards(BY_SERIAL)
        self._by_time = Blocks(list)
        """Each item of `_due` as one number: the time, and then the serial."""

    def set(self, serial: int, ttl_us: int | None) -> None:
        """Replaces the entry's time to live; None: it does not expire."""
        self._starting.pop(serial, None)
        if (due_us := self._due.pop(serial)) is not None:
            self._by_time.remove(due_us << _SERIAL_BITS | serial)
        if ttl_us is not None:
            self._starting[serial] = ttl_us

    def start(self, now_us: int, most: int) -> None:
        """Lets at most `most` times to live begin."""
        for serial in list(islice(self._starting, most)):
            self.load_row(serial, None, now_us + self._starting.pop(serial))

    def has_expired(self, serial: int, now_us: int) -> bool:
        """Whether that entry's time is over."""
        return (due_us := self._due.get(serial)) is not None and due_us <= now_us

    def earliest(self, most: int) -> list[tuple[int, int]]:
        """The time and the serial of the first `most` entries to expire."""
        return [divmod(both, 1 << _SERIAL_BITS) for both in self._by_time.slice(0, min(most, self._by_time.size))]

    def count_expired(self, now_us: int) -> int:
        """How many entries have expired and are not yet removed."""
        return self._by_time.count_below((now_us + 1) << _SERIAL_BITS)

    def expired(self, now_us: int, most: int) -> list[int]:
        """The first `most` of those."""
        return [serial for _, serial in self.earliest(min(most, self.count_expired(now_us)))]

    @property
    def alarm_us(self) -> int | None:
        """When there is next something to do; None if no entry expires."""
        if self._starting:
            return SOON
        return self._by_time.at(0) >> _SERIAL_BITS if self._by_time.size else None

    def dump_rows(self) -> Iterable[tuple[int, int | None, int | None]]:
        """For each entry its serial, and either the time to live that has not begun, or its end."""
        starting = ((serial, ttl_us, None) for serial, ttl_us in self._starting.copy().items())
        return chain(starting, ((serial, None, due_us) for serial, due_us in self._due.copy().items()))

    def load_row(self, serial: int, ttl_us: int | None, due_us: int | None) -> None:
        """Adds one of `dump_rows`."""
        if due_us is None:
            self.set(serial, ttl_us)
        else:
            self._due.set(serial, due_us)
            self._by_time.add(due_us << _SERIAL_BITS | serial)
