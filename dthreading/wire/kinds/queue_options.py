# SPDX-License-Identifier: Apache-2.0
"""The constructor arguments of a queue, as a client sends them in its `Attach` message."""

from __future__ import annotations

from typing import Final, NamedTuple

from dthreading.wire.handles import EDITS, left_out
from dthreading.wire.limits import DELAY_US_MAX
from dthreading.wire.versions import BATCHES_SINCE, CLOCK_SINCE

__all__ = [
    "ALL_LEFT_OUT",
    "MAX_DELIVERIES",
    "REDELIVER",
    "RETRY_OPTIONS",
    "QueueOptions",
    "has_retry_delay",
    "has_retry_options",
]


class QueueOptions(NamedTuple):
    """The arguments in their order on the wire. The first two are always sent; a new option must go at the end."""

    maxsize: int = 0
    redeliver: bool = False
    max_deliveries: int | None = None
    retry_delay: float | None = None
    retry_delay_max: float | None = None

    def arguments(self) -> tuple[object, ...]:
        """Returns the tuple to send. Trailing Nones are dropped, since an older group refuses options that it lacks."""
        arguments = list(self)
        while arguments[-1] is None:
            arguments.pop()
        return tuple(arguments)


ALL_LEFT_OUT: Final = EDITS | sum(map(left_out, range(len(QueueOptions._fields))))
"""The handle flags that mark every argument as omitted, so that attaching accepts the queue's existing options."""

# Positions in `QueueOptions`.
REDELIVER: Final = QueueOptions._fields.index("redeliver")
MAX_DELIVERIES: Final = QueueOptions._fields.index("max_deliveries")
RETRY_OPTIONS: Final = tuple(map(QueueOptions._fields.index, ("max_deliveries", "retry_delay", "retry_delay_max")))


def has_retry_options(arguments: tuple[object, ...], machine_version: int) -> bool:
    """Whether `arguments` include retry options, and a group of `machine_version` accepts their values.

    `max_deliveries` was introduced together with batches, and the two delays together with the group's clock.
    A bool passes as `max_deliveries` only if no delays follow. That must stay so: replicas of all releases have to
    accept the same arguments.
    """
    match arguments:
        case (_maxsize, _redeliver, int(max_deliveries)):
            return max_deliveries > 0 and machine_version >= BATCHES_SINCE
        case (_maxsize, _redeliver, max_deliveries, *delays) if len(delays) in {1, 2}:
            are_valid = _is_optional_count(max_deliveries) and all(map(_is_optional_delay, delays))
            return are_valid and machine_version >= CLOCK_SINCE
    return False


def has_retry_delay(arguments: tuple[object, ...]) -> bool:
    """Whether `arguments`, which need not be valid, include a `retry_delay`."""
    match arguments:
        case (_maxsize, _redeliver, _max_deliveries, float(retry_delay), *_):
            return retry_delay > 0
    return False


def _is_optional_count(count: object) -> bool:
    return count is None or (type(count) is int and count > 0)


def _is_optional_delay(seconds: object) -> bool:
    return seconds is None or (type(seconds) is float and 0 <= seconds * 1e6 <= DELAY_US_MAX)
