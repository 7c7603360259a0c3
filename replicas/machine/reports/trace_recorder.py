# SPDX-License-Identifier: Apache-2.0
"""Records the holders and waiters of one object, entry by entry, for `dthreading why --trace`."""

from __future__ import annotations

from itertools import count
from typing import Any, Final

from replicas.machine.reports.inspection import holder_of, waiter_of
from replicas.machine.state import MachineState
from replicas.objects.base import Waiter

__all__ = ["Recording"]

CHANGES_MAX: Final = 30_000
"""The most changes that are buffered, which fit one answer. Recording pauses while the buffer is full."""


class Recording:
    """Follows one name, whose object may be dropped and made again.

    Each hold and each wait is a numbered span. A change gives the span and the time; the one that begins a span also
    says whose it is.
    """

    def __init__(self, namespace: str, name: str) -> None:
        self._place = namespace, name
        self._numbers = count()
        self._open: dict[Any, int] = {}
        self._fingerprint: object = None
        self._changes: list[dict[str, Any]] = []

    def on_applied(self, state: MachineState, now_us: int) -> None:
        """Called after each entry. If the object is unchanged, the cost does not depend on the number of waiters."""
        obj = state.find(*self._place)
        holders = {} if obj is None else {(one["session"], one.get("fence")): one for one in obj.shown_holders()}
        # Waiters join only at the end, so a queue's length and last waiter show any change.
        fingerprint = [*holders, *((len(queue), next(reversed(queue), None)) for queue in (obj.queues if obj else ()))]
        if fingerprint == self._fingerprint or len(self._changes) >= CHANGES_MAX:
            return
        self._fingerprint = fingerprint
        present = dict.fromkeys((*holders, *(obj.all_waiters() if obj else ())))
        for party in [party for party in self._open if party not in present]:
            self._changes.append({"span": self._open.pop(party), "at_us": now_us})
        for party in [party for party in present if party not in self._open]:
            self._open[party] = span = next(self._numbers)
            who = waiter_of(state, party) if isinstance(party, Waiter) else holder_of(state, holders[party])
            self._changes.append({"span": span, "at_us": now_us, "waits": party not in holders, **who})

    def take(self) -> dict[str, Any]:
        """The changes since the last call, and whether some may be missing."""
        changes, self._changes = self._changes[:CHANGES_MAX], self._changes[CHANGES_MAX:]
        return {"changes": changes, "has_gap": len(changes) == CHANGES_MAX}
