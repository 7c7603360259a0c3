# SPDX-License-Identifier: Apache-2.0
"""A new lock's `Attach` also detaches the last one, which the replicas of the previous release would not accept."""

import pytest

from tests.system.programs import Programs
from tests.system.released import revisions
from tests.system.released.groups import group, upgraded, wait_for_equal_states, wait_for_newest_machine_version

pytestmark = pytest.mark.deep

SETTINGS = {"DTHREADING_NAMESPACE": "ours", "DTHREADING_LEASE": "60"}

# A name can be used for another kind of object only once its lock has been detached.
WORKER = """
    while True:
        batch = told()
        for number in range(20):
            with threading.Lock(name=f"{batch} {number}"):
                pass
        say(sum(threading.Event(name=f"{batch} {number}").is_set() for number in range(19)))
"""


def test_lock_for_each_key_is_detached_at_each_step_of_a_rolling_upgrade(previous_release, tmp_path):
    with group(previous_release, 3) as cluster, Programs(cluster.client_environment(**SETTINGS), tmp_path) as programs:
        worker = programs(WORKER, **revisions.environment(revisions.ROOT))
        for node in cluster.nodes:
            worker.tell(node.name)
            worker.hears("0")
            upgraded(cluster, node)
        wait_for_newest_machine_version(cluster)
        worker.tell("upgraded")
        worker.hears("0")
        wait_for_equal_states(cluster)
