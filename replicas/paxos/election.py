# SPDX-License-Identifier: Apache-2.0
"""The election timer: which leader was heard, how long ago, and when this replica starts an election.

No election times out for a slow disk. A candidate keeps its ballot until a quorum has promised it, or a member reports
a higher one. A replica whose promise is not durable yet neither stands nor grants a pre-vote. It then waits several
times as long as that sync took, since the candidate may need further syncs. The wait is bounded, and ends when the
replica hears a leader.
"""

from collections.abc import Callable

from replicas.paxos.consensus import Timing
from replicas.paxos.limits import CANDIDATE_SYNCS


class ElectionTimer:
    """The timing of elections; the votes are in candidate.py. `rng` returns a random number from 0 to 1."""

    __slots__ = (
        "_heard_ms",
        "_rng",
        "_timeout_ms",
        "_timing",
        "candidate_deadline_ms",
        "deadline_ms",
        "leader",
        "promising_since_ms",
    )

    def __init__(self, timing: Timing, rng: Callable[[], float], now_ms: int) -> None:
        self._timing = timing
        self._rng = rng
        self._heard_ms = now_ms
        self._timeout_ms = self.draw_timeout_ms()
        self.leader: int | None = None
        """The leader that was heard last, however long ago. None at the start, and after `forget_leader`."""
        # The first election comes early, since replicas that start together have no leader to wait for. If there is a
        # leader already, the pre-vote keeps this replica from disturbing it.
        self.deadline_ms = now_ms + int(timing.election_ms * rng())
        self.promising_since_ms: int | None = None
        """When this replica made its latest promise, or None if that is on its disk."""
        self.candidate_deadline_ms = now_ms
        """Until when the candidate that has this replica's promise may still be waiting for disks."""

    def draw_timeout_ms(self) -> int:
        """One to two election timeouts, at random, so that candidates rarely collide."""
        return self._timing.election_ms + int(self._timing.election_ms * self._rng())

    def heard(self, leader: int, now_ms: int) -> None:
        """Restarts the timer, since `leader` was heard under a ballot that is not below our promise."""
        self.leader = leader
        self._heard_ms = now_ms
        self.deadline_ms = now_ms + self._timeout_ms

    def forget_leader(self, now_ms: int) -> None:
        """Forgets the leader, and waits a new random timeout for the next one before starting an election."""
        self.leader = None
        self._timeout_ms = self.draw_timeout_ms()
        self.deadline_ms = now_ms + self._timeout_ms

    def promise_is_durable(self, now_ms: int) -> None:
        """Allows the candidate time for its further syncs, on the assumption that they take as long as this one.

        A sync counts with `disk_ms` at most, so that a disk which has hung does not delay the next election for long.
        """
        assert self.promising_since_ms is not None
        sync_ms = min(now_ms - self.promising_since_ms, self._timing.disk_ms)
        self.candidate_deadline_ms = now_ms + CANDIDATE_SYNCS * sync_ms
        self.promising_since_ms = None

    def live_leader(self, now_ms: int) -> int | None:
        """The leader, if it was heard within the election timeout."""
        if now_ms - self._heard_ms < self._timing.election_ms:
            return self.leader
        return None

    @property
    def idle_until_ms(self) -> int:
        """The earliest time at which the leader may time out or an election may start."""
        return min(self.deadline_ms, self._heard_ms + self._timing.election_ms)

    def discount_pause(self, late_ms: int, deadline_ms: int) -> None:
        """Discounts a pause of this process of `late_ms`, during which the leader's messages could not be read.

        No election starts before `deadline_ms`, which leaves time to read them.
        """
        self._heard_ms += late_ms
        self.deadline_ms = max(self.deadline_ms, deadline_ms)
