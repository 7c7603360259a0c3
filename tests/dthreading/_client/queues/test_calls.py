# SPDX-License-Identifier: Apache-2.0
"""Items that are too large for one call, and travel in parts."""

from contextlib import suppress

import pytest

from dthreading import asyncio, queue
from dthreading._client.queues import calls as queue_batches
from dthreading._client.session.calls import GET_NOWAIT
from dthreading.errors import OutcomeUnknown
from dthreading.wire.kinds.queue_items import is_item_ref
from tests.dthreading._client.queues.jobs import drain, fail
from tests.internals import raw_call

pytestmark = pytest.mark.usefixtures("_quiet_names")

LARGE = bytes(250)


@pytest.fixture
def _large_from_100_bytes(monkeypatch):
    monkeypatch.setattr(queue_batches, "ITEM_BYTES_MAX", 100)
    monkeypatch.setattr(queue_batches, "PART_BYTES", 100)
    monkeypatch.setattr(queue_batches, "BATCH_BYTES_MAX", 100)


def stored_bytes(group):
    group.catch_up()
    return sum(usage.bytes for usage in group.machine.registry.usages.values())


def begin_get(jobs):
    """Takes the reference of a large item, as a getter does before it fetches the parts."""
    answer = raw_call(jobs, "get", (False, 1), GET_NOWAIT)
    assert is_item_ref(answer.value)


async def wait_for_putter(group):
    """Returns once a put waits for room."""
    while not any(jobs.putters for jobs in group.machine.registry.objects.values()):
        await asyncio.sleep(0)
        group.catch_up()


@pytest.mark.usefixtures("_large_from_100_bytes")
def test_large_item_in_batches_blocks_and_failed(late_group):
    jobs = queue.Queue(name="jobs", max_deliveries=2)
    jobs.put_many([LARGE, 1, 2, LARGE, 3])
    assert fail(jobs.tasks(9)) == fail(jobs.tasks(9)) == [LARGE]
    assert jobs.get_many(9) == [1, 2]
    with jobs.task() as item:
        assert item == LARGE
    assert drain(jobs) + drain(jobs.failed) == [3, LARGE]
    assert stored_bytes(late_group) == 0


@pytest.mark.usefixtures("_large_from_100_bytes")
@pytest.mark.parametrize("operation", ["add_part", "part"])
@pytest.mark.parametrize("nth", [1, 3])
def test_large_item_transfer_continues_in_next_session(late_group, monkeypatch, operation, nth):
    jobs, call, seen = queue.Queue(name="jobs"), late_group.own.call, []

    def losing(target, name, *arguments, **options):
        answer = call(target, name, *arguments, **options)
        seen.append(name)
        if name == operation and seen.count(name) == nth:
            late_group.lose(late_group.own)
        return answer

    monkeypatch.setattr(late_group.own, "call", losing)
    jobs.put(bytes(250))
    assert (jobs.get(), jobs.qsize()) == (bytes(250), 0)
    assert seen.count(operation) > 3


# --- a put that fails after its parts were sent

PUTS = pytest.mark.parametrize(
    "put",
    [lambda jobs: jobs.put(LARGE), lambda jobs: jobs.put_nowait(LARGE), lambda jobs: jobs.put_many([LARGE])],
    ids=["put", "put_nowait", "put_many"],
)
TASK_PUTS = pytest.mark.parametrize(
    "put", [lambda jobs: jobs.put(LARGE), lambda jobs: jobs.put_many([LARGE])], ids=["put", "put_many"]
)


@pytest.mark.usefixtures("_large_from_100_bytes")
@PUTS
@pytest.mark.parametrize("error", [KeyboardInterrupt, TimeoutError, OutcomeUnknown])
def test_failed_put_leaves_item_with_getter_of_same_process(late_group, monkeypatch, put, error):
    """A signal handler may raise any exception. After OutcomeUnknown, the getter is in the next session."""
    jobs, call = queue.Queue(name="jobs"), late_group.own.call

    def failing(target, name, *arguments, **options):
        answer = call(target, name, *arguments, **options)
        if name != "put":
            return answer
        if error is OutcomeUnknown:
            late_group.lose(late_group.own)
        begin_get(jobs)
        raise error

    monkeypatch.setattr(late_group.own, "call", failing)
    with pytest.raises(error):
        put(jobs)
    assert jobs.qsize() == 0


@pytest.mark.usefixtures("_large_from_100_bytes")
@TASK_PUTS
def test_cancelled_put_leaves_item_with_getter_of_same_process(late_group, put):
    async def main():
        jobs, same_jobs = asyncio.Queue(1, name="jobs"), queue.Queue(1, name="jobs")
        await jobs.put("first")
        putter = asyncio.ensure_future(put(jobs))
        await wait_for_putter(late_group)
        assert same_jobs.get() == "first"
        begin_get(same_jobs)
        putter.cancel()
        with suppress(asyncio.CancelledError):
            await putter
        late_group.catch_up()
        assert jobs.qsize() == 0

    asyncio.run(main())


@pytest.mark.usefixtures("_large_from_100_bytes")
@TASK_PUTS
def test_put_that_is_cancelled_while_it_waits_leaves_no_parts(late_group, put):
    """Otherwise a producer that retries after each timeout would fill the group's memory."""

    async def main():
        jobs = asyncio.Queue(1, name="jobs")
        await jobs.put("first")
        before = stored_bytes(late_group)
        putter = asyncio.ensure_future(put(jobs))
        await wait_for_putter(late_group)
        putter.cancel()
        with pytest.raises(asyncio.CancelledError):
            await putter
        while stored_bytes(late_group) > before:  # the task has not waited for its clean-up
            await asyncio.sleep(0)
        assert (jobs.get_nowait(), jobs.qsize()) == ("first", 0)

    asyncio.run(main())


@pytest.mark.usefixtures("_large_from_100_bytes")
@PUTS
@pytest.mark.parametrize("error", [KeyboardInterrupt, queue.ShutDown])
def test_put_that_has_not_happened_leaves_no_parts(late_group, monkeypatch, put, error):
    jobs, call = queue.Queue(name="jobs"), late_group.own.call

    def failing(target, name, *arguments, **options):
        if name == "put":
            if error is KeyboardInterrupt:
                raise error
            jobs.shutdown()
        return call(target, name, *arguments, **options)

    monkeypatch.setattr(late_group.own, "call", failing)
    with pytest.raises(error):
        put(jobs)
    assert stored_bytes(late_group) == 0
