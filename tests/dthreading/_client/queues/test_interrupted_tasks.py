# SPDX-License-Identifier: Apache-2.0
"""With `redeliver=True`, `finally: task_done()` does not lose the job of a worker that an interrupt ends."""

import contextlib
import threading

import pytest

from dthreading import asyncio, queue
from dthreading._client.queues import interrupted_tasks

pytestmark = pytest.mark.usefixtures("_quiet_names", "group")


@pytest.fixture
def jobs(monkeypatch):
    monkeypatch.setattr(threading, "excepthook", lambda _: None)
    made = queue.Queue(name="jobs", redeliver=True, max_deliveries=2)
    made.put("job")
    return made


def work_until(jobs, error):
    jobs.get()
    try:
        raise error
    finally:
        jobs.task_done()


def run_in_thread(function, *arguments):
    thread = threading.Thread(target=function, args=arguments)
    thread.start()
    thread.join()


def test_item_goes_back_when_the_interrupt_ends_its_thread_and_that_counts_as_a_delivery(jobs):
    for _ in range(2):
        run_in_thread(work_until, jobs, KeyboardInterrupt)
    assert jobs.failed.get() == "job"


def test_all_items_of_the_thread_go_back_since_it_is_unknown_which_are_done(jobs):
    jobs.put_many(["second", "third"])

    def work():
        jobs.get_many(2)
        jobs.task_done()
        work_until(jobs, KeyboardInterrupt)

    run_in_thread(work)
    assert [jobs.get() for _ in range(3)] == ["job", "second", "third"]
    jobs.task_done(3)
    jobs.join()


def test_item_is_done_if_the_thread_goes_on(jobs, background):
    with pytest.raises(KeyboardInterrupt):
        work_until(jobs, KeyboardInterrupt)
    background(jobs.join).result()
    assert jobs.empty()


def test_item_is_done_if_the_thread_joins_the_queue_in_its_handler(jobs, monkeypatch):
    monkeypatch.setattr(interrupted_tasks, "HANDLING_S_MAX", 10**6)
    try:
        work_until(jobs, KeyboardInterrupt)
    except KeyboardInterrupt:
        jobs.join()
    assert jobs.empty()


def test_item_is_done_if_the_handler_does_not_end(jobs, monkeypatch, background):
    monkeypatch.setattr(interrupted_tasks, "HANDLING_S_MAX", 0)
    try:
        work_until(jobs, KeyboardInterrupt)
    except KeyboardInterrupt:
        background(jobs.join).result()
    assert jobs.empty()


@pytest.mark.parametrize("error", [SystemExit, ValueError])
def test_item_is_done_at_once_after_another_exception(jobs, error):
    run_in_thread(work_until, jobs, error)
    assert jobs.unfinished_tasks == 0


def test_item_that_was_taken_during_the_interrupt_is_done_at_once(jobs):
    def drain():
        try:
            raise KeyboardInterrupt
        finally:
            jobs.get()
            jobs.task_done()

    run_in_thread(drain)
    assert jobs.unfinished_tasks == 0


async def hang_at_a_job(jobs, begun):
    await jobs.get()
    try:
        begun.set()
        await asyncio.Future()
    finally:
        jobs.task_done()


async def cancelled_worker(work):
    """Starts `work(jobs, begun)` with one job, and cancels it when it has begun."""
    jobs, begun = asyncio.Queue(private=True, redeliver=True), asyncio.Event(private=True)
    await jobs.put("job")
    worker = asyncio.create_task(work(jobs, begun))
    await begun.wait()
    worker.cancel()
    return jobs, worker


def test_item_goes_back_when_the_cancellation_ends_its_task_after_a_cleanup(caplog):
    async def work(jobs, begun):
        try:
            await hang_at_a_job(jobs, begun)
        finally:
            await asyncio.sleep(3 * interrupted_tasks.CHECK_EVERY_S)

    async def main():
        jobs, _ = await cancelled_worker(work)
        assert await jobs.get() == "job"
        await jobs.task_done()
        await jobs.join()

    asyncio.run(main())
    assert not caplog.records


def test_items_that_an_idle_task_takes_after_its_cancellation_are_done():
    async def main():
        jobs = asyncio.Queue(name="jobs", redeliver=True)

        async def drain_at_the_end():
            try:
                asyncio.current_task().cancel()
                await jobs.get()
            finally:
                jobs.put_nowait("job")
                jobs.get_nowait()
                jobs.task_done()

        await asyncio.wait([asyncio.create_task(drain_at_the_end())])
        assert jobs.empty()

    asyncio.run(main())


async def swallows_and_returns(jobs, begun):
    with contextlib.suppress(asyncio.CancelledError):
        await hang_at_a_job(jobs, begun)


async def swallows_and_goes_on(jobs, begun):
    await swallows_and_returns(jobs, begun)
    await asyncio.Future()


async def uncancels_and_keeps_the_error(jobs, begun):
    try:
        await hang_at_a_job(jobs, begun)
    except asyncio.CancelledError:
        asyncio.current_task().uncancel()  # as `asyncio.timeout` does
        await asyncio.Future()


async def joins_in_its_handler(jobs, begun):
    try:
        await hang_at_a_job(jobs, begun)
    finally:
        await jobs.join()


@pytest.mark.parametrize(
    "work", [swallows_and_returns, swallows_and_goes_on, uncancels_and_keeps_the_error, joins_in_its_handler]
)
def test_item_is_done_if_the_task_goes_on(work, monkeypatch):
    monkeypatch.setattr(interrupted_tasks, "HANDLING_S_MAX", 10**6)

    async def main():
        jobs, _ = await cancelled_worker(work)
        await jobs.join()
        assert jobs.empty()

    asyncio.run(main())
