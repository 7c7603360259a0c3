# SPDX-License-Identifier: Apache-2.0
"""How often the entries of a private queue have come back, and where they go."""

import asyncio
import contextvars
import threading
import time
from contextlib import suppress

import pytest

import dthreading.asyncio
from dthreading import queue
from dthreading.wire.kinds.queue_rules import BACKOFF_FAILURES
from tests.dthreading._client.queues.jobs import drain, fail
from tests.internals import implementation_of


def test_entry_that_keeps_coming_back_backs_off_and_its_equal_does_not(advance_clocks):
    jobs, bad, equal = queue.Queue(private=True), [], []
    jobs.put_many([bad, equal, None])
    for _ in range(BACKOFF_FAILURES - 1):
        fail(jobs.task())
    fail(jobs.tasks(2))
    assert list(map(id, drain(jobs))) == [id(equal), id(None), id(bad)]


@pytest.mark.parametrize("remove", [queue.Queue.clear, lambda jobs: jobs.get(), drain])
def test_entry_that_has_left_is_not_kept(remove):
    jobs = queue.Queue(private=True)
    jobs.put(object())
    fail(jobs.task())
    remove(jobs)
    assert not implementation_of(jobs).contents.returned_by_id


WORKERS = 20


def test_end_of_block_after_shutdown_does_not_wake_every_thread():
    jobs = queue.Queue(private=True)
    jobs.put_many([1, 2])
    jobs.shutdown()

    def get():
        # Without the GIL, a thread inherits its starter's context, and would count as being inside the blocks.
        with pytest.raises(queue.ShutDown):
            contextvars.Context().run(jobs.get)

    getters = [threading.Thread(target=get, daemon=True) for _ in range(WORKERS)]
    not_empty = implementation_of(jobs).contents.not_empty
    with jobs.task():
        with jobs.task():
            for getter in getters:
                getter.start()
            while len(not_empty._waiters) < WORKERS:
                time.sleep(0.001)
            asleep = set(not_empty._waiters)
        with not_empty:
            assert len(asleep.difference(not_empty._waiters)) <= 1
    for getter in getters:
        getter.join()


@pytest.mark.parametrize("is_shut_down_first", [True, False])
def test_end_of_block_after_shutdown_does_not_wake_every_task(is_shut_down_first):
    async def get(jobs):
        with suppress(queue.ShutDown, asyncio.QueueShutDown):
            await jobs.get()

    async def main():
        jobs = dthreading.asyncio.Queue(private=True)
        await jobs.put_many([1, 2])
        if is_shut_down_first:
            jobs.shutdown()
        getters = [asyncio.create_task(get(jobs)) for _ in range(WORKERS)]
        async with jobs.task():
            async with jobs.task():
                await asyncio.sleep(0)
                jobs.shutdown()
                await asyncio.sleep(0)
            assert len(jobs._getters) >= WORKERS - 1
        await asyncio.gather(*getters)

    asyncio.run(main())
