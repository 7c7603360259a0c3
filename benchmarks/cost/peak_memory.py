# SPDX-License-Identifier: Apache-2.0
"""A replica's peak memory as a multiple of its backlog, and whether repeated catch-ups leave memory behind.

The targets are the factors from which a replica derives its advice for `--total-mb-max`.
"""

import time

from benchmarks.harness import procfs
from benchmarks.harness.core import Cluster, Options, Section, followers, pid_of
from dthreading.wire.kinds.queue_items import joined
from dthreading.wire.limits import SESSION_TTL_MS_MAX
from replicas.daemon.capacity import DISKLESS_FACTOR, GROUP_FACTOR, MB, RESERVED_MB, SINGLE_FACTOR
from replicas.daemon.health_check import CHECK_S
from tests.cluster import Node
from tests.raw_client import Raw

ITEM_BYTES = 100_000
BATCH = 5
GROWTH_MAX = 1.2

GROUPS = (
    ("one replica", 1, False, SINGLE_FACTOR),
    ("three replicas", 3, False, GROUP_FACTOR),
    ("three replicas, --memory", 3, True, DISKLESS_FACTOR),
)
"""The title, the number of replicas, whether they have no disk, and the target."""


class Backlog:
    """A queue that keeps its size while items pass through."""

    def __init__(self, client: Raw, megabytes: int) -> None:
        client.open(SESSION_TTL_MS_MAX)
        self._client = client
        self._handle = client.attach("SimpleQueue", "jobs")
        self._batch = joined([bytes(ITEM_BYTES)] * BATCH)
        self._batches = megabytes * MB // (BATCH * ITEM_BYTES)
        for _ in range(self._batches):
            self._put()

    def _put(self) -> None:
        self._client.call(self._handle, "put_many", True, *self._batch, None, 1)

    def replace(self, share: float) -> None:
        """Take that share of the items, and put as many."""
        for _ in range(int(share * self._batches)):
            self._client.call(self._handle, "get_many", True, 1, BATCH, 0)
            self._put()


def run(options: Options) -> Section:
    megabytes = options.pick(48, 32)
    section = Section("Peak memory")
    section.notes.append(
        f"A queue of {megabytes} MiB in items of {ITEM_BYTES} bytes, which are replaced continuously. A follower is"
        f" paused repeatedly until it needs a snapshot. A peak is given without the {RESERVED_MB} MiB for the program."
    )
    for title, size, memory, factor in GROUPS:
        with Cluster(size, memory=memory) as cluster, cluster.client() as client:
            backlog = Backlog(client, megabytes)
            backlog.replace(4)
            if size > 1:
                follower = followers(cluster, cluster.leader())[0]
                resident = [_catch_up(cluster, follower, backlog) for _ in range(options.pick(20, 3))]
                fetched = follower.log().count("fetching a snapshot")
                note = f"{fetched} snapshots fetched; MiB after each: {' '.join(str(one // MB) for one in resident)}"
                section.add(
                    f"{title}: after the last catch-up / the second", resident[-1] / resident[1], "x", GROWTH_MAX, note
                )
            peak_mb = max(procfs.peak_rss_bytes(pid_of(node)) for node in cluster.nodes) / MB
            section.add(
                f"{title}: peak / backlog", (peak_mb - RESERVED_MB) / megabytes, "x", factor, f"{peak_mb:.0f} MiB"
            )
    return section


def _catch_up(cluster: Cluster, follower: Node, backlog: Backlog) -> int:
    """Let the follower miss a snapshot while its log is long. Return its resident bytes once it has caught up."""
    backlog.replace(0.7)
    leader = cluster.leader()
    cluster.pause(follower)
    backlog.replace(0.5)  # more than the leader sends without an acknowledgement
    slot = leader.ask("backup.begin")
    cluster.until(lambda: leader.ask("status")["snapshot"] >= slot)
    cluster.resume(follower)
    cluster.until(lambda: follower.ask("status")["applied"] >= slot)
    time.sleep(1.2 * CHECK_S)  # its next check frees the old state
    return procfs.rss_bytes(pid_of(follower))
