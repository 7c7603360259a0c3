# SPDX-License-Identifier: Apache-2.0
"""Copies a private queue to the group, for threads or tasks: its items, its open blocks and its unfinished tasks."""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import math
from itertools import groupby
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from dthreading._client.primitives import queue_batches, queue_gets, queue_items
from dthreading._client.primitives.queue_items import Calls, Timer
from dthreading._client.session.calls import CHANGE, GET_NOWAIT
from dthreading._system.os_calls import monotonic
from dthreading.wire.kinds.batches import BATCH_ITEMS_MAX
from dthreading.wire.kinds.item_refs import is_item_ref

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading._client.local.queue_backlog import LocalBacklog
    from dthreading._client.primitives.answers import QueueState
    from dthreading.wire.values import Priority

__all__ = ["Encoded", "fill"]

TASKS_MAX: Final = 1 << 20
"""The most tasks of taken items that move. Most programs never call `task_done`, so every item that ever passed counts
as unfinished, and `join` blocks for ever either way.
"""

STEP_US: Final = 10_000
"""Delays are rounded up to such steps, so that items which are due at about the same time move in one call."""

Encoded: TypeAlias = "tuple[list[bytes], list[Priority | None] | None]"
"""The bytes of items, and for a PriorityQueue their priorities."""


def fill(
    calls: Calls, state: QueueState, stored: list[Any], backlog: LocalBacklog, encode: Callable[[list[Any]], Encoded]
) -> tuple[int, int]:
    """Fills the new queue. The `stored` entries are in the order of their delivery. If one cannot be encoded, nothing
    has changed. Returns the session and the number of the tasks that the caller has taken outside blocks.
    """
    entries, delayed, blocks = [*stored, *backlog.postponed], backlog.delayed_in_order(), backlog.blocks
    queue = calls.queue
    step = -1 if queue._proxy_kind == "LifoQueue" else 1
    queued = encode(entries[::step])
    in_blocks = {block: encode(taken[::step]) for block, taken in blocks.items() if taken}
    steps = groupby(delayed, lambda row: math.ceil(row[0] * 1e6 / STEP_US) * STEP_US)
    later = [(due_us, encode([entry for _, entry in rows])) for due_us, rows in steps]
    tasks, session = min(state.unfinished - len(entries) - len(delayed) - sum(map(len, blocks.values())), TASKS_MAX), 0
    if state.maxsize > 0:  # items that have come back may exceed it
        queue._proxy_call("set_maxsize", (0,), CHANGE)
    for block, encoded in in_blocks.items():
        block.count = 0
        block.took(queue, _put_and_take(calls, encoded, block.token), len(blocks[block]))
    for left in range(tasks, 0, -BATCH_ITEMS_MAX):
        session = _put_and_take(calls, ([b""] * min(left, BATCH_ITEMS_MAX), None), 0)
    _put(calls, queued)
    for due_us, encoded in later:
        _put(calls, encoded, max(1, due_us - int(monotonic() * 1e6)))
    if tasks < 0:  # `task_done` was called for items that are still queued
        queue_items.run(queue_batches.tasks_done, calls, 0, -tasks)
    if state.maxsize > 0:
        queue._proxy_call("set_maxsize", (state.maxsize,), CHANGE)
    if state.is_shutdown:
        queue._proxy_call("shutdown", (backlog.discards,), CHANGE)
    return session, max(tasks, 0)


def _put(calls: Calls, encoded: Encoded, delay_us: int = 0) -> None:
    queue_items.run(queue_batches.put_many, calls, *encoded, Timer(0), queue_batches.Progress(), delay_us)


def _put_and_take(calls: Calls, encoded: Encoded, block: int) -> int:
    """Passes items through the empty queue, for the block with that token or for none. Returns their session."""
    _put(calls, encoded)
    left, session = len(encoded[0]), 0
    while left:
        value, session = calls.queue._proxy_call("get_many", (False, calls.token, BATCH_ITEMS_MAX, block), GET_NOWAIT)
        bodies = queue_gets.bodies_in(value)
        if is_item_ref(bodies[0]):
            queue_gets.confirm(calls, bodies[0], session)
        left -= len(bodies)
    return session
