# SPDX-License-Identifier: Apache-2.0
"""After an exception from a signal handler at any place, the record of permits and items agrees with the group."""

import itertools
from asyncio import create_task, wait
from contextlib import suppress

import pytest

from dthreading import asyncio
from dthreading._client.transport import runtime
from tests.internals import grant_record, raw_read, twin_of
from tests.system.situations.interrupts import Interrupt

PERMITS = 9


def on_record(shared):
    """Return the amount of each grant, by its token."""
    return grant_record(shared).takers(runtime.client().session)


def count_permits(semaphore):
    """Return how many permits are on record, and how many the group counts as taken."""
    return sum(on_record(semaphore).values()), PERMITS - raw_read(semaphore, "value")


def resume(coroutine):
    with suppress(StopIteration):
        coroutine.send(None)


@pytest.mark.parametrize("n", [1, 2])
async def test_acquire_that_is_interrupted_after_its_answer_takes_nothing(n):
    for step in itertools.count(1):
        semaphore, interrupt = (
            asyncio.Semaphore(PERMITS, name=f"slots {step}"),
            Interrupt(KeyboardInterrupt, step, set()),
        )
        await create_task(semaphore.acquire())
        acquiring = semaphore.acquire(n=n)
        await wait([acquiring.send(None)])
        interrupt.call(resume, acquiring)
        if interrupt.left > 0:
            break
        acquiring.close()
        is_in_caller = not any(code.co_name == "_ask_to_acquire" for code, _ in interrupt.stack)
        if not (is_in_caller or interrupt.is_discarded):
            assert count_permits(semaphore) == (1, 1), str(interrupt)
    assert step > 5


@pytest.mark.parametrize(("kind", "n"), [("Semaphore", 1), ("Semaphore", 3), ("BoundedSemaphore", 5)])
async def test_interrupted_release_has_freed_its_permits_or_left_them_on_record(kind, n):
    for step in itertools.count(1):
        semaphore = getattr(asyncio, kind)(PERMITS, name=f"slots {step}")
        await semaphore.acquire(n=2)
        await semaphore.acquire(n=2)
        twin_of(semaphore).acquire()  # a thread's permit, which is not on this record
        interrupt = Interrupt(KeyboardInterrupt, step, set())
        interrupt.call(lambda semaphore: semaphore.release(n), semaphore)
        if interrupt.left > 0:
            break
        assert count_permits(semaphore) in {(4, 5), (max(4 - n, 0), 5 - n)}, str(interrupt)
    assert step > 5


@pytest.mark.parametrize("n", [1, 2, 4])
async def test_interrupted_task_done_has_finished_its_items_or_left_them_on_record(n):
    for step in itertools.count(1):
        jobs, interrupt = asyncio.Queue(name=f"jobs {step}"), Interrupt(KeyboardInterrupt, step, set())
        await jobs.put_many([1, 2, 3, 4])
        await jobs.get_many(2)
        await jobs.get()
        before = on_record(jobs)
        interrupt.call(lambda jobs: jobs.task_done(n), jobs)
        if interrupt.left > 0:
            break
        unfinished = twin_of(jobs).unfinished_tasks
        assert unfinished in {4, 4 - n}, str(interrupt)
        assert sum(on_record(jobs).values()) == max(unfinished - 1, 0), str(interrupt)
        assert unfinished < 4 or on_record(jobs) == before, str(interrupt)
    assert step > 5
