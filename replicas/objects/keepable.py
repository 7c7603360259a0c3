# SPDX-License-Identifier: Apache-2.0
"""What locks and semaphores share: a session that alone knows one may *keep* it.

The keeper holds all of it, and lets its threads take turns without a word. Any call recalls it, and waits until the
keeper has given it back and said what its threads hold.
"""

from __future__ import annotations

from typing import Any

from replicas.objects.base import PARKED, Caller, Operation, Refused, Replicated, Services, operation
from replicas.objects.wait_queue import Waiter, WaitQueue

__all__ = ["Keepable"]


class Keepable(Replicated):
    """Each kind has its operation `keep(token)`. While it is kept, the keeper is its one holder, and the payload of
    each waiter is the arguments of its call.
    """

    excludes = True

    def __init__(self, machine: Services, *arguments: Any) -> None:
        super().__init__(machine, *arguments)
        self.waiting = WaitQueue(self)

    @operation(since=3)
    def give_back(self, call: Caller, token: int, held: int) -> None:
        """It is kept no more. `held`: the keeper's thread that holds the lock, or how many permits its threads have."""
        if token and self.kept == token and call.session in self.holders():
            self._stop_keeping(held)

    def _come_back(self, held: int, *, lost: bool) -> None:
        """The keeper holds only that from now on. Nobody waits. `lost`: its session has ended."""
        raise NotImplementedError

    def _stop_keeping(self, held: int, *, lost: bool = False) -> None:
        """The calls that were deferred happen in their order, as if they came now."""
        deferred = list(self.waiting.unpark_all())
        self.kept = 0
        self._come_back(held, lost=lost)
        for waiter in deferred:
            self.machine.touch_session(waiter.session)
            call = Caller(self, waiter.operation, waiter.session, waiter.call_slot, waiter.number)
            try:
                answer = waiter.operation.function(self, call, *waiter.payload)
            except Refused as refusal:
                waiter.refuse(refusal)
            else:
                if answer is not PARKED:
                    waiter.answer(answer)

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
            waiter.amend((False, *waiter.payload[1:]))  # it may be free, and then nobody has waited in vain

    def dropped(self) -> None:
        if self.kept:
            self._recall()
