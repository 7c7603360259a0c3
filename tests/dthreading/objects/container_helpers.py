# SPDX-License-Identifier: Apache-2.0
"""What the tests of replicated containers share."""

from dthreading.testing.local.local_group import LocalWorkers


def restart_workers(group):
    """Gives the in-process group new class workers, which load each object from the log, as after a failover."""
    group.catch_up()
    leader = group._leader
    leader._workers = LocalWorkers(leader.machine, group.clock.time, group.clock.now, leader._apply_entry)
