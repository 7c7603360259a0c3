# SPDX-License-Identifier: Apache-2.0
"""The limit of a ready-made `RateLimiter`: the one case in which the replicas read an object's arguments, so that
programs with a changed limit can take the object over.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import msgpack

__all__ = ["ACCEPTED_MAX", "Rate", "rate_in_answer", "rate_in_arguments"]

ACCEPTED_MAX: Final = 16
"""The most limits given to `resize` that programs may still have, since a program may resize without end."""

ENCODED_BYTES_MAX: Final = 64
"""Two numbers with their names take less. Replicas decode nothing larger."""


class Rate(NamedTuple):
    """The arguments of `RateLimiter`."""

    calls: float
    seconds: float = 1


def rate_in_arguments(made_of: bytes) -> Rate | None:
    """The limit in encoded constructor arguments; None if they are not one."""
    match _decoded(made_of):
        case [list(arguments), dict(named)]:
            return _rate(arguments, named)
    return None


def rate_in_answer(answer: Any) -> Rate | None:
    """The limit in an answer of `resize`; None if it has raised."""
    found = _decoded(answer)
    return _rate(found, {}) if type(found) is tuple else None


def _decoded(data: Any) -> Any:
    """Numbers, lists and dicts are plain msgpack, and a tuple is an extension that holds a list."""
    if type(data) is not bytes or len(data) > ENCODED_BYTES_MAX:
        return None
    try:
        return msgpack.unpackb(data, ext_hook=lambda _, inner: tuple(msgpack.unpackb(inner)))
    except (ValueError, TypeError, OverflowError, msgpack.UnpackException):
        return None


def _rate(arguments: Any, named: dict[str, Any]) -> Rate | None:
    try:
        rate = Rate(*arguments, **named)
    except TypeError:
        return None
    return rate if all(type(number) in {int, float} and number >= 0 for number in rate) else None
