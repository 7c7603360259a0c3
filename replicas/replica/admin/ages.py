# SPDX-License-Identifier: Apache-2.0
"""How long each hold and wait has lasted, for display: by this replica's clock, as the state has none.

Nothing is noted when a lock is granted or a call parks. Each grant has a fence and each entry a slot, both of which
only grow; so it is enough to sample them once a second. The samples before and after a grant bound its age. Where they
are far apart, because this replica was down or had no leader, the answer says "at least".

A queue that is in use has samples of its own, of the serials of its items and the tickets of its deliveries.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from replicas.objects.base import Replicated
from replicas.objects.kinds.queue_contents import QueueContents

__all__ = ["Age", "Ages"]

LOOK_MS: Final = 1000
"""The interval between two samples."""

SAMPLES_MAX: Final = 2000
"""Beyond this many, old samples are thinned out. Two years need 1600."""

PARTS: Final = 100
"""After thinning, an age is still exact to one part in so many."""

QUEUE_THINNING: Final = 8
"""A queue keeps this many times fewer samples, since there may be thousands of queues."""

OBJECTS_AT_ONCE: Final = 2000
"""The objects that one sample looks at, for some milliseconds at most. If there are more, they take turns."""


class Age(NamedTuple):
    """The bounds of an age. `most_ms` is None if unknown."""

    least_ms: int
    most_ms: int | None

    def told(self) -> dict[str, Any]:
        """As fields of an answer to a query."""
        vague = self.most_ms is None or self.most_ms - self.least_ms > max(2 * LOOK_MS, self.most_ms // 10)
        return {"for_s": self.least_ms / 1000, **({"or_longer": True} if vague else {})}


class _Sample(NamedTuple):
    """The state had come so far from `first_ms` to `last_ms`."""

    slot: int
    fence: int
    first_ms: int
    last_ms: int


class Ages:
    """One replica's samples of its state, in memory only."""

    def __init__(self, thinning: int = 1) -> None:
        self._samples: list[_Sample] = []
        self._thinning = thinning
        self._queues: dict[int, Ages] = {}
        """By object number. In their samples a slot is a serial, and a fence is a ticket."""
        self._unseen: list[int] = []
        """The objects that this round has yet to look at."""
        self._rounds_ms: list[int] = []
        """When the last round and this one began."""
        self._told = 0
        self.due_ms = 0
        """When the next sample is due."""

    def sample(self, slot: int, fence: int, told: int, now_ms: int, objects: Mapping[int, Replicated] = {}) -> None:
        """Takes a sample; `told` is the others' floor. To be called when it is due and there is a leader.

        A replica that has not reached the floor reported at the last sample, or has missed that sample, is catching up:
        what it applies now happened earlier, so it takes none.
        """
        told, self._told = self._told, told
        late_ms, self.due_ms = now_ms - self.due_ms, now_ms + LOOK_MS
        if slot < told or late_ms > LOOK_MS:
            return
        self._add(slot, fence, now_ms)
        self._sample_queues(objects, now_ms)

    def _sample_queues(self, objects: Mapping[int, Replicated], now_ms: int) -> None:
        if not self._unseen:
            self._unseen, self._rounds_ms = [*objects], [*self._rounds_ms[-1:], now_ms]
            self._queues = {number: ages for number, ages in self._queues.items() if number in objects}
        for number in self._unseen[-OBJECTS_AT_ONCE:]:
            queue = objects.get(number)
            if not isinstance(queue, QueueContents) or not (queue.occupied or queue.deliveries.takers):
                self._queues.pop(number, None)
                continue
            self._queues[number] = ages = self._of_queue(queue)
            ages._add(queue.serial, queue.deliveries.ticket, now_ms)  # noqa: SLF001 - of this class
        del self._unseen[-OBJECTS_AT_ONCE:]

    def _of_queue(self, queue: QueueContents) -> Ages:
        """A queue without samples was empty, or did not exist, when the last complete round began."""
        if (ages := self._queues.get(queue.number)) is None:
            ages = Ages(QUEUE_THINNING)
            complete = self._rounds_ms[:-1] if self._unseen else self._rounds_ms[-1:]
            ages._samples = [_Sample(0, -1, began_ms, began_ms) for began_ms in complete]
        return ages

    def of_oldest(self, queue: QueueContents, now_ms: int) -> Age:
        """Of the put of the item that has waited longest in a queue that is not empty."""
        serial = min(store.oldest() for store in (queue.store, queue.postponed) if store)
        return self._of_queue(queue).of_slot(serial, now_ms)

    def of_delivery(self, queue: QueueContents, ticket: int, now_ms: int) -> Age:
        """Of the delivery with that ticket."""
        return self._of_queue(queue).of_fence(ticket, now_ms)

    def unserved_ms(self, queue: QueueContents, now_ms: int) -> int:
        """For how long items have waited in a queue while nobody took or held one."""
        if not queue.size or queue.deliveries.takers:
            return 0
        since_delivery = self.of_delivery(queue, queue.deliveries.ticket, now_ms)
        return min(since_delivery.least_ms, self.of_oldest(queue, now_ms).least_ms)

    def _add(self, slot: int, fence: int, now_ms: int) -> None:
        if self._samples and self._samples[-1][:2] == (slot, fence):
            self._samples[-1] = self._samples[-1]._replace(last_ms=now_ms)
            return
        self._samples.append(_Sample(slot, fence, now_ms, now_ms))
        if len(self._samples) > SAMPLES_MAX // self._thinning:
            self._thin_out(now_ms)

    def of_slot(self, slot: int, now_ms: int) -> Age:
        """Of what this entry brought about."""
        return self._age(bisect_left(self._samples, slot, key=lambda look: look.slot), now_ms)

    def of_fence(self, fence: int, now_ms: int) -> Age:
        """Of the grant with that fence."""
        return self._age(bisect_left(self._samples, fence, key=lambda look: look.fence), now_ms)

    def _age(self, at: int, now_ms: int) -> Age:
        """Of what happened between sample `at` and the one before."""
        least = now_ms - self._samples[at].first_ms if at < len(self._samples) else 0
        return Age(least, now_ms - self._samples[at - 1].last_ms if at else None)

    def _thin_out(self, now_ms: int) -> None:
        kept = self._samples[:1]
        for look in self._samples[1:]:
            if (look.first_ms - kept[-1].last_ms) * PARTS >= (now_ms - look.first_ms) * self._thinning:
                kept.append(look)
        self._samples = kept
