# SPDX-License-Identifier: Apache-2.0
"""Records which changes are in flight inside each `async with` block of a lock, permit or task.

When a block loses its session, its task is cancelled (see `holds.async_cancellation`) and the block raises `LockLost`.
A program may then repeat the block. Suppose that the block was awaiting `queue.put(item)` at that moment. The put may
have happened, and repeating it would add the item twice. So each block records its changes until their outcome has
reached its task, and `first_unknown` finds any change whose unknown outcome has to be reported.

A change in another group does not end with the block's session, so its outcome is unknown for as long as it is in
flight.
"""

import weakref
from _thread import get_ident
from contextvars import ContextVar
from typing import Any, Final
lazy import asyncio

from dthreading._client.session.calls import CHANGES, OWN_GROUP
lazy from dthreading._client.session.calls import CallPolicy, PendingCall, Request

_entered: Final[ContextVar[tuple[weakref.ref[BlockChanges], ...]]] = ContextVar("dthreading.block_changes", default=())
"""The blocks that were entered in this context. Those that have ended are dropped when the next one is entered.

The references are weak, since an interrupt can keep a block from clearing `is_open`.
"""


class BlockChanges:
    """The changes of one block of `task`, including those of the tasks and `to_thread` calls that it starts."""

    # Defaults in the class make a block cheaper, which counts for a kept lock.
    group = OWN_GROUP
    """The key of the group in which the block holds its lock, permit or task."""
    is_open = False
    is_lost = False
    """Whether the loss has reached the task inside the block, by a cancellation or as the outcome of a change."""
    is_awaiting = False
    """Whether the block's own task is waiting for the outcome of a change in the block's group."""

    def __init__(self, task: asyncio.Task[object] | None) -> None:
        self.task = None if task is None else weakref.ref(task)
        """A weak reference, since an abandoned task releases when it is collected."""
        self.thread = get_ident()
        self.unreported: set[PendingCall] = set()
        """The calls in flight, and those whose unknown outcome has not been raised in the block's own task."""
        self.latest_by_thread: dict[int, PendingCall] = {}
        """The latest change of each other thread."""

    def enter(self, reference: weakref.ref[Any]) -> None:
        """Records the changes that are made in this context, until `is_open` is cleared. `reference` is to `self`."""
        self.is_open = True
        entered: tuple[weakref.ref[BlockChanges], ...] = ()
        for outer in _entered.get():
            if (block := outer()) is not None and block.is_open:
                entered += (outer,)
        _entered.set(entered + (reference,))  # noqa: RUF005 - faster

    def first_unknown(self) -> PendingCall | None:
        """Returns the first unreported change that may have happened before its session was lost, or may yet happen."""
        calls = [*self.unreported.copy(), *self.latest_by_thread.copy().values()]
        sent = [call for call in calls if call.sent and not call.finished]
        unknown = [*filter(_has_lost_session, sent), *filter(self.is_in_flight_elsewhere, calls)]
        return min(unknown, key=lambda call: call.sequence, default=None)

    def is_in_flight_elsewhere(self, call: PendingCall) -> bool:
        """Returns whether `call` goes to another group and has no known outcome. An undo may come too late for it."""
        has_ended_unsent = (call.completed or call.abandoned) and not call.sent
        return call.target.group != self.group and not (call.finished or has_ended_unsent)


class FencedChange:
    """One change of a coroutine, which records its current attempt in all enclosing blocks."""

    __slots__ = ("_blocks", "_call")

    def __init__(self, blocks: list[BlockChanges]) -> None:
        self._blocks = blocks
        self._call: PendingCall | None = None

    def begin(self, call: PendingCall) -> None:
        """Records the attempt in the blocks. It replaces an earlier one, which has had no effect."""
        for block in self._blocks:
            block.unreported.add(call)
            if self._call is not None:
                block.unreported.discard(self._call)
        self._call = call

    async def wait(self, woken: asyncio.Future[None], task: asyncio.Task[object] | None) -> None:
        """Awaits a wake-up, for a task that will then get the outcome if there is one."""
        own_blocks = [block for block in self._blocks if block.task is not None and block.task() is task]
        try:
            for block in own_blocks:
                block.is_awaiting = self._call is not None and self._call.target.group == block.group
            await woken
        finally:
            for block in own_blocks:
                block.is_awaiting = False
        if self._call is not None and self._call.completed:
            for block in own_blocks:
                block.unreported.discard(self._call)

    def end(self) -> None:
        """Removes the attempt from the blocks, unless a lost session has kept its caller from getting the answer."""
        call = self._call
        if call is None:
            return
        if call.finished or not _has_lost_session(call):
            for block in self._blocks:
                if not (block.is_lost and block.is_in_flight_elsewhere(call)):
                    block.unreported.discard(call)


def change_of(request: Request) -> FencedChange | None:
    """Returns a record for a coroutine's call if that is a change inside a block, and otherwise None."""
    if _is_change(request.policy) and (blocks := _blocks_around(request)):
        return FencedChange(blocks)
    return None


def note_blocking(call: PendingCall) -> None:
    """Records a blocking call that another thread makes inside a block, as under `asyncio.to_thread`.

    A blocking call in the loop's own thread needs no record, since no cancellation can hide its outcome.
    """
    for block in _blocks_around(call):
        if block.thread != get_ident() and _is_change(call.policy):
            block.latest_by_thread[get_ident()] = call


def _has_lost_session(call: PendingCall) -> bool:
    return call.session is not None and bool(call.session.why_over)


def _is_change(policy: CallPolicy) -> bool:
    return policy.on_lost is CHANGES and not (policy.gives_back or policy.only_waits)


def _blocks_around(call: Request | PendingCall) -> list[BlockChanges]:
    """The open blocks that record the call. A block of its own group does so only if it is tied to a session."""
    blocks = open_blocks()
    return blocks if call.within else [block for block in blocks if block.group != call.target.group]


def open_blocks() -> list[BlockChanges]:
    """Returns the blocks that were entered in this context, and have not ended."""
    return [block for reference in _entered.get() if (block := reference()) is not None and block.is_open]
