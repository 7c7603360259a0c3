# SPDX-License-Identifier: Apache-2.0
"""Ids, lanes, `Postpone` and `Fail` for coroutines."""

from contextlib import suppress

import pytest

from dthreading import Conflict, Transaction, asyncio, queue
from tests.internals import is_local

HOUR = 3600


def test_ids(placement):
    async def main():
        jobs = asyncio.Queue(1, **placement)
        assert (await jobs.state(7), await jobs.cancel(7)) == (None, False)
        assert (await jobs.put(1, id=7), await jobs.put(2, id="7"), await jobs.state(7)) == (True, False, "waiting")
        assert await jobs.put(3, id=7, replace=True)
        with pytest.raises(Conflict):
            async with Transaction() as t:
                t.put(jobs, 4, id=7)
        assert (await jobs.peek(5), await jobs.cancel(7), jobs.qsize()) == ([3], True, 0)

    asyncio.run(main())


@pytest.mark.parametrize("waits", [False, True])
@pytest.mark.parametrize("is_overridden", [False, True])
def test_lanes(placement, waits, is_overridden):
    class Overriding(asyncio.Queue):
        def put_nowait(self, item):
            super().put_nowait(item)

    async def main():
        jobs = (Overriding if is_overridden else asyncio.Queue)(**placement)
        await jobs.put_many([1, 2], waits, lane="x")
        await jobs.put(3, lane="y")
        with pytest.raises(ValueError, match=r"task\(\)"):
            await jobs.get()
        async with jobs.tasks(5) as batch:
            assert batch == [1, 3]

    asyncio.run(main())


def test_wrong_label_or_delay_leaves_a_queue_private(late_group):
    async def main():
        jobs = asyncio.Queue()
        with pytest.raises(TypeError, match="needs an 'id'"):
            await jobs.put(1, replace=True)
        with pytest.raises(TypeError, match="delay"):
            await jobs.put(1, id="a", delay="soon")
        assert (jobs.qsize(), not is_local(jobs)) == (0, False)

    asyncio.run(main())


def test_verdicts_end_nested_blocks(placement, advance_clocks):
    async def main():
        outer, inner = asyncio.Queue(**placement), asyncio.Queue()
        await outer.put(1)
        await inner.put(2)
        async with outer.task():
            async with inner.task():
                raise asyncio.Postpone(HOUR)
            pytest.fail("the outer block went on")
        assert (outer.qsize(), inner.qsize()) == (0, 0)
        advance_clocks(HOUR + 1)
        async with asyncio.task_from(outer), inner.task():
            assert (await outer.attempt(), await inner.attempt()) == (1, 1)
            raise asyncio.Fail("no")
        assert [each.reason for jobs in (outer, inner) for each in await jobs.peek_failed()] == ["no", "no"]

    assert (asyncio.Postpone, asyncio.Fail) == (queue.Postpone, queue.Fail)
    asyncio.run(main())


def test_block_of_another_task_does_not_get_the_verdict(placement):
    async def main():
        jobs = asyncio.Queue(**placement)
        await jobs.put_many([1, 2])

        async def give_up():
            async with jobs.task():
                raise asyncio.Fail("no")

        async with jobs.task():
            await asyncio.create_task(give_up())
        await jobs.join()
        assert await jobs.failed.peek(5) == [2]

    asyncio.run(main())


def test_attempts(placement):
    async def main():
        jobs = asyncio.Queue(**placement)
        await jobs.put(1)
        for number in 1, 2:
            with suppress(KeyError):
                async with jobs.task():
                    assert await jobs.attempt() == number
                    raise KeyError
        with pytest.raises(RuntimeError, match="only inside"):
            await jobs.attempt()

    asyncio.run(main())


@pytest.mark.parametrize("has_room", [False, True])
def test_cancelled_put_tells_whether_it_has_happened(group, has_room):
    async def main():
        jobs = asyncio.Queue(1 + has_room, name="jobs")
        await jobs.put(0)
        answers = []

        async def put():
            answers.append(await jobs.put(1, id="a"))
            await asyncio.Event().wait()

        putter = asyncio.create_task(put())
        await asyncio.sleep(0)
        putter.cancel()
        with pytest.raises(asyncio.CancelledError):
            await putter
        assert (answers, await jobs.state("a")) == (([True], "waiting") if has_room else ([], None))

    asyncio.run(main())


@pytest.mark.parametrize("is_outer_awaited", [True, False])
def test_verdict_ends_a_tasks_blocks_of_both_sorts(placement, is_outer_awaited):
    async def main():
        awaited, blocking = asyncio.Queue(**placement), queue.Queue()
        await awaited.put(1)
        blocking.put(2)
        if is_outer_awaited:
            async with awaited.task():
                with blocking.task():
                    raise asyncio.Fail("no")
        else:
            with blocking.task():
                async with awaited.task():
                    raise asyncio.Fail("no")
        assert (await awaited.failed.peek(), blocking.failed.peek()) == ([1], [2])

    asyncio.run(main())


def test_verdict_passes_through_task_groups(placement):
    async def give_up():
        async with asyncio.TaskGroup():
            raise asyncio.Fail("no")

    async def main():
        jobs = asyncio.Queue(**placement)
        await jobs.put(1)
        async with jobs.task(), asyncio.TaskGroup() as tasks:
            tasks.create_task(give_up())
        assert [each.reason for each in await jobs.peek_failed()] == ["no"]

    asyncio.run(main())


@pytest.mark.usefixtures("group")
def test_verdict_after_a_deadline_shares_a_private_queue():
    async def main():
        jobs = asyncio.Queue()
        await jobs.put(2)
        async with asyncio.deadline(0), jobs.task():
            raise asyncio.Fail("no")
        assert await jobs.failed.peek() == [2]

    asyncio.run(main())
