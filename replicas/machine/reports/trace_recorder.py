# SPDX-License-Identifier: Apache-2.0
"""Records the holders and waiters of one object, entry by entry, for `dthreading why --trace`."""

from collections.abc import Collection
from itertools import count
from typing import Final

from dthreading.wire.admin.answers import ShownHolder, ShownParty, SpanChange, SpanEnd, SpanStart, TracePart
from replicas.machine.reports.inspection import holder_of, waiter_of
from replicas.machine.state import MachineState
from replicas.objects.base import Waiter

CHANGES_MAX: Final = 30_000
"""The most changes that are buffered, which fit one answer. Recording pauses while the buffer is full."""

type _Hold = tuple[int, int | None]
"""(session, fence). The fence is None if the object shows none for its holders."""


class TraceRecorder:
    """Records the trace of the object with one name. The trace continues if the object is dropped and made again.

    Each hold and each wait is a numbered *span* of time. The trace is a list of *changes*: a `SpanStart`, which names
    the holder or waiter, and later a `SpanEnd` with the same number.
    """

    def __init__(self, namespace: str, name: str) -> None:
        self._namespace = namespace
        self._name = name
        self._span_numbers = count()
        self._open_spans: dict[_Hold | Waiter, int] = {}
        """The span of each present hold and wait."""
        self._fingerprint: list[object] | None = None
        """A summary of the holders and waiters that were last recorded, which is cheap to compare; None at first."""
        self._changes: list[SpanChange] = []

    def on_applied(self, state: MachineState, now_us: int) -> None:
        """Records what the latest entry has changed. If that is nothing, the cost does not grow with the waiters."""
        obj = state.find(self._namespace, self._name)
        holders: dict[_Hold, ShownHolder] = {}
        fingerprint: list[object] = []
        if obj is not None:
            holders = {(holder["session"], holder.get("fence")): holder for holder in obj.shown_holders()}
            # Waiters join only at the end, so a queue's length and last waiter show any change.
            tails = [(len(queue), next(reversed(queue), None)) for queue in obj.queues]
            fingerprint = [*holders, *tails]
        if fingerprint == self._fingerprint or len(self._changes) >= CHANGES_MAX:
            return
        self._fingerprint = fingerprint
        waiters = {} if obj is None else dict.fromkeys(obj.all_waiters())
        self._update_spans(state, holders, waiters, now_us)

    def _update_spans(
        self, state: MachineState, holders: dict[_Hold, ShownHolder], waiters: Collection[Waiter], now_us: int
    ) -> None:
        """Ends the spans of the holds and waits that are over, and starts one for each that is new."""
        for key in list(self._open_spans):
            if key not in holders and key not in waiters:
                self._changes.append(SpanEnd(span=self._open_spans.pop(key), at_us=now_us))
        for hold, holder in holders.items():
            if hold not in self._open_spans:
                self._start_span(hold, holder_of(state, holder), now_us)
        for waiter in waiters:
            if waiter not in self._open_spans:
                self._start_span(waiter, waiter_of(state, waiter), now_us)

    def _start_span(self, key: _Hold | Waiter, party: ShownParty, now_us: int) -> None:
        span = next(self._span_numbers)
        self._open_spans[key] = span
        start: SpanStart = {"span": span, "at_us": now_us, "waits": isinstance(key, Waiter), **party}
        self._changes.append(start)

    def take(self) -> TracePart:
        """Removes and returns up to CHANGES_MAX changes. `has_gap` says that a full buffer has paused the recording.

        The changes of one entry are recorded together, so the buffer may hold more. The next call returns the rest.
        """
        changes = self._changes[:CHANGES_MAX]
        del self._changes[:CHANGES_MAX]
        return {"changes": changes, "has_gap": len(changes) == CHANGES_MAX}
