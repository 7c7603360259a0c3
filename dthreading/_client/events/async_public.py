# SPDX-License-Identifier: Apache-2.0
"""The public Event and Barrier of `dthreading.asyncio`.

Each method has two branches. A private object is asyncio's own, bound to its loop, until it is pickled and so *moves*
to the group. A shared one passes the call to its implementation in `async_shared`. A task that is waiting when its
object moves gets `MovedWhileWaiting`, and repeats its call in the group.
"""

import asyncio
from typing import Literal

from dthreading._client.handles.async_handle import Shareable, implement
from dthreading._client.handles.async_private import LocalState
from dthreading._client.handles.async_results import DONE, MovedWhileWaiting, PendingResult
from dthreading._client.handles.handle import choose_name


class Event(Shareable, asyncio.Event):
    """An event that works like `asyncio.Event`, and can be shared by processes on many machines.

    Args:
        name: The name under which processes share the object. See `dthreading.Lock` for objects without a name.
        private: If true, other processes get the object only if it is passed to them. See `dthreading.Lock`.
        temporary: If true, a named object lasts only for one run of its programs. See `dthreading.Lock`.

    """

    __module__ = "dthreading.asyncio"
    _dthreading_kind = "Event"

    def __init__(self, *, name: str | None = None, private: bool = False, temporary: bool = False) -> None:
        if implement(self, choose_name(self, name, private, temporary), LocalState):
            super().__init__()

    async def wait(self) -> Literal[True]:
        """Wait until the event is set, and return True."""
        try:
            if self._dthreading_impl.is_local:
                return await asyncio.Event.wait(self)
        except MovedWhileWaiting:
            pass
        await self._dthreading_impl.wait()
        return True

    def is_set(self) -> bool:
        """Return True if the event is set.

        On a shared object, this blocks the event loop for one round trip to the group. Prefer `await event.wait()`.
        """
        if not self._dthreading_impl.is_local:
            return bool(self._dthreading_impl.is_set())
        return super().is_set()

    def set(self) -> PendingResult:
        """Set the event, and wake all tasks that wait for it, in any process.

        This method does not wait for the group. Await its result if you need to know that the call has taken effect.
        """
        if not self._dthreading_impl.is_local:
            return self._dthreading_impl.set()
        asyncio.Event.set(self)
        return DONE

    def clear(self) -> PendingResult:
        """Clear the event, so that calls of `wait()` wait until it is set again.

        This method does not wait for the group. Await its result if you need to know that the call has taken effect.
        """
        if not self._dthreading_impl.is_local:
            return self._dthreading_impl.clear()
        asyncio.Event.clear(self)
        return DONE


class Barrier(Shareable, asyncio.Barrier):
    """A barrier that works like `asyncio.Barrier`, and can be shared by processes on many machines.

    If a process ends while one of its tasks is waiting, the barrier breaks, and the other waiters get
    `BrokenBarrierError`.

    Args:
        parties: The number of tasks that must call `wait()` before any of them continues.
        name: The name under which processes share the object. See `dthreading.Lock` for objects without a name.
        private: If true, other processes get the object only if it is passed to them. See `dthreading.Lock`.
        temporary: If true, a named object lasts only for one run of its programs. See `dthreading.Lock`.

    """

    __module__ = "dthreading.asyncio"
    _dthreading_kind = "Barrier"

    def __init__(
        self, parties: int, *, name: str | None = None, private: bool = False, temporary: bool = False
    ) -> None:
        is_local = implement(self, choose_name(self, name, private, temporary), LocalState, parties)
        if is_local or parties < 1:  # too few parties get asyncio's own ValueError
            super().__init__(parties)

    async def wait(self) -> int:
        """Wait until all parties have called `wait()`, and return the caller's position in the order of arrival.

        A task that is cancelled leaves the barrier, and the other parties go on waiting.

        Returns:
            An integer from 0 to `parties - 1`, which is different for each party.

        Raises:
            BrokenBarrierError: The process of a waiting party has ended, or `abort()` or `reset()` was called.

        """
        try:
            if self._dthreading_impl.is_local:
                return await asyncio.Barrier.wait(self)
        except MovedWhileWaiting:
            pass
        index: int = await self._dthreading_impl.wait()
        return index

    async def reset(self) -> None:
        """Return the barrier to its initial, empty state.

        Parties that are waiting get `BrokenBarrierError`.
        """
        if not self._dthreading_impl.is_local:
            await self._dthreading_impl.reset()
        else:
            await super().reset()

    async def abort(self) -> None:
        """Put the barrier into the broken state.

        Current and future calls of `wait()` raise `BrokenBarrierError`, until `reset()` is called.
        """
        if not self._dthreading_impl.is_local:
            await self._dthreading_impl.abort()
        else:
            await super().abort()

    @property
    def parties(self) -> int:
        """The number of parties that must call `wait()` before any of them continues."""
        return super().parties if self._dthreading_impl.is_local else int(self._dthreading_impl.parties)

    @property
    def n_waiting(self) -> int:
        """The number of parties that are currently waiting at the barrier, in all processes."""
        return super().n_waiting if self._dthreading_impl.is_local else int(self._dthreading_impl.n_waiting)

    @property
    def broken(self) -> bool:
        """True if the barrier is broken, in which case `wait()` raises `BrokenBarrierError`."""
        return super().broken if self._dthreading_impl.is_local else bool(self._dthreading_impl.broken)
