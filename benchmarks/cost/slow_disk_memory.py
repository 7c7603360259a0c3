# SPDX-License-Identifier: Apache-2.0
"""The peak memory of a follower with a slow disk. It keeps its log in memory until a snapshot is durable."""

import time

from benchmarks.harness import procfs
from benchmarks.harness.core import Cluster, Options, Section, followers, pid_of
from dthreading.testing import slow_disk
from dthreading.wire.limits import SESSION_TTL_MS_MAX
from replicas.daemon.capacity import MB

SYNC_S = 0.33
KEYS = 40
VALUE_BYTES = 500_000
WRITES_PER_S = 14


def run(options: Options) -> Section:
    seconds = options.span_s(60, 10)
    section = Section("Memory on a slow disk")
    cluster = Cluster(3, options=("--election-ms", "1500"))
    for node in cluster.nodes:
        node.program = slow_disk.__name__
    with cluster, cluster.client() as client:
        slow, healthy = followers(cluster, cluster.leader())
        slow_disk.set_delay(slow.data, SYNC_S)
        client.open(SESSION_TTL_MS_MAX)
        pages = client.attach("Dict", "pages")
        began = time.monotonic()
        writes = 0
        while (elapsed_s := time.monotonic() - began) < seconds:
            time.sleep(max(0, writes / WRITES_PER_S - elapsed_s))
            is_stored, _ = client.call(pages, "store", b"%d" % (writes % KEYS), bytes(VALUE_BYTES), None)
            assert is_stored
            writes += 1
        section.notes.append(
            f"A client rewrites {KEYS * VALUE_BYTES / 1e6:.0f} MB of values for {seconds:.0f} s, at"
            f" {writes * VALUE_BYTES / 1e6 / seconds:.1f} MB/s."
        )
        for what, node in (("a healthy disk", healthy), (f"syncs of {SYNC_S} s", slow)):
            section.add(f"the peak of a follower with {what}", procfs.peak_rss_bytes(pid_of(node)) / MB, "MiB")
    return section
