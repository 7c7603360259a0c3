# SPDX-License-Identifier: Apache-2.0
"""A change inside a `task()` block names that block, which the replicas of the previous release would not accept."""

import pytest

from tests.system.programs import Programs
from tests.system.released import revisions
from tests.system.released.groups import group, upgraded, wait_for_equal_states, wait_for_newest_machine_version

pytestmark = pytest.mark.deep

SETTINGS = {"DTHREADING_NAMESPACE": "ours", "DTHREADING_LEASE": "60"}

WORKER = """
    jobs, books = queue.Queue(name="jobs"), threading.Dict(name="books")
    jobs.put(1, id="a")
    with jobs.task():
        for refused in queue.current_job, queue.Queue(name="kept", keep_results=60).qsize:
            try:
                refused()
            except TypeError as error:
                say("upgrade all replicas" in str(error))
        while (key := told()) != "stop":
            books[key] = 1
            say(len(books))
        jobs.fail("a")
        try:
            books["late"] = 1
        except threading.LockLost:
            say("refused")
"""


def test_block_lasts_through_a_rolling_upgrade_and_can_then_be_stopped(previous_release, tmp_path):
    with group(previous_release, 3) as cluster, Programs(cluster.client_environment(**SETTINGS), tmp_path) as programs:
        worker = programs(WORKER, **revisions.environment(revisions.ROOT))
        for _ in range(2):
            worker.hears("True")
        for count, node in enumerate(cluster.nodes, 1):
            worker.tell(node.name)
            worker.hears(str(count))
            upgraded(cluster, node)
        wait_for_newest_machine_version(cluster)
        worker.tell("stop")
        worker.hears("refused")
        wait_for_equal_states(cluster)
