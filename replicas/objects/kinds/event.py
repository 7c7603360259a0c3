# SPDX-License-Identifier: Apache-2.0
"""Event: a flag, and the calls that wait until it is set."""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from dthreading.wire.messages import Lifetime
from replicas.objects.base import Caller, Parked, Replicated, Services, WaitQueue
from replicas.objects.operations import operation

__all__ = ["Event"]


class Event(Replicated):
    """`threading.Event`. `set` answers all current waiters, even if it is cleared at once."""

    kind = "Event"

    def __init__(self, machine: Services, *arguments: object) -> None:
        super().__init__(machine, *arguments)
        # Invariant: nobody waits while the flag is set.
        self.flag = False
        self.setter = b""
        """While an unnamed event is set, the nonce of the session that set it.

        `daemon/stale_events.py` reads it, to warn of an event that an earlier program has left set. It changes no
        answer, so snapshots omit it.
        """
        self.waiting = WaitQueue(self)

    @operation(takes=True, touches_itself=True)
    def wait(self, call: Caller, thread: int = 0) -> bool | Parked:
        """Answers True; False if the caller times out first. `thread` identifies the waiter in reports."""
        if self.flag:
            return True
        self.machine.touch(self)
        return call.park(self.waiting, thread=thread)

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

    def summary(self) -> dict[str, object]:
        return {"set": self.flag}

    def dump(self) -> tuple[bool, ...]:
        return (self.flag,)

    def load(self, state: tuple[bool, ...]) -> None:
        (self.flag,) = state
