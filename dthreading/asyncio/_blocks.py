# SPDX-License-Identifier: Apache-2.0
"""The `async with` blocks of shared locks and semaphores: what their end releases, and what a lost hold does to them.

A block may end in another task than the one that began it, as when an asynchronous generator is closed. So it is found
by the frame of its statement, and released on behalf of the task that acquired.

When its session is lost, its task is cancelled until the block ends. The block turns that into `LockLost`, in the way
in which `asyncio.timeout` raises TimeoutError.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import asyncio
import contextlib
import inspect
import os
import sys
import weakref
from typing import TYPE_CHECKING, Any, Final

from dthreading._client.calls import event_loops, runtime
from dthreading._client.connection import session_events
from dthreading._client.process.logger import logger
from dthreading._client.process.thread_ids import frames_in
from dthreading.asyncio._acquirable import Acquirable
from dthreading.asyncio._shared import AsyncProxy
from dthreading.asyncio.task_holds import HoldingTask, acting_as, release_lost, task_token
from dthreading.errors import LockLost

if TYPE_CHECKING:
    from collections.abc import Coroutine
    from types import FrameType, TracebackType

    from dthreading._client.calls.event_loops import SentCall
    from dthreading.asyncio.task_holds import HoldRecord

__all__ = ["AsyncWithBlock", "CancelledByLoss"]

SUSPENDED_POLL_S: Final = 0.05
"""How often a lost block in a suspended generator checks whether its task has resumed it."""

CANCEL_AGAIN_S: Final = 1.0
"""How long a lost block may await its clean-up before it is cancelled again, in case it has ignored that."""

_WRAPPERS: Final = frozenset({"__aenter__", "__aexit__", "enter_async_context", "_proxy_entered"})
"""The functions that enter and exit a block for their caller."""


class CancelledByLoss:
    """A block of the running task that is cancelled when the session of its hold is lost."""

    __slots__ = ("__weakref__", "_task", "cancellations", "cancelling", "generator")

    def __init__(self, frame: FrameType) -> None:
        self.generator = _generator_around(_statement(frame))
        task = asyncio.current_task()
        self._task = None if task is None else weakref.ref(task)  # an abandoned task releases when it is collected
        self.cancelling = 0 if task is None else task.cancelling()
        self.cancellations = 0

    @property
    def session(self) -> int:
        """The session of its hold."""
        raise NotImplementedError

    def holds(self) -> bool:
        """Whether its hold, lost or not, is still on record: the body may have released it, or wait at a Condition."""
        raise NotImplementedError

    def watch(self) -> None:
        """Begins to watch the session, until `unwatch` is called or the block is collected."""
        _watched[id(self)] = self
        if 0 < self.session <= _last_lost[0]:  # it may have been lost while the grant was on its way to the task
            client = runtime.client()
            if not client.holds_are_valid(self.session) and client.settings.on_lost is None:
                self.cancel_soon()

    def unwatch(self) -> None:
        """The block has ended."""
        _watched.pop(id(self), None)

    @property
    def task(self) -> asyncio.Task[Any] | None:
        """The task that has entered it, until that is done."""
        task = None if self._task is None else self._task()
        return None if task is None or task.done() else task

    def cancel_soon(self) -> None:
        """May be called from any thread."""
        if (task := self.task) is not None:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                task.get_loop().call_soon_threadsafe(self._cancel)

    def _cancel(self, cancellations: int = 0) -> None:
        """Cancels the task, unless another call has done so since it had that many cancellations."""
        task = self.task
        if task is None or self.cancellations != cancellations or id(self) not in _watched:
            return
        if self.holds() and (self.generator is None or self.generator in frames_in(task)):
            self.cancellations += task.cancel()
            # Repeats come in pairs. In a loop that is often blocked, a timer runs just after an awaited task has ended,
            # which is when `wait_for` drops a cancellation. The second one reaches the next await.
            seconds = CANCEL_AGAIN_S if self.cancellations % 2 else 0
        else:  # the cancellation would be raised outside the block, or where nothing is held
            seconds = SUSPENDED_POLL_S
        task.get_loop().call_later(seconds, self._cancel, self.cancellations)

    def end_cancellation(self) -> bool:
        """Withdraws this block's cancellations. Returns whether the task has no other."""
        if (task := self.task) is None:
            return False
        return min(task.uncancel() for _ in range(self.cancellations)) <= self.cancelling


_watched: Final[weakref.WeakValueDictionary[int, CancelledByLoss]] = weakref.WeakValueDictionary()


class _Block(CancelledByLoss):
    """One block that has acquired and not ended."""

    __slots__ = ("holder", "owner", "record", "statement")

    def __init__(self, owner: AsyncWithBlock, statement: FrameType) -> None:
        super().__init__(statement)
        self.owner = owner
        self.record = owner._proxy_record
        self.statement = statement
        token = task_token()
        self.holder = HoldingTask(token, self.record.session_of(token))

    @property
    def session(self) -> int:
        return self.holder.session

    def is_of(self, owner: AsyncWithBlock) -> bool:
        return self.owner is owner or (
            self.record == owner._proxy_record and self.owner._proxy_writes is owner._proxy_writes
        )

    def holds(self) -> bool:
        return self.record.is_held_by(*self.holder)

    def release(self) -> SentCall | None:
        """Releases what it has acquired."""
        if not self.holds():
            return self.owner.release()
        return (release_lost if self.cancellations else acting_as)(self.record, self.holder, self.owner.release)


_open: Final[dict[FrameType, list[_Block]]] = {}
"""The blocks by the frame of their statement, outermost first."""


def _statement(frame: FrameType) -> FrameType:
    """The frame of the `async with` statement, or of the code that uses an exit stack."""
    while frame.f_code.co_name in _WRAPPERS and frame.f_back is not None:
        frame = frame.f_back
    return frame


def _generator_around(frame: FrameType) -> FrameType | None:
    """The frame of the generator that can suspend the block while its task goes on outside. A context manager's
    generator does not count: its task stays inside.
    """
    while frame.f_code.co_flags & inspect.CO_ASYNC_GENERATOR:
        if frame.f_back is None or frame.f_back.f_code.co_name != "__aenter__":
            return frame
        frame = _statement(frame.f_back)
    return None


def _all_blocks() -> list[_Block]:
    return [block for blocks in list(_open.values()) for block in list(blocks)]


def _remove(owner: AsyncWithBlock, statement: FrameType) -> _Block | None:
    """Removes the block that ends. If another function began it, as with an exit stack, that is this task's, else one
    whose task has finished, else one that was entered through this very object.
    """
    for block in reversed(_open.get(statement, ())):
        if block.is_of(owner):
            break
    else:
        token = task_token()
        others = [one for one in reversed(_all_blocks()) if one.is_of(owner)]
        if not others:
            return None
        block = max(others, key=lambda one: (one.holder.task == token, one.task is None, one.owner is owner))
    blocks = _open[block.statement]
    blocks.remove(block)
    block.unwatch()
    if not blocks:
        del _open[block.statement]
    return block


_last_lost: Final = [0]
"""The latest session that was lost. A group's sessions are numbered in order."""


def _cancel_blocks(session: int) -> None:
    _last_lost[0] = session
    for reference in _watched.valuerefs():
        if (block := reference()) is not None and block.session == session:
            block.cancel_soon()


session_events.on_session_lost.append(_cancel_blocks)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_open.clear)
    os.register_at_fork(after_in_child=_watched.clear)


class AsyncWithBlock(AsyncProxy, Acquirable):
    """`async with` for a shared object. If the body has raised, an error of the release is logged instead."""

    _proxy_writes = False
    """Tells the sides of a ReadWriteLock apart, which have one record."""

    if TYPE_CHECKING:

        def acquire(self) -> Coroutine[Any, Any, bool]: ...
        def release(self) -> SentCall | None: ...  # a subclass's may return None

    @property
    def _proxy_record(self) -> HoldRecord:
        return self._proxy_granted

    async def __aenter__(self) -> None:
        await self.acquire()
        self._proxy_entered()

    def _proxy_entered(self) -> None:
        block = _Block(self, _statement(sys._getframe(1)))
        _open.setdefault(block.statement, []).append(block)
        block.watch()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
        block = _remove(self, _statement(sys._getframe(1)))
        is_lost = raises_loss = False
        if block is not None and block.cancellations:
            is_lost = isinstance(error, asyncio.CancelledError)
            raises_loss = block.end_cancellation() and is_lost
        try:
            released = self.release() if block is None else block.release()
            if released is not None:
                await event_loops.wait_at_exit(released, kind)
        except Exception as failure:
            if kind is None or (raises_loss and isinstance(failure, LockLost)):
                raise
            if not is_lost:
                logger.warning("%r was not released properly after an error in its body", self, exc_info=True)
        if raises_loss:
            raise LockLost(f"{self._shared_target}: the session is lost, and what this block had acquired with it")

    _proxy_exit = __aexit__
