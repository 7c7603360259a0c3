# SPDX-License-Identifier: Apache-2.0
"""Decides when a leader proposes its queued commands, so that as many as possible share one round and its sync.

Commands are held back briefly for two reasons: more commands are about to come (`Gathering`), or nobody is waiting for
their answers (`EarlyReleases`). The latter holds for three kinds of calls:

- a release that was answered early;
- an acquire that would only join a wait queue;
- a worker's calls at an empty queue (`IdleGets`).

A *round* is one iteration of a replica's loop with one sync, and costs as much as several commands.
"""

from collections import deque
from typing import Final

from dthreading.wire.messages import Call, Reply, Status
from replicas.machine.core import Machine
from replicas.paxos.consensus import Consensus
from replicas.replica.clients.client_table import ClientLink
from replicas.replica.clients.early_releases import EARLY_MAX, HOLD_MS, EarlyReleases
from replicas.replica.clients.gathering import ROUND_MS, Gathering
from replicas.replica.clients.idle_gets import WORKER_OPERATIONS, IdleGets
from replicas.replica.clients.locations import ClientLocations
from replicas.replica.members.version_upgrade import VersionUpgrade
from replicas.replica.output import ReplicaOutput

__all__ = ["RoundScheduler"]

_PARKED: Final = int(Status.PARKED)
"""The status of an early answer: the call stays under way until the log has it."""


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
        self._idle_gets = IdleGets(paxos, queued, self.releases)
        self.gathering = Gathering()
        self.is_holding = False
        """Whether the queued commands wait for others."""
        self.to_inform: set[int] = set()
        """The followers whose forwarded commands are queued; the replica adds them.

        They are told at once when the commands are chosen, even if they have no sessions: an operator may be waiting,
        or a client whose session is not open yet.
        """

    def answer_early(
        self, call: Call, body: bytes, link: ClientLink, machine: Machine, now_ms: int, *, applies_before_sync: bool
    ) -> Reply | None:
        """If the call that was just queued is a release that will succeed, holds it back and returns its early answer.

        The caller has checked that the client accepts such an answer, and that its session is not about to expire.
        `body` is the encoded call, and `applies_before_sync` is as in `Replica`.
        """
        if link.pending > EARLY_MAX:
            return None
        prediction = machine.predict_answer(call)
        if prediction is None:
            return None
        released, answer = prediction
        if applies_before_sync and any(released.queues):
            return None  # it is proposed at once for its waiters, so the final answer leaves just as soon
        self.releases.hold(released, now_ms + HOLD_MS)
        self.releases.last = body
        return Reply(call.call_slot, call.number, _PARKED, answer)

    def hold_if_idle(self, call: Call, link: ClientLink, machine: Machine, now_ms: int, get_hold_ms: int) -> None:
        """Holds back the call that was just queued, if applying it would let no caller go on.

        A worker's get is held for up to `get_hold_ms`, and an acquire for up to `HOLD_MS`.
        """
        if call.operation in WORKER_OPERATIONS:
            self._idle_gets.on_queued(call, link.task_ends, machine, now_ms, get_hold_ms)
        elif len(self._queued) == len(self.releases.held) + 1 and machine.would_park(call):
            # All that is queued before this call is held back, and it would only wait, so it is held back too.
            self.releases.hold(call, now_ms + HOLD_MS)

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
