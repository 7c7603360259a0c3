# SPDX-License-Identifier: Apache-2.0
"""Which replica to dial next, and when: round robin with backoff. Reads no clock and does no I/O.

The leader is preferred, since other replicas have to forward everything to it. But any replica will do, and one that
could not be reached is avoided for a while, even if it is said to lead. A client of another replica tries the leader
again and again, with growing pauses.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

__all__ = ["Route", "connect_part"]

DELAY_FIRST_S: Final = 0.02
"""The pause after the first full round without success; doubled for each further round."""

DELAY_MAX_S: Final = 0.5
"""The longest pause between two rounds: how much a client may lag behind a group that has come back."""

AVOID_S: Final = 3.0
"""How long a failed server is skipped while there are others, even if it is said to lead: detecting that a host is cut
off takes as long as electing another leader.
"""

MOVE_PAUSE_S_MAX: Final = 60.0
"""The pause between attempts to move to one leader doubles from `AVOID_S` up to this, which is how long a client may
stay at a follower after a partition has healed.
"""

CONNECT_PART_FIRST: Final = 1 / 6
"""The part of an attempt's time that connect() may take at first. It needs one of the attempt's six round trips, and so
all the unreachable replicas of a group are passed over well within a lease.
"""

SERVERS_MAX: Final = 64
"""The most servers that are remembered, including those learned from replicas. No group is nearly as large."""


def connect_part(failures: int) -> float:
    """The part of an attempt's time that connect() may take. It doubles with each failure, for a distant replica."""
    return min(CONNECT_PART_FIRST * (1 << min(failures, 10)), 1.0)


class Route:
    """The servers of one group, and what is known of them.

    Args:
        servers: as configured, in the order to try.
        jitter: returns numbers in [0, 1), which spread out the clients' reconnects.

    """

    def __init__(self, servers: Sequence[str], jitter: Callable[[], float]) -> None:
        self._configured = tuple(servers)
        self._servers = list(servers)
        self._found: tuple[str, ...] = ()
        self.members: tuple[str, ...] = ()
        """As a replica has last reported them."""
        self._jitter = jitter
        self.leader = ""
        """As a replica has last reported it; "" if that did not know."""
        self._at = 0
        self._tried = 0
        """Servers dialed since the last success."""
        self._failed: dict[str, float] = {}
        self._refusing: set[str] = set()
        """Servers that rejected us the last time they were dialed."""
        self._away: set[str] = set()
        """Servers that were unreachable. A later rejection at that address may come from another program."""
        self._moving_to = ""
        self._moves = 0
        """The attempts to move to `_moving_to` since it last accepted our session."""
        self._move_at = 0.0
        self.dial_at = 0.0

    @property
    def is_before_first_attempt(self) -> bool:
        """Whether no server was dialed since the last connection."""
        return self._tried == 0

    @property
    def is_first_attempt(self) -> bool:
        """Whether exactly one was."""
        return self._tried == 1

    @property
    def rounds(self) -> int:
        """How often all servers had been dialed before the last one was."""
        return max(self._tried - 1, 0) // len(self._servers)

    def next(self, now: float) -> str:
        """The server to dial now: the leader, else the next that did not fail a moment ago, else just the next."""
        server = self._choose(now)
        self.dialed(server)
        return server

    def dialed(self, server: str) -> None:
        """Notes an attempt at that server."""
        self._tried += 1
        self._refusing.discard(server)

    def _choose(self, now: float) -> str:
        if self.leader and self._usable(self.leader, now):
            return self.leader
        for _ in self._servers:
            if self._usable(server := self._rotate(), now):
                return server
        return self._rotate()

    def _rotate(self) -> str:
        server = self._servers[self._at % len(self._servers)]
        self._at += 1
        return server

    def failed(self, server: str, now: float) -> None:
        """Notes a failed attempt, and schedules the next: at once, or after a pause if all servers were tried."""
        self._failed[server] = now
        if server not in self._refusing:
            self._away.add(server)
        if server == self.leader:
            self.leader = ""
        rounds = self._tried // len(self._servers)
        if rounds == 0:
            self.dial_at = now
            return
        pause = min(DELAY_FIRST_S * 2 ** min(rounds - 1, 10), DELAY_MAX_S)
        self.dial_at = now + pause * (0.5 + self._jitter() / 2)

    def refused(self, server: str, *, by_group: bool) -> bool:
        """Notes a rejection. True: no other server is likely to accept us, so waiting is pointless.

        Args:
            server: the one that was dialed.
            by_group: the rejection is the group's, and its other replicas will repeat it. If not, another program has
                the address, and the unreachable replicas may be back soon, provided that they make a quorum.

        """
        self._refusing.add(server)
        count, refusing = len(self._servers), len(self._refusing.intersection(self._servers))
        return refusing == count or (self._tried >= count and (by_group or 2 * refusing > count))

    def was_unreachable(self, server: str) -> bool:
        """Whether the server was unreachable at some time since the last connection."""
        return server in self._away

    def succeeded(self, server: str) -> None:
        """The group has accepted our session at that server."""
        self._tried = 0
        self._refusing.clear()
        self._away.clear()
        self._failed.pop(server, None)
        if server == self._moving_to:
            self._moving_to = ""

    def lost(self, now: float) -> None:
        """A connection that had worked has ended: dial again at once."""
        self._tried = 0
        self.dial_at = now

    def told(self, servers: Sequence[str]) -> None:
        """Sets the members as a replica reports them. They are tried last."""
        self.members = tuple(servers)
        self._merge_servers()

    def found(self, servers: Sequence[str]) -> None:
        """Sets the members as DNS reports them. If some are new they are tried next, since all members that were known
        before may be gone.
        """
        if not set(self._servers).issuperset(servers):
            self._at = len(self._configured)
        self._found = tuple(servers)
        self._merge_servers()

    def _merge_servers(self) -> None:
        self._servers = list(dict.fromkeys((*self._configured, *self._found, *self.members)))[:SERVERS_MAX]

    def leads(self, server: str) -> None:
        """Sets the leader as a replica reports it; "" if it does not know."""
        self.leader = server

    def should_move(self, server: str, address: str, now: float) -> bool:
        """Whether a client connected to `server`, at `address`, should try to reach the leader now."""
        if self.leader == self._moving_to and now < self._move_at:
            return False
        return self.leader not in {"", server, address} and self._usable(self.leader, now)

    def begin_move(self, now: float) -> tuple[str, int]:
        """Returns the leader, and how many moves to it have failed. This one counts as failed until `succeeded`."""
        failures = self._moves if self.leader == self._moving_to else 0
        self._moving_to, self._moves = self.leader, failures + 1
        self._move_at = now + min(AVOID_S * 2 ** min(failures, 10), MOVE_PAUSE_S_MAX)
        return self.leader, failures

    def _usable(self, server: str, now: float) -> bool:
        failed = self._failed.get(server)
        return failed is None or now - failed > AVOID_S
