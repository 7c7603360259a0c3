# SPDX-License-Identifier: Apache-2.0
"""Tracks two facts about a replica's progress: whether it is catching up, and whether its leader has changed."""

from typing import Final

from replicas.paxos.consensus import Consensus

LAG_MS_MAX: Final = 10_000
"""A follower that needs longer for a target is catching up. It is enough for several syncs on a very slow disk."""

PAUSE_MS: Final = 3000
"""After so long without an update, the process was paused, and what it has heard of the leader is out of date."""


class FollowerLag:
    """Decides whether a follower is catching up, so that operators stop no other member meanwhile.

    A count of entries would say nothing, since a thousand of them may be a few bytes or gigabytes. So the follower
    notes the leader's last chosen slot as its *target*, and measures how long it takes to apply that. Then it notes the
    next one.

    A member that answers heartbeats may still store nothing. The result decides only what the follower reports, as in
    `status` and `/readyz`, and never a vote.
    """

    __slots__ = ("_target", "_target_ms", "_updated_ms", "is_catching_up")

    def __init__(self) -> None:
        self.is_catching_up = True
        """Set whenever entries may have been missed, and cleared when a target is reached in time."""
        self._target: int | None = None
        self._target_ms = 0
        """When the target was noted."""
        self._updated_ms = 0

    def lose_leader(self) -> None:
        """Records that the follower hears no leader, and so does not know what it is missing."""
        self.is_catching_up = True
        self._target = None

    def need_snapshot(self, slot: int, now_ms: int) -> None:
        """Records that the follower can get the entry in `slot` only as part of a peer's snapshot."""
        self.is_catching_up = True
        if self._target is None or self._target < slot:
            self._target = slot
            self._target_ms = now_ms

    def update(self, applied: int, leader_commit: int, now_ms: int) -> None:
        """Call often while a leader is heard. `leader_commit` is the last slot that it has reported as chosen."""
        was_paused = now_ms - self._updated_ms > PAUSE_MS
        self._updated_ms = now_ms
        if was_paused and self._target is not None:
            self.lose_leader()
            return
        is_in_time = now_ms - self._target_ms <= LAG_MS_MAX
        if self._target is not None and applied < self._target:
            if not is_in_time:
                self.is_catching_up = True
            return
        if applied >= leader_commit or (self._target is not None and is_in_time):
            self.is_catching_up = False
        self._target = leader_commit
        self._target_ms = now_ms


LEADERLESS_MS: Final = 3000
"""Without a leader for this long (several elections' worth), a replica sends its clients on to the others."""


class LeaderView:
    """Notices when consensus has another leader or ballot, or has had no leader for long.

    `leader` is the leader that consensus reported at the last `update`, or None if it knew none.
    """

    def __init__(self, paxos: Consensus, now_ms: int) -> None:
        self.leader: int | None = None
        self._paxos = paxos
        self._promised = paxos.promised
        self._follows = False  # a leader may be known before it is followed: see `Paxos.follows`
        self._waiting_since_ms = now_ms

    def is_current(self) -> bool:
        """Whether the leader, the promised ballot and `follows` are as they were at the last `update`."""
        paxos = self._paxos
        return paxos.leader == self.leader and paxos.promised == self._promised and paxos.follows == self._follows

    def update(self, now_ms: int) -> None:
        """Records what consensus says now, and restarts the wait for a leader."""
        self.leader = self._paxos.leader
        self._promised = self._paxos.promised
        self._follows = self._paxos.follows
        self.restart_wait(now_ms)

    def has_waited_too_long(self, now_ms: int) -> bool:
        """Whether there has been no leader for `LEADERLESS_MS`."""
        return self.leader is None and now_ms - self._waiting_since_ms > LEADERLESS_MS

    def restart_wait(self, now_ms: int) -> None:
        """Counts the time without a leader from now on."""
        self._waiting_since_ms = now_ms
