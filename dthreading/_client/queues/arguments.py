# SPDX-License-Identifier: Apache-2.0
"""Checks the delays, ids and lanes that a program gives to a queue, and converts them to the form that is sent.

The arguments `id`, `replace`, `lane` and `lane_limit` of a put travel together as the item's *label*. It is the tuple
(id, lane, lane limit, replace), in which empty bytes stand for a missing id or lane, and 0 for no limit.
"""

import math
from datetime import timedelta
from typing import Any, Final, NamedTuple
from uuid import UUID

from dthreading._client.handles.arguments import NONE, plain
from dthreading._client.handles.durations import Duration, in_seconds
from dthreading.errors import LimitExceeded
from dthreading.wire.kinds.queue_items import LABEL_BYTES_MAX, WireLabel
from dthreading.wire.limits import DELAY_US_MAX

# --- delays

_SECONDS_MAX: Final = DELAY_US_MAX // 1_000_000


class RetryDelays(NamedTuple):
    """The arguments `retry_delay` and `retry_delay_max`, in seconds."""

    first_s: float | None
    """The first delay, or None if none was given. Unlike 0, None lets an item that keeps failing be slowed down."""
    longest_s: float | None
    """The longest delay, or None if no maximum was given."""


def _as_seconds(delay: Duration, name: str) -> float:
    """Validates a delay, and returns it in seconds. `name` is the argument's name, for error messages."""
    seconds = in_seconds(delay)
    if not hasattr(seconds, "__float__"):  # unlike `float()`, this refuses a string
        raise TypeError(f"{name!r} must be a number of seconds or a timedelta, not {type(seconds).__name__}")
    if seconds > _SECONDS_MAX:
        raise ValueError(f"{name!r} must be at most {_SECONDS_MAX} seconds, not {seconds!r}")
    if seconds < 0 or math.isnan(seconds):
        raise ValueError(f"{name!r} must be a non-negative number, not {seconds!r}")
    return float(seconds)


def as_delay_us(delay: Duration | None) -> int:
    """Validates the argument `delay`, and rounds it up to microseconds. None becomes 0."""
    if delay is None:
        return 0
    return math.ceil(_as_seconds(delay, "delay") * 1_000_000)


def as_keep_results(duration: Duration | None) -> float | None:
    """Validates `keep_results`, and returns it in seconds. It becomes None if it was left out, and 0 if it is None."""
    if duration is NONE:
        return None
    return 0.0 if duration is None else _as_seconds(duration, "keep_results")


def as_retry_delays(first: Duration | None, longest: Duration | None) -> RetryDelays:
    """Validates `retry_delay` and `retry_delay_max`, and returns them in seconds.

    An infinite maximum becomes the longest delay that the group accepts.
    """
    first = plain(first)  # the marker for an argument that was left out becomes None
    longest = plain(longest)
    first_s = None if first is None else _as_seconds(first, "retry_delay")
    if longest in (math.inf, timedelta.max):
        longest = _SECONDS_MAX
    longest_s = None if longest is None else _as_seconds(longest, "retry_delay_max")
    return RetryDelays(first_s, longest_s)


# --- labels

_DEFAULTS: Final[dict[str, Any]] = {"id": None, "replace": False, "lane": None, "lane_limit": 1}
"""The arguments of a label with their defaults, in the order of the parameters of `label_of`."""

_LIMIT_MAX: Final = 2**63 - 1
"""The largest int that can be sent. No lane has that many items."""


def encode_name(name: object, argument: str) -> bytes:
    """Encodes an id or a lane. An int or a UUID equals its text, since one program may have read it from a URL."""
    if isinstance(name, UUID):
        name = str(name)
    if not isinstance(name, str | int) or isinstance(name, bool):
        raise TypeError(f"{argument!r} must be a str, an int or a UUID, not {type(name).__name__}")
    text = str.__str__(name) if isinstance(name, str) else int.__repr__(name)  # the value of an enum, not its name
    if not text:
        raise ValueError(f"{argument!r} must not be empty")
    encoded = text.encode(errors="surrogatepass")
    if len(encoded) > LABEL_BYTES_MAX:
        raise LimitExceeded(
            f"{argument!r} has {len(encoded)} bytes, but the limit is {LABEL_BYTES_MAX} (LABEL_BYTES_MAX)"
        )
    return encoded


def label_of(
    kind: str,
    item_id: str | int | UUID | None,
    replace: bool,
    lane: str | int | UUID | None,
    limit: object,
    *,
    inherited: WireLabel | None = None,
) -> WireLabel | None:
    """Returns the label for a put into a queue of that kind, or None if the put has neither an id nor a lane.

    `inherited` is the label of a `put_many` that calls a subclass's `put`. Its lane applies unless that gives another.
    """
    if replace and item_id is None:
        raise TypeError("'replace' needs an 'id'")
    if lane is None:
        if limit != 1:
            raise TypeError("'lane_limit' needs a 'lane'")
        if item_id is None:
            return inherited
        _, inherited_lane, inherited_limit, _ = inherited or (b"", b"", 1, False)
        return encode_name(item_id, "id"), inherited_lane, inherited_limit, bool(replace)
    if kind != "Queue":
        raise TypeError(
            f"the jobs of a lane run in the order in which they were put, so a {kind} cannot have lanes: use a Queue"
        )
    if limit is not None and (not isinstance(limit, int) or isinstance(limit, bool)):
        raise TypeError(f"'lane_limit' must be an int or None, not {type(limit).__name__}")
    if limit is not None and limit < 1:
        raise ValueError(f"'lane_limit' must be at least 1, or None for no limit, not {limit}")
    encoded_id = b"" if item_id is None else encode_name(item_id, "id")
    return encoded_id, encode_name(lane, "lane"), min(int(limit or 0), _LIMIT_MAX), bool(replace)


def label_in(kind: str, keywords: dict[str, Any]) -> WireLabel | None:
    """Calls `label_of` for a `put` that collects those arguments in `**keywords`, which makes a plain put cheaper."""
    for name in keywords:
        if name not in _DEFAULTS:
            raise TypeError(f"Queue.put() got an unexpected keyword argument {name!r}")
    return label_of(kind, *(_DEFAULTS | keywords).values())
