# SPDX-License-Identifier: Apache-2.0
"""An urgent job that 0.10.0 has put at the tail gets its priority back when its group is upgraded."""

from __future__ import annotations

import pytest

from tests.system.programs import Programs, end_embedded, temporary_home, unconfigured_environment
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


def test_old_client_does_not_lock_its_release_out_of_embedded_group(old_tree, tmp_path):
    with temporary_home() as home:
        with Programs(unconfigured_environment(home, **SETTINGS), tmp_path) as programs:
            holder = 'with threading.Lock(name="held"): say("held"); told()'
            programs(holder, script="new", **revisions.environment(revisions.ROOT)).hears("held")
            programs(WORKER, script="old", **revisions.environment(old_tree)).hears("5 0")
        end_embedded(home)
        with Programs(unconfigured_environment(home, **SETTINGS), tmp_path) as programs:
            reader = 'import dthreading.queue; say(dthreading.queue.PriorityQueue(name="jobs").qsize())'
            programs(reader, **revisions.environment(old_tree)).ends(says=("2",))


def test_opening_the_queue_upgrades_embedded_group_under_old_client(old_tree, tmp_path):
    opener = """
        import dthreading.queue
        jobs = dthreading.queue.PriorityQueue(name="jobs")
        while jobs.peek(2) != [0, 5]:
            time.sleep(0.01)
    """
    with temporary_home() as home, Programs(unconfigured_environment(home, **SETTINGS), tmp_path) as programs:
        worker = programs(WORKER, script="old", **revisions.environment(old_tree))
        worker.hears("5 0")
        programs(opener, **revisions.environment(revisions.ROOT)).ends()
        assert order_after(worker, "fail") == "0 5"
