# SPDX-License-Identifier: Apache-2.0
"""Measures how fast a learner catches up, and describes its progress to operators.

A *learner* is a new replica that copies the log, and has no vote yet. It becomes a member only when it is near the end
of the log, since the group may then need its vote for every entry. `member_requests.py` makes that decision.

`LearnerReporter` runs on the learner, and sends its reports. `LearnerProgress` evaluates them, on the leader and on the
learner itself.
"""

from typing import Final

from replicas.machine.core import Machine
from replicas.paxos.consensus import Consensus
from replicas.replica.members.known_peers import KnownPeers
from replicas.replica.output import ReplicaOutput
from replicas.replica.peer_messages import Learning

NEAR_ENTRIES: Final = 4096
"""A learner that is *near* the end of the log lacks at most this many entries. They fill one page."""

NEAR_MS: Final = 10_000
"""A learner that is near also has every entry that was chosen this long ago, since a few entries may hold much data.

A learner needs a few syncs to show that, and they may take seconds.
"""

RATE_MS: Final = 500
"""The shortest interval over which a learner's rate of progress is measured."""


class LearnerProgress:
    """One learner's reports, as the leader or that learner itself has seen them."""

    __slots__ = (
        "_goal", "_goal_ms", "_reached_ms", "_sample", "_sample_ms", "heard_ms", "learning", "near_since_ms", "rate",
        "snapshot_rate",
    )  # fmt: skip

    def __init__(self, learning: Learning, now_ms: int) -> None:
        self.learning = learning
        """The learner's last report."""
        self.heard_ms = now_ms
        self.near_since_ms: int | None = None
        """Since when the learner has been near; None while it is not. The leader sets it after each report."""
        self.rate = 0
        """The entries that the learner has recently applied in a second."""
        self.snapshot_rate = 0
        """The bytes of a snapshot that the learner has recently fetched in a second."""
        self._sample = learning
        self._sample_ms = now_ms
        self._goal: int | None = None  # the slot that was the last chosen one at `_goal_ms`
        self._goal_ms = now_ms
        self._reached_ms: int | None = None  # the `_goal_ms` of the last goal that it has applied

    def heard(self, learning: Learning, now_ms: int) -> None:
        """Records a report, and updates the rates."""
        self.learning = learning
        self.heard_ms = now_ms
        span_ms = now_ms - self._sample_ms
        if span_ms >= RATE_MS:
            before, self._sample = self._sample, learning
            self._sample_ms = now_ms
            self.rate = max(0, (learning.applied - before.applied) * 1000 // span_ms)
            self.snapshot_rate = max(0, (learning.snapshot_bytes - before.snapshot_bytes) * 1000 // span_ms)

    def compare(self, chosen: int) -> None:
        """Compares the last report with the leader's log, which is chosen up to slot `chosen`."""
        applied = self.learning.applied
        if self._goal is not None:
            if applied < self._goal:
                return
            self._reached_ms = self._goal_ms
        self._goal = chosen
        self._goal_ms = self.heard_ms
        if applied >= chosen:
            self._reached_ms = self.heard_ms

    @property
    def is_recent(self) -> bool:
        """Whether the learner has all entries that were chosen at some time within `NEAR_MS` of its last report."""
        return self._reached_ms is not None and self.heard_ms - self._reached_ms <= NEAR_MS

    def is_near(self, chosen: int) -> bool:
        """Whether the learner is near the end of a log that is chosen up to slot `chosen`, and so may be promoted."""
        lacks_few_entries = self.learning.applied + NEAR_ENTRIES >= chosen
        return not self.learning.snapshot_bytes and lacks_few_entries and self.is_recent

    def describe(self, chosen: int) -> str:
        """Describes the learner's progress, rate and remaining time, in a log that is chosen up to slot `chosen`."""
        applied, fetched, total = self.learning
        if total and fetched >= total:
            return f"loads a snapshot of {total / 1e6:,.1f} MB"
        if fetched:
            left = _time_left(total - fetched, self.snapshot_rate)
            pace = f"{self.snapshot_rate / 1e6:,.1f} MB a second{left}"
            return f"fetches a snapshot: {fetched / 1e6:,.1f} of {total / 1e6:,.1f} MB, {pace}"
        if applied and self.is_near(chosen):
            return f"has caught up with {applied:,} entries"
        left = _time_left(chosen - applied, self.rate)
        return f"catches up: {applied:,} of {chosen:,} entries, {self.rate:,} a second{left}"


def _time_left(missing: int, rate: int) -> str:
    """The estimate as a clause to append, or "" if there is no progress to estimate from."""
    if not rate:
        return ""
    return f", about {max(0, missing) // rate + 1:,} s left"


REPORT_MS: Final = 100
"""How often a learner reports its progress."""

LOG_MS: Final = 2000
"""How often a learner logs its progress."""


class LearnerReporter:
    """Reports this replica's progress to its peers and to the operator, while it is a learner.

    The replica starts with its log applied up to slot `applied`.
    """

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
        progress = "asks the members for their position in the log"
        if self._paxos.known_chosen or learning.snapshot_bytes:
            progress = self._progress.describe(self._paxos.known_chosen)
        output.notices.append(f"not a member yet: {progress}")
