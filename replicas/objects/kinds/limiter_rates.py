# SPDX-License-Identifier: Apache-2.0
"""Which rate applies to a call of a `RateLimiter`, when programs give different ones.

The rules are those of `Resizable`, except for the rate that the object itself has. That is the one with the longest
period, since its period decides how long the object remembers a call. The leader sends each call to the worker with the
rate of its own session.
"""

from typing import Any, Final

from replicas.classes.worker_messages import with_rate
from replicas.objects.base import Replicated
from replicas.objects.given_arguments import Given, with_seen
from replicas.objects.rate_limits import Rate, rate_in_arguments

__all__ = ["given_rate", "note_rate", "payload_with_rate"]

_RATE: Final = 0
"""The position under which `GivenArguments` has a rate."""


def given_rate(rate: Rate | None) -> Given:
    """Returns what is to be recorded of an attachment with that rate."""
    return () if rate is None else ((_RATE, tuple(rate)),)


def note_rate(limiter: Replicated, rates: tuple[Rate, ...], given: Given) -> Rate | None:
    """Notes the rate of a new attachment, or with nothing `given` those of the running programs after a reset.

    `rates` are the limiter's. Returns the rate that it must take over, if any.
    """
    if limiter.given is None:
        return None
    running = sorted(map(_in_floats, limiter.given.values(_RATE)))
    own = rate_in_arguments(limiter.arguments[1])
    new = [rate for _, rate in given] or running
    seen = [*limiter.seen_limits, *map(tuple, rates), *(rate for _, rate in given_rate(own))]
    if not limiter.has_own_limits and all(rate in seen for rate in new):
        return None
    ends_resize = bool(rates) and not limiter.has_own_limits
    limiter.has_own_limits = True
    limiter.seen_limits = with_seen((), *seen, *new)
    longest = max(map(Rate._make, running), key=lambda rate: (rate.period, rate))
    # A new rate for the object makes the worker load it again, so it keeps one that has the right period.
    return longest if ends_resize or own is None or own.period != longest.period else None


def _in_floats(rate: tuple[float, ...]) -> tuple[float, ...]:
    """Returns the same for 2 and 2.0, of which replicas may have kept either."""
    return tuple(map(float, rate))


def payload_with_rate(limiter: Replicated, session: int, payload: tuple[Any, ...]) -> tuple[Any, ...]:
    """Returns a call's method and arguments for the worker, with the session's rate unless `resize` overrides that."""
    if not limiter.has_own_limits or limiter.given is None:
        return payload
    method, *others = payload
    return with_rate(method, limiter.given.of_session(session, _RATE, ())), *others
