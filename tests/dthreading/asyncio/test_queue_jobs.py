# SPDX-License-Identifier: Apache-2.0
"""The results of jobs, and stopping them, in coroutines. `_client/queues/test_jobs.py` has the rules."""

import pytest

from dthreading import LockLost, asyncio, queue
from dthreading._client.queues.calls import QueueProxy
from dthreading._client.transport import event_loops
from dthreading._client.transport.long_waits import running_loop
from dthreading.jobs import serve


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


@pytest.fixture
def blocking_calls(monkeypatch):
    """The operations for which a queue has blocked a running event loop."""
    operations, call = [], QueueProxy.call

    def record(self, operation, *arguments, **keywords):
        if running_loop() is not None:
            operations.append(operation)
        return call(self, operation, *arguments, **keywords)

    monkeypatch.setattr(QueueProxy, "call", record)
    return operations


def test_current_job_blocks_the_loop_only_in_the_first_block(late_group, blocking_calls):
    async def main():
        jobs = asyncio.Queue(name="jobs")
        for job_id, enter in zip("abc", (jobs.task, jobs.task, lambda: asyncio.task_from(jobs)), strict=True):
            await jobs.put(1, id=job_id)
            async with enter():
                assert (asyncio.current_job().id, asyncio.current_job().attempt) == (job_id, 1)

    asyncio.run(main())
    assert blocking_calls.count("block_job") == 1


def test_served_coroutines_block_their_loop_only_for_the_first_job(late_group, blocking_calls):
    async def name_job(_):
        return asyncio.current_job().id

    jobs = queue.Queue(name="jobs", keep_results=60)
    for job_id in "abc":
        jobs.put(1, id=job_id)
    jobs.shutdown()
    serve(jobs, name_job)
    assert ([*map(jobs.result, "abc")], blocking_calls.count("block_job")) == (["a", "b", "c"], 1)


def test_cancellation_while_the_job_is_fetched_reaches_the_body(late_group, monkeypatch):
    await_call = event_loops.await_call

    def cancel_at_fetch(request):
        if request.operation == "block_job":
            asyncio.current_task().cancel()
        return await_call(request)

    async def work(jobs, begun):
        while True:
            async with jobs.task() as item:
                asyncio.current_job()
                begun.append(item)
                await asyncio.sleep(0)

    async def main():
        jobs, begun = asyncio.Queue(name="jobs"), []
        await jobs.put_many([1, 2])
        monkeypatch.setattr(event_loops, "await_call", cancel_at_fetch)
        with pytest.raises(asyncio.CancelledError):
            await asyncio.create_task(work(jobs, begun))
        assert (begun, await jobs.peek(2)) == ([1, 2], [2])

    asyncio.run(main())
