# SPDX-License-Identifier: Apache-2.0
"""Gathers the followers that call again after one change has answered many of them.

They come back one by one, mostly just to wait. Each would cost a heartbeat round and a message to the worker and back,
so they share those. They are held until the last has returned, or until the replica's next periodic tasks.
"""

from typing import Final

from replicas.replica.leases.leader_tasks import Reading

__all__ = ["ReturningFollowers"]

GATHERED_MIN: Final = 8
"""If fewer are expected, gathering would save too little to be worth a delay."""


class ReturningFollowers:
    """The followers that a leader expects, and those that it holds."""

    def __init__(self) -> None:
        self.expected = 0
        """How many were answered, and have not called again."""
        self.held: list[Reading] = []
        self._expected_at_tick = 0

    def add(self, reading: Reading) -> list[Reading]:
        """Takes a follower's call. Returns the calls to begin now."""
        self.expected = max(0, self.expected - 1)
        self.held.append(reading)
        is_gathering = len(self.held) > 1 or self.expected >= GATHERED_MIN
        if is_gathering and self.expected:
            return []
        return self._take()

    def tick(self) -> list[Reading]:
        """Returns all held calls. If nothing has happened since the last tick, no more are expected."""
        if self.expected == self._expected_at_tick:
            self.expected = 0
        self._expected_at_tick = self.expected
        return self._take()

    def _take(self) -> list[Reading]:
        held, self.held = self.held, []
        return held
