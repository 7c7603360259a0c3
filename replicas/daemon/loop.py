# SPDX-License-Identifier: Apache-2.0
"""The daemon's event loop: asyncio's, with sockets that are served before asyncio hears of them.

Of a replica's time most went to what asyncio does around each event: a handle and a context for every callback, a walk
through its timers, and a second `epoll_wait` for the turn that follows a read. So connections are served inside
`select`: whatever is ready is read and stepped in at once, what `soon` was asked for follows when all of it is done,
and then comes the next wait. Timers, signals, threads and coroutines are asyncio's as ever.
"""

from __future__ import annotations

import asyncio
import errno
import select
import selectors
import socket
from collections import deque
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from dthreading.wire.unix_sockets import nameable
from replicas.daemon.sockets.streams import Server, Stream

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

__all__ = ["Loop"]

CONNECT_S: Final = 2.0
"""How long one address may take to connect. The kernel would ask a host that is cut off again and again, after twice as
long each time, and be in the middle of such a pause when the way is free."""

LONGEST_S: Final = 3600.0
"""Of one wait, where asyncio has no timer."""

_READ: Final = select.EPOLLIN


class _Selector(selectors.EpollSelector):
    """asyncio's own descriptors; and beside them our sockets, which are served while it waits."""

    def __init__(self) -> None:
        super().__init__()
        self._all = select.epoll()
        """Our sockets, and all that is asyncio's as one of them."""
        self._all.register(self.fileno(), _READ)
        self._sockets: dict[int, Callable[[int], object]] = {}
        self.serving = False
        self.wanted = False
        """Whether asyncio has something to do."""
        self.due: deque[Callable[[], object]] = deque()
        self.alarm_s = inf
        """When `alarm` is called, once. Moving it costs nothing; a timer of asyncio's costs a tenth of a command."""
        self.alarm: Callable[[], object]
        self.crashed: Callable[[Exception], None]

    def watch(self, descriptor: int, events: int, ready: Callable[[int], object]) -> None:
        """Call `ready(events)` whenever some of them have happened, or the descriptor has broken."""
        self._all.register(descriptor, events)
        self._sockets[descriptor] = ready

    def watch_for(self, descriptor: int, events: int) -> None:
        """Other events than before."""
        self._all.modify(descriptor, events)

    def forget(self, descriptor: int) -> None:
        """Watch it no more."""
        del self._sockets[descriptor]
        self._all.unregister(descriptor)

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        due, sockets, poll = self.due, self._sockets, self._all.poll
        now_s = monotonic()
        until_s = now_s + (LONGEST_S if timeout is None else timeout)
        self.serving, self.wanted = True, False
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
                        except Exception as error:  # noqa: BLE001 - as asyncio does: one callback's error is not ours
                            self.crashed(error)
                    elif descriptor == self.fileno():
                        self.wanted = True  # (Else it was closed a moment ago, by what another one brought.)
                while due:
                    try:
                        due.popleft()()
                    except Exception as error:  # noqa: BLE001 - as above
                        self.crashed(error)
                if self.wanted:
                    return super().select(0)
                if (now_s := monotonic()) >= until_s:
                    return []
        finally:
            self.serving = False

    def close(self) -> None:
        self._all.close()
        super().close()


class Loop(asyncio.SelectorEventLoop):
    """asyncio's event loop with sockets of our own: TCP and Unix streams. (See `streams`.)"""

    time = staticmethod(monotonic)  # as asyncio has it, but for a call in Python

    def __init__(self) -> None:
        self.sockets = _Selector()
        super().__init__(self.sockets)
        self.sockets.crashed = self._crashed

    def soon(self, action: Callable[[], object]) -> None:
        """When everything that is ready now was served."""
        if self.sockets.serving:
            self.sockets.due.append(action)
        else:
            self.call_soon(action)

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """A task whose error is told at once. asyncio tells of it when the task is forgotten, which may be never."""
        task = self.create_task(work, name=name)
        task.add_done_callback(_raise_its_error)
        return task

    def serve(self, listening: socket.socket, make: Callable[[], asyncio.BufferedProtocol], backlog: int) -> Server:
        """Accept connections, each with a protocol of its own."""
        return Server(self, self.sockets, listening, make, backlog)

    async def connect(self, address: tuple[str, int] | str, protocol: asyncio.BufferedProtocol) -> Stream:
        """Connect to a host and port, or to a Unix socket's path; the first of a name's addresses that answers.

        Raises:
            OSError: what the last of them said.

        """
        if isinstance(address, str):
            with nameable(address) as name:
                return await self._connect(socket.AF_UNIX, name, protocol)
        try:
            found = await self.getaddrinfo(*address, type=socket.SOCK_STREAM)
        except (RuntimeError, UnicodeError) as error:  # no thread can be had to look it up, or it is no name at all
            raise OSError(errno.EAGAIN, str(error)) from error
        for count, (family, _, _, _, place) in enumerate(found, 1):
            try:
                return await self._connect(family, place, protocol)
            except OSError:
                if count == len(found):
                    raise
        raise OSError(errno.EADDRNOTAVAIL, "a name without an address")

    async def _connect(self, family: int, place: Any, protocol: asyncio.BufferedProtocol) -> Stream:
        made = socket.socket(family, socket.SOCK_STREAM)
        try:
            made.setblocking(False)
            async with asyncio.timeout(CONNECT_S):
                await self.sock_connect(made, place)
        except BaseException:
            made.close()
            raise
        return Stream(self, self.sockets, made, protocol)

    # Whatever gives asyncio something to do ends the wait.

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> asyncio.Handle:  # type: ignore[override]
        self.sockets.wanted = True
        return super().call_soon(callback, *args, context=context)

    def call_at(  # type: ignore[override]
        self, when: float, callback: Any, *args: Any, context: Any = None
    ) -> asyncio.TimerHandle:
        self.sockets.wanted = True
        return super().call_at(when, callback, *args, context=context)

    def stop(self) -> None:
        self.sockets.wanted = True
        super().stop()

    def _crashed(self, error: Exception) -> None:
        self.call_exception_handler({"message": "an error while a socket was served", "exception": error})


def _raise_its_error(task: asyncio.Task[None]) -> None:
    if not task.cancelled():
        task.result()
