# SPDX-License-Identifier: Apache-2.0
"""The work that a container does at `Time` entries, and the calls that are deferred until that work is done.

The work is of three kinds: applying the next part of a large `change` (`batches.py`), removing expired entries
(`entries.py`), and timing the turns (`turns.py`). The `rewriter` is the session with the turn for the whole container.
"""

from __future__ import annotations

from typing import Final

from dthreading.wire.kinds.containers import CUT_EXTENDED
from dthreading.wire.kinds.transactions import TRANSACT
from dthreading.wire.messages import WITHDRAWN
from replicas.objects.base import PARKED, Caller, Parked, Refused, Services, Waiter, WaitQueue
from replicas.objects.clock import SOON
from replicas.objects.kinds.containers.batches import ENTRY_WEIGHT, ContainerBatches
from replicas.objects.operations import Operation

__all__ = ["ContainerDeferrals"]

_DEFERRED_CALL_WEIGHT: Final = 16
"""How many units of `clock.WORK_AT_ONCE` it costs to run one deferred call."""

_TRANSACTION_BYTES_PER_UNIT: Final = 2
"""A deferred transaction costs a further unit for this many bytes of its steps, of which each has ten or more."""

_BY_INDEX: Final = frozenset({"entry", "store", "remove"})
"""Operations whose first argument may be an index."""
_BY_ORDER: Final = frozenset({"rows", "cut", CUT_EXTENDED})
"""Operations that always address entries by their indexes."""
_CONDITIONAL: Final = frozenset({"splice", CUT_EXTENDED, "revise", "discard"})
"""Operations whose last argument is the container's version. They may use the turn for the whole container."""
_NON_WRITING: Final = frozenset({"changed", "stage", "unstage", "key_turn", "end_turn"})
"""Operations besides reads that change no entry."""


class ContainerDeferrals(ContainerBatches):
    """The part of `Container` that defers calls, and runs them later."""

    def __init__(self, machine: Services) -> None:
        super().__init__(machine)
        self.deferred = WaitQueue(self)
        """The calls that `defers` has held back. Each payload is the arguments of the call."""

    # --- hooks of `Replicated`

    def defers(self, operation: Operation, arguments: tuple[object, ...]) -> bool:
        """Whether the call has to wait, for one of three reasons.

        During a large change every call waits, so that none sees half of it. During a turn for the whole container,
        writes wait unless they expect the current version, as the write of the turn's holder does. And a call with
        indexes waits until expired entries are removed, since they still occupy positions.
        """
        name = operation.name
        if self.change is not None:
            return True
        if self.rewriter and not operation.reads and name not in _NON_WRITING:
            uses_turn = name in _CONDITIONAL and arguments[-1] == self.version
            return not uses_turn
        uses_indexes = name in _BY_ORDER or (name in _BY_INDEX and type(arguments[0]) is int)
        return uses_indexes and self._count_expired() > 0

    def defer(self, call: Caller, operation: Operation, arguments: tuple[object, ...]) -> Parked:  # noqa: ARG002
        """Parks the call until `on_time` runs it. `operation` is unused, since the waiter gets it from `call`."""
        call.park(self.deferred, arguments)
        waiter = next(reversed(self.deferred))
        self.machine.tell_parked(waiter)  # or the client would take the wait of a read for an outage
        return PARKED

    def on_time(self, most: int) -> int | None:
        if self.change is None:
            self._expire(most_started=most, most_removed=most // ENTRY_WEIGHT)
        else:
            self._continue_change(self.change, most)
        self._tick()
        if self.change is None:
            self._run_deferred(most)
        self._update_may_defer()
        return self._next_alarm_us()

    def withdrawn(self, waiter: Waiter) -> None:
        """Refuses a call that has not taken effect yet. The usual answer, False, could be mistaken for its result."""
        if waiter.queue in {self.deferred, self.checking}:
            waiter.leave()
            code, message, _ = WITHDRAWN
            waiter.refuse(Refused(code, message))
        else:
            super().withdrawn(waiter)

    def restored(self) -> None:
        super().restored()
        self._update_may_defer()

    # --- helpers

    def _run_deferred(self, most: int) -> None:
        """Runs deferred calls that need not wait any longer, in order, for about `most` units of work."""
        # This must be lazy: each call may begin a change or a turn that defers the following calls again.
        ready = (waiter for waiter in tuple(self.deferred) if not self.defers(waiter.operation, waiter.payload))
        for waiter in ready:
            waiter.leave()
            waiter.run_deferred()
            most -= _DEFERRED_CALL_WEIGHT
            if waiter.operation.name == TRANSACT:
                _, steps, *_ = waiter.payload
                most -= len(steps) // _TRANSACTION_BYTES_PER_UNIT
            if most < 0:
                break

    def _update_may_defer(self) -> None:
        """Keeps `may_defer` set while any timed work remains. The machine calls `defers` only while it is set."""
        self.may_defer = bool(self.change or self.expiry or self.tick_us or self.turns)

    def _next_alarm_us(self) -> int | None:
        """Returns when `on_time` is due again, or None if no timed work remains."""
        if self.change is not None:
            return SOON
        if self.deferred and not self.rewriter:  # during a turn, its end sets the alarm
            return SOON
        alarms = []
        if self.expiry is not None and self.expiry.alarm_us is not None:
            alarms.append(self.expiry.alarm_us)
        if self.tick_us:
            alarms.append(self.tick_us)
        return min(alarms, default=None)
