# SPDX-License-Identifier: Apache-2.0
"""A running replica of an earlier release starts its workers from the installation that has replaced it."""

from replicas.classes import host_process, worker_process


def test_worker_keeps_the_name_that_running_replicas_of_0_2_start() -> None:
    assert host_process.main is worker_process.main
