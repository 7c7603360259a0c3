# SPDX-License-Identifier: Apache-2.0
"""Notices when consensus has another leader or ballot, or has had no leader for long."""

from typing import Final

from replicas.paxos.consensus import Consensus

__all__ = ["LeaderView"]

LEADERLESS_MS: Final = 3000
"""Without a leader for this long (several elections' worth), a replica sends its clients on to the others."""


class LeaderView:
    """The leader that consensus reported at the last `update`; None if it knew none."""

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
