# SPDX-License-Identifier: Apache-2.0
"""Real programs never wait for the calls of an idle worker that the leader holds back."""

import textwrap
from collections.abc import Iterator

import pytest

from tests.cluster import Cluster
from tests.system.programs import Programs

LEASE_S = 3600
"""So long that no keepalive ends a hold."""

THREAD = """
    import threading as plain

    jobs = queue.Queue(name="jobs")
    ended = plain.Semaphore(0)

    def work():
        while True:
            with jobs.task():
                pass
            ended.release()

    plain.Thread(target=work, daemon=True).start()
"""

COROUTINE = """
    import threading as plain
    import dthreading.asyncio as asyncio

    jobs = queue.Queue(name="jobs")
    ended = plain.Semaphore(0)

    async def work():
        awaited = asyncio.Queue(name="jobs")
        while True:
            async with awaited.task():
                pass
            ended.release()

    plain.Thread(target=asyncio.run, args=[work()], daemon=True).start()
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    three = Cluster(3)
    for node in three.nodes:
        node.program = "tests.system.primitives.patient_server"
    with three:
        yield three


@pytest.mark.parametrize("worker", [THREAD, COROUTINE], ids=["thread", "coroutine"])
def test_join_read_delay_and_exit_do_not_wait_for_idle_worker(start: Programs, worker: str) -> None:
    producer = """
        def submit(**delay):
            for _ in range(10):
                jobs.put("job", **delay)
                ended.acquire()

        submit()
        jobs.join()
        submit(delay=0.005)
        say(jobs.unfinished_tasks)
        submit()
    """
    program = start(textwrap.dedent(worker) + textwrap.dedent(producer), DTHREADING_LEASE=LEASE_S)
    program.ends(says=("0",))
    start('say(queue.Queue(name="jobs").unfinished_tasks)').ends(says=("0",))
