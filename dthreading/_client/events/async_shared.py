# SPDX-License-Identifier: Apache-2.0
"""The shared Event and Barrier for coroutines.

They are the same objects in the group as those of `shared`. A task may have several calls in flight, so each wait takes
a new ticket, whose token the group treats as a thread. The ticket stays in a local variable during the wait, since its
token can be traced to the task only while the ticket is referenced.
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
    """A shared Event."""

    async def wait(self) -> bool:
        if not self.proxy.is_resolved:
            await self.proxy.resolve_in_task()
        target = self.proxy.target
        cache = runtime.read_cache(target.group)
        if cache is not None and cache.finds_set(target):
            require_loop()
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
        if not self.proxy.is_resolved:
            await self.proxy.resolve_in_task()
        ticket = new_ticket()
        meet = self.request("meet", calls.WAIT_BARRIER, ticket.token)
        with as_asyncio():
            # With `on_late_answer`, a cancelled call is only withdrawn. Undoing it would break the barrier.
            answer = await event_loops.await_call(meet, on_late_answer=lambda _: None)
        index, _ = answer.value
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
