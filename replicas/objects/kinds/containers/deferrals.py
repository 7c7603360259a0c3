# SPDX-License-Identifier: Apache-2.0
"""The work that a container does at `Time` entries, and the calls that are deferred until that work is done.

The work is of three kinds: applying the next part of a large `change` (`batches.py`), removing expired entries
(`entries.py`), and timing the turns (`turns.py`). The `rewriter` is the session with the turn for the whole container.

A transaction needs a moment at which none of its containers is *busy* with a large change or such a turn. It waits in
the lines of all of them, and a call that would make a container busy overtakes nobody in its line. So that moment comes
once the earlier calls are done. Reads and small writes of a container that is not busy go on meanwhile.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from dthreading.wire.kinds.containers import CUT_EXTENDED
from dthreading.wire.kinds.transactions import TRANSACT
from dthreading.wire.messages import WITHDRAWN
from replicas.migration.versions import FAIR_TRANSACTIONS_SINCE
from replicas.objects.base import PARKED, Caller, Parked, Refused, Replicated, Services, Waiter, WaitQueue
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
_BY_ORDER: Final = frozenset({"rows", "rows_since", "cut", CUT_EXTENDED})
"""Operations that always address entries by their indexes."""
_CONDITIONAL: Final = frozenset({"splice", CUT_EXTENDED, "revise", "discard"})
"""Operations whose last argument is the container's version. They may use the turn for the whole container."""
_NON_WRITING: Final = frozenset({"changed", "stage", "unstage", "key_turn", "end_turn"})
"""Operations besides reads that change no entry."""


class _DeferredCalls(WaitQueue):
    """A wait queue that reports each transaction that leaves, which may happen at another container."""

    __slots__ = ("_on_transaction_left",)

    def __init__(self, owner: Replicated, on_transaction_left: Callable[[], None]) -> None:
        super().__init__(owner)
        self._on_transaction_left = on_transaction_left

    def park(self, waiter: Waiter) -> None:
        super().park(waiter)
        self.owner.may_defer = True

    def remove(self, waiter: Waiter) -> None:
        super().remove(waiter)
        if waiter.operation.name == TRANSACT:
            self._on_transaction_left()


class ContainerDeferrals(ContainerBatches):
    """The part of `Container` that defers calls, and runs them later."""

    def __init__(self, machine: Services) -> None:
        super().__init__(machine)
        self.deferred = _DeferredCalls(self, self._resume_after_transaction)
        """The calls that `defers` has held back. Each payload is the arguments of the call."""

    # --- hooks of `Replicated`

    def defers(self, operation: Operation, arguments: tuple[object, ...]) -> bool:
        if operation.name == TRANSACT and self._is_fair:
            return False  # it finds its other containers first, and then calls `defer_transaction`
        return self._must_wait(operation, arguments, is_behind=bool(self.deferred))

    def _must_wait(self, operation: Operation, arguments: tuple[object, ...], *, is_behind: bool) -> bool:
        """Whether the call has to wait, for one of four reasons.

        During a large change every call waits, so that none sees half of it. During a turn for the whole container,
        writes wait unless they expect the current version, as the write of the turn's holder does. A call that would
        make the container busy waits while it `is_behind` another. And a call with indexes waits until expired entries
        are removed, since they still occupy positions.
        """
        name = operation.name
        if self.change is not None:
            return True
        if self.rewriter and not operation.reads and name not in _NON_WRITING:
            uses_turn = name in _CONDITIONAL and arguments[-1] == self.version
            return not uses_turn
        if is_behind and self._is_fair and self._may_make_busy(name, arguments):
            return True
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

    # --- transactions

    def defer_transaction(self, call: Caller, arguments: tuple[object, ...], objects: Iterable[Replicated]) -> bool:
        """If any container among `objects` is busy, parks the transaction at all of them. Returns whether it has."""
        containers = [obj for obj in objects if isinstance(obj, ContainerDeferrals)]
        if not self._is_fair or not any(container.is_busy for container in containers):
            return False
        self.defer(call, self.operations[TRANSACT], arguments)
        waiter = next(reversed(self.deferred))
        for container in containers:
            if container is not self:
                self.machine.touch(container)
                waiter.add_twin(container.deferred)
        return True

    @property
    def _is_fair(self) -> bool:
        return self.machine.limits.machine_version >= FAIR_TRANSACTIONS_SINCE

    def _resume_after_transaction(self) -> None:
        """Sets the alarm for the calls that a transaction has held back, unless another is still ahead of them."""
        first = next(iter(self.deferred), None)
        if first is None:
            self._update_may_defer()
        elif self._is_fair and first.operation.name != TRANSACT:
            self._set_alarm()

    # --- helpers

    def _ready_calls(self) -> Iterator[Waiter]:
        """Yields the deferred calls that need not wait any longer, in order.

        This must be lazy: each call may begin a change or a turn that defers the following calls again.
        """
        is_behind = False
        for waiter in tuple(self.deferred):
            if self._must_wait(waiter.operation, waiter.payload, is_behind=is_behind) or _has_busy_twin(waiter):
                is_behind = True
            else:
                yield waiter

    def _run_deferred(self, most: int) -> None:
        """Runs deferred calls that need not wait any longer, in order, for about `most` units of work."""
        for waiter in self._ready_calls():
            waiter.leave()
            waiter.run_deferred()
            most -= _DEFERRED_CALL_WEIGHT
            if waiter.operation.name == TRANSACT:
                _, steps, *_ = waiter.payload
                most -= len(steps) // _TRANSACTION_BYTES_PER_UNIT
            if most < 0:
                break

    def _update_may_defer(self) -> None:
        """Keeps `may_defer` set while timed work or deferred calls remain. The machine calls `defers` only then."""
        self.may_defer = bool(self.change or self.expiry or self.tick_us or self.turns or self.deferred)

    def _next_alarm_us(self) -> int | None:
        """Returns when `on_time` is due again, or None if no timed work remains."""
        if self.change is not None:
            return SOON
        if self.deferred and not self.rewriter:  # during a turn, its end sets the alarm
            has_work = self._count_expired() > 0 or any(self._ready_calls())
            if has_work:  # otherwise the calls wait for a transaction, which its last busy container will run
                return SOON
        alarms = []
        if self.expiry is not None and self.expiry.alarm_us is not None:
            alarms.append(self.expiry.alarm_us)
        if self.tick_us:
            alarms.append(self.tick_us)
        return min(alarms, default=None)


def _has_busy_twin(waiter: Waiter) -> bool:
    """Whether the waiter is a transaction that waits at several containers, of which one is busy."""
    twins = waiter.twins or []
    for position, twin in enumerate(twins):
        if isinstance(twin.owner, ContainerDeferrals) and twin.owner.is_busy:
            if position > 1:  # move it forward, since each of thousands of containers may ask; the first twin must stay
                twins[1], twins[position] = twin, twins[1]
            return True
    return False
