# SPDX-License-Identifier: Apache-2.0
"""A simulated client's thread: a generator that yields its calls and is sent their results."""

from collections.abc import Generator
from dataclasses import dataclass
from typing import Any, NamedTuple

from dthreading._client.session.calls import ACQUIRE, READ, RELEASE, CallPolicy, Deadline, PendingCall, Target
from dthreading._client.session.core import ClientSession

__all__ = ["Ask", "Outcome", "Running", "Sleep", "Thread"]


class Ask(NamedTuple):
    """One call of a thread."""

    target: Target
    operation: str
    arguments: tuple[Any, ...]
    policy: CallPolicy = ACQUIRE
    timeout: float | None = None
    others: tuple[Target, ...] = ()


class Sleep(NamedTuple):
    """A pause of the thread, measured by the client's clock."""

    seconds: float


class Outcome(NamedTuple):
    """The result of a call: "ok", "error" (with the code as its value), "lost" or "interrupted".

    An interrupted call is undone. Only Condition.wait still waits for its outcome: the value is then its answer, with
    the lock held again, or None if there was no answer to keep.
    """

    how: str
    value: Any
    session: ClientSession | None


Thread = Generator[Ask | Sleep, Outcome]


@dataclass(eq=False)
class Running:
    """A thread and its current state."""

    thread: Thread
    life: int
    """The incarnation of its process."""
    ask: Ask | None = None
    call: PendingCall | None = None
    """The call that it waits for."""
    answered: PendingCall | None = None
    """Its answered call, until the thread runs."""
    interrupted: bool = False
    """Whether Ctrl-C is pending, to be raised once the call has its outcome."""
    released: Ask | None = None
    """An interrupted release, until it is known whether it happened."""
    parked: bool = False
    """Whether its call was reported as parked in any session, which starts its timeout."""
    deadline: Deadline | None = None
    """When its call times out, in whichever session."""
    turn: int = 0
    """How often it has run, which is used to discard an answer that was undone."""

    @property
    def interruptible(self) -> bool:
        """Whether it is in a call whose effect the user can determine after an interrupt.

        Whether an interrupted `Semaphore.release` happened cannot be known, so nothing could be checked. For an RLock
        it can, from the depth, but only the real proxy tracks that.
        """
        ask = self.ask
        if ask is None or self.interrupted or self.released or (self.call is None and self.answered is None):
            return False
        if ask.policy is RELEASE:
            return ask.operation != "release" or ask.target.kind == "Lock"
        return ask.policy.parks or ask.policy.hands_out or ask.policy is READ
