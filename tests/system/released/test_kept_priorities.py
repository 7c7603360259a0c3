# SPDX-License-Identifier: Apache-2.0
"""An urgent job that 0.10.0 has put at the tail gets its priority back when its group is upgraded."""

from __future__ import annotations

import pytest

from tests.system.programs import Programs
from tests.system.released import revisions
from tests.system.released.groups import group, upgraded

pytestmark = pytest.mark.deep

SETTINGS = {"DTHREADING_NAMESPACE": "ours", "DTHREADING_LEASE": "60"}

WORKER = """
    import contextlib, dthreading.queue
    jobs = dthreading.queue.PriorityQueue(name="jobs", retry_delay=0.001)
    def fail():
        with contextlib.suppress(KeyError), jobs.task():
            raise KeyError
    jobs.put(0)
    for _ in range(3):
        fail()
    jobs.put(5)
    while True:
        while jobs.qsize() < 2:
            time.sleep(0.01)
        say(*jobs.peek(2))
        if told() == "fail":
            fail()
"""


@pytest.fixture
def old_tree(unpacked):
    return unpacked(revisions.RELEASES["0.10.0"])


def order_after(worker, step):
    worker.tell(step)
    return worker.hears()


@pytest.mark.parametrize("client", ["old", "new"])
def test_job_has_its_priority_once_last_replica_is_upgraded(old_tree, tmp_path, client):
    tree = old_tree if client == "old" else revisions.ROOT
    with group(old_tree, 3) as cluster, Programs(cluster.client_environment(**SETTINGS), tmp_path) as programs:
        worker = programs(WORKER, **revisions.environment(tree))
        worker.hears("5 0")
        for node in cluster.nodes:
            assert order_after(worker, "look") == "5 0"
            upgraded(cluster, node)
        cluster.until(lambda: order_after(worker, "look") == "0 5")
        assert order_after(worker, "fail") == "0 5"
