# SPDX-License-Identifier: Apache-2.0
"""The delays that users give to a queue, and how one gets past a subclass's `put` that has no argument for it."""

from __future__ import annotations

import math
from contextvars import ContextVar
from typing import Any, Final

from dthreading._client.primitives.defaults import plain
from dthreading.wire.limits import DELAY_US_MAX

__all__ = ["Delay", "as_delay_us", "as_retry_delays", "delay_for"]

_SECONDS_MAX: Final = DELAY_US_MAX // 1_000_000

_delays: Final[ContextVar[tuple[Delay, ...]]] = ContextVar("dthreading.delays", default=())


def _as_seconds(seconds: Any, name: str) -> float:
    if not hasattr(seconds, "__float__"):
        raise TypeError(f"{name!r} must be a number of seconds, not {type(seconds).__name__}")
    if not 0 <= seconds <= _SECONDS_MAX:
        bound = f"at most {_SECONDS_MAX} seconds" if seconds > 0 else "a non-negative number"
        raise ValueError(f"{name!r} must be {bound}, not {seconds!r}")
    return float(seconds)


def as_delay_us(delay: float | None) -> int:
    """The argument `delay` as the group takes it; 0 for none."""
    return 0 if delay is None else math.ceil(_as_seconds(delay, "delay") * 1_000_000)


def as_retry_delays(first: float | None, most: float | None) -> tuple[Any, ...]:
    """`retry_delay` and `retry_delay_max` as the group takes them, without a None at the end."""
    first = None if plain(first) is None else _as_seconds(first, "retry_delay") or None
    if plain(most) is None:
        return (first,) if first else ()
    return first, _as_seconds(_SECONDS_MAX if most == math.inf else most, "retry_delay_max")


class Delay:
    """Applies to the caller's puts into one queue, from `begin` until `queue` is set to None.

    It is not a context manager, since an interrupt could keep its `__exit__` from running.
    """

    queue: object = None

    def begin(self, queue: object, delay_us: int) -> None:
        if delay_us:
            self.queue, self.delay_us = queue, delay_us
            _delays.set((self, *(other for other in _delays.get() if other.queue is not None)))


def delay_for(queue: object) -> int:
    """The microseconds of the `Delay` that applies to that queue, or 0."""
    for delay in _delays.get():
        if delay.queue is queue:
            return delay.delay_us
    return 0
