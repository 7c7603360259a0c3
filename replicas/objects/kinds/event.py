# SPDX-License-Identifier: Apache-2.0
"""Event: a flag and those who wait for it."""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from __future__ import annotations

from typing import Any

from dthreading.wire.messages import Lifetime
from replicas.objects.base import Caller, Replicated, Services, WaitQueue, operation

__all__ = ["Event"]


class Event(Replicated):
    """`threading.Event`. `set` answers all current waiters, even if it is cleared at once."""

    kind = "Event"

    def __init__(self, machine: Services, *arguments: Any) -> None:
        super().__init__(machine, *arguments)
        # Invariant: nobody waits while the flag is set.
        self.flag = False
        self.setter = b""
        """While an unnamed event is set, the nonce of the session that set it. It serves a warning only and changes no
        answer, so it is not part of the state: snapshots leave it out, and stay readable for older versions.
        """
        self.waiting = WaitQueue(self)

    @operation(takes=True)
    def wait(self, call: Caller, thread: int = 0) -> Any:
        """Answers True; False if the caller times out first."""
        return True if self.flag else call.park(self.waiting, None, thread)

    @operation
    def set(self, call: Caller) -> None:
        if not self.flag and self.lifetime == Lifetime.AUTOMATIC and not self.is_temporary:
            self.setter = self.machine.nonce_of(call.session)
        self.flag = True
        for waiter in self.waiting.unpark_all():
            waiter.answer(True)

    @operation
    def clear(self, call: Caller) -> None:
        self.flag = False
        self.setter = b""

    @operation(reads=True)
    def is_set(self, call: Caller) -> bool:
        return self.flag

    def is_initial(self) -> bool:
        return not self.flag

    def summary(self) -> dict[str, Any]:
        return {"set": self.flag}

    def dump(self) -> tuple[Any, ...]:
        return (self.flag,)

    def load(self, state: tuple[Any, ...]) -> None:
        (self.flag,) = state
