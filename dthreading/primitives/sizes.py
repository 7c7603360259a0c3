# SPDX-License-Identifier: Apache-2.0
"""Converts sizes and counts to ints for the group. The standard library also takes floats, such as `4 / 2`."""

from __future__ import annotations

import math
import operator
from typing import Final

__all__ = ["UNLIMITED", "as_count", "as_maxsize"]

UNLIMITED: Final = 1 << 53
"""Stands for infinity in counts: never reached, and still exact as a float."""


def as_count(number: float) -> int:
    """A number of things: 2.0 is 2, and infinity UNLIMITED.

    Raises:
        TypeError: it is not a whole number.

    """
    try:
        return operator.index(number) + 0  # type: ignore[arg-type]  # True is 1
    except TypeError:
        if number == math.inf:
            return UNLIMITED
        if not _is_finite(number) or number != math.floor(number):
            raise
        return math.floor(number)


def as_maxsize(maxsize: float) -> int:
    """`maxsize` as an int, rounded up: 2.5 is 3. Infinity becomes 0, which means no limit.

    Raises:
        TypeError: it is no number.

    """
    try:
        return operator.index(maxsize) + 0  # type: ignore[arg-type]
    except TypeError:
        if _is_finite(maxsize):
            return math.ceil(maxsize)
        if isinstance(maxsize, float):
            return 0
        raise


def _is_finite(number: float) -> bool:
    try:
        return math.isfinite(number)
    except (TypeError, ValueError):
        return False
