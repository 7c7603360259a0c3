# SPDX-License-Identifier: Apache-2.0
"""The situations of an unnamed queue that another run of the program uses too, on the embedded group.

A second client in this process plays the other run. It declares its roles under a lineage of its own.
"""

import dataclasses
import functools
import inspect
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from dthreading import asyncio, queue
from dthreading._client.session.calls import CALL
from dthreading._client.transport import runtime
from dthreading._client.transport.runtime import ProcessClient
from dthreading.errors import AmbiguousName
from dthreading.wire.kinds.queue_rules import DECLARE, FILLS, PUTS, REFUSE, TAKES, WAITS, WORKS
from dthreading.wire.values import encode_item
from tests.internals import target_of
from tests.system.situations.table import Subject, Use, construct, unnamed

type OtherRun = Callable[..., Any]
"""Calls an operation of the queue as the other run."""


def why_no_owner(subject: Subject) -> str:
    is_queue = issubclass(subject.row.cls, queue.Queue | queue.SimpleQueue | asyncio.Queue)
    if subject.is_private or not is_queue or subject.row.make is not construct:
        return "only an unnamed queue has an owner"
    return ""


def why_no_strays(subject: Subject) -> str:
    return why_no_owner(subject) or ("its options say that it is meant to be shared" if subject.row.keywords else "")


@functools.cache
def _other_client() -> ProcessClient:
    return ProcessClient(runtime.client().settings)


def _fill(other: OtherRun) -> None:
    other(DECLARE, "other", PUTS | FILLS, REFUSE)
    other("put", False, encode_item(1), 1)


def let_other_run_own(_jobs: Any, other: OtherRun) -> None:
    _fill(other)
    other(DECLARE, "other", TAKES | WORKS | WAITS, REFUSE)


def receive_item_of_refused_run(jobs: Any, other: OtherRun) -> None:
    _fill(other)
    assert jobs.get_nowait() == 1
    with pytest.raises(AmbiguousName):
        other(DECLARE, "other", TAKES | WORKS | WAITS, REFUSE)


def check_refused(meet: Callable[[Any, OtherRun], None]) -> Callable[[Subject, Use], Awaitable[None]]:
    """Return the check that after `meet` this process is refused at its first put, and then at the use."""

    async def check(subject: Subject, use: Use) -> None:
        if use.holding is not None or use.raises in {ValueError, RuntimeError} or "failed" in str(use):
            return  # it only ends a task, fails before it calls the group, or concerns the queue of failed items
        jobs = Subject(dataclasses.replace(subject.row, make=unnamed), is_private=False).make()
        jobs.qsize()
        target = target_of(jobs)
        meet(jobs, lambda operation, *arguments: _other_client().call(target, operation, arguments, CALL, None))
        with pytest.raises(AmbiguousName, match="private=True"):
            jobs.put_nowait(2)
        with pytest.raises(AmbiguousName, match="private=True"):
            await _result(use.call, jobs)

    return check


async def _result(call: Callable[[Any], Any], jobs: Any) -> Any:
    result = call(jobs)
    return await result if inspect.isawaitable(result) else result
