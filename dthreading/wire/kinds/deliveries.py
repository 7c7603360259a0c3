# SPDX-License-Identifier: Apache-2.0
"""The rules for redelivered and failed items, which replicas, clients and private queues share.

An item *returns* to its queue when its consumer dies or fails to process it.
"""

import math
from typing import Final

from dthreading.wire.limits import DELAY_US_MAX

__all__ = [
    "FAILED_ARGUMENTS",
    "FAILED_SUFFIX",
    "REASON_CHARS_MAX",
    "RETURNS_TO_TAIL",
    "retry_delay_us",
]

RETURNS_TO_TAIL: Final = 3
"""After this many returns an item goes to the tail of its queue, so that it cannot block the other items.

Until then it goes to the head, since one or two failures may not be the item's fault. A PriorityQueue with a
`retry_delay` is exempt: the delay lets the others pass, and in a queue that never empties the tail is never reached.
"""

FAILED_SUFFIX: Final = ".failed"
"""Added to a queue's name, it names the queue of its failed items."""

FAILED_ARGUMENTS: Final = (0, False)
"""The (maxsize, redeliver) of a queue of failed items: it is unbounded, and does not redeliver."""

REASON_CHARS_MAX: Final = 200
"""The length to which the reason of a failure is cut. The replicas keep one for each failed item."""

RETRY_DELAY_MAX_S: Final = 300.0
"""The default of `retry_delay_max`, unless `retry_delay` is longer."""

_HASH_RANGE: Final = 2**32
_HASH_FACTOR: Final = 0x9E3779B1
"""A prime near `_HASH_RANGE` divided by the golden ratio, which spreads consecutive numbers evenly."""


def retry_delay_us(serial: int, returns: int, first_s: float, longest_s: float | None = None) -> int:
    """How long the item numbered `serial` is held back after it has returned `returns` times (at least once).

    The delay begins at `first_s`, and doubles with each return up to `longest_s`. Jitter adds up to a quarter, so that
    items which fail together do not return together. The jitter is a hash in integer arithmetic, not a random number,
    so all replicas agree on it.

    If `longest_s` is None, it is the longer of RETRY_DELAY_MAX_S and `first_s`. The limit includes the jitter.
    """
    if longest_s is None:
        longest_s = max(RETRY_DELAY_MAX_S, first_s)
    doublings = min(returns - 1, DELAY_US_MAX.bit_length())  # more would exceed the limit anyway
    delay_us = math.ceil(first_s * 1e6) << doublings
    hashed = serial * returns * _HASH_FACTOR % _HASH_RANGE
    jitter_us = delay_us * hashed // (4 * _HASH_RANGE)
    return min(delay_us + jitter_us, math.ceil(longest_s * 1e6), DELAY_US_MAX)
