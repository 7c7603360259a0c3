# SPDX-License-Identifier: Apache-2.0
"""The calls that block an event loop outlast the failure of one replica."""

import signal
from pathlib import Path

import pytest

from tests.cluster import Cluster
from tests.system.programs import Programs, state_of, until

PROGRAM = """
    import dthreading.asyncio as asyncio

    async def main():
        event, jobs, lock = asyncio.Event(name="event"), asyncio.Queue(name="jobs"), asyncio.Lock(name="lock")
        await jobs.put("first")
        say("connected"), told()
        say(event.is_set(), lock.locked(), jobs.qsize())

    asyncio.run(main())
"""


@pytest.mark.deep
def test_blocking_reads_succeed_when_leader_freezes(tmp_path: Path) -> None:
    with Cluster(3, memory=True) as cluster, Programs(cluster.client_environment(), tmp_path) as start:
        program = start(PROGRAM, DTHREADING_LEASE=20, DTHREADING_PATIENCE=0.1)
        program.hears("connected")
        leader = cluster.leader()
        leader.signal(signal.SIGSTOP)
        until(lambda: state_of(leader.process.pid) == "T")
        program.tell()
        program.ends(says=("False False 1",), complains=None)
        leader.signal(signal.SIGCONT)
