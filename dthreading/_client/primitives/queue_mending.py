# SPDX-License-Identifier: Apache-2.0
"""`peek`, `peek_failed` and `retry_failed` of a shared queue, for threads and tasks."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from dthreading._client.primitives.queue_batches import as_item_count
from dthreading._client.primitives.queue_gets import decode
from dthreading._client.primitives.queue_items import Calls
from dthreading._client.session.calls import CALL_GUARDED, READ
from dthreading.errors import ItemUnreadable
from dthreading.wire.kinds.batches import BATCH_ITEMS_MAX
from dthreading.wire.kinds.item_refs import is_item_ref

__all__ = ["FailedItem", "as_most", "peek", "peek_failed", "retry_failed"]

_ALL: Final = 1 << 62


class FailedItem(NamedTuple):
    """An item that has used up its deliveries, and why, when and in which process it last came back."""

    item: Any
    reason: str
    when: datetime | None
    where: str


def as_most(n: int | None) -> int:
    """Checks an argument that limits a number of items. None is no limit."""
    return _ALL if n is None else min(as_item_count(n, "n", 0), _ALL)


async def _first_rows(calls: Calls, most: int) -> list[tuple[bytes, Any]]:
    """The bytes and the failure of each of the first items. A large item that leaves meanwhile is left out."""
    rows: list[tuple[bytes, Any]] = []
    start, most = 0, min(most, BATCH_ITEMS_MAX)
    while start < most and (page := (await calls.call("peek", (start, most - start), READ)).value):
        for body, size, failure in page:
            parts = [] if is_item_ref(body) else [body]
            while sum(map(len, parts)) < size:
                if (part := (await calls.call("peek_part", (body, len(parts)), READ)).value) is None:
                    break
                parts.append(part)
            else:
                rows.append((b"".join(parts), failure))
        start += len(page)
    return rows


async def peek(calls: Calls, most: int) -> list[Any]:
    """See `Queue.peek`."""
    return decode(calls.queue, [body for body, _ in await _first_rows(calls, most)], "is in")


async def peek_failed(calls: Calls, most: int) -> list[FailedItem]:
    """See `Queue.peek_failed`. `calls` are those of the queue of the failed items."""
    found = []
    for body, failure in await _first_rows(calls, most):
        try:
            (item,) = decode(calls.queue, [body], "is in")
        except ItemUnreadable as error:
            item = error
        reason, when_us, where = failure or ("", 0, "")
        when = datetime.fromtimestamp(when_us / 1e6, UTC) if when_us else datetime.now(UTC)  # 0: it has just failed
        found.append(FailedItem(item, reason, when if failure else None, where))
    return found


async def retry_failed(calls: Calls, most: int) -> int:
    """See `Queue.retry_failed`."""
    return int((await calls.call("retry_failed", (most,), CALL_GUARDED)).value)
