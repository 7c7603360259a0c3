# SPDX-License-Identifier: Apache-2.0
"""What a shared queue needs for subclasses that were written for `queue.Queue`.

Such a subclass may override the hooks `_put` and `_get`. In the standard library these run after the wait. Here they
make the call that waits, so they need its timeout. A subclass that uses the storage or the locks gets an explanation.
"""

import threading
from typing import Any, Final

__all__ = ["KEPT_BY_SERVERS", "Absent", "HookCall", "hook_calls"]

KEPT_BY_SERVERS: Final = (
    "the items are kept by the servers, so a subclass cannot keep them itself; it may refuse or wrap items in _put and"
    " _get, which call those of the base class"
)


class Absent:
    """An attribute of the stdlib's queue that a distributed one cannot have.

    Reading or setting it raises AttributeError, whose message ends with the advice `instead`.
    """

    def __init__(self, instead: str) -> None:
        self._instead = instead

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def _error(self) -> AttributeError:
        return AttributeError(f"a distributed queue has no {self._name!r}: {self._instead}")

    def __get__(self, proxy: object, owner: type | None = None) -> Any:
        raise self._error()

    def __set__(self, proxy: object, value: object) -> None:
        raise self._error()


class HookCall:
    """A `put` or `get` in progress. It carries the timeout to `_put` and `_get`, which have no argument for it."""

    __slots__ = ("delay_us", "has_reached_base", "queue", "seconds")

    def __init__(self, queue: object, seconds: float | None, delay_us: int = 0) -> None:
        self.queue = queue
        self.seconds = seconds
        """The timeout: 0 if the call does not block, and None if it may block for ever."""
        self.delay_us = delay_us
        self.has_reached_base = False
        """Whether the base class's `_get` has been called. If an override skips it, `get` raises TypeError."""


class _HookCalls(threading.local):
    """The calling thread's innermost `HookCall`. A put inside another queue's `_put` has its own."""

    innermost: HookCall | None = None


hook_calls: Final = _HookCalls()
