# SPDX-License-Identifier: Apache-2.0
"""A KeyboardInterrupt at each place in an `async with` block or an awaited call, while another task is a holder too.

The interrupted task keeps nothing, and the other task keeps what it has, both in the group and on the process's record.
"""

import itertools
import types
from asyncio import create_task, sleep, timeout
from contextlib import suppress

import pytest

from dthreading import LockLost, asyncio
from dthreading._client.holds.async_grants import task_token
from dthreading._client.transport import runtime
from tests.internals import grant_record, implementation_of, raw_read, twin_of
from tests.system.situations.interrupts import Interrupt, TimeLimit

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")

PERMITS = 9
LONG_S = 600


class TaskInterrupt(Interrupt):
    """An interrupt whose places are counted through all steps of a coroutine."""

    def __init__(self, step, kind=KeyboardInterrupt):
        super().__init__(kind, step, set())

    async def run(self, coroutine):
        await self._drive(coroutine)
        coroutine.close()  # it is still suspended if the interrupt came just after a step

    @types.coroutine
    def _drive(self, coroutine):
        self.call(coroutine.send, None)
        while not self.raised:  # which is StopIteration at the coroutine's end
            try:
                yield self.result
            except asyncio.CancelledError as cancelled:
                self.call(coroutine.throw, cancelled)
            else:
                self.call(coroutine.send, None)

    @property
    def is_unavoidable(self):
        """Whether it came in the program's own code, in a finalizer, or before the first statement of an exit."""
        if not self.stack or self.is_discarded:
            return True
        code, _ = self.stack[0]
        is_in_exit = all(code.co_name == "__aexit__" for code, _ in self.stack if code.co_filename != __file__)
        return code.co_filename == __file__ or (is_in_exit and self._is_at_start)


async def check_each_place(trial):
    """Awaits `trial(interrupt, name)` for each place, and reports all places at which it fails."""
    failures = []
    for step in itertools.count(1):
        interrupt = TaskInterrupt(step)
        try:
            await create_task(trial(interrupt, f"object {step}"))
        except (AssertionError, pytest.fail.Exception) as failure:
            if interrupt.left > 0 or not interrupt.is_unavoidable:
                failures.append(f"{interrupt}: {str(failure).splitlines()[0]}")
        if interrupt.left > 0:
            break
        if not interrupt.is_unavoidable and interrupt.raised[0] is not KeyboardInterrupt:
            failures.append(f"{interrupt}: the caller got {interrupt.raised}")
    assert step > 5
    assert not failures, "\n".join(failures)


async def check_end_of_session(group, shared, give_back):
    """The calling task has the only grant on record, and is told of its loss."""
    record, session = implementation_of(getattr(shared, "_lock", shared)).record, runtime.client().session
    assert len(record.takers(session)) == 1
    assert record.is_held_by(task_token(), session)
    group.lose(runtime.client())
    with pytest.raises(LockLost):
        await give_back()


async def enter(manager):
    async with manager:
        pass


async def fail_inside(manager):
    with suppress(KeyError):
        async with manager:
            raise KeyError


async def acquire_in_time(lock):
    await lock.acquire(timeout=LONG_S)
    async with Releasing(lock):
        pass


class Releasing:
    """Releases at its end, again if an interrupt has left the hold on record."""

    def __init__(self, lock):
        self._lock = lock

    async def __aenter__(self):
        pass

    async def __aexit__(self, *_):
        try:
            self._lock.release()
        finally:
            if implementation_of(self._lock).record.session_of(task_token()):
                self._lock.release()


def quick_and_deep(uses, *quick):
    """The names of the uses as parameters. Each takes about a second, so all but the `quick` ones are `deep`."""
    return [pytest.param(use, marks=() if use in quick else pytest.mark.deep) for use in uses]


BLOCKS = {
    "block": enter,
    "failing block": fail_inside,
    "within": lambda lock: enter(lock.within(LONG_S)),
    "timed acquire": acquire_in_time,
}
PERMIT_BLOCKS = BLOCKS | {"two permits": lambda semaphore: enter(semaphore.within(LONG_S, n=2))}


@pytest.mark.parametrize("use", quick_and_deep(PERMIT_BLOCKS, "block", "two permits"))
async def test_interrupted_task_keeps_no_permit(group, use):
    async def trial(interrupt, name):
        semaphore = asyncio.Semaphore(PERMITS, name=name)
        await semaphore.acquire()
        await create_task(interrupt.run(PERMIT_BLOCKS[use](semaphore)))
        group.catch_up()
        assert raw_read(semaphore, "value") == PERMITS - 1
        await check_end_of_session(group, semaphore, semaphore.release)

    await check_each_place(trial)


@pytest.mark.parametrize("n", [1, 2])
async def test_interrupted_block_leaves_its_tasks_earlier_permits(group, n):
    async def trial(interrupt, name):
        semaphore = asyncio.Semaphore(PERMITS, name=name)
        await semaphore.acquire(n=n)
        await interrupt.run(enter(semaphore))
        group.catch_up()
        assert raw_read(semaphore, "value") == PERMITS - n
        assert implementation_of(semaphore).record.count(runtime.client().session) == n

    await check_each_place(trial)


@pytest.mark.parametrize("use", quick_and_deep(BLOCKS, "within"))
async def test_interrupted_task_passes_the_lock_on(group, use):
    async def trial(interrupt, name):
        lock = asyncio.Lock(name=name)
        await lock.acquire()
        interrupted = create_task(interrupt.run(BLOCKS[use](lock)))
        await sleep(0)
        assert lock.locked()
        await lock.release()
        await interrupted
        group.catch_up()
        assert await lock.acquire(blocking=False)
        await check_end_of_session(group, lock, lock.release)

    await check_each_place(trial)


@pytest.mark.parametrize("use", quick_and_deep(["block", "timed acquire"], "block"))
async def test_interrupted_task_keeps_no_reader(group, use):
    async def trial(interrupt, name):
        lock = asyncio.ReadWriteLock(name=name)
        await lock.reader.acquire()
        await create_task(interrupt.run(BLOCKS[use](lock.reader)))
        group.catch_up()
        assert tuple(raw_read(lock, "state")) == (1, 0)
        assert list(implementation_of(lock.reader).record.by_holder) == [task_token()]

    await check_each_place(trial)


async def test_interrupted_inner_block_leaves_the_outer_level(group):
    async def trial(interrupt, name):
        writer = asyncio.ReadWriteLock(name=name).writer
        await writer.acquire()
        await interrupt.run(enter(writer))
        assert writer.locked()
        await writer.release()
        assert not writer.locked()

    await check_each_place(trial)


async def wait_inside(condition):
    with suppress(asyncio.CancelledError):
        async with condition:
            await condition.wait()


@pytest.mark.parametrize("ending", ["notified", "cancelled"])
async def test_interrupted_wait_ends_no_hold_of_another_task(group, ending):
    async def trial(interrupt, name):
        condition = asyncio.Condition(name=name)
        await condition.acquire()
        interrupted = create_task(interrupt.run(wait_inside(condition)))
        await sleep(0)
        await condition.release()
        await acquire_soon(condition)
        if ending == "notified":
            await condition.notify()
        else:
            interrupted.cancel()
        await sleep(0)
        assert implementation_of(condition._lock).record.session_of(task_token()), "the other task's hold was ended"
        await condition.release()
        await interrupted
        await acquire_soon(condition)
        await check_end_of_session(group, condition, condition.release)

    async def acquire_soon(condition):
        """The lock may first pass through the interrupted task, or be released for it."""
        for _ in range(100):
            if await condition.acquire(blocking=False):
                return
        pytest.fail("the lock stays held")

    await check_each_place(trial)


async def get(jobs):
    await jobs.get()


async def get_many(jobs):
    await jobs.get_many(2, timeout=LONG_S)


GETS = {
    "get": get,
    "get_many": get_many,
    "task": lambda jobs: enter(jobs.task()),
    "failing tasks": lambda jobs: fail_inside(jobs.tasks(2)),
}


@pytest.mark.parametrize("use", quick_and_deep(GETS, "get", "task"))
async def test_interrupted_task_keeps_no_item(group, use):
    async def trial(interrupt, name):
        jobs = asyncio.Queue(name=name, redeliver=True)
        await jobs.put_many([1, 2, 3])
        await jobs.get()
        await create_task(interrupt.run(GETS[use](jobs)))
        if interrupt.left > 0:
            return
        group.catch_up()
        queued = await jobs.peek(PERMITS)
        assert queued == [2, 3] or (use == "task" and queued == [3])
        assert twin_of(jobs).unfinished_tasks == len(queued) + 1
        assert grant_record(jobs).count(runtime.client().session, task_token()) == 1
        assert grant_record(jobs).count(runtime.client().session) == 1
        group.lose(runtime.client())
        assert await jobs.peek(PERMITS) == [1, *queued]
        with suppress(LockLost):
            await jobs.task_done()
        assert twin_of(jobs).unfinished_tasks == len(queued) + 1

    await check_each_place(trial)


async def give_up(call):
    with suppress(TimeoutError):
        async with timeout(0):
            await call()


@pytest.mark.parametrize("kind", ["Lock", "Semaphore"])
async def test_interrupt_after_a_timeout_leaves_no_waiter(group, kind):
    async def trial(interrupt, name):
        lock = getattr(asyncio, kind)(name=name)
        await lock.acquire()
        await create_task(interrupt.run(give_up(lock.acquire)))
        await lock.release()
        group.catch_up()
        assert not lock.locked()

    await check_each_place(trial)


def with_exiting_release(base, calls):
    class Exiting(base):
        def release(self):
            calls.append("release")
            raise SystemExit

    return Exiting(name="exiting")


@pytest.mark.parametrize("kind", ["Lock", "Semaphore", "Condition", "lock of a Condition"])
async def test_block_calls_an_overridden_release_once_if_that_exits(group, kind):
    calls = []
    if kind == "lock of a Condition":
        lock = asyncio.Condition(with_exiting_release(asyncio.Lock, calls), name="condition")
    else:
        lock = with_exiting_release(getattr(asyncio, kind), calls)
    with pytest.raises(SystemExit):
        await enter(lock)
    assert calls == ["release"]


@pytest.mark.parametrize("kind", [KeyboardInterrupt, TimeLimit])
async def test_interrupted_wait_raises_with_the_lock_held(group, kind):
    async def wait(condition, found):
        await condition.acquire()
        try:
            await condition.wait()
        except asyncio.CancelledError:
            pass
        except kind:
            group.catch_up()
            found.append(condition.locked())
            await condition.release()
            raise

    for step in itertools.count(1):
        condition, interrupt, found = asyncio.Condition(name=f"object {step}"), TaskInterrupt(step, kind), []
        waiter = create_task(interrupt.run(wait(condition, found)))
        while not waiter.done() and not raw_read(condition, "waiters"):  # noqa: ASYNC110
            await sleep(0)
        waiter.cancel()
        await waiter
        assert found in ([], [True]), interrupt
        if interrupt.left > 0:
            break
    assert step > 5
