# SPDX-License-Identifier: Apache-2.0
"""`dthreading locks`."""

from __future__ import annotations

from tests.cluster import Cluster
from tests.dthreading.commands.harness import ask


def test_locks_reports_truncated_listing() -> None:
    """Nobody should take the thousand that fit an answer for all that there are."""
    with Cluster(1) as cluster, cluster.client() as client:
        client.open(60_000)
        client.call([client.attach("Event", f"event {number}") for number in range(1001)][-1], "is_set")
        some = ask(cluster, "locks")
        assert len(some.stdout.splitlines()) == 1 + 1000
        assert "1000 objects of 1001 are listed" in some.stderr
        named = ask(cluster, "locks", "event")
        assert "1000 objects are listed, and no more fit an answer" in named.stderr
        assert ask(cluster, "locks", "event 10").stderr == ""
