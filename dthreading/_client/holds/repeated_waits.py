# SPDX-License-Identifier: Apache-2.0
"""Decides whether a wait may go on in the next session, after its own session has ended.

A caller that only waits, as in `Condition.wait_for`, loses nothing with its session, and need not see an error. But
suppose that it has taken a job from a queue with `redeliver=True` before it began to wait. That job has gone to another
worker, and the error of the wait may be the caller's only notice. So a wait is repeated only if nothing else was lost.
"""

import weakref
from collections.abc import Callable
from typing import Final

from dthreading._client.holds.fencing import FENCED_WAIT, session_for
from dthreading._client.holds.records import Record
from dthreading._client.session.calls import (
    SessionKey,
    Target,
    lost_session_of,
)
from dthreading._client.transport import runtime
from dthreading.errors import LockLost

unreported_losses: Final[list[Callable[[SessionKey], bool]]] = []
"""Hooks that say whether a session had something whose loss has no error of its own, such as a plain leadership."""

_redelivering: Final[weakref.WeakValueDictionary[int, Record]] = weakref.WeakValueDictionary()
"""By their ids, the records of the queues with `redeliver=True` from which this process has taken items."""


def note_redelivering(record: Record) -> None:
    """Notes that the items in a queue's record return to that queue when their session ends."""
    _redelivering[id(record)] = record


def redelivering(group: str) -> list[Record]:
    """The noted records of that group whose queues still redeliver."""
    records = [reference() for reference in _redelivering.valuerefs()]
    return [record for record in records if record is not None and record.redelivers and record.group == group]


def thread_has_item(group: str, session: int) -> bool:
    """Whether the calling thread has an unfinished item that returns to its queue when that session ends."""
    thread = runtime.thread_token()
    return any(thread in record.takers(session) for record in redelivering(group))


def may_repeat(client: runtime.Client, target: Target, error: Exception) -> bool:
    """Whether a wait at `target` that has raised `error` in that client is to be made again in the next session.

    `Condition.wait_for` goes on only if its wait was reported as parked, which proves that the calls before it are
    stored, and if nothing else was lost with the session. This function checks the second condition.
    """
    session = lost_session_of(error)
    if session is None or not session.id or not runtime.is_current(client):
        return False
    if any(has_loss(session) for has_loss in unreported_losses):
        return False
    try:
        session_for(target, "call", FENCED_WAIT)  # raises if the caller itself has lost a hold
    except LockLost:
        return False
    return True
