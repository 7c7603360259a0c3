# SPDX-License-Identifier: Apache-2.0
"""One connection to one replica: the handshake, frames to messages, and a write end that many threads share. (Who
reads is decided in `reader`.)

`outbox` takes frames from any thread; whoever has put one in calls `flush`, which writes all that is there in one
system call, or leaves it to the thread that is writing already (which looks again before it goes). The write lock
belongs to this connection and to nothing else: a thread may be stopped for ever while it writes (a signal handler that
waits for an answer, Ctrl-C at the wrong instruction), and then the whole connection is given up for a new one. The
protocol makes that harmless, since everything unanswered is sent again, and nothing happens twice.
"""

from __future__ import annotations

import _thread
import contextlib
import os
import socket
from collections import deque
from errno import errorcode
from typing import TYPE_CHECKING, Final

from dthreading.connection.os_calls import Descriptor, raised
from dthreading.connection.read_role import ReadRole
from dthreading.errors import NotAuthenticated, ProtocolError
from dthreading.wire.auth import UNIX, Binding, Connector, refusal
from dthreading.wire.codec import decode, encode
from dthreading.wire.framing import FrameDecoder, frame
from dthreading.wire.limits import FRAME_BYTES_MAX, HANDSHAKE_FRAME_BYTES_MAX
from dthreading.wire.messages import BoundChallenge, Challenge, Message, Rejected, Role, Welcome
from dthreading.wire.platforms import IS_POSIX, SO_COOKIE
from dthreading.wire.unix_sockets import AF_UNIX, connect, to_unix

if TYPE_CHECKING:
    from dthreading.connection.resolve import Endpoint
    from dthreading.wire.identity import Identity

__all__ = ["LAST_S", "NO_HURRY", "NO_SIGNAL", "Link"]

READ_BYTES: Final = 65536
"""What one read takes at most: a larger buffer would be mapped and unmapped on each call."""

LAST_S: Final = 0.5
"""How long to wait for another thread's write when our last words are to leave: it is all but done."""

WRITE_BYTES: Final = 256 * 1024
"""About how much is joined for one write: enough to fill any socket, little enough to copy."""


NO_SIGNAL: Final = getattr(socket, "MSG_NOSIGNAL", 0)
"""A replica that has hung up must not end a program that has SIGPIPE at its default, as command-line tools do. (On
macOS `connect` sees to that.)"""

NO_HURRY: Final = NO_SIGNAL | getattr(socket, "MSG_MORE", 0)
"""Linux keeps what is sent by TCP with this flag until more comes or the process ends, for 0.2 s at most: so a word
that nobody waits for costs no packet, and wakes no replica. It is thrown away where the process ends with an answer
unread, so this is for when none is to come."""


class Link:
    """A connection, from the call of connect() on.

    Args:
        endpoint: where to.
        identity: for the handshake; None on a Unix socket.

    Raises:
        OSError: there is nobody there.

    """

    encrypted = False
    watched = False
    """Whether it leads to another machine, which may be gone without a word: see `silence`."""

    def __init__(self, endpoint: Endpoint, identity: Identity | None) -> None:
        self.name = endpoint.name
        self.peer = endpoint.name
        """The address that was reached, as a replica would write it: `localhost:7450` may be `[::1]:7450`."""
        self.outbox: deque[bytes] = deque()
        self.connecting = True
        self.welcome: Welcome | None = None
        """The replica's last word of the handshake, once it is there."""
        self.broken: str | None = None
        """Why this connection is of no more use. Any thread may set it, and wakes the service thread."""
        self.unsent = b""
        """What the socket would not take: the service thread goes on with it as soon as there is room."""
        self.role = ReadRole()
        """Who reads."""
        self.inbox: deque[bytes] = deque()
        """Frames that a calling thread has read and that are not for it: the service thread's, before it reads on."""
        self.catching_up = False
        """The service thread is at them: what it has taken from `inbox` may not be done yet."""
        self._connector = Connector(Role.CLIENT, identity, os.urandom(16))
        self._decoder = FrameDecoder(HANDSHAKE_FRAME_BYTES_MAX)
        self._writing = _thread.allocate_lock()
        self._writer = 0
        self.written = 0
        """Counts writes, so that one who waits sees whether there is progress."""
        self.socket, self._descriptor = _open(endpoint.family)
        try:
            self.socket.setblocking(False)
            if endpoint.family != AF_UNIX:
                self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with contextlib.suppress(BlockingIOError):
                connect(self.socket, endpoint.address)
        except BaseException:
            self.socket.close()
            raise

    # --- any thread ---

    def flush(self, flags: int = NO_SIGNAL) -> bool:
        """Writes what waits in the outbox. False: another call is writing, and its thread may never come back to it."""
        while self.outbox and not self.unsent and self.broken is None:
            if not self._writing.acquire(False):
                if self._writer == _thread.get_ident():
                    self.broken = "a call was made inside the write of another, on the same thread"
                return False
            try:
                self._writer = _thread.get_ident()
                self._write(flags)
            except BaseException as error:
                # Ctrl-C, a full memory: nobody knows how much has left.
                self.broken = f"writing was cut short by {type(error).__name__}"
                raise
            finally:
                self._writer = 0
                self._writing.release()
        return True

    def check_stuck(self, written: int) -> None:
        """Somebody has waited a while for the writer of write `written`: if it has not come back, it will not."""
        if self.written == written and not self.flush() and self.broken is None:
            self.broken = "a thread did not come back from a write"

    def _write(self, flags: int = NO_SIGNAL) -> None:
        self.written += 1
        data = self.unsent or self._waiting()
        if not data:
            return
        if not self._is_ours():
            return
        try:
            sent = self.socket.send(data, flags)
        except BlockingIOError:
            sent = 0
        except OSError as error:
            self.broken = f"writing to {self.name} failed: {error.strerror}"
            return
        self.unsent = data[sent:]

    def _is_ours(self) -> bool:
        if self._descriptor.is_ours():
            return True
        self.broken = self.broken or f"this program has closed the connection to {self.name}"
        return False

    def _waiting(self) -> bytes:
        """What waits in the outbox, or as much of it as is written at once."""
        outbox = self.outbox
        try:
            first = outbox.popleft()
        except IndexError:
            return b""
        if not outbox:
            return first
        frames, size = [first], len(first)
        while outbox and size < WRITE_BYTES:
            frames.append(outbox.popleft())
            size += len(frames[-1])
        return b"".join(frames)

    # --- whoever has the role of reading ---

    def receive(self) -> list[bytes]:
        """The frames that have come since. That the connection has ended, or what came is no frame, `broken` and
        `spoiled` say. (A caller has just written, which looks whether the socket still is ours.)
        """
        try:
            data = self.socket.recv(READ_BYTES)
        except BlockingIOError:
            return []
        except OSError as error:
            self.broken = self.broken or f"reading from {self.name} failed: {error.strerror}"
            return []
        if not data:
            self.broken = self.broken or f"{self.name} closed the connection"
            return []
        try:
            return self._decoder.feed(data)
        except ProtocolError:
            if not self.spoiled:
                raise
            return []

    @property
    def spoiled(self) -> bool:
        """Whether something came that is no frame. `read` raises it, after what came before it."""
        return self._decoder.broken is not None

    # --- the service thread ---

    def hurry(self) -> None:
        """What was written with `NO_HURRY`, and still waits for more, leaves now."""
        if self.socket.family != AF_UNIX and self._is_ours():
            with contextlib.suppress(OSError):  # it has ended
                self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # which sends all that there is

    def flush_last(self, flags: int = NO_SIGNAL) -> None:
        """Writes what waits before the connection or the process may end; waits a moment for a thread that writes."""
        if not self.flush(flags) and self.broken is None and self._writing.acquire(True, LAST_S):
            self._writing.release()
            self.flush(flags)

    def fileno(self) -> int:
        """For poll."""
        return self.socket.fileno()

    @property
    def wants_to_write(self) -> bool:
        """Whether to wait for room in the socket, or for the end of connect()."""
        return self.connecting or bool(self.unsent)

    def writable(self) -> None:
        """The socket has room, or is connected."""
        if not self._is_ours():
            return
        if self.connecting:
            code = self.socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if code:
                why = os.strerror(code) if IS_POSIX else errorcode.get(code, code)  # no words for sockets there
                self.broken = f"connecting to {self.name} failed: {why}"
                return
            self.connecting = False
            self._connected()
        else:
            self._write_on()

    def _write_on(self) -> None:
        if self._writing.acquire(blocking=False):
            try:
                self._write()
            finally:
                self._writing.release()
            self.flush()

    def _connected(self) -> None:
        """There is a connection: the handshake begins."""
        self._greet(self._look_at_peer())

    def _greet(self, binding: Binding) -> None:
        self._say(self._connector.hello(binding))

    def _say(self, message: Message) -> None:
        self.outbox.append(frame(encode(message)))
        self.flush()

    def read(self, *, receive: bool = True) -> list[Message]:
        """The messages that have come since; handshake frames are handled here.

        Args:
            receive: False: only what calling threads have left to us.

        Raises:
            NotAuthenticated: and other refusals of the handshake.
            ProtocolError: what came is not our protocol.

        """
        if receive and self._is_ours():
            self.inbox.extend(self.receive())
        messages: list[Message] = []
        while self.inbox:
            message = decode(self.inbox.popleft())
            if type(message) is Rejected:
                raise refusal(message, self.name)
            if self.welcome is not None:
                messages.append(message)
            else:
                self._shake_hands(message)
        if self._decoder.broken is not None:
            raise ProtocolError(self._decoder.broken)
        return messages

    def _shake_hands(self, message: Message) -> None:
        match message:
            case Challenge() | BoundChallenge() if not self._connector.satisfied:
                try:
                    self._say(self._connector.challenged(message))
                except NotAuthenticated as error:
                    self._say(self._connector.parting(error))
                    raise
            case Welcome() if self._connector.satisfied:  # or whoever took the port would just leave the challenge out
                self.welcome = message
                self._decoder.body_bytes_max = FRAME_BYTES_MAX
            case _:
                raise ProtocolError(f"{type(message).__name__} in the middle of a handshake")

    def _look_at_peer(self) -> Binding:
        try:
            address = self.socket.getpeername()
        except OSError:  # it has ended again, which whoever writes to it will find out
            return UNIX
        if not isinstance(address, tuple):
            return to_unix(self.socket)
        self.peer = f"[{address[0]}]:{address[1]}" if ":" in address[0] else f"{address[0]}:{address[1]}"
        return Binding.to_address(address)

    def close(self, *, at_once: bool = False) -> bool:
        """Lets go of the socket. False: a thread is reading or in the middle of a write; shut down for now, which ends
        both, call again later.

        A descriptor must not be closed under another thread: its number could be another file's by the time of the
        read or write.

        Args:
            at_once: close it all the same, and shut nothing down: in a forked child the connection is the parent's.

        """
        if self.broken is None:
            self.broken = "this client closed it"
        if at_once:
            self._let_go()
            return True
        if not self.role.take() or not self._writing.acquire(blocking=False):
            if self._descriptor.is_ours():
                with contextlib.suppress(OSError):
                    self.socket.shutdown(socket.SHUT_RDWR)
            return False
        self._let_go()
        self._writing.release()
        return True

    def _let_go(self) -> None:
        self._descriptor.close()
        self.socket.detach()


class _Handle:
    """In the place of a `Descriptor` on Windows: a socket is no file there, so no program closes it with its files."""

    def __init__(self, made: socket.socket) -> None:
        self.close = made.close

    def is_ours(self) -> bool:
        return True


class _Cookie(Descriptor):
    """Knows a socket by its cookie, since that is asked before each write. `fstat` costs more, and lets go of the
    interpreter: a busy program would change threads there.

    Raises:
        OSError: this kernel has none.

    """

    __slots__ = ("_cookie", "_socket")

    def __init__(self, made: socket.socket) -> None:
        super().__init__(made.fileno())
        self._socket = made
        self._cookie = made.getsockopt(socket.SOL_SOCKET, SO_COOKIE, 8)

    def is_ours(self) -> bool:
        try:
            return self._socket.getsockopt(socket.SOL_SOCKET, SO_COOKIE, 8) == self._cookie
        except OSError:
            return False


def _open(family: int) -> tuple[socket.socket, Descriptor | _Handle]:
    """A socket where a program's own files do not come (see `os_calls`), and what closes it."""
    made = socket.socket(family, socket.SOCK_STREAM)
    if not IS_POSIX:
        return made, _Handle(made)
    made = socket.socket(family, socket.SOCK_STREAM, fileno=raised(made.detach()))
    if SO_COOKIE:
        with contextlib.suppress(OSError):
            return made, _Cookie(made)
    return made, Descriptor(made.fileno())
