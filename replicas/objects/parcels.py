# SPDX-License-Identifier: Apache-2.0
"""The large items of one queue. Each comes and goes in parts, so that no entry of the log, no answer and no row of a
snapshot is large; in the queue stands its *voucher*.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from dthreading.wire.limits import LARGE_ITEM_BYTES_MAX, PART_BYTES
from dthreading.wire.vouchers import is_voucher
from replicas.objects.base import Refused

__all__ = ["Parcel", "Parcels"]


@dataclass(slots=True)
class Parcel:
    """One item."""

    keeper: int
    """The session that sends it, or that was handed its voucher; 0 while that is in the queue."""
    putter: int
    """Whose share it counts for. As with other items, in no snapshot."""
    is_put: bool = False
    parts: list[bytes] = field(default_factory=list)


class Parcels(dict[bytes, Parcel]):
    """By voucher.

    Args:
        weigh: is told of so many bytes more of what a session has put.

    """

    def __init__(self, weigh: Callable[[int, int], None]) -> None:
        super().__init__()
        self._weigh = weigh

    def add(self, session: int, voucher: bytes, index: int, part: bytes) -> None:
        """The next part of an item that is not put yet."""
        parcel = self.get(voucher) or Parcel(session, session)
        if (parcel.keeper, parcel.is_put, len(parcel.parts)) != (session, False, index):
            raise Refused("outcome_unknown", "a large item was not put: its session ended while it was sent")
        if len(part) > PART_BYTES or index * PART_BYTES >= LARGE_ITEM_BYTES_MAX:
            raise Refused("limit", f"an item of more than {LARGE_ITEM_BYTES_MAX} bytes (LARGE_ITEM_BYTES_MAX)")
        self[voucher] = parcel
        parcel.parts.append(part)
        self._weigh(parcel.putter, len(part))

    def of(self, item: bytes) -> Parcel | None:
        """That of an item which is a voucher."""
        return self.get(item) if self and is_voucher(item) else None

    def handed(self, session: int, voucher: bytes) -> Parcel:
        """The one that this session is getting."""
        parcel = self.of(voucher)
        if parcel is None or parcel.keeper != session or not parcel.is_put:
            raise Refused("lock_lost", "a large item has gone back to its queue")
        return parcel

    def kept_by(self, session: int) -> list[bytes]:
        """Their vouchers."""
        return [voucher for voucher, parcel in self.items() if parcel.keeper == session]

    def drop(self, *items: bytes) -> None:
        """Those of these items that are vouchers are no more."""
        for item in items:
            if (parcel := self.of(item)) is not None:
                del self[item]
                self._weigh(parcel.putter, -sum(map(len, parcel.parts)))

    def dump_rows(self) -> list[tuple[Any, ...]]:
        """A row for each part."""
        return [(voucher, one.keeper, one.is_put, part) for voucher, one in self.items() for part in one.parts]

    def load_row(self, row: tuple[Any, ...]) -> None:
        """The inverse."""
        voucher, keeper, is_put, part = row
        self.setdefault(voucher, Parcel(keeper, 0, is_put)).parts.append(part)
        self._weigh(0, len(part))
