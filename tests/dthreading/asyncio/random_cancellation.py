# SPDX-License-Identifier: Apache-2.0
"""A workload that cancels tasks at random moments and checks the guarantees of docs/asyncio.md.

Each round has its own objects and inspects them through the public API. The same rounds run in simulations and
against real replicas.
"""

import contextlib
import random
import sys
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable
from typing import Any

from dthreading import asyncio
from dthreading._client.session.calls import WAIT_BARRIER
from dthreading._client.transport import event_loops, runtime
from dthreading.errors import DThreadingError
from tests.internals import implementation_of, raw_read, target_of

Work = Coroutine[Any, Any, Any]


async def upgraded() -> None:
    """Waits until a newly formed group has upgraded to the machine version that these guarantees need."""
    meet = implementation_of(asyncio.Barrier(1, name="upgraded")).request("meet", WAIT_BARRIER, 0)
    while True:
        with contextlib.suppress(TypeError):
            await event_loops.await_call(meet)
            return
        await asyncio.sleep(0.01)


class Rounds:
    """Those of one event loop.

    Args:
        prefix: of all names.
        rng: draws everything.
        trip_s: about how long a call takes.
        stall: blocks the loop for so many seconds, while answers come that nobody reads.

    """

    def __init__(self, prefix: str, rng: random.Random, trip_s: float, stall: Callable[[float], object]) -> None:
        self.seen: Counter[str] = Counter()
        self._prefix = prefix
        self._rng = rng
        self._trip_s = trip_s
        self._stall = stall
        self._name = prefix

    async def one(self) -> None:
        """Runs a random round. One during which the session was lost proves nothing, since the loss itself gives things
        back.
        """
        play = self._rng.choice((self.lock, self.semaphore, self.items, self.puts, self.notify, self.party, self.flag))
        self.seen["rounds"] += 1
        self._name = f"{self._prefix} {self.seen['rounds']}"
        client = runtime.client()
        session = client.session
        try:
            await play()
        except (DThreadingError, asyncio.BrokenBarrierError, AssertionError) as error:
            is_late = "is not held up" in str(error)
            if not is_late and client.holds_are_valid(session):
                raise
            self.seen["void"] += 1
        else:
            self.seen[play.__name__] += 1

    # --- building blocks

    async def pause(self, trips: float = 3.0) -> None:
        """Pauses not at all, for some iterations of the loop, for the time of some calls, or with the loop blocked."""
        way = self._rng.random()
        if way < 0.25:
            for _ in range(self._rng.randrange(3)):
                await asyncio.sleep(0)
        else:
            await asyncio.sleep(self._rng.uniform(0, trips * self._trip_s))
            if way < 0.5:
                self._stall(2 * self._trip_s)

    async def run_and_cancel(self, works: Iterable[Work], share: float = 1.0) -> None:
        """Runs the coroutines, and cancels that share of them, some twice. Returns when all have ended."""

        async def cancel_later(task: asyncio.Task[Any]) -> None:
            for _ in range(self._rng.choice((1, 1, 2))):
                await self.pause(6.0)
                self.seen["cancelled"] += task.cancel()

        tasks = [asyncio.create_task(work) for work in works]
        cancellers = [cancel_later(task) for task in tasks if self._rng.random() < share]
        for outcome in await asyncio.gather(*tasks, *cancellers, return_exceptions=True):
            if isinstance(outcome, Exception):
                raise outcome

    async def crowd(self, guard: Any, room: int) -> None:
        """Tasks enter and leave the block, unless they are cancelled first."""
        inside: list[None] = []

        async def visit() -> None:
            for _ in range(2):
                async with guard:
                    inside.append(None)
                    try:
                        assert len(inside) <= room, "too many are inside"
                        await self.pause(1.0)
                    finally:
                        inside.pop()

        await self.run_and_cancel([visit() for _ in range(5)])

    # --- the rounds

    async def lock(self) -> None:
        """No hold is left behind. A Condition's own lock is tested too, since it is of another kind."""
        lock = self._rng.choice((asyncio.Lock, asyncio.Condition))(name=self._name)
        await self.crowd(lock, 1)
        assert not lock.locked(), "a lock is held for a task that has ended"

    async def semaphore(self) -> None:
        """No permit is lost or added."""
        permits = asyncio.Semaphore(2, name=self._name)
        await self.crowd(permits, 2)
        assert raw_read(permits, "value") == 2, "permits were lost, or made"

    def queue(self) -> Any:
        kind = self._rng.choice((asyncio.Queue, asyncio.LifoQueue, asyncio.PriorityQueue))
        return kind(self._rng.choice((0, 1, 3)), name=self._name, redeliver=self._rng.random() < 0.5)

    def drained(self, queue: Any) -> list[int]:
        """Returns all remaining items, and checks that no task is unfinished."""
        left = []
        with contextlib.suppress(asyncio.QueueEmpty):
            while True:
                left.append(queue.get_nowait())
                queue.task_done()
        assert raw_read(queue, "state")[2] == 0, "join() would wait for ever"
        return left

    async def items(self) -> None:
        """Each item that was put is got once; one whose put was cancelled once at most.

        With `redeliver=True`, the items of a consumer that is cancelled before their `task_done()` come again instead.
        """
        queue, put, got = self.queue(), [], []
        _, redelivers, *_ = target_of(queue).arguments

        async def produce(first: int) -> None:
            for item in range(first, first + 3):
                await queue.put(item)
                put.append(item)

        async def consume() -> None:
            while True:
                taken = [await queue.get()]
                ahead = asyncio.ensure_future(queue.get())  # in flight while the previous item's task is marked as done
                try:
                    await self.pause(1.0)
                finally:
                    queue.task_done()
                    if not ahead.cancel():
                        taken.append(ahead.result())
                        queue.task_done()
                    if not (redelivers and isinstance(sys.exception(), asyncio.CancelledError)):
                        got.extend(taken)
                    gets.append(ahead)

        gets: list[asyncio.Future[int]] = []
        await self.run_and_cancel([produce(0), produce(10), consume(), consume(), consume()])
        await asyncio.gather(*gets, return_exceptions=True)
        got += self.drained(queue)
        assert len(got) == len(set(got)), f"an item came twice: {got}"
        assert set(put) <= set(got), f"an item is lost: {put}, {got}"

    async def puts(self) -> None:
        """Without getters, a cancelled put has no effect."""
        queue, put = self.queue(), []

        async def produce(item: int) -> None:
            await queue.put(item)
            put.append(item)

        await self.run_and_cancel([produce(item) for item in range(5)])
        assert sorted(self.drained(queue)) == sorted(put), "a put that was cancelled has happened"

    async def notify(self) -> None:
        """A waiter that is cancelled holds the lock, and has not used the notification up."""
        condition = asyncio.Condition(name=self._name)
        woken: list[None] = []
        fences: list[int] = []

        async def wait(waits: asyncio.locks.Event) -> None:
            try:
                async with condition:
                    waits.set()
                    before = condition.fence
                    try:
                        await condition.wait()
                        woken.append(None)
                    finally:
                        assert condition.fence is not None, "a wait has ended without the lock"
                        assert condition.fence == before or condition.fence not in fences
                        fences.append(condition.fence)
            finally:
                waits.set()

        async def begin() -> asyncio.Task[None]:
            waits = asyncio.locks.Event()
            task = asyncio.create_task(wait(waits))
            await waits.wait()
            return task

        async def tell() -> None:
            await self.pause()
            async with condition:
                condition.notify()

        first, second = await begin(), await begin()
        try:
            await asyncio.gather(self.run_and_cancel([_awaiting(first)]), tell())
            await asyncio.gather(first, return_exceptions=True)
            assert woken or raw_read(condition, "waiters") == 0, (
                "a notification was spent on a waiter that was cancelled"
            )
        finally:
            first.cancel()
            second.cancel()
            ends = await asyncio.gather(first, second, return_exceptions=True)
        for end in ends:
            if isinstance(end, Exception):
                raise end
        assert not condition.locked(), "the lock of a condition is held for a task that has ended"

    async def party(self) -> None:
        """Cancelled parties leave the barrier, and the others keep waiting."""
        barrier = asyncio.Barrier(4, name=self._name)
        leaving = asyncio.create_task(self.run_and_cancel([barrier.wait(), barrier.wait()]))
        await self.pause(0.5)
        staying = [asyncio.create_task(barrier.wait())]
        try:
            await leaving
            assert not barrier.broken, "a party that was cancelled has broken a barrier"
            assert barrier.n_waiting <= 1, "a party that was cancelled still counts"
            staying += [asyncio.create_task(barrier.wait()) for _ in range(3)]
            assert sorted(await asyncio.gather(*staying)) == [0, 1, 2, 3]
        finally:
            for task in staying:
                task.cancel()
            await asyncio.gather(*staying, return_exceptions=True)

    async def flag(self) -> None:
        """Calls that return at once take effect in order, even if the task that awaits them is cancelled."""
        event, is_up = asyncio.Event(name=self._name), False
        for _ in range(4):
            is_up = not is_up if self._rng.random() < 0.8 else is_up
            call = event.set() if is_up else event.clear()
            if self._rng.random() < 0.3:
                await self.run_and_cancel([_awaiting(call)])
            elif self._rng.random() < 0.5:
                await self.pause(1.0)
        assert event.is_set() == is_up, "a call has overtaken another"
        await event.clear()


async def _awaiting(awaitable: Any) -> None:
    await awaitable
