# SPDX-License-Identifier: Apache-2.0
"""Decides what the quota of all namespaces refuses. It protects the replicas' memory and disks.

A full group must be able to drain, so calls stop at different *levels*. Puts stop at the total, other writes a step
above it, and objects without data, such as a lock, another step above. A *consumer*, which is a process that works on
an item of a queue, may go one step further in each case.

A call counts with the bytes that it will add, from when it is let in until it is applied. Otherwise one large call, or
a burst of them, would take the steps that are meant for others.

A call that gives an item back is never refused, so its memory is reserved when the item is put. The exception is the
reason of a failure, which could take far more than a small item. It is kept only while other writes are allowed.

Waiting calls have a share of their own, so that neither they nor the data can keep the other out.
"""

from enum import IntEnum
from typing import Final

from replicas.objects.kinds.containers.container import Container
from replicas.objects.kinds.queues.simple_queue import SimpleQueue
lazy from dthreading.wire.messages import Call
lazy from replicas.machine.core import Machine
lazy from replicas.machine.sessions import CallRecord, Session

__all__ = [
    "LARGE_CALL_BYTES",
    "OWN_WAITERS",
    "REASON_NOT_KEPT",
    "SMALL_BATCH_BYTES",
    "WITH_REASONS",
    "Admitted",
    "Cutoff",
    "WaiterCount",
    "image_bytes_max",
    "is_consumer",
    "limit_at",
    "waiters_max",
]

LARGE_CALL_BYTES: Final = 16 * 1024
"""A call of this size is always checked. Smaller ones may pass in a batch while the group is less than half full."""

SMALL_BATCH_BYTES: Final = 1024
"""Replaces `LARGE_CALL_BYTES` for a call with many items or entries, which may add a hundred times its size."""

COUNTED_BYTES_MIN: Final = 1024
"""A call that adds less is not counted before it is applied. The limits on calls in flight bound their sum."""

WAITER_BYTES: Final = 1000
"""The memory that a waiting call takes, with its call slot."""

WAITERS_SHARE: Final = 0.5
"""The memory for waiting calls, as a share of the total. They are not in the log, so they cost less than data."""

WAITERS_MIN: Final = 10_000
"""So many calls may wait however small the total is. They fit into the memory that is reserved for the program."""

OWN_WAITERS: Final = 8
"""A session may always have so many waiting calls. Otherwise nobody could call the method that wakes the others."""

IMAGE_SHARE: Final = 0.2
"""The largest image of a replicated object, as a share of the total. A change or a load copies it many times."""

IMAGE_BYTES_MIN: Final = 12 * 1024 * 1024
"""An image may be this large however small the total is."""

REASON_NOT_KEPT: Final = "the reason was not kept, because the group had reached total_bytes_max"
"""Recorded for an item that fails while the group is too full for further texts."""

WITH_REASONS: Final = frozenset({"fail_block", "fail_item", "reject_block", "stop_block"})
"""The operations whose last argument is the reason of a failure."""

COUNT_MS: Final = 20
"""For how long a count of the waiting calls is used, since it visits every namespace."""

_PRUNED_FROM: Final = 64
"""The fewest admitted calls that are searched for applied ones merely to keep their table small."""


class Cutoff(IntEnum):
    """Where a kind of call is refused, in percent of the total."""

    PUT = 100
    WRITE = 110
    OBJECT = 115
    LAST = 120

    @property
    def for_consumer(self) -> Cutoff:
        """The next level."""
        return min((level for level in Cutoff if level > self), default=self)


SLACK_PERCENT: Final = 3
"""How far the last call that is let in may exceed its level. It is less than any step."""


def limit_at(level: Cutoff, total: int, backlog: int) -> int:
    """The bytes from which on calls of that level are refused. `backlog` may be above the total: see `group_room`."""
    if level is Cutoff.PUT:
        return total
    return max(total, backlog) * level // 100


def waiters_max(total: int) -> int:
    """The most waiting calls in all namespaces."""
    return max(WAITERS_MIN, int(total * WAITERS_SHARE) // WAITER_BYTES)


def image_bytes_max(total: int) -> int:
    """The most pickled state of one replicated object, without its large dicts."""
    return max(IMAGE_BYTES_MIN, int(total * IMAGE_SHARE))


def is_consumer(session: Session) -> bool:
    """Whether it has received an item whose task it has not finished."""
    queues = (held for held in session.holdings.values() if isinstance(held, SimpleQueue))
    return any(session.id in queue.contents.deliveries.takers for queue in queues)


class WaiterCount:
    """A recent count of the waiting calls in all namespaces."""

    def __init__(self) -> None:
        self.waiters = 0
        self._until_ms = 0

    def update(self, machine: Machine, now_ms: int) -> None:
        """Counts again if the last count is too old."""
        if now_ms >= self._until_ms:
            self._until_ms = now_ms + COUNT_MS
            self.waiters = sum(usage.waiters + usage.followers for usage in machine.registry.usages.values())


class Admitted:
    """The bytes that this replica has let in, and that are not applied yet."""

    def __init__(self) -> None:
        self._calls: dict[tuple[int, int], tuple[int, int]] = {}
        """By session and call slot, the call's number and its bytes. Some may be applied already."""
        self._bytes = 0
        self._prune_at = _PRUNED_FROM

    def fits(self, machine: Machine, size: int, limit: int) -> bool:
        """Whether a call that adds `size` bytes may be let in below that limit."""
        room = limit - machine.registry.total.bytes
        if room <= 0:
            return False
        if size < COUNTED_BYTES_MIN:
            return True
        room += limit * SLACK_PERCENT // 100
        if self._bytes + size > room:
            self._prune(machine)
        return self._bytes + size <= room

    def add(self, machine: Machine, call: Call, size: int) -> None:
        """Counts a call that was let in. It ends the previous call of its call slot."""
        if size < COUNTED_BYTES_MIN:
            return
        key = call.session, call.call_slot
        _, former_size = self._calls.get(key, (0, 0))
        self._calls[key] = call.number, size
        self._bytes += size - former_size
        if len(self._calls) >= self._prune_at:
            self._prune(machine)

    def has(self, call: Call) -> bool:
        """Whether the call was let in before, so that this is a copy."""
        number, _ = self._calls.get((call.session, call.call_slot), (0, 0))
        return number == call.number

    def _prune(self, machine: Machine) -> None:
        for key, (number, size) in list(self._calls.items()):
            session_id, index = key
            session = machine.sessions.get(session_id)
            call_slot = None if session is None else session.call_slots.get(index)
            if session is None or (call_slot is not None and _is_applied(call_slot, number)):
                del self._calls[key]
                self._bytes -= size
        self._prune_at = _PRUNED_FROM + 2 * len(self._calls)


def _is_applied(call_slot: CallRecord, number: int) -> bool:
    """Whether the footprints include that call. A write that waits at a busy container has yet to add its entries."""
    if call_slot.number == number and call_slot.waiter is not None:
        return not isinstance(call_slot.waiter.owner, Container)
    return call_slot.number >= number
