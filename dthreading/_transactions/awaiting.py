# SPDX-License-Identifier: Apache-2.0
"""Commits a transaction from a coroutine.

`TransactionCommit` decides which calls to make, and this module awaits them. It is imported only for `async with`, so
that a threaded program does not load asyncio.
"""

from asyncio import CancelledError

from dthreading._client.handles.async_results import as_asyncio
from dthreading._client.holds.async_grants import new_ticket
from dthreading._client.queues.async_shared import call_with_timeout
from dthreading._client.queues.calls import QueueCaller, QueueProxy, Timer
from dthreading._client.queues.roles import Roles
from dthreading._client.session.calls import ANY_SESSION, Answer, CallPolicy, Request
from dthreading._client.transport.event_loops import await_call, await_change
from dthreading._transactions.commit import TransactionCommit


class _AwaitingCaller(QueueCaller):
    """Awaits the calls of a queue, which may be one for threads."""

    async def call(
        self,
        operation: str,
        arguments: tuple[object, ...],
        policy: CallPolicy,
        seconds: float | None = None,
        within: int = ANY_SESSION,
    ) -> Answer:
        request = Request(self.queue.target, operation, arguments, policy, within=within)
        return await (await_call(request) if seconds is None else call_with_timeout(request, seconds))


async def declare(roles: Roles, queue: QueueProxy, timer: Timer) -> None:
    """Declares this process's roles at an unnamed queue into which the transaction puts."""
    with as_asyncio():
        await roles.declare(_AwaitingCaller(queue), timer)


async def run(commit: TransactionCommit) -> None:
    """Makes the calls of `commit` until the transaction has happened, or a call raises."""
    ticket = new_ticket()  # referenced during the calls, so that its token can be traced to this task
    with as_asyncio():
        while not commit.outcome.has_happened:
            request, seconds = commit.next_call(ticket.token)
            try:
                answer = await await_change(request, false_is_withdrawn=True, seconds=seconds, raises_unknown=True)
            except CancelledError:  # it is deferred after any other outcome
                commit.outcome.has_happened = False
                raise
            except Exception as error:
                commit.on_error(error)
                raise
            commit.on_answer(answer)
