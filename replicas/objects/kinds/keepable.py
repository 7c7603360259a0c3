# SPDX-License-Identifier: Apache-2.0
"""Kept locks and semaphores: the only session attached to one may *keep* it, and use it without calls to the group.

The keeper holds the lock, or all permits, and its threads take turns locally. Any call recalls the object, and is
deferred until the keeper has given it back and reported what its threads hold.
"""

from __future__ import annotations

from typing import Any

from replicas.objects.base import Caller, Operation, Replicated, Services, Waiter, WaitQueue, operation

__all__ = ["Keepable"]


class Keepable(Replicated):
    """Each subclass has an operation `keep(token)`. While the object is kept, the keeper is its only holder, and each
    waiter's payload is the arguments of its call.
    """

    excludes = True

    def __init__(self, machine: Services, *arguments: Any) -> None:
        super().__init__(machine, *arguments)
        self.waiting = WaitQueue(self)

    @operation(since=3)
    def give_back(self, call: Caller, token: int, held: int) -> None:
        """Ends the keeping. `held`: the keeper's thread that holds the lock, or how many permits its threads hold."""
        if token and self.kept == token and call.session in self.holders():
            self._stop_keeping(held)

    def _take_back(self, held: int, *, lost: bool) -> None:
        """Reduces the keeper's hold to `held`. The queue is empty. `lost`: the keeper's session has ended."""
        raise NotImplementedError

    def _stop_keeping(self, held: int, *, lost: bool = False) -> None:
        """Runs the deferred calls in order, as if they arrived now."""
        deferred = list(self.waiting.unpark_all())
        self.kept = 0
        self._take_back(held, lost=lost)
        for waiter in deferred:
            waiter.run_deferred()

    def _recall(self) -> None:
        (keeper,) = self.holders()
        self.machine.recall(keeper, self.kept)

    # --- hooks of `Replicated`

    def defer(self, call: Caller, operation: Operation, arguments: tuple[Any, ...]) -> Any:
        if operation.name == "give_back":
            return operation.function(self, call, *arguments)
        if operation.name == "keep":
            return False
        if not self.waiting:
            self._recall()
        return call.park(self.waiting, arguments)

    def withdrawn(self, waiter: Waiter) -> None:
        if not self.kept:
            super().withdrawn(waiter)
        elif waiter.operation.name == "acquire":
            waiter.amend((False, *waiter.payload[1:]))  # make it non-blocking: the lock may turn out to be free

    def dropped(self) -> None:
        if self.kept:
            self._recall()
