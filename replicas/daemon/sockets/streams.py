# SPDX-License-Identifier: Apache-2.0
"""Accepts, connects, reads and writes sockets on the daemon's loop, in the place of asyncio's servers and
transports.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import select
import socket
from asyncio import BufferedProtocol
from typing import TYPE_CHECKING, Any, Final, cast

from dthreading.wire.sockets.unix_sockets import bindable_path

if TYPE_CHECKING:
    from collections.abc import Callable

    from replicas.daemon.process.loop import Loop

__all__ = ["Server", "Stream", "connect", "failure_text"]

ACCEPT_PAUSE_S: Final = 1.0
"""How long accepting pauses when the machine is out of descriptors or memory."""

OUT_OF_RESOURCES: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})

CONNECT_S: Final = 2.0
"""The timeout for connecting to one address. The kernel retries with exponential backoff, and would be in the middle of
a long pause when an unreachable host comes back.
"""

UNREAD_BYTES_HIGH: Final = 64 * 1024
"""asyncio's own limit, until a connection sets another."""

_READ: Final = select.EPOLLIN
_WRITE: Final = select.EPOLLOUT


async def connect(loop: Loop, address: tuple[str, int] | str, protocol: BufferedProtocol) -> Stream:
    """Connects to a Unix socket's path, or to the first address of a host and port that answers.

    Raises:
        OSError: the error of the last address.

    """
    if isinstance(address, str):
        with bindable_path(address) as name:
            return await _connect(loop, socket.AF_UNIX, name, protocol)
    try:
        found = await loop.getaddrinfo(*address, type=socket.SOCK_STREAM)
    except (RuntimeError, UnicodeError) as error:  # no thread is available for the lookup, or the name is invalid
        raise OSError(errno.EAGAIN, str(error)) from error
    for count, (family, _, _, _, place) in enumerate(found, 1):
        try:
            return await _connect(loop, family, place, protocol)
        except OSError:
            if count == len(found):
                raise
    raise OSError(errno.EADDRNOTAVAIL, "a name without an address")


async def _connect(loop: Loop, family: int, place: Any, protocol: BufferedProtocol) -> Stream:
    made = socket.socket(family, socket.SOCK_STREAM)
    try:
        made.setblocking(False)
        async with asyncio.timeout(CONNECT_S):
            await loop.sock_connect(made, place)
    except BaseException:
        made.close()
        raise
    return Stream(loop, made, protocol)


def failure_text(error: OSError) -> str:
    """Why `connect` has failed, without the address that asyncio adds."""
    number = error.errno or 0  # negative: an error of the resolver
    return os.strerror(number) if number > 0 else error.strerror or str(error) or "no answer"


class Server:
    """Accepts connections, each with a new protocol, until it is closed."""

    def __init__(
        self, loop: Loop, listening: socket.socket, make: Callable[[], BufferedProtocol], backlog: int
    ) -> None:
        self._loop = loop
        self._listening = listening
        self._make = make
        self._backlog = backlog
        self._watched = False
        self._pause: asyncio.TimerHandle | None = None
        listening.setblocking(False)
        listening.listen(backlog)
        self._watch()

    def close(self) -> None:
        """Stops accepting. The owner closes the listening socket."""
        if self._pause is not None:
            self._pause.cancel()
        if self._watched:
            self._watched = False
            self._loop.sockets.forget(self._listening.fileno())

    def _watch(self) -> None:
        self._watched = True
        self._loop.sockets.watch(self._listening.fileno(), _READ, self._ready)

    def _ready(self, _: int) -> None:
        for _ in range(self._backlog):
            try:
                accepted, _ = self._listening.accept()
            except (BlockingIOError, ConnectionAbortedError):
                return
            except OSError as error:
                # The socket stays readable, so pause rather than spin.
                self.close()
                self._pause = self._loop.call_later(ACCEPT_PAUSE_S, self._watch)
                if error.errno not in OUT_OF_RESOURCES:
                    raise
                return
            accepted.setblocking(False)
            Stream(self._loop, accepted, self._make())


class Stream(asyncio.Transport):
    """The transport of one connected socket. Data is sent at once, or buffered until there is room."""

    __slots__ = (
        "_closing", "_high", "_loop", "_lost", "_low", "_paused", "_peer", "_protocol", "_socket", "_unsent",
        "_watched", "_write_failed",
    )  # fmt: skip

    def __init__(self, loop: Loop, connected: socket.socket, protocol: BufferedProtocol) -> None:
        super().__init__()
        self._loop = loop
        self._socket = connected
        self._protocol = protocol
        self._unsent = bytearray()
        self._high = UNREAD_BYTES_HIGH
        self._low = UNREAD_BYTES_HIGH // 4
        self._paused = False
        """Whether the protocol's `pause_writing` is in effect."""
        self._closing = False
        """Nothing more is read or accepted for writing; buffered data is still sent."""
        self._write_failed = False
        self._lost = False
        self._peer = None
        """The address of the other end, which a socket that was reset or closed no longer has."""
        with contextlib.suppress(OSError):
            self._peer = connected.getpeername()
        if connected.family != socket.AF_UNIX:
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._watched = 0
        self._watch()
        protocol.connection_made(self)

    # --- asyncio.Transport

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        if self._closing or self._write_failed or not data:
            return
        if not self._unsent:
            try:
                sent = self._socket.send(data)
            except BlockingIOError:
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
        if name == "peername":
            return self._peer
        if name == "sockname":
            with contextlib.suppress(OSError):
                return self._socket.getsockname()
        return default

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = cast("BufferedProtocol", protocol)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._high = UNREAD_BYTES_HIGH if high is None else high
        self._low = self._high // 4 if low is None else low

    def get_write_buffer_size(self) -> int:
        return len(self._unsent)

    # --- the socket

    def _watch(self) -> None:
        """Registers for exactly the events that this stream waits for."""
        if self._lost:
            return
        events = (0 if self._closing else _READ) | (_WRITE if self._unsent else 0)
        former, self._watched = self._watched, events
        sockets, descriptor = self._loop.sockets, self._socket.fileno()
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
            # After an error or hang-up, the next read or write reports the cause.
            if events & ~_READ and self._watched & _WRITE:
                self._write_unsent()
            if not events & ~_WRITE:
                return
        if not self._watched & _READ:
            return
        try:
            count = self._socket.recv_into(self._protocol.get_buffer(-1))
        except BlockingIOError:
            return
        except OSError as error:
            self._lose(error)
            return
        if count:
            self._protocol.buffer_updated(count)
        else:
            self._protocol.eof_received()
            self.close()

    def _write_unsent(self) -> None:
        try:
            sent = self._socket.send(self._unsent)
        except BlockingIOError:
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
        """Stops writing but reads on to EOF: the peer's last messages may still be in the socket."""
        if self._closing:
            self._lose(error)
            return
        self._write_failed = True
        self._unsent.clear()
        self._watch()

    def _lose(self, error: Exception | None) -> None:
        """Closes the socket. `connection_lost` runs in a callback of its own, since the protocol may be our caller."""
        if self._lost:
            return
        self._lost = self._closing = True
        self._unsent.clear()
        if self._watched:
            self._watched = 0
            self._loop.sockets.forget(self._socket.fileno())
        self._socket.close()
        self._loop.call_soon(self._protocol.connection_lost, error)
