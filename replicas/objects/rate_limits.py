# SPDX-License-Identifier: Apache-2.0
"""Decodes the limit of a ready-made `RateLimiter`.

The arguments of users' objects are otherwise opaque to the replicas. They read a limiter's so that a program with a
changed limit can go on using the existing object.
"""

import math
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgpack

__all__ = ["Rate", "encode_rate", "rate_in_answer", "rate_in_arguments"]

ENCODED_BYTES_MAX: Final = 64
"""The largest input that is decoded. Two numbers with their keywords take less."""


class Rate(NamedTuple):
    """The arguments of `RateLimiter`."""

    calls: float
    seconds: float = 1

    @property
    def period(self) -> float:
        """For how long a call counts. A fraction of calls is rounded up, and the period grows to match."""
        if 0 < self.calls < math.inf:
            return self.seconds * (math.ceil(self.calls) / self.calls)
        return self.seconds


def encode_rate(rate: Rate) -> bytes:
    """The inverse of `rate_in_arguments`."""
    encoded: bytes = msgpack.packb([[*rate], {}])
    return encoded


def rate_in_arguments(encoded: bytes) -> Rate | None:
    """Returns the limit in encoded constructor arguments, or None if they are not a valid limit."""
    match _decode(encoded):
        case [list(arguments), dict(keywords)]:
            return _make_rate(arguments, keywords)
    return None


def rate_in_answer(answer: object) -> Rate | None:
    """Returns the limit that `RateLimiter.resize` has answered, or None if the method has raised."""
    decoded = _decode(answer)
    if type(decoded) is not tuple:
        return None
    return _make_rate(decoded, {})


def _decode(data: object) -> object:
    """Returns the decoded value, or None if `data` is invalid or too large.

    Numbers, lists and dicts are plain msgpack, and a tuple is an extension type that holds a list.
    """
    if type(data) is not bytes or len(data) > ENCODED_BYTES_MAX:
        return None
    try:
        return msgpack.unpackb(data, ext_hook=lambda _, inner: tuple(msgpack.unpackb(inner)))
    except ValueError, TypeError, OverflowError, msgpack.UnpackException:
        return None


def _make_rate(arguments: Sequence[float], keywords: dict[str, float]) -> Rate | None:
    """Returns the `Rate` with these untrusted arguments, or None unless they are non-negative numbers."""
    try:
        rate = Rate(*arguments, **keywords)
    except TypeError:
        return None
    if all(type(number) in {int, float} and number >= 0 for number in rate):
        return rate
    return None
