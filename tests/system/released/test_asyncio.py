# SPDX-License-Identifier: Apache-2.0
"""Current asyncio clients on released replicas, which can neither undo a put nor let a party leave a barrier."""

from __future__ import annotations

from pathlib import Path

from tests.system.programs import Programs
from tests.system.released import revisions
from tests.system.released.test_mixed_versions import group

PROGRAM = """
    import dthreading.asyncio as asyncio

    async def main():
        jobs, barrier = asyncio.Queue(1, name="jobs"), asyncio.Barrier(2, name="barrier")
        await jobs.put("first")
        waiting = asyncio.create_task(jobs.put("second"))
        await asyncio.sleep(0)
        waiting.cancel()
        await asyncio.wait([waiting])
        say(await jobs.get(), jobs.qsize(), sorted(await asyncio.gather(barrier.wait(), barrier.wait())))
        party = asyncio.create_task(barrier.wait())
        while not barrier.n_waiting:
            await asyncio.sleep(0.001)
        party.cancel()
        await asyncio.wait([party])
        say(barrier.broken)

    asyncio.run(main())
"""


def test_asyncio_works_on_old_replicas_and_cancel_breaks_barrier(release_0_1: Path, tmp_path: Path) -> None:
    """This is what docs/guarantees.md says of a group below machine version 3."""
    with group(release_0_1, memory=True) as cluster:
        environment = cluster.client_environment() | revisions.environment(revisions.ROOT)
        with Programs(environment, tmp_path) as start:
            start(PROGRAM, DTHREADING_LEASE=120, DTHREADING_PATIENCE=240).ends(says=("first 0 [0, 1]", "True"))
