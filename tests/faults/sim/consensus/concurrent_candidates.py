# SPDX-License-Identifier: Apache-2.0
"""A consensus simulation in which candidates start elections simultaneously, so that many ballots share a round.

Pre-vote, patience and leader stickiness make simultaneous prepares rare, so comparing ballots by round alone
would hardly ever fail in other simulations. Here several replicas repeatedly prepare as if a leader had asked
each to take over. That causes extra leader changes, but is legal for any candidate.
"""

from replicas.paxos.core import Paxos
from tests.faults.sim.consensus.simulation import ConsensusSimulation

SPANS = (1, 4, 20)
"""The intervals between simultaneous elections, in election timeouts, which cut short most, some or few ballots."""


class ConcurrentCandidates(ConsensusSimulation):
    """A consensus simulation with simultaneous candidates."""

    _span_us = 0

    @property
    def shared(self) -> int:
        """The number of rounds that had more than one candidate."""
        return sum(len(owners) > 1 for owners in self._owners.values())

    def _work(self) -> None:
        if not self._span_us:
            self._owners: dict[int, set[int]] = {}
            self._span_us = self.kernel.random.choice(SPANS) * self.faults.timing.election_ms * 1_000
            self.kernel.at(self.kernel.between(0, self._span_us), self._rival)
        super()._work()

    def _rival(self) -> None:
        if not self._working:
            return
        rng = self.kernel.random
        many = min(len(self.hosts), rng.choice((2, 2, 3)))
        for number in rng.sample(sorted(self.hosts), many):
            self.kernel.at(rng.choice((0, 0, 500, 5_000)), self.hosts[number].do, self._stand)
        self.kernel.at(self.kernel.between(1_000, 2 * self._span_us), self._rival)

    def _stand(self, core: Paxos) -> None:
        core._prepare(transfer=True)
        self._owners.setdefault(core.ballot.round, set()).add(core.ballot.replica)
