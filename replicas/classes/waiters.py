# SPDX-License-Identifier: Apache-2.0
"""The calls of one object that wait for their *guards*, the conditions of `@when` methods."""

from collections import Counter
from typing import NamedTuple

from replicas.classes.methods import GuardedMethod
from replicas.classes.worker_messages import Key

__all__ = ["GuardKey", "GuardedCall", "WaitingCalls"]

type GuardKey = tuple[str, bytes]
"""A method's name, and the call's encoded arguments if the guard takes any."""


class GuardedCall(NamedTuple):
    """A call that is about to run, or that waits at its guard."""

    method: GuardedMethod
    arguments: bytes
    guard_arguments: list[object]
    guard_key: GuardKey
    """Calls with equal keys pass the same arguments to the same guard, so one evaluation serves them all."""
    checks: str = ""
    """The suffixes of `call_marks` with which the caller asks what the method changes."""
    rate: tuple[float, ...] = ()
    """For a rate limiter, the calls and seconds of the caller's program. If it is empty, the object's own apply."""


class WaitingCalls:
    """The waiting calls in order. Others may read the two attributes, which only `add` and `discard` change."""

    def __init__(self) -> None:
        self.by_key: dict[Key, GuardedCall] = {}
        """The calls, oldest first."""
        self.guard_counts: Counter[GuardKey] = Counter()
        """How many calls have each guard key. No count is zero, so its length is the number of distinct guards."""

    def add(self, key: Key, call: GuardedCall) -> None:
        """Adds a call. One that waits already, and now moves on to another method, keeps its place."""
        if key in self.by_key:
            self._decrement(self.by_key[key].guard_key)
        self.by_key[key] = call
        self.guard_counts[call.guard_key] += 1

    def discard(self, key: Key) -> None:
        """Removes the call, if it waits."""
        if (call := self.by_key.pop(key, None)) is not None:
            self._decrement(call.guard_key)

    def _decrement(self, guard_key: GuardKey) -> None:
        self.guard_counts[guard_key] -= 1
        if not self.guard_counts[guard_key]:
            del self.guard_counts[guard_key]
