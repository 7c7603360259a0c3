# SPDX-License-Identifier: Apache-2.0
"""The tests with real processes that `make test` runs: one of three replicas, and one of the embedded group."""

from pathlib import Path

from tests.cluster import ROOT
from tests.system.programs import Group, Programs, temporary_home, unconfigured_environment

HOLDER = """
    jobs = queue.Queue(name="jobs")
    jobs.put("report")
    with threading.Lock(name="orders"), jobs.task():
        say("holds")
        told()
        jobs.put("invoice")  # refused if the lock were lost
        say("still holds")
        told()
"""

WAITER = """
    jobs = queue.Queue(name="jobs")
    with threading.Lock(name="orders"):
        say(*sorted([jobs.get(), jobs.get()]), jobs.qsize())
"""


def test_lock_and_job_survive_leader_and_pass_on_when_holder_is_killed(group: Group, start: Programs) -> None:
    holder = start(HOLDER, script="holder", DTHREADING_LEASE="600")
    holder.hears("holds")
    waiter = start(WAITER, script="waiter", DTHREADING_LEASE="600")
    group.until_waiting("orders", 1)

    group.cluster.leader().kill()
    holder.tell()
    holder.hears("still holds")
    group.until_waiting("orders", 1)

    holder.kill()
    waiter.ends(says=("invoice report 0",), complains=None)


def test_lock_and_job_pass_on_in_embedded_group_when_holder_is_killed(tmp_path: Path) -> None:
    with temporary_home() as home:
        start = Programs(unconfigured_environment(home, PYTHONPATH=str(ROOT)), tmp_path)
        try:
            holder = start(HOLDER, script="holder")
            holder.hears("holds")
            waiter = start(WAITER, script="waiter")
            holder.tell()
            holder.hears("still holds")

            holder.kill()
            waiter.ends(says=("invoice report 0",), complains=None)
        finally:
            start.close()
