# SPDX-License-Identifier: Apache-2.0
"""The results of jobs, and stopping them, in coroutines. `_client/queues/test_jobs.py` has the rules."""

import pytest

from dthreading import LockLost, asyncio


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
def test_result_waits_for_the_block_of_another_task(late_group, kind):
    async def main():
        jobs = getattr(asyncio, kind)(private=True, keep_results=60)
        await jobs.put(21, id="a")
        with pytest.raises(TimeoutError):
            await jobs.result("a", timeout=0.01)
        waiter = asyncio.create_task(jobs.result("a"))
        async with jobs.task() as number:
            asyncio.current_job().set_result(2 * number)
        assert (await jobs.status("a"), await waiter) == (asyncio.JobStatus("done", 42, None, 1, None), 42)

    asyncio.run(main())


def test_stopped_job_and_the_tasks_that_it_starts_change_nothing(late_group):
    async def work(jobs, books):
        async with asyncio.task_from(jobs):
            asyncio.current_job().set_result("late")
            assert await jobs.fail("a", "hung")
            for change in jobs.put(2), books.set("balance", 1):
                with pytest.raises(LockLost, match="hung"):
                    await asyncio.ensure_future(change)

    async def main():
        jobs, books = asyncio.Queue(name="jobs", keep_results=60), asyncio.Dict(name="books")
        await jobs.put(1, id="a")
        with pytest.raises(LockLost, match="the result was not stored"):
            await work(jobs, books)
        with pytest.raises(asyncio.JobFailed, match="hung"):
            await jobs.result("a")
        assert (await jobs.retry_failed(id="a"), await jobs.peek(5)) == (1, [1])

    asyncio.run(main())


def test_private_queue_has_no_jobs_and_is_shared_for_current_job(late_group):
    async def main():
        jobs = asyncio.Queue(private=True)
        assert (await jobs.status("a"), await jobs.fail("a"), await jobs.retry_failed(id="a")) == (None, False, 0)
        with pytest.raises(KeyError):
            await jobs.result("a")
        await jobs.put(1)
        async with jobs.task():
            assert asyncio.current_job().fence > 0
        await jobs.join()

    asyncio.run(main())
