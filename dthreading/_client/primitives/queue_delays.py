# SPDX-License-Identifier: Apache-2.0
"""Checks the delays that users give to a queue."""

from __future__ import annotations

import math
from typing import Any, Final

from dthreading._client.primitives.defaults import plain
from dthreading.wire.limits import DELAY_US_MAX

__all__ = ["as_delay_us", "as_retry_delays"]

_SECONDS_MAX: Final = DELAY_US_MAX // 1_000_000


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
