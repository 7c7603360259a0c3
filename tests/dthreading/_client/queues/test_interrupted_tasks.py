# SPDX-License-Identifier: Apache-2.0
"""With `redeliver=True`, `finally: task_done()` does not lose the job of a worker that an interrupt ends."""

import contextlib
import dataclasses
import threading

import pytest

from dthreading import Transaction, asyncio, queue
from dthreading._client.queues import redelivery
from dthreading.testing import local
from dthreading.testing.history import History, Undecided
from dthreading.wire.versions import INTERRUPTED_TASKS_SINCE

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
    monkeypatch.setattr(redelivery, "HANDLING_S_MAX", 10**6)
    try:
        work_until(jobs, KeyboardInterrupt)
    except KeyboardInterrupt:
        jobs.join()
    assert jobs.empty()


def test_item_is_done_if_the_handler_does_not_end(jobs, monkeypatch, background):
    monkeypatch.setattr(redelivery, "HANDLING_S_MAX", 0)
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
            await asyncio.sleep(3 * redelivery.CHECK_EVERY_S)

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
    monkeypatch.setattr(redelivery, "HANDLING_S_MAX", 10**6)

    async def main():
        jobs, _ = await cancelled_worker(work)
        await jobs.join()
        assert jobs.empty()

    asyncio.run(main())


@pytest.fixture
def _no_watcher(monkeypatch):
    """The thread that watches an interrupted thread does not start, so only the taker's own calls can settle."""
    monkeypatch.setattr(redelivery.EndlessThread, "start", lambda _: None)
    monkeypatch.setattr(redelivery, "_unsettled", {})


def put_in_a_transaction(jobs):
    with Transaction() as transaction:
        transaction.put(jobs, "again", id="first")
    return True


@pytest.mark.usefixtures("_no_watcher")
@pytest.mark.parametrize(
    "sees_it_done",
    [
        lambda jobs: jobs.get_nowait() == "second",
        lambda jobs: jobs.put("again", id="first"),
        lambda jobs: jobs.state("first") is None,
        lambda jobs: jobs.unfinished_tasks == 1,
        put_in_a_transaction,
    ],
)
def test_next_call_of_a_thread_that_has_gone_on_finds_its_item_done(sees_it_done):
    jobs = queue.Queue(name="jobs", redeliver=True)
    jobs.put("first", id="first", lane="lane")
    jobs.put("second", lane="lane")
    with pytest.raises(KeyboardInterrupt):
        work_until(jobs, KeyboardInterrupt)
    assert sees_it_done(jobs)


@pytest.mark.parametrize("uncancels", [True, False])
def test_next_call_of_a_task_that_has_gone_on_finds_its_item_done(uncancels):
    async def main():
        jobs, errors = asyncio.Queue(name="jobs", redeliver=True), []
        await jobs.put_many(["first", "second"], lane="lane")
        await jobs.get()
        try:
            try:
                asyncio.current_task().cancel()
                await asyncio.Future()
            finally:
                jobs.task_done()
        except asyncio.CancelledError as error:
            errors.append(error)  # so it is not freed
            if uncancels:  # as under `except TimeoutError`, the cancellation is still being handled
                asyncio.current_task().uncancel()
                return jobs.get_nowait()
        return jobs.get_nowait()

    assert asyncio.run(main()) == "second"


def test_only_the_present_item_goes_back_if_the_task_has_survived_an_earlier_cancellation():
    async def main():
        jobs, errors = asyncio.Queue(name="jobs", redeliver=True), []
        await jobs.put_many(["skipped", "interrupted"])

        async def be_cancelled_at_a_job():
            await jobs.get()
            try:
                raise asyncio.CancelledError
            finally:
                jobs.task_done()

        async def work():
            try:
                await be_cancelled_at_a_job()
            except asyncio.CancelledError as error:
                errors.append(error)  # so it is not freed
            await be_cancelled_at_a_job()

        await asyncio.wait([asyncio.create_task(work())])
        return await jobs.peek(2)

    assert asyncio.run(main()) == ["interrupted"]


@pytest.mark.parametrize("raises_again", [True, False])
def test_handler_can_put_its_item_again_with_the_same_id(raises_again):
    jobs, answers = queue.Queue(name="jobs", redeliver=True), []
    jobs.put("whole job", id="job")

    async def work(jobs, begun):
        try:
            await hang_at_a_job(jobs, begun)
        except asyncio.CancelledError:
            answers.append(await jobs.put("the rest", id="job"))
            if raises_again:
                raise

    async def main():
        begun = asyncio.Event(private=True)
        worker = asyncio.create_task(work(asyncio.Queue(name="jobs", redeliver=True), begun))
        await begun.wait()
        worker.cancel()
        await asyncio.wait([worker])

    asyncio.run(main())
    assert answers == [True]
    assert (jobs.get_nowait(), jobs.unfinished_tasks) == ("the rest", 1)


def test_item_goes_back_in_a_group_that_is_not_upgraded(group):
    async def main():
        jobs, worker = await cancelled_worker(hang_at_a_job)
        version = INTERRUPTED_TASKS_SINCE - 1
        group.machine.limits = dataclasses.replace(group.machine.limits, machine_version=version)
        await asyncio.wait([worker])
        return jobs.get_nowait()

    assert asyncio.run(main()) == "job"


@pytest.mark.usefixtures("_no_watcher")
def test_late_watcher_leaves_the_group_of_the_next_test_alone():
    with local.group():
        jobs = queue.Queue(name="jobs", redeliver=True)
        jobs.put("job")
        with pytest.raises(KeyboardInterrupt):
            work_until(jobs, KeyboardInterrupt)
        (tasks,) = redelivery._unsettled.values()
    with local.group():
        jobs.put("job")
        jobs.get()
        tasks.settle(has_ended=False)
        assert jobs.unfinished_tasks == 1


def test_history_declines_to_judge_an_interrupted_task_done(jobs):
    history = History()
    watched = history.watch(queue.Queue(name="watched", redeliver=True))
    watched.put("job")
    run_in_thread(work_until, watched, KeyboardInterrupt)
    assert watched.get() == "job"
    with pytest.raises(Undecided, match=r"task_done\(\) during an interrupt"):
        history.check()
