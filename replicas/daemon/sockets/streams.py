# SPDX-License-Identifier: Apache-2.0
"""Sockets as the daemon's loop serves them: one that listens, and one that is connected, like asyncio's transports."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import select
import socket
from asyncio import BufferedProtocol
from typing import TYPE_CHECKING, Any, Final, Protocol, cast

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["Server", "Stream"]

ACCEPT_PAUSE_S: Final = 1.0
"""How long nobody is accepted when the machine has no descriptor or memory left for one more."""

SHORT_OF = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})

UNREAD_BYTES_HIGH: Final = 64 * 1024
"""asyncio's own limit, until a connection sets another."""

_READ: Final = select.EPOLLIN
_WRITE: Final = select.EPOLLOUT


class Sockets(Protocol):
    """Who tells that a socket is ready: the daemon's loop."""

    def watch(self, descriptor: int, events: int, ready: Callable[[int], object]) -> None: ...
    def watch_for(self, descriptor: int, events: int) -> None: ...
    def forget(self, descriptor: int) -> None: ...


class Server:
    """Accepts, until it is closed."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        sockets: Sockets,
        listening: socket.socket,
        make: Callable[[], BufferedProtocol],
        backlog: int,
    ) -> None:
        self._loop = loop
        self._sockets = sockets
        self._listening = listening
        self._make = make
        self._backlog = backlog
        self._watched = False
        self._pause: asyncio.TimerHandle | None = None
        listening.setblocking(False)
        listening.listen(backlog)
        self._watch()

    def close(self) -> None:
        """Accept nobody any more. The listening socket is its owner's to close."""
        if self._pause is not None:
            self._pause.cancel()
        if self._watched:
            self._watched = False
            self._sockets.forget(self._listening.fileno())

    def _watch(self) -> None:
        self._watched = True
        self._sockets.watch(self._listening.fileno(), _READ, self._ready)

    def _ready(self, _: int) -> None:
        for _ in range(self._backlog):
            try:
                accepted, _ = self._listening.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError as error:
                # It stays ready, and there is nothing to be done about it: later, perhaps.
                self.close()
                self._pause = self._loop.call_later(ACCEPT_PAUSE_S, self._watch)
                if error.errno not in SHORT_OF:
                    raise
                return
            accepted.setblocking(False)
            Stream(self._loop, self._sockets, accepted, self._make())


class Stream(asyncio.Transport):
    """One connected socket, as asyncio's transports are: what is written leaves at once, or when there is room."""

    __slots__ = (
        "_closing", "_deaf", "_high", "_loop", "_lost", "_low", "_paused", "_protocol", "_reading", "_socket",
        "_sockets", "_unsent", "_watched",
    )  # fmt: skip

    def __init__(
        self, loop: asyncio.AbstractEventLoop, sockets: Sockets, connected: socket.socket, protocol: BufferedProtocol
    ) -> None:
        super().__init__()
        self._loop = loop
        self._sockets = sockets
        self._socket = connected
        self._protocol = protocol
        self._unsent = bytearray()
        self._high = UNREAD_BYTES_HIGH
        self._low = UNREAD_BYTES_HIGH // 4
        self._paused = False
        """Whether the protocol was told to write no more."""
        self._reading = True
        self._closing = False
        """Nothing is read or newly written; what is unsent still leaves."""
        self._deaf = False
        """Nothing that is written reaches the other end any more."""
        self._lost = False
        if connected.family != getattr(socket, "AF_UNIX", None):
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._watched = 0
        self._watch()
        protocol.connection_made(self)

    # --- asyncio.Transport

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        if self._closing or self._deaf or not data:
            return
        if not self._unsent:
            try:
                sent = self._socket.send(data)
            except (BlockingIOError, InterruptedError):
                sent = 0
            except OSError as error:
                self._cannot_write(error)
                return
            if sent == len(data):
                return
            self._unsent += memoryview(data)[sent:]
            self._watch()
        else:
            self._unsent += data
        if len(self._unsent) > self._high and not self._paused:
            self._paused = True
            self._protocol.pause_writing()

    def close(self) -> None:
        if self._closing:
            return
        self._closing = True
        if self._unsent:
            self._watch()
        else:
            self._lose(None)

    def abort(self) -> None:
        self._lose(None)

    def is_closing(self) -> bool:
        return self._closing

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "socket":
            return self._socket
        if name in {"peername", "sockname"}:
            with contextlib.suppress(OSError):
                return self._socket.getpeername() if name == "peername" else self._socket.getsockname()
        return default

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = cast("BufferedProtocol", protocol)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._high = UNREAD_BYTES_HIGH if high is None else high
        self._low = self._high // 4 if low is None else low

    def get_write_buffer_size(self) -> int:
        return len(self._unsent)

    def pause_reading(self) -> None:
        self._reading = False
        self._watch()

    def resume_reading(self) -> None:
        self._reading = True
        self._watch()

    # --- the socket

    def _watch(self) -> None:
        """Be told of what we wait for, and of nothing else."""
        if self._lost:
            return
        events = (_READ if self._reading and not self._closing else 0) | (_WRITE if self._unsent else 0)
        former, self._watched = self._watched, events
        sockets, descriptor = self._sockets, self._socket.fileno()
        if events == former:
            return
        if not former:
            sockets.watch(descriptor, events, self._ready)
        elif events:
            sockets.watch_for(descriptor, events)
        else:
            sockets.forget(descriptor)

    def _ready(self, events: int) -> None:
        if events != _READ:
            # A connection that has broken is ready for everything: reading or writing tells what it is.
            if events & ~_READ and self._watched & _WRITE:
                self._write_on()
            if not events & ~_WRITE:
                return
        if not self._watched & _READ:
            return
        try:
            count = self._socket.recv_into(self._protocol.get_buffer(-1))
        except (BlockingIOError, InterruptedError):
            return
        except OSError as error:
            self._lose(error)
            return
        if count:
            self._protocol.buffer_updated(count)
        else:
            self._protocol.eof_received()
            self.close()

    def _write_on(self) -> None:
        try:
            sent = self._socket.send(self._unsent)
        except (BlockingIOError, InterruptedError):
            return
        except OSError as error:
            self._cannot_write(error)
            return
        del self._unsent[:sent]
        if not self._unsent:
            if self._closing:
                self._lose(None)
                return
            self._watch()
        if self._paused and len(self._unsent) <= self._low:
            self._paused = False
            self._protocol.resume_writing()

    def _cannot_write(self, error: OSError) -> None:
        """What the other end had said before it went may be here still, so that is read to its end."""
        if self._closing:
            self._lose(error)
            return
        self._deaf = True
        self._unsent.clear()
        self._watch()

    def _lose(self, error: Exception | None) -> None:
        """The end. The protocol hears of it in a callback of its own: it may be in the middle of something now."""
        if self._lost:
            return
        self._lost = self._closing = True
        self._unsent.clear()
        if self._watched:
            self._watched = 0
            self._sockets.forget(self._socket.fileno())
        self._socket.close()
        self._loop.call_soon(self._protocol.connection_lost, error)
