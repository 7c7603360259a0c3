# SPDX-License-Identifier: Apache-2.0
"""Copies a private queue to the group, with its items and unfinished tasks.

The group has no operation that loads a queue's state, so ordinary calls rebuild it. Items that the program has already
taken are put and taken again, which makes the group count them as this process's unfinished tasks. That has to happen
while the new queue is still empty, or those gets would receive the waiting items. The other items are put afterwards.

A put cannot say how often its item has come back, so the retry delays of such items start again from the shortest.
An item in its backoff (see `private_backlog.py`) is put without a delay, since it has to count as queued.
"""

import math
from itertools import groupby
from typing import Final, NamedTuple
lazy from collections.abc import Callable

from dthreading._client.queues import calls, gets
from dthreading._client.queues.calls import EncodedItems, QueueCaller, Timer
from dthreading._client.session.calls import CHANGE, GET_NOWAIT, NO_SESSION
from dthreading._system.os_calls import monotonic
from dthreading.wire.kinds.queue_items import BATCH_ITEMS_MAX, is_item_ref
lazy from dthreading._client.queues.private_backlog import DelayedEntry, LocalBacklog, LocalEntry
lazy from dthreading._client.queues.tasks import Block
lazy from dthreading._client.session.replies import QueueState

TASKS_MAX: Final = 1 << 20
"""The most unfinished tasks of taken items that are recreated in the group.

In a program that never calls `task_done`, every item that ever passed through the queue is unfinished. Recreating them
all could take very long, and `join` would block for ever either way.
"""

STEP_US: Final = 10_000
"""Due times are rounded up to multiples of this, so that items which are due close together are put in one call."""

# The arguments that mean "no limit" and "no block" in the group's operations.
_UNLIMITED: Final = 0
_NO_BLOCK: Final = 0

type _Encoder = Callable[[list[LocalEntry]], EncodedItems]


class TakenTasks(NamedTuple):
    """The unfinished tasks of items that were taken outside any block, and the session that now has them."""

    session: int
    number: int


class _Contents(NamedTuple):
    """The items of a private queue, encoded, and in the order in which they are to be put."""

    queued: EncodedItems
    in_blocks: dict[Block, EncodedItems]
    delayed: dict[int, EncodedItems]
    """The delayed items, by their due time in microseconds, the earliest first."""


def copy_to_group(
    caller: QueueCaller,
    state: QueueState,
    stored: list[LocalEntry],
    backlog: LocalBacklog,
    encode: _Encoder,
) -> TakenTasks:
    """Fills the new, empty queue in the group, and returns the tasks that the caller has to record for `task_done`.

    Args:
        caller: makes the calls to that queue.
        state: the private queue's limit, task count and shutdown flag.
        stored: its queued entries, in the order of their delivery.
        backlog: its unplaceable and delayed entries, and those of open `with task()` blocks.
        encode: turns entries into bytes.

    """
    entries = [*stored, *backlog.unplaceable, *backlog.in_backoff()]
    delayed = backlog.delayed_in_order()
    item_count = len(entries) + len(delayed) + sum(map(len, backlog.blocks.values()))
    taken_count = min(max(state.unfinished - item_count, 0), TASKS_MAX)
    done_early = max(item_count - state.unfinished, 0)  # `task_done` was called for items that are still queued
    # Everything is encoded before the first call, so that an item which cannot be sent changes nothing.
    contents = _encode_all(entries, backlog.blocks, delayed, encode, is_stack=caller.queue.kind == "LifoQueue")

    if state.maxsize > 0:
        _change(caller, "set_maxsize", _UNLIMITED)  # items that have come back may exceed the limit
    _recreate_blocks(caller, contents.in_blocks)
    session = _recreate_tasks(caller, taken_count)
    _put(caller, contents.queued)
    _put_delayed(caller, contents.delayed)
    if done_early:
        calls.run_blocking(calls.tasks_done, caller, NO_SESSION, done_early)
    if state.maxsize > 0:
        _change(caller, "set_maxsize", state.maxsize)
    if state.is_shutdown:
        _change(caller, "shutdown", backlog.discards_returns)  # the argument is `immediate`
    return TakenTasks(session, taken_count)


def _encode_all(
    entries: list[LocalEntry],
    blocks: dict[Block, list[LocalEntry]],
    delayed: list[DelayedEntry],
    encode: _Encoder,
    *,
    is_stack: bool,
) -> _Contents:
    direction = -1 if is_stack else 1  # a stack is filled from the bottom
    queued = encode(entries[::direction])
    in_blocks = {block: encode(taken[::direction]) for block, taken in blocks.items() if taken}
    by_due_time = {}
    for due_us, rows in groupby(delayed, _rounded_time_us):
        by_due_time[due_us] = encode([row.entry for row in rows])
    return _Contents(queued, in_blocks, by_due_time)


def _rounded_time_us(row: DelayedEntry) -> int:
    return math.ceil(row.due_s * 1e6 / STEP_US) * STEP_US


def _recreate_blocks(caller: QueueCaller, in_blocks: dict[Block, EncodedItems]) -> None:
    """Makes the group deliver to each open `task()` block the items that it had taken from the private queue."""
    for block, encoded in in_blocks.items():
        block.count = 0  # an earlier attempt that failed may have counted the items already
        session = _put_and_take(caller, encoded, block.token)
        block.record_delivery(caller.queue, session, len(encoded.bodies))


def _recreate_tasks(caller: QueueCaller, count: int) -> int:
    """Makes `count` unfinished tasks, and returns their session. Their items are gone, so empty ones stand in."""
    session = NO_SESSION
    for left in range(count, 0, -BATCH_ITEMS_MAX):
        placeholders = EncodedItems([b""] * min(left, BATCH_ITEMS_MAX))
        session = _put_and_take(caller, placeholders, _NO_BLOCK)
    return session


def _change(caller: QueueCaller, operation: str, argument: object) -> None:
    caller.queue.call(operation, (argument,), CHANGE)


def _put_delayed(caller: QueueCaller, by_due_time: dict[int, EncodedItems]) -> None:
    for due_us, encoded in by_due_time.items():
        delay_us = max(1, due_us - int(monotonic() * 1e6))  # 0 would be a put without a delay
        _put(caller, encoded, delay_us)


def _put(caller: QueueCaller, encoded: EncodedItems, delay_us: int = 0) -> None:
    calls.run_blocking(calls.put_many, caller, encoded, Timer(0), calls.Progress(), delay_us)


def _put_and_take(caller: QueueCaller, encoded: EncodedItems, block_token: int) -> int:
    """Puts items into the empty queue, and takes them again for that block. Returns the session that has them."""
    _put(caller, encoded)
    left = len(encoded.bodies)
    session = NO_SESSION
    waits = False
    arguments = (waits, caller.token, BATCH_ITEMS_MAX, block_token)
    while left:  # one answer may not have room for all
        value, session = caller.queue.call("get_many", arguments, GET_NOWAIT)
        bodies = gets.bodies_in(value)
        if is_item_ref(bodies[0]):
            gets.confirm(caller, bodies[0], session)
        left -= len(bodies)
    return session
