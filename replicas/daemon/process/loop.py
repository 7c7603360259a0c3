# SPDX-License-Identifier: Apache-2.0
"""The daemon's event loop: asyncio's, with a selector that serves our sockets itself.

asyncio's overhead per event would be most of a replica's time: a handle and a context for every callback, a walk
through the timers, and a second `epoll_wait` before the iteration that follows a read. So connections are served inside
`select`: every ready socket is read at once, then the callbacks of `soon` run, and then comes the next wait. Timers,
signals, threads and coroutines remain asyncio's. uvloop is not offered: it would be a second shell to test.
"""

from __future__ import annotations

import asyncio
import select
import selectors
from collections import deque
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

__all__ = ["Loop"]

LONGEST_S: Final = 3600.0
"""The longest wait when asyncio has no timer."""

_READ: Final = select.EPOLLIN


class _Selector(selectors.EpollSelector):
    """Waits for asyncio's descriptors, and meanwhile serves ours."""

    def __init__(self) -> None:
        super().__init__()
        self._all = select.epoll()
        """Our descriptors, and asyncio's epoll as one more."""
        self._all.register(self.fileno(), _READ)
        self._sockets: dict[int, Callable[[int], object]] = {}
        self.serving = False
        self.asyncio_has_work = False
        self.due: deque[Callable[[], object]] = deque()
        self.alarm_s = inf
        """When `alarm` is called, once. Moving it costs nothing; an asyncio timer costs a tenth of a command."""
        self.alarm: Callable[[], object]
        self.crashed: Callable[[Exception], None]

    def watch(self, descriptor: int, events: int, ready: Callable[[int], object]) -> None:
        """Calls `ready(events)` whenever one of the events occurs, or the descriptor has an error."""
        self._all.register(descriptor, events)
        self._sockets[descriptor] = ready

    def watch_for(self, descriptor: int, events: int) -> None:
        """Changes the events of a watched descriptor."""
        self._all.modify(descriptor, events)

    def forget(self, descriptor: int) -> None:
        del self._sockets[descriptor]
        self._all.unregister(descriptor)

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        due, sockets, poll = self.due, self._sockets, self._all.poll
        now_s = monotonic()
        until_s = now_s + (LONGEST_S if timeout is None else timeout)
        self.serving, self.asyncio_has_work = True, False
        try:
            while True:
                wait_s = min(until_s, self.alarm_s) - now_s
                if now_s >= self.alarm_s:
                    self.alarm_s, wait_s = inf, 0
                    due.append(self.alarm)
                for descriptor, events in poll(wait_s):
                    ready = sockets.get(descriptor)
                    if ready is not None:
                        try:
                            ready(events)
                        except Exception as error:  # noqa: BLE001 - as asyncio does: report it, and serve the others
                            self.crashed(error)
                    elif descriptor == self.fileno():
                        self.asyncio_has_work = (
                            True  # any other descriptor was closed by an earlier callback of this poll
                        )
                while due:
                    try:
                        due.popleft()()
                    except Exception as error:  # noqa: BLE001 - as above
                        self.crashed(error)
                if self.asyncio_has_work:
                    return super().select(0)
                if (now_s := monotonic()) >= until_s:
                    return []
        finally:
            self.serving = False

    def close(self) -> None:
        self._all.close()
        super().close()


class Loop(asyncio.SelectorEventLoop):
    """asyncio's event loop, plus `sockets` for descriptors that bypass it (see `sockets/streams.py`)."""

    time = staticmethod(monotonic)  # asyncio's clock, without its Python wrapper

    def __init__(self) -> None:
        self.sockets = _Selector()
        super().__init__(self.sockets)
        self.sockets.crashed = self._crashed

    def soon(self, action: Callable[[], object]) -> None:
        """Calls `action` once all descriptors that are ready now have been served."""
        if self.sockets.serving:
            self.sockets.due.append(action)
        else:
            self.call_soon(action)

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Creates a task whose error is reported at once. asyncio reports it only when the task is collected."""
        task = self.create_task(work, name=name)
        task.add_done_callback(_raise_its_error)
        return task

    # Anything that gives asyncio work has to end the wait in `select`.

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> asyncio.Handle:  # type: ignore[override]
        self.sockets.asyncio_has_work = True
        return super().call_soon(callback, *args, context=context)

    def call_at(  # type: ignore[override]
        self, when: float, callback: Any, *args: Any, context: Any = None
    ) -> asyncio.TimerHandle:
        self.sockets.asyncio_has_work = True
        return super().call_at(when, callback, *args, context=context)

    def stop(self) -> None:
        self.sockets.asyncio_has_work = True
        super().stop()

    def _crashed(self, error: Exception) -> None:
        self.call_exception_handler({"message": "an error while a socket was served", "exception": error})


def _raise_its_error(task: asyncio.Task[None]) -> None:
    if not task.cancelled():
        task.result()
