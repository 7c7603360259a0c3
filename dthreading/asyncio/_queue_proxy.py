# SPDX-License-Identifier: Apache-2.0
"""The methods of asyncio's queues once they are shared."""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any

from dthreading._client.calls import event_loops, runtime
from dthreading._client.primitives import queue_items
from dthreading._client.process.coroutines import coroutine_function
from dthreading._client.session import calls
from dthreading.asyncio._shared import Shared, as_asyncio, ask_with_fallback
from dthreading.asyncio.task_holds import Grant, new_ticket, task_token
from dthreading.errors import LockLost
from dthreading.wire.values import encode_item
from dthreading.wire.vouchers import is_item_ref

if TYPE_CHECKING:
    from collections.abc import Coroutine, Iterator

    from dthreading._client.calls.event_loops import SentCall
    from dthreading._client.process.thread_ids import Ticket
    from dthreading._client.session.calls import Answer

__all__ = ["Queue"]


class Queue(Shared):
    """Queue, LifoQueue and PriorityQueue."""

    async def put(self, item: Any) -> None:
        ticket = new_ticket()
        body, priority = self._proxy_encode(item)
        packed, parts = queue_items.split(body)
        with self._proxy_transfer(packed):
            try:
                for part in parts:
                    await event_loops.ask(self._proxy_request("add_part", calls.CALL, *part))
            except TypeError:
                raise queue_items.too_large(body) from None
            put = self._proxy_request("put", calls.PUT, True, packed, priority, ticket.token)
            await ask_with_fallback(self._proxy_request("offer", calls.OFFER, packed, priority, ticket.token), put)

    def put_nowait(self, item: Any) -> None:
        body, priority = self._proxy_encode(item)
        with as_asyncio():
            packed = queue_items.send(self._proxy, body)
        with self._proxy_transfer(packed):
            event_loops.ask_now(self._proxy_request("put", calls.PUT_NOWAIT, False, packed, priority))

    @contextlib.contextmanager
    def _proxy_transfer(self, packed: bytes) -> Iterator[None]:
        """Wraps the sending or fetching of an item. If that fails, a large item is not left half transferred."""
        try:
            with as_asyncio():
                yield
        except BaseException:
            if is_item_ref(packed):
                event_loops.say(self._proxy_request("give_up", calls.GIVE_BACK, packed), self)
            raise

    def _proxy_encode(self, item: Any) -> tuple[bytes, Any]:
        return encode_item(item, self._proxy._serializer), self._proxy._proxy_priority(item)

    @coroutine_function
    def get(self) -> Coroutine[Any, Any, Any]:
        return self._get_for(task_token(), new_ticket())

    async def _get_for(self, task: int, ticket: Ticket) -> Any:
        while True:
            with as_asyncio():
                answer = await event_loops.ask(self._proxy_request("get", calls.GET, True, ticket.token))
            body = await self._proxy_receive(answer.value) if is_item_ref(answer.value) else answer.value
            if body is not None:
                return self._proxy_decode(task, ticket, answer._replace(value=body))

    async def _proxy_receive(self, item_ref: bytes) -> bytes | None:
        """As `queue_items.receive`. The confirmation blocks: a task that was cancelled there would lose the item."""
        parts: list[bytes] = []
        with contextlib.suppress(LockLost), self._proxy_transfer(item_ref):
            while (
                part := (await event_loops.ask(self._proxy_request("part", calls.READ, item_ref, len(parts)))).value
            ) is not None:
                parts.append(part)
            if queue_items.has_arrived(self._proxy, item_ref):
                return b"".join(parts)
        return None

    def get_nowait(self) -> Any:
        ticket = new_ticket()
        while True:
            with as_asyncio():
                answer = event_loops.ask_now(self._proxy_request("get", calls.GET_NOWAIT, False, ticket.token))
            body = queue_items.receive(self._proxy, answer.value) if is_item_ref(answer.value) else answer.value
            if body is not None:
                return self._proxy_decode(task_token(), ticket, answer._replace(value=body))

    def _proxy_decode(self, task: int, ticket: Ticket, answer: Answer) -> Any:
        self._proxy_granted.note(Grant(task, ticket, answer.session))
        return queue_items.decode(self._proxy, answer.value, self._proxy._serializer)

    def task_done(self) -> SentCall:
        grant = self._proxy_granted.give_back(task_token())
        if grant is None:
            # Waits, since it may raise ValueError.
            return event_loops.say_now(self._proxy_request("task_done", calls.GIVE_BACK))
        if not runtime.client().holds_are_valid(grant.session):
            raise LockLost(
                f"{self._shared_target}: the item went back, or was lost, when session {grant.session} ended"
            )
        return event_loops.say(self._proxy_request("task_done", calls.GIVE_BACK, grant.token, grant.session), self)

    async def join(self) -> None:
        ticket = new_ticket()
        await event_loops.ask(self._proxy_request("join", calls.JOIN, ticket.token))

    def shutdown(self, immediate: bool = False) -> SentCall:
        return self._proxy_change("shutdown", bool(immediate))

    def qsize(self) -> int:
        return int(self._proxy_read("qsize"))

    def empty(self) -> bool:
        return not self.qsize()

    def full(self) -> bool:
        size, maxsize, _, _ = self._proxy_read("state")
        return bool(0 < maxsize <= size)

    @property
    def maxsize(self) -> int:
        return int(self._proxy_read("state")[1])
