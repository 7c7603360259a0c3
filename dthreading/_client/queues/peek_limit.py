# SPDX-License-Identifier: Apache-2.0
"""The limit on the items that `peek` returns, and the warning when it has left some out."""

from typing import Any

from dthreading._client.process.printed_warnings import warn_once
from dthreading._client.session.calls import Target
from dthreading.wire.kinds.batches import BATCH_ITEMS_MAX
from dthreading.wire.messages import Lifetime

__all__ = ["warn_of_cut", "within_peek_limit"]


def warn_of_cut(target: Target | None) -> None:
    """Warns that `peek` has left out items that it was asked for. `target` is None for a local queue."""
    is_private = target is None or target.lifetime == Lifetime.PRIVATE
    queue = "a private queue" if is_private else target
    warn_once(f"peek() has returned only the first {BATCH_ITEMS_MAX:,} items of {queue}, which is its limit")


def within_peek_limit(items: list[Any]) -> list[Any]:
    """Cuts the result of a local queue's `peek`, which has one item more than the limit if it is incomplete."""
    if len(items) > BATCH_ITEMS_MAX:
        del items[BATCH_ITEMS_MAX:]
        warn_of_cut(None)
    return items
