# SPDX-License-Identifier: Apache-2.0
"""Tracks the `async with` blocks of shared locks and semaphores.

A block has a *hold*, which is an acquired lock or permit. Ending the block takes more than a call of `release`, for
three reasons.

**The block may end in another task than the one that began it.** That happens when an asynchronous generator with a
block inside is closed. A plain `release` there could end the wrong task's hold. So each block is registered under the
frame of its `async with` statement, is found by that frame at its exit, and is released on behalf of the task that
acquired.

**The hold may be lost while the body runs**, because the process's session has ended. The block's task is then
cancelled (see `holds.async_cancellation`), and the exit turns the CancelledError into LockLost.

**An interrupt may come at almost any step.** An *interrupt* is a KeyboardInterrupt or SystemExit, which a signal
handler may raise on entry to any function and after a call of C code. After one in its entry or exit, a block has
released its hold exactly once. The exceptions are an interrupt before the first statement of `__aexit__`, as with
asyncio's own locks, and one inside a subclass's `release`. `tests/dthreading/asyncio/test_await_interrupts.py` tries
each place.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

import asyncio
import contextlib
import os
import sys
from typing import Any, Final, cast
lazy from collections.abc import Callable, Iterator
lazy from types import FrameType

from dthreading._client.handles.async_proxy import AsyncProxy
from dthreading._client.handles.async_results import DONE
from dthreading._client.holds.async_cancellation import CancelledByLoss, statement_frame, watched_around_caller
from dthreading._client.holds.async_grants import (
    NO_SESSION,
    NOBODY,
    HoldingTask,
    acting_as,
    note_acquiring,
    note_released,
    release_lost,
    running_task,
    task_token,
    token_of_task,
)
from dthreading._client.holds.losses import ending_of
from dthreading._client.locks.async_methods import library_methods
from dthreading._client.locks.with_statement import log_failed_exit
from dthreading._client.process import pending_writes
from dthreading._client.process.deadlines import current_limit
from dthreading._client.transport import event_loops
from dthreading._client.transport.deferred_cancel import deferred_tasks
from dthreading.errors import DThreadingError, LockLost, OutcomeUnknown
lazy from dthreading._client.holds.async_grants import HoldRecord, TaskGrants
lazy from dthreading._client.holds.lock_holds import KeptWaiter
lazy from dthreading._client.locks.async_kept import AsyncKeptPrimitive
lazy from dthreading._client.locks.kept import Keepable
lazy from dthreading._client.transport.event_loops import SentCall

_new_tuple: Final = tuple.__new__
"""Makes a NamedTuple without its slow Python `__new__`."""


class _Block(CancelledByLoss):
    """An open `async with` block.

    `owner` is the handle in the statement, `lock` the implementation that the block holds, and `statement` the frame
    that has entered the block.
    """

    kept: AsyncKeptPrimitive
    waiter: KeptWaiter | None = None
    """The block's entry in the wait queue of `kept`, if it has acquired a kept object without waiting."""
    has_released_locally = False
    """Whether `exit_kept` has released the hold, so that nothing is left to release in the group."""
    _before_release: object = None
    """The result of `lock.state_of(holder)` just before `release` was called; None until then."""

    def __init__(
        self, owner: Any, lock: AsyncWithBlock, record: HoldRecord, statement: FrameType, task: asyncio.Task[Any] | None
    ) -> None:
        CancelledByLoss.__init__(self, task, statement)
        self.owner = owner
        self.lock = lock
        self.record = record
        self.statement = statement

    @property
    def session(self) -> int:
        return self.holder.session

    def open(self, token: int, session: int) -> None:
        """Registers the block for the hold of that task and session. If this raises, the block is not registered."""
        self.holder: HoldingTask = _new_tuple(HoldingTask, (token, session))
        try:
            _open_blocks.setdefault(self.statement, []).append(self)
            self.watch(self.record.group)
        except BaseException:
            self.close()
            raise

    def is_of(self, lock: AsyncWithBlock) -> bool:
        """Whether the block has acquired that lock, and the same side of it, through any handle."""
        return self.lock is lock or (self.record == lock.record and self.lock.writes is lock.writes)

    def has_hold(self) -> bool:
        return self.record.is_held_by(self.holder.task, self.holder.session)

    def close(self) -> None:
        """Unregisters the block. It may be repeated after an interrupt."""
        self.unwatch()
        blocks = _open_blocks.get(self.statement, [])
        if self in blocks:
            blocks.remove(self)
        if not blocks:
            _open_blocks.pop(self.statement, None)

    def release(self, release: Callable[[], SentCall | None]) -> SentCall | None:
        """Calls `release` on behalf of the task that has acquired the hold. Without that hold, makes a plain call."""
        if not self.has_hold():
            return release()
        self._before_release = self.lock.state_of(self.holder)
        if self.is_lost:
            return release_lost(self.record, self.holder, release)
        return acting_as(self.record, self.holder, release)

    def complete_exit(self, release: Callable[[], SentCall | None]) -> None:
        """Ends the block after an interrupt in its exit. Calls `release`, unless that has had its effect already.

        A subclass's `release` is never called twice: it may have effects of its own, or have raised on purpose.
        """
        self.close()
        was_called = self._before_release is not None
        if self.has_released_locally or (was_called and _overrides_release(self.owner)):
            return
        if self.has_hold() and self._before_release in (None, self.lock.state_of(self.holder)):
            with contextlib.suppress(DThreadingError):  # the interrupt must reach the caller
                self.release(release)


def _overrides_release(owner: Any) -> bool:
    """Whether the handle's `release` runs a user's code."""
    package = getattr(getattr(owner.release, "__func__", None), "__globals__", {}).get("__package__")
    is_ours = package in {"dthreading._client.locks", "dthreading._client.semaphores"}
    return not is_ours or (isinstance(owner, asyncio.Condition) and _overrides_release(owner._lock))  # type: ignore[attr-defined]


_open_blocks: Final[dict[FrameType, list[_Block]]] = {}
"""The blocks by the frame of their statement, outermost first."""

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_open_blocks.clear)


def _find_block(owner: object, lock: AsyncWithBlock, statement: FrameType) -> _Block | None:
    """Returns the block of `owner` that is ending; None if no block of that lock is open.

    Normally it is the innermost one that the frame `statement` has entered. If another frame has entered it, as with an
    exit stack, the most likely of the lock's open blocks is chosen.
    """
    for block in reversed(_open_blocks.get(statement, ())):
        if block.is_of(lock):
            return block
    blocks = _blocks_of(lock)
    if blocks and lock.record.session_of(NOBODY):  # the block may have begun while the lock was private
        blocks = [block for block in blocks if block.holder.task == task_token()]
    return max(blocks, key=lambda candidate: _preference(candidate, owner), default=None)


def _blocks_of(lock: AsyncWithBlock) -> list[_Block]:
    """Returns all open blocks of that lock, the latest first."""
    all_blocks = []
    for blocks in list(_open_blocks.values()):  # a copy, since other threads may run event loops too
        all_blocks += blocks
    return [block for block in reversed(all_blocks) if block.is_of(lock)]


def _preference(block: _Block, owner: object) -> tuple[bool, bool, bool]:
    """A sort key, which is greatest for the block that an exit from `owner` most likely belongs to."""
    is_of_this_task = block.holder.task == task_token()
    has_finished_task = block.live_task is None
    has_same_handle = block.owner is owner
    return is_of_this_task, has_finished_task, has_same_handle


@contextlib.contextmanager
def replacing_hold(owner: AsyncWithBlock, lost: HoldingTask) -> Iterator[None]:
    """Keeps the caller's blocks of a lost hold from being cancelled while it acquires that lock again.

    Afterwards they belong to the hold that is then on record, and are cancelled if that one is lost.
    """
    of_owner = [block for block in watched_around_caller() if isinstance(block, _Block) and block.is_of(owner)]
    blocks = [block for block in of_owner if block.holder == lost]
    try:
        for block in blocks:
            block.holder = HoldingTask(lost.task, NO_SESSION)
        yield
    finally:
        for block in blocks:
            block.holder = HoldingTask(lost.task, block.record.session_of(lost.task))
            block.cancel_if_lost()


class AsyncWithBlock(AsyncProxy):
    """The base of the shared implementations that support `async with`.

    If the body of a block has raised, an error of the release is logged, and does not replace the body's error.
    """

    writes = False
    """True for the writer of a ReadWriteLock. It tells the two sides apart, which share one record."""

    @property
    def record(self) -> HoldRecord:
        """The record of which tasks hold this object."""
        return self.grants

    def state_of(self, holder: HoldingTask) -> object:
        """Returns a value that changes with each release for that holder, who may have several holds of this object."""
        return cast("TaskGrants", self.record).state_of(*holder)

    def enter_block(self, owner: object) -> None:
        """Registers a block of that handle, which has just acquired. Its statement is found from the caller's frame.

        If this raises, no block is registered, and the caller has to release.
        """
        record, token = self.record, task_token()
        block = _Block(owner, self, record, statement_frame(sys._getframe(1)), running_task())
        block.open(token, record.session_of(token))

    async def exit_block(
        self,
        owner: Any,
        kind: type[BaseException] | None,
        error: BaseException | None,
        release: Callable[[], SentCall | None] | None,
        found: list[Any],
    ) -> None:
        """Releases the hold, and raises LockLost if the block was cancelled only because its session is lost.

        It raises OutcomeUnknown instead if a change was in flight. If something else has cancelled the task too, the
        CancelledError goes on. An error of the release does not replace the body's exception: it is logged, unless the
        loss of the session explains it.

        A block of several permits passes the `release` that frees them all. `found` gets the block, for
        `complete_exit`.
        """
        block = None
        is_cancelled_by_loss = False  # the body has ended with a cancellation that this block has requested
        is_cancelled_only_by_loss = False  # and nothing else has requested one
        loss = None
        try:
            block = _find_block(owner, self, statement_frame(sys._getframe(1)))
            found.append(block)
            if block is None:
                released = (release or owner.release)()
            else:
                block.close()
                if block.cancellations:
                    is_cancelled_by_loss = isinstance(error, asyncio.CancelledError)
                    is_only_cancellation = block.uncancel()
                    is_cancelled_only_by_loss = is_cancelled_by_loss and is_only_cancellation
                released = block.release(release or block.owner.release)
            if released is not None and released is not DONE:
                await event_loops.wait_at_exit(released, kind)
        except Exception as failure:
            if kind is None:  # the body has no exception that this one would replace
                if block is not None and isinstance(failure, LockLost):
                    block.raise_unknown_outcome(error)
                raise
            if is_cancelled_only_by_loss and isinstance(failure, LockLost):
                loss = failure
            elif not (is_cancelled_by_loss or isinstance(error, OutcomeUnknown)):
                log_failed_exit(repr(owner), failure, kind)
        if block is not None and is_cancelled_only_by_loss:
            block.raise_unknown_outcome(error)
            raise loss or LockLost(
                f"{self.target}: the session is lost, and so is what this block had acquired:"
                f" {ending_of(block.session, block.group)}"
            )

    def complete_exit(self, owner: Any, release: Callable[[], SentCall | None] | None, found: list[Any]) -> None:
        """Ends the block whose `exit_block` was interrupted, perhaps before it began."""
        block = found[0] if found else _find_block(owner, self, statement_frame(sys._getframe(1)))
        if block is not None:
            block.complete_exit(release or block.owner.release)


class KeptWithBlock(AsyncWithBlock):
    """The base of the shared Lock and Semaphore for tasks, which the process may keep. Threads have `Keepable`.

    `enter_kept` and `exit_kept` are shortcuts for the usual `async with`, which finds a kept object free. They skip the
    handle's `acquire` and `release`, so they are not used if a subclass or a mock has replaced those.
    """

    proxy: Keepable

    def give_back(self, task: int) -> None:
        """Releases the task's latest hold."""
        raise NotImplementedError

    def _may_use(self, kept: AsyncKeptPrimitive) -> bool:
        """Whether this proxy may take part in that keeping: see `Keepable.join_keeping`."""
        return self.proxy.target is kept.target or self.proxy.join_keeping(kept)

    def _release_kept(self, grants: TaskGrants, holder: HoldingTask) -> bool:
        """Releases without a call, if the hold is kept. Otherwise returns False, and the hold is then on record."""
        kept: AsyncKeptPrimitive | None = grants.kept
        task, session = holder
        is_meant = kept is not None and session in {NO_SESSION, kept.session_id} and self._may_use(kept)
        if is_meant and kept is not None and kept.release_hold(task):
            note_released(grants, task)
            return True
        grants.settle()
        return False

    def kept_locked(self) -> bool | None:
        """Whether an acquire would have to wait. Returns None unless the process keeps the object."""
        kept: AsyncKeptPrimitive | None = self.grants.kept
        if kept is None or not kept.is_agreed or not self._may_use(kept):
            return None
        is_full = kept.is_full()
        return is_full if kept.is_open() else None  # checked afterwards: `is_full` is valid only if it is still open

    def enter_kept(self, owner: Any) -> bool:
        """Acquires a kept object that is free, and registers the block. Returns False if the usual way is needed."""
        target, grants = self._record_cache
        kept: AsyncKeptPrimitive | None = None if grants is None or target is not self.proxy.target else grants.kept
        if kept is None or grants is None or not (target is kept.target or self._may_use(kept)):
            return False
        # Any grants on record are lost ones, or are about to end the keeping. Both need the usual way.
        if grants.has_any() or not kept.would_hold_at_once() or deferred_tasks or current_limit() is not None:
            return False
        task = running_task()
        if task is None or getattr(owner.acquire, "__func__", None) not in library_methods:
            return False
        token = token_of_task(task)
        if token == kept.due_to_give_way:
            return False
        note_acquiring(grants, token)
        block = _Block(owner, self, grants, statement_frame(sys._getframe(2)), task)
        block.kept = kept
        block.waiter = waiter = kept.new_waiter(token)
        try:
            if kept.enter(waiter):
                block.open(token, kept.session_id)
                return True
        except BaseException:
            block.close()
            kept.give_up([waiter], self.give_back)
            raise
        kept.give_up([waiter], self.give_back)  # the wait queue has closed, or a task of another loop was faster
        return False

    def exit_kept(self, owner: Any, found: list[Any]) -> bool:
        """Ends a block that `enter_kept` has begun. Returns False if `exit_block` has to do that instead."""
        blocks = _open_blocks.get(sys._getframe(2))
        if not blocks or pending_writes.sources:
            return False
        block = blocks[-1]
        if block.waiter is None or block.owner is not owner or block.kept.is_closed:
            return False
        if getattr(owner.release, "__func__", None) not in library_methods:
            return False
        found.append(block)
        try:
            block.has_released_locally = block.kept.leave(block.waiter)
        except BaseException:
            block.kept.close()  # only that settles whether the waiter has left
            block.has_released_locally = not block.kept.was_handed_over(block.waiter)
            raise
        if block.has_released_locally:
            block.close()
            note_released(block.record, block.holder.task)
        return block.has_released_locally
