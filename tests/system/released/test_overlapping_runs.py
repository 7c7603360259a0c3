# SPDX-License-Identifier: Apache-2.0
"""An unnamed queue at replicas of the previous release, which know no declarations of roles."""

import pytest

from tests.system.programs import Programs
from tests.system.released import revisions
from tests.system.released.groups import group, upgraded, wait_for_newest_machine_version

pytestmark = pytest.mark.deep

SCRIPT = """
    jobs = queue.Queue()
    while job := told():
        jobs.put(job)
        say(jobs.get())
"""


def test_script_puts_and_gets_before_and_after_an_upgrade(previous_release, tmp_path):
    with (
        group(previous_release, 1) as cluster,
        Programs(cluster.client_environment(DTHREADING_LEASE="60"), tmp_path) as programs,
    ):
        script = programs(SCRIPT, **revisions.environment(revisions.ROOT))
        script.tell("before")
        script.hears("before")
        upgraded(cluster, cluster.nodes[0])
        wait_for_newest_machine_version(cluster)
        script.tell("after")
        script.hears("after")
