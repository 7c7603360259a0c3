# SPDX-License-Identifier: Apache-2.0
"""Who holds one object and who waits for it, from entry to entry, while somebody asks: `dthreading why --trace`."""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING, Any, Final

from replicas.machine.inspection import holder_of, waiter_of
from replicas.objects.wait_queue import Waiter

if TYPE_CHECKING:
    from replicas.machine.state import State

__all__ = ["Recording"]

CHANGES_MAX: Final = 30_000
"""So many wait to be taken, which fit one answer. Beyond, nothing is looked at until they are."""


class Recording:
    """Of the object of one name, which may come and go meanwhile.

    Each hold and each wait is a span with a number. A change names that and the time; the one that begins a span also
    says whose it is.
    """

    def __init__(self, namespace: str, name: str) -> None:
        self._place = namespace, name
        self._numbers = count()
        self._open: dict[Any, int] = {}
        self._mark: object = None
        self._changes: list[dict[str, Any]] = []

    def look(self, state: State, now_us: int) -> None:
        """After each entry. One that has not changed the object costs the same however many wait."""
        known = state.find(*self._place)
        holders = {} if known is None else {(one["session"], one.get("fence")): one for one in known.shown_holders()}
        # Nobody joins a line but at its end.
        mark = [*holders, *((len(queue), next(reversed(queue), None)) for queue in (known.queues if known else ()))]
        if mark == self._mark or len(self._changes) >= CHANGES_MAX:
            return
        self._mark = mark
        there = dict.fromkeys((*holders, *(known.all_waiters() if known else ())))
        for party in [party for party in self._open if party not in there]:
            self._changes.append({"span": self._open.pop(party), "at_us": now_us})
        for party in [party for party in there if party not in self._open]:
            self._open[party] = span = next(self._numbers)
            who = waiter_of(state, party) if isinstance(party, Waiter) else holder_of(state, holders[party])
            self._changes.append({"span": span, "at_us": now_us, "waits": party not in holders, **who})

    def take(self) -> dict[str, Any]:
        """The changes since the last time, and whether some may be missing."""
        changes, self._changes = self._changes[:CHANGES_MAX], self._changes[CHANGES_MAX:]
        return {"changes": changes, "has_gap": len(changes) == CHANGES_MAX}
