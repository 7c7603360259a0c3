# SPDX-License-Identifier: Apache-2.0
"""The election timer: which leader was heard, how long ago, and when this replica starts an election."""

from __future__ import annotations

from collections.abc import Callable

from replicas.paxos.consensus import Timing


class ElectionTimer:
    """The timing of elections; the votes are in candidate.py."""

    __slots__ = ("_heard_ms", "_rng", "_timeout_ms", "_timing", "deadline_ms", "leader")

    def __init__(self, timing: Timing, rng: Callable[[], float], now_ms: int) -> None:
        self._timing = timing
        self._rng = rng
        self._heard_ms = now_ms
        self._timeout_ms = self.draw_timeout_ms()
        self.leader: int | None = None
        # A group that starts together has nobody to wait for; the pre-vote keeps a late one from disturbing.
        self.deadline_ms = now_ms + int(timing.election_ms * rng())

    def draw_timeout_ms(self) -> int:
        """One to two election timeouts, at random, so that candidates rarely collide."""
        return self._timing.election_ms + int(self._timing.election_ms * self._rng())

    def heard(self, leader: int, now_ms: int) -> None:
        """An Accept of `leader` has arrived, and no promise of ours contradicts it."""
        self.leader = leader
        self._heard_ms = now_ms
        self.deadline_ms = now_ms + self._timeout_ms

    def wait(self, now_ms: int) -> None:
        """There is no leader, but there may soon be one: restart the timer with a new timeout."""
        self.leader = None
        self._timeout_ms = self.draw_timeout_ms()
        self.deadline_ms = now_ms + self._timeout_ms

    def live_leader(self, now_ms: int) -> int | None:
        """The leader, if it was heard within the election timeout."""
        return self.leader if now_ms - self._heard_ms < self._timing.election_ms else None

    @property
    def idle_until_ms(self) -> int:
        """Before this time neither does the leader time out, nor an election start."""
        return min(self.deadline_ms, self._heard_ms + self._timing.election_ms)

    def paused(self, late_ms: int, deadline_ms: int) -> None:
        """The process was paused for so long: nobody times out before the unread messages have been read."""
        self._heard_ms += late_ms
        self.deadline_ms = max(self.deadline_ms, deadline_ms)
