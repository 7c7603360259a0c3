# SPDX-License-Identifier: Apache-2.0
"""Commits a transaction from a coroutine."""

from __future__ import annotations

import asyncio

from dthreading._client.calls.event_loops import AsyncCall, DeferredCancel
from dthreading._client.process.logger import logger
from dthreading._client.session.calls import Request
from dthreading._transactions.commit import TransactionCommit
from dthreading.asyncio._errors import as_asyncio
from dthreading.asyncio.task_holds import new_ticket
from dthreading.errors import OutcomeUnknown

__all__ = ["run"]


async def run(commit: TransactionCommit) -> None:
    """Makes the calls of `commit`."""
    ticket = new_ticket()  # referenced during the calls, so that its token can be traced to this task
    with as_asyncio():
        while not commit.is_done:
            commit.on_answer(await _call(*commit.next_call(ticket.token)))


async def _call(request: Request, seconds: float | None) -> object:
    """Returns the group's answer. A timeout or a cancellation withdraws the call, and waits for its outcome.

    `await_change` under a timeout would not do: it would turn OutcomeUnknown into a timeout, and so into QueueFull.
    """
    call = AsyncCall(request)
    deferred = DeferredCancel()
    try:
        async with asyncio.timeout(seconds):
            return (await call.answer()).value
    except TimeoutError:
        return await _withdraw(call, deferred, cancelled=None)
    except asyncio.CancelledError as cancelled:
        return await _withdraw(call, deferred, cancelled)
    finally:
        call.leave()


async def _withdraw(call: AsyncCall, deferred: DeferredCancel, cancelled: asyncio.CancelledError | None) -> object:
    """Returns the call's final answer. A cancellation is deferred if the transaction has happened, and else raised."""
    try:
        answer = await call.outcome()
    except Exception as error:
        if cancelled is None and call.ignored is None:
            raise
        if isinstance(error, OutcomeUnknown):
            logger.warning("a call that was cancelled: %s", error)
        answer = None
    value = False if answer is None else answer.value
    cancelled = call.ignored or cancelled
    if cancelled is not None:
        if value is not True:
            raise cancelled
        deferred.postpone(cancelled)
    return value
