# SPDX-License-Identifier: Apache-2.0
"""Decides when a leader proposes its queued commands, so that as many as possible share one round and its sync.

Commands are held back briefly for two reasons: nobody is waiting for their answers (`EarlyReleases`), or more commands
are about to come (`Gathering`).

A *round* is one iteration of a replica's loop with one sync, and costs as much as several commands.
"""

from __future__ import annotations

from collections import deque

from replicas.machine.core import Machine
from replicas.paxos.consensus import Consensus
from replicas.replica.clients.early_releases import EarlyReleases
from replicas.replica.clients.gathering import ROUND_MS, Gathering
from replicas.replica.clients.locations import ClientLocations
from replicas.replica.members.version_upgrade import VersionUpgrade
from replicas.replica.output import ReplicaOutput

__all__ = ["RoundScheduler"]


class RoundScheduler:
    """Passes the commands in `queued` to consensus when they are due. The replica appends to that deque."""

    def __init__(
        self, paxos: Consensus, queued: deque[bytes], upgrading: VersionUpgrade, locations: ClientLocations
    ) -> None:
        self._paxos = paxos
        self._queued = queued
        self._upgrading = upgrading
        self._locations = locations
        self.releases = EarlyReleases()
        self.gathering = Gathering()
        self.is_holding = False
        """Whether the queued commands wait for others."""
        self.to_inform: set[int] = set()
        """The followers whose forwarded commands are queued; the replica adds them.

        They are told at once when the commands are chosen, even if they have no sessions: an operator may be waiting,
        or a client whose session is not open yet.
        """

    def due_ms(self, machine: Machine, now_ms: int) -> int:
        """When the queued commands are to be proposed."""
        if len(self._queued) < self.gathering.wanted and now_ms < self.gathering.until_ms:
            return self.gathering.until_ms
        if self.releases.held:
            return self.releases.due_ms(len(self._queued), machine, now_ms)
        return now_ms

    def flush(self) -> None:
        """Ends both kinds of waiting, so that the queued commands are proposed in the next iteration."""
        self.releases.flush()
        self.gathering.flush()

    def propose(self, machine: Machine, now_ms: int, output: ReplicaOutput) -> None:
        """Proposes the queued commands if they are due, unless they need an upgrade of the machine version first."""
        self.is_holding = self.due_ms(machine, now_ms) > now_ms
        if self.releases.held and not self.is_holding:
            self.releases.flush()
        if self._upgrading.holds_back:
            self._upgrading.advance(machine, output)
        elif not self.is_holding:
            self.gathering.until_ms = now_ms + ROUND_MS
            self._paxos.propose_all(self._queued)
        if self._locations.followers:
            self.to_inform.update(self._locations.followers)
        if self.to_inform:
            for follower in self.to_inform:
                self._paxos.inform(follower)
            self.to_inform.clear()
