# SPDX-License-Identifier: Apache-2.0
"""With `redeliver=True`, `task_done()` never makes the group drop an item that may be unfinished."""

import inspect

import pytest

from dthreading import asyncio, delete, queue
from dthreading._client.queues import redelivery
from dthreading.errors import LimitExceeded, LockLost


@pytest.fixture(params=[queue, asyncio], ids=["threads", "asyncio"])
def jobs(request, group):
    queue.Queue(name="jobs", redeliver=True).put_many(range(30))
    return request.param.Queue(name="jobs", redeliver=True)


async def done(jobs, n=1):
    if inspect.isawaitable(sent := jobs.task_done(n)):
        await sent


def unfinished():
    return queue.Queue(name="jobs").unfinished_tasks


async def test_item_whose_task_done_was_skipped_comes_back(jobs, group):
    assert [jobs.get_nowait(), jobs.get_nowait()] == [0, 1]
    await done(jobs)
    group.lose(group.own)
    assert queue.Queue(name="jobs").peek(3) == [0, 1, 2]


async def test_items_are_done_once_the_caller_has_no_other(jobs, group):
    for _ in range(3):
        jobs.get_nowait()
    await done(jobs, 2)
    assert unfinished() == 30
    await done(jobs)
    assert unfinished() == 27
    group.lose(group.own)
    assert queue.Queue(name="jobs").peek() == [3]


async def test_skipped_item_of_an_ended_session_holds_nothing_back(jobs, group):
    for _ in range(3):
        jobs.get_nowait()
    await done(jobs)
    group.lose(group.own)
    with pytest.raises(LockLost):
        await done(jobs)
    assert jobs.get_nowait() == 0
    await done(jobs)
    assert unfinished() == 29


@pytest.mark.parametrize("done_before", [0, 1])
@pytest.mark.parametrize("done_after", [0, 1])
async def test_items_of_a_queue_that_the_process_has_deleted_hold_nothing_back(jobs, done_before, done_after):
    for _ in range(3):
        jobs.get_nowait()
    await done(jobs, done_before)
    delete("jobs")
    queue.Queue(name="jobs", redeliver=True).put_many("ab")
    new = type(jobs)(name="jobs", redeliver=True)  # it gets no ObjectGone, which would reveal the deletion
    await done(new, done_after)
    assert [new.get_nowait(), new.get_nowait()] == ["a", "b"]
    await done(new)
    assert unfinished() == 2
    await done(new)
    assert unfinished() == 0


async def test_caller_that_always_has_another_item_is_refused(jobs, monkeypatch):
    monkeypatch.setattr(redelivery, "DEFERRED_TASKS_MAX", 5)
    jobs.get_nowait()
    for _ in range(7):
        jobs.get_nowait()
        await done(jobs)
    jobs.get_nowait()
    with pytest.raises(LimitExceeded, match=r"DEFERRED_TASKS_MAX.*with queue.task\(\) as item"):
        await done(jobs)
    await done(jobs, 2)
    assert unfinished() == 21


def test_skip_of_one_thread_does_not_hold_back_another(group, background):
    jobs = queue.Queue(name="jobs", redeliver=True)
    jobs.put_many(range(3))
    jobs.get_many(2)
    jobs.task_done()
    background(lambda: (jobs.get(), jobs.task_done())).result()
    group.lose(group.own)
    assert jobs.peek(3) == [0, 1]


def test_pool_finishes_the_items_of_its_dispatcher(group, background):
    jobs = queue.Queue(name="jobs", redeliver=True)
    jobs.put_many(range(40))
    calls = [background(lambda _job=jobs.get(): jobs.task_done()) for _ in range(40)]
    for call in calls:
        call.result()
    assert jobs.unfinished_tasks == 0


async def test_tasks_finish_the_items_of_their_dispatcher(group):
    jobs = asyncio.Queue(name="jobs", redeliver=True)
    await jobs.put_many(range(3))
    await jobs.get_many(3)
    await asyncio.create_task(done(jobs))
    assert unfinished() == 3
    await asyncio.gather(done(jobs), done(jobs))
    assert unfinished() == 0
