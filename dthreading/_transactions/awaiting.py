# SPDX-License-Identifier: Apache-2.0
"""Commits a transaction from a coroutine."""

from asyncio import CancelledError

from dthreading._client.calls.event_loops import await_change
from dthreading._transactions.commit import TransactionCommit
from dthreading.asyncio._errors import as_asyncio
from dthreading.asyncio.task_holds import new_ticket

__all__ = ["run"]


async def run(commit: TransactionCommit) -> None:
    """Makes the calls of `commit`."""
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
                if commit.on_error(error):
                    continue
                raise
            commit.on_answer(answer)
