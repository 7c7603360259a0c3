# SPDX-License-Identifier: Apache-2.0
"""Reports this replica's progress, to its peers and to the operator, while it is a learner."""

from typing import Final

from replicas.machine.core import Machine
from replicas.paxos.consensus import Consensus
from replicas.replica.members.known_peers import KnownPeers
from replicas.replica.members.learner_progress import LearnerProgress
from replicas.replica.output import ReplicaOutput
from replicas.replica.peer_messages import Learning

__all__ = ["LearnerReporter"]

REPORT_MS: Final = 100
"""How often a learner reports its progress."""

LOG_MS: Final = 2000
"""How often a learner logs its progress."""


class LearnerReporter:
    """The reports of one replica, which starts with its log applied up to slot `applied`."""

    def __init__(self, paxos: Consensus, known_peers: KnownPeers, applied: int) -> None:
        self._paxos = paxos
        self._known_peers = known_peers
        self.is_active = False
        """True from the first report until `finish`."""
        self._next_report_ms = 0
        self._next_log_ms = 0
        self._last_logged: Learning | None = None
        self._progress = LearnerProgress(Learning(applied, snapshot_bytes=0), now_ms=0)

    def report(self, machine: Machine, now_ms: int, snapshot: tuple[int, int], output: ReplicaOutput) -> None:
        """Sends the progress to all peers, and logs it, each when it is due.

        `snapshot` is (bytes received, total bytes) of the snapshot that this replica is fetching.
        """
        if now_ms < self._next_report_ms:
            return
        if not self.is_active:
            self.is_active = True
            self._next_log_ms = now_ms
        self._next_report_ms = now_ms + REPORT_MS
        learning = Learning(machine.applied, *snapshot)
        self._progress.heard(learning, now_ms)
        if self._paxos.known_chosen:
            self._progress.compare(self._paxos.known_chosen)
        output.send_now += [(other, learning) for other in self._known_peers.links(machine)]
        if now_ms >= self._next_log_ms:
            self._next_log_ms = now_ms + LOG_MS
            self._log_progress(learning, output)

    def finish(self, output: ReplicaOutput) -> None:
        """Logs that the learner has become a member."""
        self.is_active = False
        output.notices.append(f"this replica is a member of the group {self._paxos.configuration.cluster} now")

    def _log_progress(self, learning: Learning, output: ReplicaOutput) -> None:
        if learning == self._last_logged:
            return
        self._last_logged = learning
        progress = "asks the others how far they are"
        if self._paxos.known_chosen or learning.snapshot_bytes:
            progress = self._progress.describe(self._paxos.known_chosen)
        output.notices.append(f"not a member yet: {progress}")
