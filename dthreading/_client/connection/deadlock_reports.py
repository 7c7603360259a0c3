# SPDX-License-Identifier: Apache-2.0
"""The client's part in deadlock detection: it answers a replica's probe with what its holders wait for, and warns or
raises when a deadlock is reported. It all runs in the service thread, and adds nothing to a call.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Final

from dthreading._client.connection import long_waits
from dthreading._client.process import pool_jobs, thread_ids
from dthreading._client.process.logger import logger
from dthreading._client.session.calls import ACQUIRE, JOIN
from dthreading._client.settings import config
from dthreading.errors import Deadlock
from dthreading.wire.admin.deadlocks import with_name
from dthreading.wire.limits import PROBED_MAX
from dthreading.wire.messages import Wait, Waits

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import FrameType

    from dthreading._client.session.calls import PendingCall
    from dthreading._client.session.core import ClientSession
    from dthreading.wire.messages import Deadlocked, Probe

__all__ = ["answer", "report", "takers"]

takers: Final[list[Callable[[str, str, int], dict[int, int]]]] = []
"""Each maps (namespace, name, session) to the number of permits or tasks that each thread has taken there."""


def answer(probe: Probe, session: ClientSession) -> Waits:
    """Reports which of the probed threads and tasks are blocked, and on which calls."""
    asked = [*probe.threads, *(thread for _, thread, _ in _takers(probe, session))]
    innermost = sys._current_frames() if long_waits.endless else {}  # noqa: SLF001 - as in `thread_ids`
    timed: dict[object, set[int]] = {}
    waits = [wait for thread in dict.fromkeys(asked) for wait in _waits(thread, session, innermost, timed)][:PROBED_MAX]
    waiting = {wait.thread for wait in waits}
    # Read again: a thread may have released its permits just before it began to wait.
    takers_now = _takers(probe, session) if waits else ()
    still = [(number, thread, count) for number, thread, count in takers_now if thread in waiting]
    return Waits(session.id, tuple(waits), tuple(still[:PROBED_MAX]))


def _takers(probe: Probe, session: ClientSession) -> Iterator[tuple[int, int, int]]:
    for number, namespace, name in probe.objects:
        for record in takers:
            yield from ((number, *taker) for taker in record(namespace, name, session.id).items())


def _waits(
    thread: int, session: ClientSession, innermost: dict[int, FrameType], timed: dict[object, set[int]]
) -> Iterator[Wait]:
    task = thread_ids.task_of(thread)
    calls: list[tuple[PendingCall, list[FrameType], bool]] = []
    if (blocked := long_waits.endless.get(thread if task is None else task.get_loop())) is not None:
        call, caller = blocked
        frames = list(thread_ids.frames_of(caller, innermost))
        if not pool_jobs.is_delegated_call(frames) and not _holds_for_others(thread, frames, session.id):
            calls.append((call, frames, task is None))
    if task is not None:
        from dthreading._client.process.task_waits import endless_calls  # noqa: PLC0415 - imports asyncio

        calls += [(call, frames, True) for call, frames in endless_calls(task, timed)]
    for call, frames, is_own in calls:
        if call.session is session and call.call_slot is not None and not call.completed and not call.abandoned:
            raises = config.current().on_deadlock == "raise" and _may_raise(call, frames)
            may_signal = is_own and not thread_ids.is_entering(frames)
            places = with_name(thread_ids.places(frames), thread_ids.name_of(thread))
            yield Wait(thread, call.call_slot.index, call.number, may_signal, raises, places)


def _holds_for_others(thread: int, frames: list[FrameType], session: int) -> bool:
    """Whether an earlier job of a pool's thread has left a hold, whose release does not wait for this thread."""
    return any(
        record.fences(thread, session) if record.label.startswith("Lock") else thread in record.takers(session)
        for record in pool_jobs.left_behind(thread, frames)
    )


def _may_raise(call: PendingCall, frames: list[FrameType]) -> bool:
    """Not while a Condition, ours or `threading`'s, reacquires its lock: the enclosing `with` will release that."""
    return call.policy in {ACQUIRE, JOIN} and all(frame.f_code.co_name != "_acquire_restore" for frame in frames)


def report(message: Deadlocked, session: ClientSession) -> None:
    """Warns of a deadlock once, however many replicas report it, and fails the calls that are to raise."""
    calls = [call for call_slot, number in message.calls if (call := session.waiting(call_slot, number)) is not None]
    if len(calls) < len(message.calls):
        return  # already resolved
    if not all(call.is_deadlocked for call in calls):
        logger.warning("deadlock: %s", message.text)
    for call, named in zip(calls, message.calls, strict=True):
        call.is_deadlocked = True
        if named in message.raising:
            session.fail(call, Deadlock(message.text))
