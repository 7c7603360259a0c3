# SPDX-License-Identifier: Apache-2.0
"""Cancels a task that is inside an `async with` block when the block's lock, permit or item is lost.

The block's *hold*, which is its lock, permit or queue item, ends with the process's session, and another process may
then get it. The body must not go on beside that process. So the task is cancelled, repeatedly if necessary, until the
block ends. The block turns the CancelledError into `LockLost`, as `asyncio.timeout` turns it into TimeoutError.

A change that was in flight at that moment may have happened, and LockLost would hide that. If the task itself awaits
the change, the cancellation waits until the call has raised `OutcomeUnknown`, as in a thread. Otherwise, as under
`gather`, the block raises that error instead of `LockLost`.

A block in an asynchronous generator may be suspended while its task goes on outside. Cancelling the task then would hit
unrelated code, so the cancellation waits until the task has resumed the generator.
"""

import asyncio
import contextlib
import functools
import inspect
import os
import weakref
from inspect import CO_ASYNC_GENERATOR
from types import FrameType
from typing import Final

from dthreading._client.process.coroutines import after_next_step, is_handling
from dthreading._client.process.logger import logger
from dthreading._client.process.stacks import describe_call, frames_in, places
from dthreading._client.session.calls import SessionKey, lost_error, lost_session_of
from dthreading._client.transport import runtime, session_events
from dthreading._client.transport.block_changes import BlockChanges, open_blocks
from dthreading.errors import OutcomeUnknown

# --- finding the frames of a block

_WRAPPERS: Final = frozenset({"__aenter__", "__aexit__", "enter_async_context"})
"""The functions that enter and exit a block for their caller."""


def statement_frame(frame: FrameType) -> FrameType:
    """Skips `_WRAPPERS` from `frame` outwards, to the `async with` statement or the code that uses an exit stack."""
    while frame.f_code.co_name in _WRAPPERS and frame.f_back is not None:
        frame = frame.f_back
    return frame


def generator_around(frame: FrameType) -> FrameType | None:
    """The frame of the asynchronous generator that can suspend the block while its task goes on outside, if any.

    `frame` is a result of `statement_frame`. The generator of an `asynccontextmanager`, which `__aenter__` runs, does
    not count, since its task stays inside the block when it yields. The search goes on at the statement that uses it.
    """
    while frame.f_code.co_flags & inspect.CO_ASYNC_GENERATOR:
        if frame.f_back is None or frame.f_back.f_code.co_name != "__aenter__":
            return frame
        frame = statement_frame(frame.f_back)
    return None


# --- cancelling a block

SUSPENDED_POLL_S: Final = 0.05
"""How often a lost block in a suspended generator checks whether its task has resumed it."""

CANCEL_AGAIN_S: Final = 1.0
"""How long a cancelled block may take to clean up before it is cancelled again."""

CANCELLATIONS_BEFORE_ERROR: Final = 8
"""An error is logged after so many cancellations of one block.

From then on it is cancelled only every CANCEL_AGAIN_S, since immediate repetitions would keep the event loop busy.
"""

_watched: Final[set[weakref.ref[CancelledByLoss]]] = set()
"""The blocks that the loss of their session would cancel."""

_stop_watching: Final = _watched.discard

_last_lost: Final[dict[str, int]] = {}
"""For each group, the id of the latest session that was lost. A group's sessions are numbered in order."""


class CancelledByLoss(BlockChanges):
    """A block of the running task `task` that is cancelled when the session of its hold is lost.

    `statement` is the frame of its statement: see `statement_frame`.
    """

    generator: FrameType | None = None
    """The frame of the asynchronous generator that contains the block, if any."""
    cancellations = 0
    """How often this block has cancelled the task."""
    _lost_session: int
    """The session for whose loss `cancel_soon` was last called. `Condition.wait_for` may move the block to another."""
    _reference: weakref.ref[CancelledByLoss] | None = None
    """Made only by `watch`: the callback cannot hash a dead reference that was never hashed before."""

    def __init__(self, task: asyncio.Task[object] | None, statement: FrameType) -> None:
        BlockChanges.__init__(self, task)  # not by `super`, which takes longer
        if statement.f_code.co_flags & CO_ASYNC_GENERATOR:  # saves a call
            self.generator = generator_around(statement)
        self._cancelling_at_entry = 0 if task is None else task.cancelling()
        """How many cancellations of the task were pending when it entered the block."""

    @property
    def session(self) -> int:
        """The id of the session in which the block has acquired its hold; 0 if there is none."""
        raise NotImplementedError

    @property
    def session_key(self) -> SessionKey:
        return SessionKey(self.group, self.session)

    @property
    def is_watched(self) -> bool:
        return self._reference in _watched

    def has_hold(self) -> bool:
        """Whether the hold, lost or not, is still on record. The body may have released it, or wait at a Condition."""
        raise NotImplementedError

    def watch(self, group: str) -> None:
        """Begins to watch the session, which is of that group, until `unwatch` is called or the block is collected."""
        self.group = group
        self._reference = weakref.ref(self, _stop_watching)
        _watched.add(self._reference)
        self.enter(self._reference)
        if _last_lost:
            self.cancel_if_lost()

    def cancel_if_lost(self) -> None:
        """Handles a loss that came while the grant was on its way to the task, unless the program has set `on_lost`."""
        if 0 < self.session <= _last_lost.get(self.group, 0):
            client = runtime.client(self.group)
            if not client.holds_are_valid(self.session) and client.settings.effective_on_lost is None:
                self.cancel_soon(self.session)

    def unwatch(self) -> None:
        """Stops watching the session, because the block has ended."""
        _watched.discard(self._reference)
        self.is_open = False

    @property
    def live_task(self) -> asyncio.Task[object] | None:
        """The task that has entered the block; None once it is done."""
        if self.task is None:
            return None
        task = self.task()
        if task is None or task.done():
            return None
        return task

    def cancel_soon(self, lost_session: int) -> None:
        """Schedules the first cancellation in the task's loop. May be called from any thread."""
        self._lost_session = lost_session
        if (task := self.live_task) is not None:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                task.get_loop().call_soon_threadsafe(self._cancel)

    def _cancel(self, scheduled_at_count: int = 0) -> None:
        """Cancels the task if it is inside the block, and schedules the next attempt.

        After the first cancellation, the body has CANCEL_AGAIN_S to clean up. If it swallows a later one, it is
        cancelled again at once, without waiting for the timer.

        So two attempts may be scheduled, of which only the first may act. `scheduled_at_count` is the value that
        `cancellations` had when this attempt was scheduled.
        """
        task = self.live_task
        is_obsolete = self.cancellations != scheduled_at_count or self.session != self._lost_session
        if task is None or is_obsolete or not self.is_watched:
            return
        if not self._is_inside(task):
            task.get_loop().call_later(SUSPENDED_POLL_S, self._cancel, scheduled_at_count)
            return
        was_lost = self.is_lost
        self.is_lost = True
        if self.is_awaiting and not was_lost:  # the change ends with its session, which wakes the task
            task.get_loop().call_later(CANCEL_AGAIN_S, self._cancel)
            after_next_step(task, functools.partial(self._cancel_if_swallowed, 0, OutcomeUnknown))
            return
        is_cancelled = task.cancel()
        if is_cancelled:
            self.cancellations += 1
        task.get_loop().call_later(CANCEL_AGAIN_S, self._cancel, self.cancellations)
        if self.cancellations == CANCELLATIONS_BEFORE_ERROR:
            _report_ignored(task)
        elif 1 < self.cancellations < CANCELLATIONS_BEFORE_ERROR:
            after_next_step(
                task, functools.partial(self._cancel_if_swallowed, self.cancellations, asyncio.CancelledError)
            )

    def _is_inside(self, task: asyncio.Task[object]) -> bool:
        """Whether a cancellation would be raised inside the block, and while it has its hold."""
        return self.has_hold() and (self.generator is None or self.generator in frames_in(task))

    def _cancel_if_swallowed(self, scheduled_at_count: int, kind: type[BaseException]) -> None:
        """Cancels the task at once if it has carried on, instead of cleaning up after an error of that kind.

        The timer alone is not enough: in a body that loops, it could always hit the one await that swallows the error.
        """
        task = self.live_task
        if task is not None and not is_handling(task, kind):
            self._cancel(scheduled_at_count)

    def uncancel(self) -> bool:
        """Withdraws this block's cancellations. Returns True unless something else has cancelled the task too."""
        if (task := self.live_task) is None:
            return False
        for _ in range(self.cancellations):
            task.uncancel()
        return task.cancelling() <= self._cancelling_at_entry

    def raise_unknown_outcome(self, cancelled: BaseException | None) -> None:
        """Raises OutcomeUnknown if LockLost from this block would hide a change that may have happened."""
        if (call := self.first_unknown()) is not None:
            if call.target.group != self.group:
                raise OutcomeUnknown(
                    f"{describe_call(call)} may have happened, or may still happen: the block around it has lost what"
                    " it held in another group"
                )
            raise lost_error(call, describe_call(call))
        interrupted = cancelled
        while isinstance(interrupted, asyncio.CancelledError) and not interrupted.__suppress_context__:
            interrupted = interrupted.__context__
        # The body was still cleaning up after that error. An error of an earlier session is not this block's.
        if not isinstance(interrupted, OutcomeUnknown) or (lost := lost_session_of(interrupted)) is None:
            return
        if lost == self.session_key or lost.group != self.group:
            raise interrupted


def watched_around_caller() -> list[CancelledByLoss]:
    """The open blocks of the calling task, and those inside which it was started."""
    return [block for block in open_blocks() if isinstance(block, CancelledByLoss) and block.is_watched]


def _report_ignored(task: asyncio.Task[object]) -> None:
    """Logs that a task keeps ignoring its cancellation."""
    logger.error(
        "the task %r has lost what its `async with` block had acquired, but ignores its cancellation at %s. It may be"
        " running beside the next holder: let CancelledError leave the block",
        task.get_name(),
        ", ".join(places(frames_in(task))),
    )


def _cancel_blocks(session: SessionKey) -> None:
    """Cancels the tasks of all blocks whose holds belong to this lost session."""
    _last_lost[session.group] = session.id
    for reference in _watched.copy():
        block = reference()
        if block is not None and block.session_key == session:
            block.cancel_soon(session.id)


session_events.on_session_lost.append(_cancel_blocks)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_watched.clear)
