# SPDX-License-Identifier: Apache-2.0
"""Measures how long a leader's followers take to store an entry, so that the leader can compare its own disk.

A leader hands over for its disk only if that is much slower than the quickest follower has recently been. Of the
followers with the most entries, it then chooses the one that stored them first. Whether a follower is reachable is
judged only by its answers to heartbeats, which wait for no disk.
"""

from collections import deque

from replicas.paxos.limits import TIMED_ENTRIES


class FollowerDelays:
    """Times one entry after another, from its proposal until the first follower has acknowledged it."""

    __slots__ = ("_delays_ms", "_since_ms", "_slot")

    def __init__(self) -> None:
        self._slot = 0  # the entry that is being timed, or was timed last
        self._since_ms = 0
        self._delays_ms = deque([0], maxlen=TIMED_ENTRIES)  # the last one is that of `_slot`

    def tick(self, now_ms: int, *, proposed: int, acknowledged: int) -> None:
        """Continues to measure, given the last slot that was proposed and the highest that any follower has stored."""
        if acknowledged < self._slot:
            self._delays_ms[-1] = now_ms - self._since_ms
        elif proposed > self._slot:
            self._slot = proposed
            self._since_ms = now_ms
            self._delays_ms.append(0)

    @property
    def longest_ms(self) -> int:
        """The longest of the recent delays, including that of an entry which no follower has stored yet."""
        return max(self._delays_ms)

    def discount_pause(self, late_ms: int) -> None:
        """Discounts a pause of this process, during which the followers' answers could not be read."""
        self._since_ms += late_ms
