# SPDX-License-Identifier: Apache-2.0
"""Checks the arguments of a `RateLimiter` in the caller, since the group makes the object only at its first call."""

import math
from decimal import Decimal
from numbers import Real
from typing import Any

from dthreading._client.primitives.durations import in_seconds
from dthreading._client.process.logger import logger
from dthreading.objects.bundling.bundler import plain_class
from dthreading.wire.classes.program import RATE_LIMITER

__all__ = ["check_rate", "takes_rate"]


def takes_rate(cls: type) -> bool:
    """Whether the class has the constructor of `RateLimiter`."""
    owner = next(base for base in map(plain_class, cls.__mro__) if "__init__" in vars(base))
    return f"{owner.__module__}.{owner.__name__}" == RATE_LIMITER


def check_rate(calls: Any, seconds: Any = 1) -> None:
    """Raises for arguments that are no rate, and logs a period of 0, which turns the limit off."""
    period: Any = in_seconds(seconds)
    if not isinstance(calls, Real | Decimal):
        raise TypeError(f"calls must be a number, not {type(calls).__name__}")
    if not isinstance(period, Real):
        raise TypeError(f"seconds must be an int, a float or a timedelta, not {type(seconds).__name__}")
    if math.isnan(calls) or calls < 0:
        raise ValueError(f"calls must be at least 0, not {calls!r}")
    if math.isnan(period) or period < 0:
        raise ValueError(f"seconds must be positive, not {seconds!r}")
    if period == 0:
        logger.warning("a RateLimiter with a period of %s seconds limits nothing", period)
