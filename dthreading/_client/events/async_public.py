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
    """`asyncio.Event` for all processes that use the group.

    Args:
        name: as for `Lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.

    """

    __module__ = "dthreading.asyncio"
    _dthreading_kind = "Event"

    def __init__(self, *, name: str | None = None, private: bool = False, temporary: bool = False) -> None:
        if implement(self, choose_name(self, name, private, temporary), LocalState):
            super().__init__()

    async def wait(self) -> Literal[True]:
        """Wait until the flag is set."""
        try:
            if self._dthreading_impl.is_local:
                return await asyncio.Event.wait(self)
        except MovedWhileWaiting:
            pass
        await self._dthreading_impl.wait()
        return True

    def is_set(self) -> bool:
        """Whether the flag is set at this moment."""
        if not self._dthreading_impl.is_local:
            return bool(self._dthreading_impl.is_set())
        return super().is_set()

    def set(self) -> PendingResult:
        """Set the flag. Returns at once, and can be awaited."""
        if not self._dthreading_impl.is_local:
            return self._dthreading_impl.set()
        asyncio.Event.set(self)
        return DONE

    def clear(self) -> PendingResult:
        """Clear the flag. Returns at once, and can be awaited."""
        if not self._dthreading_impl.is_local:
            return self._dthreading_impl.clear()
        asyncio.Event.clear(self)
        return DONE


class Barrier(Shareable, asyncio.Barrier):
    """`asyncio.Barrier` for all processes that use the group. The end of a process that waits at it breaks it.

    Args:
        parties: how many must arrive.
        name: as for `Lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.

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
        """Wait for all parties. Returns the order of arrival, from 0 to parties - 1."""
        try:
            if self._dthreading_impl.is_local:
                return await asyncio.Barrier.wait(self)
        except MovedWhileWaiting:
            pass
        index: int = await self._dthreading_impl.wait()
        return index

    async def reset(self) -> None:
        """Return the barrier to its initial state. Waiting parties get BrokenBarrierError."""
        if not self._dthreading_impl.is_local:
            await self._dthreading_impl.reset()
        else:
            await super().reset()

    async def abort(self) -> None:
        """Break the barrier. Waiting and later parties get BrokenBarrierError."""
        if not self._dthreading_impl.is_local:
            await self._dthreading_impl.abort()
        else:
            await super().abort()

    @property
    def parties(self) -> int:
        """How many must arrive."""
        return super().parties if self._dthreading_impl.is_local else int(self._dthreading_impl.parties)

    @property
    def n_waiting(self) -> int:
        """How many are waiting now."""
        return super().n_waiting if self._dthreading_impl.is_local else int(self._dthreading_impl.n_waiting)

    @property
    def broken(self) -> bool:
        """Whether it is broken."""
        return super().broken if self._dthreading_impl.is_local else bool(self._dthreading_impl.broken)
