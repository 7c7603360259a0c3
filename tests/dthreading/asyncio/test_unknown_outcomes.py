# SPDX-License-Identifier: Apache-2.0
"""What a task is told when its session ends with a change in flight."""

import contextlib
from unittest import mock

import pytest

from dthreading import LockLost, OutcomeUnknown, Transaction, asyncio
from dthreading._client.holds import async_cancellation
from dthreading.objects import awaited, named
from dthreading.objects.ready import Counter, Election
from dthreading.queue import Queue
from tests.system.situations.cancellations import pass_turns


class Process:
    """The objects of a client, whose session a test ends."""

    def __init__(self, group, client):
        self._group, self._client = group, client
        self.data = asyncio.Dict(name="data")
        self.jobs = asyncio.Queue(name="jobs")
        self.event = asyncio.Event(name="event")
        self.lock = asyncio.Lock(name="lock")
        self.counter = awaited(named("counter", Counter))
        self.transaction = Transaction()
        self.jobs.put_nowait("job")
        self._loss = None

    async def cut_off(self, before_loss=lambda: None):
        """Drops all that the client sends from now on, and ends its session once its tasks wait."""
        await self.counter.value()
        outage = mock.patch.object(self._group._leader, "apply")
        outage.start()

        async def lose():
            await pass_turns()
            self._group.catch_up()
            before_loss()
            await pass_turns()
            self._group.catch_up()
            outage.stop()
            self._group.lose(self._client)

        self._loss = asyncio.create_task(lose())

    async def transact(self):
        async with self.transaction as t:
            t.set(self.data, "key", 1)

    @contextlib.asynccontextmanager
    async def nested(self):
        async with self.jobs.task(), self.lock:
            yield


@pytest.fixture
def process(group, other):
    with other:
        yield Process(group, other)


HOLDS = {
    "lock": lambda p: p.lock,
    "permit": lambda p: asyncio.Semaphore(name="permits").within(60),
    "task": lambda p: p.jobs.task(),
    "leadership": lambda p: named("election", Election).leading(),
    "nested": Process.nested,
}

CHANGES = {
    "write": lambda p: p.data.set("key", 1),
    "put": lambda p: p.jobs.put(1),
    "put_many": lambda p: p.jobs.put_many([1, 2], timeout=60),
    "late put_many": lambda p: p.jobs.put_many([1, 2], timeout=1e-9),
    "clear": lambda p: p.jobs.clear(),
    "set": lambda p: p.event.set(),
    "method": lambda p: p.counter.add(1),
    "transaction": Process.transact,
}


async def in_task_group(change):
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(change)


INDIRECTLY = {
    "gather": lambda change: asyncio.gather(asyncio.Future(), change),
    "wait_for": lambda change: asyncio.wait_for(change, 60),
    "shield": asyncio.shield,
    "TaskGroup": in_task_group,
}


async def lose_during(process, call, hold="lock", before_loss=lambda: None):
    async with contextlib.nullcontext() if hold is None else HOLDS[hold](process):
        await process.cut_off(before_loss)
        await call(process)


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("hold", HOLDS)
async def test_change_in_flight_raises_outcome_unknown_from_its_call(process, hold, change):
    async def work(p):
        with pytest.raises(OutcomeUnknown) as raised:
            await CHANGES[change](p)
        raised.value.args = ("from the call",)
        raise raised.value

    with pytest.raises(OutcomeUnknown, match="from the call"):
        await lose_during(process, work, hold)
    await pass_turns()
    assert not asyncio.current_task().cancelling()


@pytest.mark.parametrize("way", INDIRECTLY)
@pytest.mark.parametrize("change", ["write", "put"])
@pytest.mark.parametrize("hold", ["lock", "task", "nested"])
async def test_block_raises_outcome_unknown_for_change_of_inner_task(process, hold, change, way):
    with pytest.RaisesGroup(OutcomeUnknown, allow_unwrapped=True):
        await lose_during(process, lambda p: INDIRECTLY[way](CHANGES[change](p)), hold)


@pytest.mark.parametrize(("puts", "error"), [(1, LockLost), (2, OutcomeUnknown)])
async def test_block_reports_change_that_its_thread_has_in_flight(group, other, process, until_waiting, puts, error):
    out = Queue(1, name="out")

    def put():
        with other, contextlib.suppress(OutcomeUnknown):
            out.put("item")

    async def work():
        async with process.lock:
            await asyncio.to_thread(put)
            rest = asyncio.gather(asyncio.Future(), *[asyncio.to_thread(put) for _ in range(puts - 1)])
            await pass_turns()
            if puts > out.maxsize:
                until_waiting(out, "putters")
            group.lose(other)
            await rest

    with pytest.raises(error):
        await work()


@pytest.mark.parametrize("change", ["write", "put", "set"])
async def test_block_that_swallows_outcome_unknown_is_cancelled_at_once(process, change):
    async def work(p):
        with contextlib.suppress(OutcomeUnknown):
            await CHANGES[change](p)
        await pass_turns()
        pytest.fail("it runs beside the next holder")

    with pytest.raises(LockLost):
        await lose_during(process, work)


@pytest.mark.parametrize("is_endless", [False, True])
async def test_outcome_unknown_outlasts_clean_up(process, monkeypatch, is_endless):
    monkeypatch.setattr(async_cancellation, "CANCEL_AGAIN_S", 0.01 if is_endless else 60)
    finished = []

    async def work(p):
        try:
            await p.data.set("key", 1)
        finally:
            finished.append(await (asyncio.Future() if is_endless else pass_turns()))

    with pytest.raises(OutcomeUnknown):
        await lose_during(process, work)
    assert bool(finished) != is_endless


@pytest.mark.parametrize("hold", ["lock", "task"])
async def test_inner_task_stays_fenced_after_outcome_unknown(process, hold):
    ended, inner = asyncio.Future(), []

    async def write_late():
        await ended
        await process.data.set("late", 1)

    async def work(p):
        inner.append(asyncio.create_task(write_late()))
        await p.data.set("key", 1)

    with pytest.raises(OutcomeUnknown):
        await lose_during(process, work, hold)
    ended.set_result(None)
    with pytest.raises(LockLost):
        await inner[0]


@pytest.mark.parametrize("call", [lambda p: p.data.get(1), lambda p: p.counter.reached(9)], ids=["read", "wait"])
async def test_block_without_change_in_flight_raises_lock_lost(process, call):
    async def work():
        async with process.lock:
            await asyncio.gather(process.data.set("key", 1), process.event.set())
            await lose_during(process, call, hold=None)

    with pytest.raises(LockLost):
        await work()


@pytest.mark.parametrize("change", ["write", "method", "transaction"])
@pytest.mark.parametrize("hold", [None, "lock"])
async def test_programs_own_cancellation_gives_way_only_to_transaction(process, hold, change):
    def cancel():
        task.cancel()

    task = asyncio.create_task(lose_during(process, CHANGES[change], hold, cancel))
    with pytest.raises(OutcomeUnknown if change == "transaction" else asyncio.CancelledError):
        await task
    assert process.transaction.committed is (None if change == "transaction" else False)


@pytest.mark.parametrize(
    ("hold", "change", "error"),
    [
        (None, "write", TimeoutError),
        (None, "transaction", OutcomeUnknown),
        ("lock", "write", OutcomeUnknown),
        ("lock", "transaction", OutcomeUnknown),
    ],
)
async def test_timeout_hides_neither_transaction_nor_change_under_lost_lock(process, hold, change, error):
    timeout = asyncio.timeout(None)

    async def work(p):
        async with timeout:
            await CHANGES[change](p)

    with pytest.raises(error):
        await lose_during(process, work, hold, lambda: timeout.reschedule(0))
    await pass_turns()


@pytest.mark.parametrize("hold", ["lock", "permit", "leadership", "nested"])
async def test_release_reports_change_that_was_not_awaited(process, hold):
    async def work(p):
        p.event.set()

    with pytest.raises(OutcomeUnknown):
        await lose_during(process, work, hold)
