# SPDX-License-Identifier: Apache-2.0
"""The callers that wait for one key of a container, or for the whole container."""

from typing import Final

from replicas.objects.base import Replicated, Waiter, WaitQueue

__all__ = ["WHOLE_CONTAINER", "WaitersByKey"]

WHOLE_CONTAINER: Final = None
"""Takes the place of a key in a wait or a turn for the whole container."""


class WaitersByKey(WaitQueue):
    """A wait queue that is indexed by payload: a key's identity, or WHOLE_CONTAINER.

    Waiters must leave through `remove`, since `unpark` does not update the index.
    """

    __slots__ = ("by_key",)

    def __init__(self, owner: Replicated) -> None:
        super().__init__(owner)
        self.by_key: dict[bytes | None, dict[Waiter, None]] = {}

    def park(self, waiter: Waiter) -> None:
        super().park(waiter)
        self.by_key.setdefault(waiter.payload, {})[waiter] = None

    def remove(self, waiter: Waiter) -> None:
        super().remove(waiter)
        del self.by_key[waiter.payload][waiter]
        if not self.by_key[waiter.payload]:
            del self.by_key[waiter.payload]

    def wake(self, key: bytes) -> None:
        """Answers the callers that wait for a change of `key`, or of the whole container."""
        for waiter in (*self.by_key.get(key, ()), *self.by_key.get(WHOLE_CONTAINER, ())):
            waiter.leave()
            waiter.answer(True)
