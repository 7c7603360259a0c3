# SPDX-License-Identifier: Apache-2.0
"""Kept locks and semaphores: the only session attached to one may *keep* it, and use it without calls to the group.

The keeper holds the lock, or all permits, and its threads take turns locally. The group then does not know whether any
thread is inside. If another process asked `locked()` or `acquire(blocking=False)`, the group could not answer. So any
call *recalls* the object, and is deferred until the keeper has given it back and reported what its threads hold. The
deferred calls then run in order, as if they had just arrived.
"""

from typing import Final

from dthreading.wire.kinds.primitives import ACQUIRE_PERMITS
from dthreading.wire.messages import Lifetime
from replicas.migration.versions import RELEASES_SINCE
from replicas.objects.base import Caller, Operation, Replicated, Services, Waiter, WaitQueue, operation

# The operations that every subclass defines. Hooks and waiters identify them by these names.
ACQUIRE: Final = "acquire"
RELEASE: Final = "release"
KEEP: Final = "keep"
_LOCKED: Final = "locked"


def _is_attempt(deferred: Waiter) -> bool:
    """Whether a deferred call is a `locked`, or an acquire that is not blocking or has timed out."""
    name = deferred.operation.name
    return name == _LOCKED or (name in {ACQUIRE, ACQUIRE_PERMITS} and not deferred.payload[0])


class Keepable(Replicated):
    """The base of the objects that can be kept.

    Each subclass has an operation `keep(token)`. The client chooses the nonzero token, which is stored in `kept` and
    identifies this period of keeping in recalls and in `give_back`. While the object is kept, the keeper is its only
    holder, and each waiter's payload is the arguments of its call.
    """

    excludes = True

    def __init__(self, machine: Services, *arguments: object) -> None:
        super().__init__(machine, *arguments)
        self.waiting = WaitQueue(self)

    @property
    def is_only_for_holders(self) -> bool:
        """Whether only a holder may release the object. That is so if it has a name, which unrelated programs share."""
        has_name = self.lifetime == Lifetime.NAMED or self.is_temporary
        return has_name and self.machine.limits.machine_version >= RELEASES_SINCE

    @operation
    def give_back(self, call: Caller, token: int, held: int) -> None:
        """Takes the object back from its keeper. A call with an outdated token is ignored.

        `held` is what the keeper's threads still hold: for a lock the holding thread, and for a semaphore the number of
        permits. In both cases 0 means nothing.
        """
        if token and self.kept == token and call.session in self.holders():
            self._stop_keeping(held)

    def keeper_is_silent(self, is_unused: bool) -> None:
        """Takes the object back if no thread of its keeper is inside. Otherwise answers the calls that may not wait."""
        if is_unused:
            self._stop_keeping(held=0)
            return
        for waiter in list(filter(_is_attempt, self.waiting)):
            waiter.leave()
            waiter.answer(waiter.operation.name == _LOCKED)

    def has_deferred_attempts(self) -> bool:
        """Returns whether the object is kept, and has calls that `keeper_is_silent` would answer in any case."""
        return bool(self.kept) and any(map(_is_attempt, self.waiting))

    def _take_back(self, held: int, *, lost: bool) -> None:
        """Reduces the keeper's hold to `held`, which is as in `give_back`.

        The wait queue is empty during this call. `lost` says that the keeper's session has ended.
        """
        raise NotImplementedError

    def _stop_keeping(self, held: int, *, lost: bool = False) -> None:
        """Takes the object back from its keeper, and runs the deferred calls in order, as if they arrived now."""
        deferred = list(self.waiting.unpark_all())
        self.kept = 0
        self._take_back(held, lost=lost)
        for waiter in deferred:
            waiter.run_deferred()

    def _recall(self) -> None:
        """Asks the keeper to call `give_back`."""
        (keeper,) = self.holders()
        self.machine.recall(keeper, self.kept)

    # --- hooks of `Replicated`

    def defer(self, call: Caller, operation: Operation, arguments: tuple[object, ...]) -> object:
        """Parks a call on the kept object, and recalls the object.

        Two calls do not wait: `give_back` runs at once, since it ends the keeping, and another `keep` is declined.
        """
        if operation.name == "give_back":
            return operation.function(self, call, *arguments)
        if operation.name == KEEP:
            return False
        if not self.waiting:  # otherwise the first deferred call has recalled the object already
            self._recall()
        return call.park(self.waiting, arguments)

    def withdrawn(self, waiter: Waiter) -> None:
        """Leaves a deferred call in the queue: it is waiting for the recall, and may not have to block at all."""
        if not self.kept:
            super().withdrawn(waiter)
        elif waiter.operation.name in {ACQUIRE, ACQUIRE_PERMITS}:
            _blocking, *others = waiter.payload
            waiter.amend((False, *others))  # make it non-blocking: the lock may turn out to be free

    def dropped(self) -> None:
        if self.kept:
            self._recall()
