# SPDX-License-Identifier: Apache-2.0
"""The large items of one queue. Each is sent and fetched in parts, so that no log entry, answer or snapshot row is
large; the queue itself holds only the item's *item reference*.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from dthreading.wire.kinds.item_refs import is_item_ref
from dthreading.wire.limits import LARGE_ITEM_BYTES_MAX, PART_BYTES
from replicas.objects.base import Refused

__all__ = ["LargeItem", "LargeItems"]


@dataclass(slots=True)
class LargeItem:
    holder: int
    """The session that is sending it, or that got its item reference; 0 while the item reference is in the queue."""
    putter: int
    """The session whose quota it counts against. Not in snapshots, as with other items."""
    is_put: bool = False
    parts: list[bytes] = field(default_factory=list)


class LargeItems(dict[bytes, LargeItem]):
    """The large items by item reference.

    Args:
        add_bytes: called with a session and the change in the bytes that it has put.

    """

    def __init__(self, add_bytes: Callable[[int, int], None]) -> None:
        super().__init__()
        self._add_bytes = add_bytes

    def add(self, session: int, item_ref: bytes, index: int, part: bytes) -> None:
        """Appends the next part of an item that is not put yet."""
        large = self.get(item_ref) or LargeItem(session, session)
        if (large.holder, large.is_put, len(large.parts)) != (session, False, index):
            raise Refused("outcome_unknown", "a large item was not put: its session ended while it was sent")
        if len(part) > PART_BYTES or index * PART_BYTES >= LARGE_ITEM_BYTES_MAX:
            raise Refused("limit", f"an item of more than {LARGE_ITEM_BYTES_MAX} bytes (LARGE_ITEM_BYTES_MAX)")
        self[item_ref] = large
        large.parts.append(part)
        self._add_bytes(large.putter, len(part))

    def find(self, item: bytes) -> LargeItem | None:
        """The large item, if `item` is its item reference."""
        return self.get(item) if self and is_item_ref(item) else None

    def handed(self, session: int, item_ref: bytes) -> LargeItem:
        """The large item that this session is fetching; raises Refused if it is no longer the holder."""
        large = self.find(item_ref)
        if large is None or large.holder != session or not large.is_put:
            raise Refused("lock_lost", "a large item has gone back to its queue")
        return large

    def held_by(self, session: int) -> list[bytes]:
        """The item references of that holder."""
        return [item_ref for item_ref, large in self.items() if large.holder == session]

    def drop(self, *items: bytes) -> None:
        """Removes the large items of those `items` that are item references."""
        for item in items:
            if (large := self.find(item)) is not None:
                del self[item]
                self._add_bytes(large.putter, -sum(map(len, large.parts)))

    def move(self, item: bytes, to: LargeItems) -> None:
        """If `item` is an item reference, gives its parts to another queue, into which it can then be put."""
        if (large := self.find(item)) is not None:
            self.drop(item)
            to.drop(item)
            to[item] = LargeItem(0, large.putter, parts=large.parts)
            to._add_bytes(large.putter, sum(map(len, large.parts)))

    def dump_rows(self) -> list[tuple[Any, ...]]:
        """A row for each part."""
        return [(item_ref, one.holder, one.is_put, part) for item_ref, one in self.items() for part in one.parts]

    def load_row(self, row: tuple[Any, ...]) -> None:
        item_ref, holder, is_put, part = row
        self.setdefault(item_ref, LargeItem(holder, 0, is_put)).parts.append(part)
        self._add_bytes(0, len(part))
