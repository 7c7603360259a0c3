# SPDX-License-Identifier: Apache-2.0
"""Reads the holders and rates of the ready-made classes `Claim`, `Election` and `RateLimiter`.

These classes come with the library, and run in a worker like any user's class. So their state and arguments are opaque
bytes to the replicas, which load no pickle. This module has the three exceptions:

- The replicas record who has taken a `Claim`, for operators.
- They find the leader of an `Election`, or of a subclass, by searching the bytes of its state. The names of its
  attributes cannot change, since they are part of the digests of users' subclasses. Nor can the search: its result
  decides whether a deletion with `only_unused` succeeds, so a stored log must get the same result for every state.
- They decode the rate of a `RateLimiter`, so that a program with a changed rate can go on using the existing object.

When programs give different rates, the rules are those of `Resizable`, except for the rate that the object itself has.
That is the rate with the longest period, since its period decides how long the object remembers a call. The leader
sends each call to the worker with the rate of the call's own session.
"""

import math
import re
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import msgpack

from replicas.classes.worker_messages import with_rate
from replicas.migration.versions import TAKERS_SINCE
from replicas.objects.base import Replicated, Services
from replicas.objects.given_arguments import GivenValues, with_seen

# --- The taker of a Claim

_TAKER_SHOWN: Final = 200
"""The most characters of the label of a claim's taker in a summary."""

_PACKED_NONE: Final = b"\xc0"
"""None in msgpack, which `Claim.take` answers when it fails."""


class ClaimTaker(NamedTuple):
    """The session that has taken a claim."""

    label: str
    is_saved: bool
    """Whether snapshots include it: only if it took the claim at a machine version whose replicas all record that."""

    @classmethod
    def of(cls, machine: Services, session: int) -> ClaimTaker:
        """The record of a session that takes a claim now."""
        return cls(machine.label_of(session), is_saved=machine.limits.machine_version >= TAKERS_SINCE)

    def summary(self, until_ms: int) -> dict[str, object]:
        """The fields that a taken claim adds to `Replicated.summary`. `taken_until` is in seconds since 1970."""
        return {"taken_by": self.label[:_TAKER_SHOWN], "taken_until": until_ms // 1000}


NO_TAKER: Final = ClaimTaker("", is_saved=False)
"""Stands for the taker of a claim that was never taken, or whose taker a snapshot has omitted."""


def is_taken(answer: object) -> bool:
    """Whether this answer of `Claim.take` reports success. Only a returned value is bytes; an exception is not."""
    return type(answer) is bytes and answer != _PACKED_NONE


# --- The leader of an Election

_WHO: Final = re.compile(rb"\x8c\x04_who\x94(?:\x8c.(\d{0,20})\x94|h.)\x8c\x05_name\x94", re.DOTALL)
"""In a pickle, a short string has 0x8c and its length before it, and 0x94 after it. "h" repeats an earlier one."""

_FENCE: Final = re.compile(rb"\x8c\x06_fence\x94(K.|M..|J....|\x8a.{6})", re.DOTALL)
"""An integer has one of these letters, and then one, two or four bytes. A greater one has 0x8a, its length, and five or
more bytes, the lowest first.
"""

_SEARCHED_BYTES_MAX: Final = 4096
"""Bounds the cost of a listing. The attribute comes first, unless a subclass sets its own before it."""


def leader_in(image: bytes) -> int | None:
    """Returns the leading session in an election's image, or None if there is none or a subclass's data hides it."""
    found = _WHO.search(image, 0, _SEARCHED_BYTES_MAX)
    return int(found[1]) if found and found[1] else None


def names_no_leader(image: bytes) -> bool:
    """Whether the image is known to have no leader."""
    found = _WHO.search(image, 0, _SEARCHED_BYTES_MAX)
    return found is not None and found[1] == b""


def term_in(image: bytes) -> bytes:
    """Returns a value that changes with each new leader. It is empty if a subclass's data hides it."""
    found = _FENCE.search(image, 0, _SEARCHED_BYTES_MAX)
    return found[1] if found else b""


# --- The rate of a RateLimiter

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


# --- Programs with different rates

_RATE: Final = 0
"""The position under which `GivenArguments` has a rate."""


def given_rate(rate: Rate | None) -> GivenValues:
    """Returns the values to record for an attachment with this rate."""
    return () if rate is None else ((_RATE, tuple(rate)),)


def note_rate(limiter: Replicated, rates: tuple[Rate, ...], given: GivenValues) -> Rate | None:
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
    """Converts a rate to floats, since one replica may have recorded 2 where another has 2.0."""
    return tuple(map(float, rate))


def payload_with_rate(limiter: Replicated, session: int, payload: tuple[Any, ...]) -> tuple[Any, ...]:
    """Returns a call's method and arguments for the worker, with the session's rate unless `resize` overrides that."""
    if not limiter.has_own_limits or limiter.given is None:
        return payload
    method, *others = payload
    return with_rate(method, limiter.given.of_session(session, _RATE, ())), *others
