# SPDX-License-Identifier: Apache-2.0
"""The rules for items that come back to their queue, which replicas, clients and private queues share."""

import math
from typing import Final

from dthreading.wire.limits import DELAY_US_MAX

__all__ = [
    "FAILED_ARGUMENTS",
    "FAILED_SUFFIX",
    "FAILURES_SINCE",
    "REASON_CHARS_MAX",
    "RETURNS_TO_TAIL",
    "retry_delay_us",
]

RETURNS_TO_TAIL: Final = 3
"""An item that has come back this often goes to the tail. One or two crashes may have other causes than the item."""

FAILED_SUFFIX: Final = ".failed"
"""Added to a queue's name, it names the queue of its failed items."""

FAILED_ARGUMENTS: Final = (0, False)
"""That queue has no `maxsize`, and does not redeliver."""

FAILURES_SINCE: Final = 5
"""The machine version that records why items have failed, and in which getters wait for blocks after a shutdown."""

REASON_CHARS_MAX: Final = 200
"""The length to which the reason of a failure is cut. The replicas keep one for each failed item."""

RETRY_DELAY_MAX_S: Final = 300.0
"""The default of `retry_delay_max`, unless `retry_delay` is longer."""


def retry_delay_us(serial: int, returns: int, first_s: float, most_s: float | None = None) -> int:
    """How long the item with that serial is held back when it has come back that often.

    Jitter adds up to a quarter, so that items which fail together do not return together. It is a multiplicative hash,
    and the arithmetic is on integers, so all replicas agree.
    """
    most_s = max(RETRY_DELAY_MAX_S, first_s) if most_s is None else most_s
    doubled_us = math.ceil(first_s * 1e6) << min(returns - 1, DELAY_US_MAX.bit_length())
    jitter = serial * returns * 0x9E3779B1 % 2**32
    return min(doubled_us + (doubled_us * jitter >> 34), math.ceil(most_s * 1e6), DELAY_US_MAX)
