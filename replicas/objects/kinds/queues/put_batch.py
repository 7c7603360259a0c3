# SPDX-License-Identifier: Apache-2.0
"""The items of one `put_many`, which may enter a bounded queue in several steps."""

from collections.abc import Iterable
from typing import NamedTuple

from dthreading.wire.kinds.batches import SIZE_BYTES, sizes_of
from replicas.objects.kinds.queues.entries import Priority, QueueEntry, Run

__all__ = ["PutBatch"]


class PutBatch(NamedTuple):
    """The items of a `put_many`, and how many of them are in the queue already.

    `bodies` must be the second field, as the item is in the payload of a single `put`: `Putters` counts the bytes of
    both kinds of waiters from that position.
    """

    priorities: tuple[Priority, ...] | None
    """The priority of each item; None unless the queue is a PriorityQueue."""
    bodies: bytes
    """The concatenated items."""
    sizes: bytes
    """The size of each item, in SIZE_BYTES bytes."""
    done: int = 0
    """How many items are in the queue already."""
    offset: int = 0
    """Where the next item begins in `bodies`."""
    delay_us: int = 0
    """How long the items wait before getters can have them."""
    lane: tuple[bytes, int] | tuple[()] = ()
    """The lane of the items and its limit, if they have one."""

    @property
    def payload(self) -> tuple[object, ...]:
        """The fields as a waiter's payload. The last two are omitted unless needed: earlier versions lack them."""
        if self.lane:
            return tuple(self)
        if self.delay_us:
            return self[:-1]
        return self.priorities, self.bodies, self.sizes, self.done, self.offset

    @property
    def left(self) -> int:
        """How many items are not put yet."""
        return len(self.sizes) // SIZE_BYTES - self.done

    def size(self, n: int) -> int:
        """Returns the total size of the next `n` items, in bytes."""
        if n == self.left:
            return len(self.bodies) - self.offset
        return sum(sizes_of(self.sizes, self.done, n))

    def entries(self, n: int, first_serial: int, putter: int) -> Iterable[QueueEntry]:
        """Returns the next `n` items as entries, numbered from `first_serial`. `putter` is their session."""
        sizes = self.sizes[self.done * SIZE_BYTES : (self.done + n) * SIZE_BYTES]
        bodies = self.bodies[self.offset : self.offset + self.size(n)]
        run = Run.of_batch(first_serial, sizes, bodies, putter)
        if self.priorities is None:
            return run
        return run.with_priorities(self.priorities[self.done : self.done + n])
