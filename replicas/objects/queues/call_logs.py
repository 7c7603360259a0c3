# SPDX-License-Identifier: Apache-2.0
"""Copies a queue's state into a shared call log, and applies the log's net effect to the queue afterwards.

A *shared call log* is a file in which the clients of the embedded group put and get without a round trip.
`dthreading/wire/call_log.py` explains it. `start_of` makes the beginning of such a file. When the replica closes the
file, `entry_of` sums up its records as one `LoggedCalls` entry, and `apply_calls` applies that entry.

The entry may be logged twice. Suppose that the replica is killed after it has written the entry, but before it has
removed the file. Its successor finds the file, and logs the entry again. So each entry carries the *stamp* that the
queue had when the file was opened, and counts only if the queue still has that stamp. Applying the entry changes the
stamp, so the copy has no effect.
"""

import struct
from typing import Final, NamedTuple, TypeGuard

from dthreading.wire.call_log import FILE_BYTES, MEMBERS_MAX, RECORD_ITEM_BYTES_MAX, Replay, Start
from dthreading.wire.kinds.queue_items import SIZE_BYTES, count_fitting, joined, sizes_of
from dthreading.wire.kinds.queue_rules import FAILED_SUFFIX
from dthreading.wire.messages import Lifetime
from replicas.objects.base import Caller
from replicas.objects.queues.deliveries import FORGET, KEEP
from replicas.objects.queues.entries import Run, as_batch
from replicas.objects.queues.queue import Queue
from replicas.objects.queues.simple_queue import SimpleQueue

_FIRST_BYTES_MAX: Final = FILE_BYTES // 2
"""How much of a file the copies of the first items may fill."""

_SESSION_BYTES: Final = 8


class LoggedCalls(NamedTuple):
    """The net effect of a shared call log. The entry is ignored unless the queue still has the `stamp`."""

    queue: int
    stamp: tuple[int, ...]
    sizes: bytes
    bodies: bytes
    """The items that were put and not taken, as a batch."""
    putters: bytes
    """The session of each of those items, as little-endian 64-bit numbers."""
    passed: int
    """How many further items were put, and taken again."""
    gets: tuple[tuple[int, int], ...]
    """Pairs of a session and the number of items that it has taken."""
    done: tuple[tuple[int, int, int], ...]
    """Triples of a session, a thread or 0, and the number of tasks that they have ended."""


def may_have_call_log(obj: object) -> TypeGuard[SimpleQueue]:
    """Returns whether the object is a FIFO queue that need not survive a reboot. The file is never synced."""
    return (type(obj) is Queue or type(obj) is SimpleQueue) and obj.lifetime != Lifetime.NAMED


def uses_only_basic_features(queue: SimpleQueue) -> bool:
    """Returns whether the queue uses no feature that `Replay` lacks, and changes only when it is called."""
    contents = queue.contents
    if queue.fault or queue.may_defer or queue.has_own_limits or queue.has_other_retry_options or contents.is_shutdown:
        return False
    if contents.labels is not None or contents.large_items or contents.occupied != contents.ready.store.size:
        return False
    if contents.deliveries.mode == KEEP or contents.deliveries.in_blocks or queue.name.endswith(FAILED_SUFFIX):
        return False
    is_retrying = isinstance(queue, Queue) and queue.failed.retrying
    return not is_retrying and queue.machine.limits.item_bytes_max >= RECORD_ITEM_BYTES_MAX


def stamp_of(queue: SimpleQueue) -> tuple[int, ...]:
    """Returns numbers that change with the queue's items and tasks. The first number never decreases."""
    contents = queue.contents
    return contents.deliveries.ticket, contents.serial, contents.size, contents.unfinished


def start_of(queue: SimpleQueue, slot: int, members: list[tuple[int, bytes, int]], first_items: int) -> Start | None:
    """Returns the start of a file with up to `first_items` items, or None if it would list too many callers."""
    contents, store = queue.contents, queue.contents.ready.store
    takers = [contents.deliveries.takers.get(session) for session, _, _ in members]
    unacknowledged = tuple(thread for taker in dict.fromkeys(takers) if taker for thread in taker.threads)
    if max(len(members), len(unacknowledged)) > MEMBERS_MAX:
        return None
    sizes = store.peek_sizes(first_items)
    count = count_fitting(sizes, _FIRST_BYTES_MAX) if sizes and sizes[0] <= _FIRST_BYTES_MAX else 0
    return Start(
        queue.number, slot, stamp_of(queue), tuple(members), tuple(taker.tasks if taker else 0 for taker in takers),
        unacknowledged, *as_batch(list(store.peek(count))), store.size, contents.maxsize, contents.unfinished,
        has_getters=bool(queue.getters),
        has_putters=bool(queue.putters),
        has_joiners=isinstance(queue, Queue) and bool(queue.joiners or queue.lost_tasks),
    )  # fmt: skip


def entry_of(replay: Replay) -> LoggedCalls:
    """Returns the entry for a closed file. The items that were both put and taken never enter the group's log."""
    passed = max(0, replay.taken - replay.start.size)
    putters = replay.putters[passed:]
    return LoggedCalls(
        replay.start.queue,
        replay.start.stamp,
        *joined(replay.items[len(replay.items) - len(putters) :]),
        putters=struct.pack(f"<{len(putters)}Q", *putters),
        passed=passed,
        gets=tuple((session, n) for session, n in replay.gets.items() if n),
        # The named threads come first, since their calls acknowledge the items that the other calls may mean.
        done=tuple(sorted(((*key, n) for key, n in replay.done.items()), reverse=True)),
    )


def apply_calls(queue: SimpleQueue, calls: LoggedCalls) -> None:
    """Applies the entry, unless it is a copy. The waiting calls go on only afterwards, as if they had been slow."""
    contents, deliveries = queue.contents, queue.contents.deliveries
    if calls.stamp != stamp_of(queue) or not _fits(queue, calls):
        return
    deliveries.ticket += 1  # changes the stamp, even if the calls leave the queue as it was
    # The gets have first taken the items that the queue had. The rest were `passed`, and were never stored here.
    if stored := sum(n for _, n in calls.gets) - calls.passed:
        taken = contents.ready.store.pop_many(stored)
        contents.uncount_bytes(taken)
        contents.history.forget(taken)
    contents.count_puts(calls.passed)
    if count := len(calls.sizes) // SIZE_BYTES:
        serials = range(contents.serial + 1, contents.serial + 1 + count)
        run = Run(serials, calls.sizes, calls.bodies, struct.unpack(f"<{count}Q", calls.putters))
        contents.ready.store.extend(run)
        contents.count_bytes(run)
        contents.count_puts(count)
    # The sessions have received their items already, so no delivery awaits an acknowledgement.
    for session, n in calls.gets:
        contents.note_taker(session)
        if deliveries.mode == FORGET:
            contents.count_finishes(n)
        else:
            queue.machine.add_holder(session, queue)
            deliveries.count_taken(session, n)
    if isinstance(queue, Queue):
        for session, thread, n in calls.done:
            queue.tasks_done(Caller(queue, queue.operations["tasks_done"], session, 0, 0), thread, taken_in=0, n=n)
    queue.getters.serve()
    queue.putters.admit()


def _fits(queue: SimpleQueue, calls: LoggedCalls) -> bool:
    """Returns whether the entry is consistent. After a power cut, a file may not belong to the recovered state."""
    count = len(calls.putters) // _SESSION_BYTES
    if len(calls.sizes) != count * SIZE_BYTES or len(calls.putters) % _SESSION_BYTES or calls.passed < 0:
        return False
    return (
        uses_only_basic_features(queue)
        and sum(sizes_of(calls.sizes)) == len(calls.bodies)
        and all(each[-1] > 0 for each in (*calls.gets, *calls.done))
        and 0 <= sum(n for _, n in calls.gets) - calls.passed <= queue.contents.size
        and sum(n for _, _, n in calls.done) <= queue.contents.unfinished + calls.passed + count
    )
