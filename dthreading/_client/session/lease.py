# SPDX-License-Identifier: Apache-2.0
"""The client's view of its lease: how long it may assume that its session is alive. Reads no clock itself.

The client counts from when the last acknowledged keepalive was *sent*, and the leader from when it arrived. A margin
covers clocks of different rates. So the client knows of a loss before the group gives anything away.

A process that was suspended past the end of its lease could not renew it, and the group may have given its session a
grace period. Such a lease is briefly *in doubt*: it is not relied on, but an acknowledged keepalive still renews it.
The same goes for a process whose serving thread is starved, and reads each acknowledgement late.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

__all__ = ["Lease", "State"]

CLOCK_RATE_MARGIN: Final = 0.01
"""How far apart the rates of two clocks may be: NTP slews by at most 0.05 %, bare crystals by far less than 1 %."""

LEASE_MARGIN_S: Final = 0.05
"""A fixed margin on top: the leader checks its deadlines once a tick, and reads its clock in milliseconds."""

KEEPALIVES_PER_LEASE: Final = 3
"""Two may be lost before the lease expires."""

JEOPARDY_PART: Final = 0.5
"""The part of a lease without an acknowledged keepalive after which it is in jeopardy: the second one is overdue."""

LAST_PART: Final = 0.1
"""A process was suspended if one `observe` comes before jeopardy, and the next with only this part of the lease
left.
"""

STALLS_MAX: Final = 12
"""For how many stalls of a starved thread a lease may be in doubt: enough to reconnect and renew it. The limit lets a
process that is both starved and cut off learn of its loss.
"""

STARVED_LEASES_MAX: Final = 3
"""The same limit in leases, for long stalls."""


class State(Enum):
    """What a client knows of its session."""

    NEW = "the group has not answered yet"
    CONNECTED = "the lease runs"
    JEOPARDY = "it may be lost: no keepalive was acknowledged for half a lease"
    LOST = "it is lost, for ever: what it held may be another's by now"
    CLOSED = "we have ended it"


class Lease:
    """One session's lease. Any thread may call `valid`; the rest is for the thread that serves the session.

    Args:
        ttl_s: the lease that the group granted.
        since: when the session's `Open` was first sent.
        doubt_s: how long it may be in doubt.

    """

    __slots__ = (
        "_beats", "_deadline", "_doubt_s", "_doubt_until", "_expired", "_jeopardy_at", "_observed_at", "beat",
        "keepalive_at", "stall_s", "ttl_s",
    )  # fmt: skip

    def __init__(self, ttl_s: float, since: float, doubt_s: float = 0.0) -> None:
        self.ttl_s = ttl_s
        self.beat = 0
        """The number of the last keepalive."""
        self.keepalive_at = since
        self.stall_s = 0.0
        """While the serving thread is starved, how long one of its steps may take; else 0."""
        self._beats: dict[int, float] = {}
        self._expired = False
        """Invariant: never reset. Set by any thread that finds the deadline passed."""
        self._doubt_s = doubt_s
        self._observed_at = self._doubt_until = since
        self._renew(since)

    def _renew(self, sent: float) -> None:
        self._deadline = sent + self.ttl_s * (1 - CLOCK_RATE_MARGIN) - LEASE_MARGIN_S
        self._jeopardy_at = sent + self.ttl_s * JEOPARDY_PART

    def valid(self, now: float) -> bool:
        """False is final: a late acknowledgement does not revive it, even one that another thread is handling now."""
        if self._expired:
            return False
        if now >= self._deadline:
            self._expired = True
            return False
        return True

    def runs(self, now: float) -> bool:
        """As `valid`, but it does not mark the lease as expired."""
        return now < self._deadline and not self._expired

    def in_doubt(self, now: float) -> bool:
        """Whether the deadline has passed but the group may still renew it. A call of `valid` expires it for good."""
        return now >= self._deadline and not self._expired and (self._was_suspended(now) or now < self._expiry())

    def _expiry(self) -> float:
        """The deadline, or the end of the doubt after it."""
        starved_s = min(STALLS_MAX * self.stall_s, STARVED_LEASES_MAX * self.ttl_s) if self._doubt_s else 0.0
        return max(self._deadline + starved_s, self._doubt_until)

    def observe(self, now: float) -> None:
        """Notes that the serving thread is running, to detect when the process was suspended."""
        if self._was_suspended(now):
            self._doubt_until = now + self._doubt_s
        self._observed_at = now

    def _was_suspended(self, now: float) -> bool:
        is_late = self._observed_at < self._jeopardy_at and now >= self._deadline - self.ttl_s * LAST_PART
        return is_late and self._doubt_s > 0

    def in_jeopardy(self, now: float) -> bool:
        """No keepalive that was sent within half a lease is acknowledged."""
        return now >= self._jeopardy_at

    @property
    def unanswered(self) -> bool:
        """Whether a keepalive is unanswered."""
        return bool(self._beats)

    def next_beat(self, now: float) -> int:
        """Records that a keepalive is sent now, and returns its number."""
        self.beat += 1
        self._beats[self.beat] = now
        self.keepalive_at = now + self.ttl_s / KEEPALIVES_PER_LEASE
        return self.beat

    def acknowledged(self, beat: int, now: float) -> bool:
        """Renews the lease for an acknowledged keepalive. False: it is unknown (a duplicate), or came too late."""
        sent = self._beats.get(beat)
        if sent is None or not (self.in_doubt(now) or self.valid(now)):
            return False
        self._beats = {other: when for other, when in self._beats.items() if other > beat}
        self._renew(sent)
        return True

    def next_at(self, now: float, *, sending: bool) -> float:
        """The time of the next event: a keepalive (if `sending`), jeopardy, or expiry."""
        next_at = self._expiry() if now >= self._jeopardy_at else self._jeopardy_at
        return min(next_at, self.keepalive_at) if sending else next_at
