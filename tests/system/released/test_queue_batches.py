# SPDX-License-Identifier: Apache-2.0
"""On released replicas, batches fall back to single calls, and `task()` and `max_deliveries` say what to upgrade."""

from __future__ import annotations

from pathlib import Path

from tests.system.programs import Programs
from tests.system.released import revisions
from tests.system.released.test_mixed_versions import group

PROGRAM = """
    import asyncio
    import dthreading.asyncio

    jobs = queue.Queue(name="jobs")
    jobs.put_many(range(5))
    say(jobs.get_many(3), jobs.get_many(3))
    jobs.task_done(5)
    jobs.join()

    small = queue.Queue(2, name="small")
    try:
        small.put_many("abc", block=False)
    except queue.Full as error:
        say("put", error.put)

    for call in small.task().__enter__, queue.Queue(name="limited", max_deliveries=2).qsize:
        try:
            call()
        except TypeError as error:
            say(error)
    say("left", small.qsize())

    async def main():
        awaited = dthreading.asyncio.Queue(name="jobs")
        await awaited.put_many("xyz")
        say(await awaited.get_many(9))
        awaited.task_done(3)
        await awaited.join()

    asyncio.run(main())
"""

UPGRADE = "needs replicas that are newer than version 0.2.0; upgrade all of the group's"


def test_new_queue_calls_fall_back_or_say_what_to_upgrade(released: Path, tmp_path: Path) -> None:
    with group(released, memory=True) as cluster:
        environment = cluster.client_environment() | revisions.environment(revisions.ROOT)
        with Programs(environment, tmp_path) as start:
            start(PROGRAM, DTHREADING_LEASE=120).ends(
                says=(
                    "[0, 1, 2] [3, 4]",
                    "put 2",
                    f"Queue 'small': task() {UPGRADE}",
                    f"Queue 'limited': max_deliveries {UPGRADE}",
                    "left 2",
                    "['x', 'y', 'z']",
                )
            )
