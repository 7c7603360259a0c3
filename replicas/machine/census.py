# SPDX-License-Identifier: Apache-2.0
"""The objects counted, and their lines: which is longest, and which has stood still for how long. For metrics.

A hundred thousand objects take too long for one piece of work, so they are counted a slice at a time, while the state
goes on. No object knows since when somebody waits for it. So a census remembers who stood first in each line, and the
next one sees whether that is still so: a lock that is handed on has another waiter in front each time.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from heapq import nlargest
from typing import TYPE_CHECKING, Final, NamedTuple

from replicas.objects.registry import GONE

if TYPE_CHECKING:
    from replicas.machine.state import State
    from replicas.objects.base import Replicated
    from replicas.objects.wait_queue import Waiter, WaitQueue

__all__ = ["SLICE", "Census", "Line"]

SLICE: Final = 500
"""Objects that are counted in one go: a quarter of a millisecond."""


class Line(NamedTuple):
    """Who waits at one object for one thing."""

    owner: Replicated
    call: str
    """What the first in it has called, as in `Lock.acquire`."""
    length: int
    first: Waiter
    still_s: float
    """For how long the same one has been seen in front."""


class Census:
    """One count of all objects.

    Args:
        state: whose objects they are.
        former: the last count of the same state, if there is one.
        now_s: by any clock that goes on evenly, the same one for all.

    """

    def __init__(self, state: State, former: Census | None, now_s: float) -> None:
        self.state = state
        self._now_s = now_s
        self._former = former.fronts if former is not None and former.state is state else {}
        self.fronts: dict[WaitQueue, tuple[Waiter, float]] = {}
        """Of each line who stands in front, and since when that is known."""
        self.kinds: Counter[str] = Counter()
        self.broken = 0
        self.lines: list[Line] = []
        self.items = 0
        """Of all queues together."""
        self.items_most = 0
        """Of the fullest queue."""

    def work(self) -> Iterator[None]:
        """Counts; yields where somebody else may have a turn."""
        for count, known in enumerate(tuple(self.state.registry.objects.values()), 1):
            if known.fault is not GONE:
                self._count(known)
            if not count % SLICE:
                yield
        self._former = {}

    def _count(self, known: Replicated) -> None:
        self.kinds[known.kind] += 1
        if known.fault is not None:
            self.broken += 1
        if known.stored:
            items = known.summary().get("size", 0)
            self.items += items
            self.items_most = max(self.items_most, items)
        for queue in known.queues:
            if queue:
                first = next(iter(queue))
                former, since_s = self._former.get(queue, (None, 0.0))
                if former is not first:
                    since_s = self._now_s
                self.fronts[queue] = (first, since_s)
                call = f"{first.owner.kind}.{first.operation.name}"
                self.lines.append(Line(known, call, len(queue), first, self._now_s - since_s))

    def holder(self, held: Replicated) -> str:
        """The program that has it, or one of them; "": nobody has."""
        return next((self.state.sessions.label(session) for session in held.holders()), "")

    def busiest(self, most: int) -> list[Line]:
        """The longest lines; of equal ones those that have stood still for longest."""
        return nlargest(most, self.lines, key=lambda line: (line.length, line.still_s))
