# SPDX-License-Identifier: Apache-2.0
"""The timeout of an attempt to connect to a replica, which adapts to replicas that are far away or busy."""

from typing import Final

from dthreading._client.discovery.server_rotation import connect_part
lazy from dthreading._client.connection.link import Link

__all__ = ["AttemptTimer"]

ATTEMPTS_PER_LEASE: Final = 6
"""Sets an attempt's timeout, within the bounds below, so that several replicas are tried before the lease ends."""

ATTEMPT_S_MAX: Final = 2.0
"""The upper bound of an attempt's initial timeout, after which the next replica is tried."""

ATTEMPT_S_MIN: Final = 0.25
"""The lower bound of an attempt's timeout."""

ATTEMPT_S_FAR: Final = 10.0
"""How far the timeout may grow for a replica on another machine that connects but is slow."""


class AttemptTimer:
    """Times one attempt after another. `timeout_s` is the initial timeout, below which it never shrinks."""

    def __init__(self, timeout_s: float) -> None:
        self.timeout_s = timeout_s
        self.give_up_at = 0.0
        """When the current attempt times out. It is set by `start`."""
        self._initial_s = timeout_s

    @classmethod
    def for_lease(cls, lease_s: float) -> AttemptTimer:
        """A timer that lets several attempts fit into one lease."""
        return cls(max(ATTEMPT_S_MIN, min(lease_s / ATTEMPTS_PER_LEASE, ATTEMPT_S_MAX)))

    @property
    def started_at(self) -> float:
        """When the current attempt began, moved forward by any time that `extend` or `postpone` has added."""
        return self.give_up_at - self.timeout_s

    def deadline(self, link: Link, *, failures: int) -> float:
        """When to give up `link`, given the number of earlier failures to reach its replica.

        connect() gets only a part of the time, so that an unreachable host is skipped quickly.
        """
        if link.connecting:
            return self.give_up_at - self.timeout_s * (1 - connect_part(failures))
        return self.give_up_at

    def start(self, now: float) -> None:
        """Begins an attempt."""
        self.give_up_at = now + self.timeout_s

    def extend(self, now: float) -> None:
        """Ensures that the current attempt has at least a whole timeout left."""
        self.give_up_at = max(self.give_up_at, now + self.timeout_s)

    def postpone(self, seconds: float) -> None:
        """Delays the end of the current attempt by `seconds`."""
        self.give_up_at += seconds

    def double(self) -> None:
        """Doubles the timeout of later attempts, after one has timed out."""
        self.timeout_s = min(2 * self.timeout_s, ATTEMPT_S_FAR)

    def adapt(self, now: float) -> None:
        """Allows later attempts twice the time of the current one, which has just succeeded."""
        took_s = now - self.started_at
        self.timeout_s = max(self._initial_s, min(2 * took_s, ATTEMPT_S_FAR))
