# SPDX-License-Identifier: Apache-2.0
"""A running group that is too old for a rolling upgrade goes on serving, and its upgraded replica says what to do.

This is the only test in which a release before the previous one runs beside today's code.
"""

from collections.abc import Callable
from pathlib import Path

import pytest

from replicas.replica.members.version_upgrade import OLDER_GROUP
from tests.cluster import Cluster
from tests.system.programs import Programs
from tests.system.released import revisions
from tests.system.released.groups import group, upgraded, wait_for_equal_states, wait_for_newest_machine_version
from tests.system.released.revisions import ROOT

PUTS = """
    while True:
        queue.Queue(name="jobs").put(told())
        say("put")
"""

TAKES = """
    jobs = queue.Queue(name="jobs")
    say(*(jobs.get_nowait() for _ in range(jobs.qsize())))
"""


@pytest.mark.parametrize("release", ["0.13.0"])
@pytest.mark.parametrize("is_elected", [pytest.param(False, marks=pytest.mark.deep), True], ids=["follows", "elected"])
def test_older_majority_serves_beside_an_upgraded_replica(
    released: Path, is_elected: bool, start: Callable[[Cluster, Path], Programs]
) -> None:
    with group(released, 3) as cluster:
        producer = start(cluster, released)(PUTS)

        def put(job: str) -> None:
            producer.tell(job)
            producer.hears("put")

        put("before")
        leader = cluster.leader()
        new, other = (node for node in cluster.nodes if node is not leader)
        upgraded(cluster, new)
        if is_elected:
            other.kill()
            put("alone")
            leader.kill()
            cluster.terms.environment |= revisions.environment(released)
            other.options = ("--election-ms", "600000")  # so that it leads only if the new replica hands over
            other.start()
            other.options = ()
        cluster.until(lambda: OLDER_GROUP in new.log())
        put("beside")
        assert cluster.leader() is not new

        producer.kill()
        cluster.kill()
        cluster.terms.environment |= revisions.environment(ROOT)
        cluster.start()
        start(cluster, ROOT)(TAKES).ends(
            says=("before alone beside" if is_elected else "before beside",), complains=None
        )
        wait_for_newest_machine_version(cluster)
        wait_for_equal_states(cluster)
