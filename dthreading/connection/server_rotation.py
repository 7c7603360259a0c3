# SPDX-License-Identifier: Apache-2.0
"""Which replica to dial next, and when. Reads no clock, knows no socket: names of servers in, names out.

The leader is preferred, since any other replica has to pass everything on to it; but any replica will do, and one that
could not be reached is left alone for a while even if everybody calls it the leader.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

__all__ = ["Route"]

DELAY_FIRST_S: Final = 0.02
"""After a first full round without success; doubled for each further one."""

DELAY_MAX_S: Final = 0.5
"""The longest pause between two rounds: how much a client may lag behind a group that has come back."""

AVOID_S: Final = 3.0
"""How long a server that failed is not dialed while there are others, and not taken for the leader, whoever says so: to
find out that a host is cut off takes as long as to elect another leader."""

SERVERS_MAX: Final = 64
"""Servers kept in mind, those that replicas told us of included: no group is nearly as large."""


class Route:
    """The servers of one group, and what is known of them.

    Args:
        servers: as configured, in the order to try.
        luck: numbers in [0, 1), which spread the clients of a group that comes back over time.

    """

    def __init__(self, servers: Sequence[str], luck: Callable[[], float]) -> None:
        self._configured = tuple(servers)
        self._servers = list(servers)
        self._found: tuple[str, ...] = ()
        self._told: tuple[str, ...] = ()
        self._luck = luck
        self._leader = ""
        self._at = 0
        self._tried = 0
        """Dialed since the last success."""
        self._failed: dict[str, float] = {}
        self._refusing: set[str] = set()
        """Those that would not have us the last time that they were dialed."""
        self._away: set[str] = set()
        """Those that have failed without refusing us: whoever refuses us there later may be somebody else."""
        self.dial_at = 0.0

    @property
    def begins(self) -> bool:
        """Whether nobody was dialed since the last connection."""
        return self._tried == 0

    @property
    def at_first(self) -> bool:
        """Whether one was."""
        return self._tried == 1

    @property
    def members(self) -> tuple[str, ...]:
        """Of the group, as a replica has told them last."""
        return self._told

    def next(self, now: float) -> str:
        """The server to dial now: the leader, else the next that did not fail a moment ago, else just the next."""
        self._tried += 1
        server = self._choose(now)
        self._refusing.discard(server)
        return server

    def _choose(self, now: float) -> str:
        if self._leader and self._usable(self._leader, now):
            return self._leader
        for _ in self._servers:
            if self._usable(server := self._turn(), now):
                return server
        return self._turn()

    def _turn(self) -> str:
        server = self._servers[self._at % len(self._servers)]
        self._at += 1
        return server

    def failed(self, server: str, now: float) -> None:
        """It could not be reached, or does not serve: on to the next, after a pause when all have been tried."""
        self._failed[server] = now
        if server not in self._refusing:
            self._away.add(server)
        if server == self._leader:
            self._leader = ""
        rounds = self._tried // len(self._servers)
        if rounds == 0:
            self.dial_at = now
            return
        pause = min(DELAY_FIRST_S * 2 ** min(rounds - 1, 10), DELAY_MAX_S)
        self.dial_at = now + pause * (0.5 + self._luck() / 2)

    def refused(self, server: str, *, by_group: bool) -> bool:
        """It will not have us. True: nor will anybody else, as far as is known, so there is nothing to wait for.

        Args:
            server: the one that was dialed.
            by_group: the group says so, and its other replicas will say the same. If not, a stranger has the address,
                and the replicas that could not be reached may be back in a moment, if they make a quorum.

        """
        self._refusing.add(server)
        count, refusing = len(self._servers), len(self._refusing.intersection(self._servers))
        return refusing == count or (self._tried >= count and (by_group or 2 * refusing > count))

    def was_away(self, server: str) -> bool:
        """Whether there was a time since the last connection when nobody served there, and nobody refused us."""
        return server in self._away

    def succeeded(self, server: str) -> None:
        """The group has taken our session up there."""
        self._tried = 0
        self._refusing.clear()
        self._away.clear()
        self._failed.pop(server, None)

    def lost(self, now: float) -> None:
        """A connection that had worked has ended: dial again at once."""
        self._tried = 0
        self.dial_at = now

    def told(self, servers: Sequence[str]) -> None:
        """The members of the group, as a replica has them now: tried after the others."""
        self._told = tuple(servers)
        self._list()

    def found(self, servers: Sequence[str]) -> None:
        """The same, as a name server has them: tried next when there are new ones among them, since whoever was told of
        members long ago may know nobody who is left.
        """
        if not set(self._servers).issuperset(servers):
            self._at = len(self._configured)
        self._found = tuple(servers)
        self._list()

    def _list(self) -> None:
        self._servers = list(dict.fromkeys((*self._configured, *self._found, *self._told)))[:SERVERS_MAX]

    def leads(self, server: str) -> None:
        """A replica says who leads; "" when it does not know."""
        self._leader = server

    def should_move(self, server: str, address: str, now: float) -> bool:
        """Whether whoever is connected to `server`, which has this `address`, had better go to the leader."""
        return bool(self._leader) and self._leader not in {server, address} and self._usable(self._leader, now)

    def _usable(self, server: str, now: float) -> bool:
        failed = self._failed.get(server)
        return failed is None or now - failed > AVOID_S
