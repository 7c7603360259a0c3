# SPDX-License-Identifier: Apache-2.0
"""A proxy raises ObjectGone once after a deletion, and then uses whichever object has its name."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import dthreading
from dthreading import ObjectGone, asyncio
from dthreading.queue import Empty, Queue, task_from

USES = {
    "Queue": (Queue, lambda queue: queue.put(1)),
    "Dict": (dthreading.Dict, lambda entries: entries.update(a=1)),
    "Event": (dthreading.Event, lambda event: event.set()),
    "Lock": (dthreading.Lock, lambda lock: (lock.acquire(), lock.release())),
    "Semaphore": (dthreading.Semaphore, lambda semaphore: (semaphore.acquire(), semaphore.release())),
    "temporary": (lambda name: Queue(name=name, temporary=True), lambda queue: queue.put(1)),
}


@pytest.mark.parametrize("kind", USES)
def test_deletion_is_raised_once(group, kind):
    make, use = USES[kind]
    proxy = make(name="it")
    for _ in range(2):
        use(proxy)
        assert dthreading.delete("it")
        repr(proxy)  # which ignores errors, and so must not use up the report
        with pytest.raises(ObjectGone, match="was deleted"):
            use(proxy)
    use(proxy)
    (session,) = group.machine.sessions.values()
    assert len(session.handles) == 1


def test_worker_goes_on_with_the_new_queue(other):
    jobs, seen = Queue(name="jobs", max_deliveries=3), []
    jobs.put("old")
    for _ in range(3):
        try:
            with jobs.task(block=False) as job:
                seen.append(job)
                if job == "old":
                    with other:
                        dthreading.delete("jobs")
                        Queue(name="jobs", max_deliveries=3).put("new")
        except ObjectGone:
            seen.append("gone")
        except Empty:
            break
    assert seen == ["old", "gone", "new"]


def test_awaiting_worker_goes_on_with_the_new_queue(group):
    async def work():
        jobs = asyncio.Queue(name="jobs")
        await jobs.put("old")
        async with jobs.task():
            dthreading.delete("jobs")
            await asyncio.Queue(name="jobs").put("new")
        with pytest.raises(ObjectGone):
            await jobs.get()
        assert await jobs.get() == "new"

    asyncio.run(work())


@pytest.mark.parametrize("redeliver", [False, True])
def test_item_of_the_deleted_queue_finishes_none_of_the_new_one(group, redeliver):
    jobs = Queue(name="jobs", redeliver=redeliver)
    jobs.put_many(["slow", "abandoned"])
    with ThreadPoolExecutor(1) as slow_worker:
        assert (slow_worker.submit(jobs.get).result(), jobs.get()) == ("slow", "abandoned")
        dthreading.delete("jobs")
        with pytest.raises(ObjectGone):
            jobs.get()
        jobs.put("new")
        assert jobs.get() == "new"
        slow_worker.submit(jobs.task_done).result()
    assert jobs.unfinished_tasks == 1
    jobs.task_done()
    assert jobs.unfinished_tasks == 0


def test_item_of_the_deleted_queue_finishes_none_of_the_new_one_in_another_thread(group):
    jobs = Queue(name="jobs")
    jobs.put("old")
    jobs.get()
    dthreading.delete("jobs")
    with pytest.raises(ObjectGone):
        jobs.get()
    jobs.put("new")
    with ThreadPoolExecutor(1) as worker:
        worker.submit(jobs.task_done).result()
    assert jobs.unfinished_tasks == 1


def test_awaited_item_of_the_deleted_queue_finishes_none_of_the_new_one(group):
    async def work():
        jobs = asyncio.Queue(name="jobs")
        for job in "slow", "abandoned":
            await jobs.put(job)
            await jobs.get()
        dthreading.delete("jobs")
        with pytest.raises(ObjectGone):
            await jobs.get()
        await jobs.put("new")
        await jobs.task_done()
        assert Queue(name="jobs").unfinished_tasks == 1
        await jobs.get()
        await jobs.task_done()
        assert Queue(name="jobs").unfinished_tasks == 0

    asyncio.run(work())


def test_call_of_several_queues_goes_on(group):
    urgent, usual = Queue(name="urgent"), Queue(name="usual")
    assert (urgent.qsize(), usual.qsize()) == (0, 0)
    dthreading.delete("usual")
    Queue(name="usual").put(1)
    with pytest.raises(ObjectGone), task_from(urgent, usual, block=False):
        pass
    with task_from(urgent, usual, block=False):
        assert usual.empty()


def test_permit_of_the_deleted_semaphore_is_not_added_to_the_new_one(group):
    room = dthreading.Semaphore(2, name="room")
    assert [room.acquire(), room.acquire()] == [True, True]
    dthreading.delete("room")
    for use in room.acquire, room.release, room.release:
        with pytest.raises(ObjectGone):
            use()
    assert [room.acquire(blocking=False) for _ in range(3)] == [True, True, False]


@pytest.mark.parametrize(
    "make", [dthreading.Lock, dthreading.RLock, lambda name: dthreading.ReadWriteLock(name=name).writer]
)
def test_holder_learns_of_the_deletion_at_its_release_and_can_acquire_again(group, make):
    lock = make(name="orders")
    lock.acquire()
    dthreading.delete("orders")
    for use in lock.locked, lock.release:
        with pytest.raises(ObjectGone):
            use()
    with lock:
        assert lock.locked()
