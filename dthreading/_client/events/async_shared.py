# SPDX-License-Identifier: Apache-2.0
"""The shared Event and Barrier for coroutines.

They are the same objects in the group as those that threads use through `shared.py`.

A call that waits tells the group which thread is waiting, by a number that is called a *token*. A thread makes one call
at a time, but a task may have several in flight. So each wait takes a new token, which the group treats as a thread.

The token comes in a `Ticket`, through which the client can find the task that the token belongs to. The client's table
of tickets holds them only weakly. So each `wait` keeps its ticket in a local variable until the call has ended, and
must not be shortened to `new_ticket().token`.
"""

import asyncio

from dthreading._client.events.shared import BarrierProxy
from dthreading._client.handles.async_proxy import AsyncProxy
from dthreading._client.handles.async_results import as_asyncio
from dthreading._client.holds.async_grants import new_ticket
from dthreading._client.process.coroutines import require_loop
from dthreading._client.session import calls
from dthreading._client.session.replies import BarrierState
from dthreading._client.transport import event_loops, runtime
from dthreading._client.transport.event_loops import SentCall


class SharedEvent(AsyncProxy):
    """A shared Event.

    In asyncio, `set`, `clear` and `is_set` are not coroutines. So the first two send their call without waiting, and
    return a `SentCall` that the program may await. `is_set` blocks for a round trip, unless its answer is cached.
    """

    async def wait(self) -> bool:
        """Waits until the event is set. It makes no call if the read cache shows that it is set already."""
        if not self.proxy.is_resolved:
            await self.proxy.resolve_in_task()
        target = self.proxy.target
        cache = runtime.read_cache(target.group)
        if cache is not None and cache.finds_set(target):
            require_loop()  # raises outside asyncio's event loop, as under trio
            await asyncio.sleep(0)  # a loop of waits lets other tasks run, and can be cancelled
            return True
        expected = None if cache is None else cache.expect(target, "is_set", ())
        ticket = new_ticket()
        answer = await event_loops.await_call(self.request("wait", calls.WAIT_EVENT, ticket.token))
        if cache is not None:
            cache.store_wait(expected, answer)
        return True

    def is_set(self) -> bool:
        return bool(self.read("is_set"))

    def set(self) -> SentCall:
        return self.change("set")

    def clear(self) -> SentCall:
        return self.change("clear")


class SharedBarrier(AsyncProxy):
    """A shared Barrier."""

    proxy: BarrierProxy

    async def wait(self) -> int:
        """Waits until all parties have come, and returns this party's index.

        In asyncio, a task that is cancelled leaves the barrier without breaking it. The operation `meet` is the form of
        `wait` that allows this. The client's default for a cancelled call is to undo it, which would break the barrier.
        With `on_late_answer`, it only withdraws the call, and an answer that comes nevertheless is dropped.
        """
        if not self.proxy.is_resolved:
            await self.proxy.resolve_in_task()
        ticket = new_ticket()
        meet = self.request("meet", calls.WAIT_BARRIER, ticket.token)
        with as_asyncio():
            answer = await event_loops.await_call(meet, on_late_answer=lambda _: None)
        index, _runs_action = answer.value
        return int(index)

    async def reset(self) -> None:
        await event_loops.send_call(self.request("reset", calls.CHANGE_IN_ORDER), self)

    async def abort(self) -> None:
        await event_loops.send_call(self.request("abort", calls.CHANGE_IN_ORDER), self)

    @property
    def parties(self) -> int:
        return int(self.proxy.parties)

    @property
    def n_waiting(self) -> int:
        return BarrierState(*self.read("state")).waiting

    @property
    def broken(self) -> bool:
        return BarrierState(*self.read("state")).broken
