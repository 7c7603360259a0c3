# SPDX-License-Identifier: Apache-2.0
"""Stores the large items of one queue, or the large values that are being sent to one container.

Each is sent and fetched in parts, so that no log entry, answer or snapshot row is large. A client first sends the parts
under an *item reference*, a short unique byte string, and then puts that reference in place of the item.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from dthreading.wire.kinds.queue_items import is_item_ref
from dthreading.wire.limits import LARGE_ITEM_BYTES_MAX, PART_BYTES
from replicas.objects.base import Refused
from replicas.objects.usage import NO_SESSION

IN_QUEUE: Final = 0
"""The holder of a large item while its reference waits in the queue."""


@dataclass(slots=True)
class LargeItem:
    """The parts of one item."""

    holder: int
    """The session that is sending the item or has received its reference; IN_QUEUE in between."""
    putter: int
    """The session against whose quota the item counts. Snapshots omit it, as they do for other items."""
    is_put: bool = False
    """Whether the reference has been put into the queue. No parts can be added afterwards."""
    parts: list[bytes] = field(default_factory=list)

    @property
    def size(self) -> int:
        """The number of bytes in all parts."""
        return sum(map(len, self.parts))

    @property
    def has_last_part(self) -> bool:
        """Whether the last part is known to have arrived: clients fill all the others."""
        return len(self.parts[-1]) < PART_BYTES


class LargeItems(dict[bytes, LargeItem]):
    """The large items by item reference.

    Args:
        add_bytes: called with a session and the change in the bytes that it has put.

    """

    def __init__(self, add_bytes: Callable[[int, int], None]) -> None:
        super().__init__()
        self._add_bytes = add_bytes

    def add(self, session: int, item_ref: bytes, index: int, part: bytes) -> None:
        """Appends the next part of an item that is not put yet. The caller must have checked `is_item_ref(item_ref)`.

        The parts of a session are dropped when it ends, so a part that is out of sequence is reported as a lost
        session.
        """
        large = self.get(item_ref)
        if large is None:
            large = LargeItem(holder=session, putter=session)
        is_being_sent = large.holder == session and not large.is_put
        if not is_being_sent or len(large.parts) != index:
            raise Refused("outcome_unknown", "a large item was not put: its session ended while it was sent")
        if len(part) > PART_BYTES or index * PART_BYTES >= LARGE_ITEM_BYTES_MAX:
            raise Refused("limit", f"an item of more than {LARGE_ITEM_BYTES_MAX} bytes (LARGE_ITEM_BYTES_MAX)")
        self[item_ref] = large
        large.parts.append(part)
        self._add_bytes(large.putter, len(part))

    def find(self, item: bytes) -> LargeItem | None:
        """Returns the large item if `item` is its item reference, and otherwise None."""
        if self and is_item_ref(item):  # most queues have no large items
            return self.get(item)
        return None

    def require_received(self, session: int, item_ref: bytes) -> LargeItem:
        """Returns the large item that this session is fetching, or raises Refused if it is no longer the holder."""
        large = self.find(item_ref)
        if large is None or large.holder != session or not large.is_put:
            raise Refused("lock_lost", "a large item has gone back to its queue")
        return large

    def held_by(self, session: int) -> list[bytes]:
        """Returns the references of the items whose holder is `session`."""
        return [item_ref for item_ref, large in self.items() if large.holder == session]

    def drop(self, *items: bytes) -> None:
        """Frees the parts to which `items` refer. Ordinary items among them are ignored."""
        for item in items:
            if (large := self.find(item)) is not None:
                del self[item]
                self._add_bytes(large.putter, -large.size)

    def share(self, item: bytes, to: LargeItems) -> None:
        """If `item` is an item reference, gives its parts to another queue too, into which it can then be put.

        They also stay here, until the caller drops them.
        """
        if (large := self.find(item)) is not None:
            to.drop(item)  # an item with the same reference is replaced, so its bytes must be subtracted
            to[item] = LargeItem(holder=IN_QUEUE, putter=large.putter, parts=large.parts)
            to._add_bytes(large.putter, large.size)

    def dump_rows(self) -> list[tuple[bytes, int, bool, bytes]]:
        """Returns a snapshot row for each part."""
        rows = []
        for item_ref, large in self.items():
            rows += [(item_ref, large.holder, large.is_put, part) for part in large.parts]
        return rows

    def load_row(self, row: tuple[bytes, int, bool, bytes]) -> None:
        """Restores a part from a row of `dump_rows`."""
        item_ref, holder, is_put, part = row
        large = self.setdefault(item_ref, LargeItem(holder, putter=NO_SESSION, is_put=is_put))
        large.parts.append(part)
        self._add_bytes(NO_SESSION, len(part))
