# SPDX-License-Identifier: Apache-2.0
"""One non-blocking connection to one replica, with or without TLS: its handshake, its frames, and its writes.

Many threads share the connection. Any thread may append a frame to `outbox`, and then calls `flush`. That writes all
queued frames in one system call, or leaves them to the thread that is already writing, which checks the outbox again
before it returns. Only the thread that has the connection's `ReadRole` reads.

A thread may stop for ever in the middle of a write. Suppose that a signal handler interrupts the write, and makes a
call of its own. It waits for an answer, while its own thread holds the write lock. Ctrl-C at the wrong instruction can
also leave that lock held. So the lock belongs to this connection alone, and a connection in any doubt is marked as
`broken` and replaced. That is harmless: unanswered calls are resent, and the group applies none twice.

A program may close our descriptor, as a daemonizing one does, and may then reuse its number for a file. So the
descriptor is checked before it is used (`Link._is_ours`). Each socket comes with an object that can tell whether the
descriptor is still ours, and closes it only then.
"""

import _thread
import contextlib
import os
import socket
import threading
from collections import deque
from errno import errorcode
from typing import Final
lazy from collections.abc import Callable

from dthreading._client.process.logger import warn_once
from dthreading._system.descriptors import Descriptor, move_to_high_number
from dthreading._system.os_calls import urandom
from dthreading._system.platforms import IS_LINUX, IS_POSIX, SO_COOKIE
from dthreading.errors import NotAuthenticated, ProtocolError
from dthreading.wire import sockets
from dthreading.wire.auth import tls_channel
from dthreading.wire.auth.handshake import NONCE_BYTES, UNIX, Binding, Connector, refusal
from dthreading.wire.codec import FrameDecoder, decode, encode, frame
from dthreading.wire.limits import FRAME_BYTES_MAX, HANDSHAKE_FRAME_BYTES_MAX
from dthreading.wire.messages import ConnectorRole, Message, Rejected, Welcome
from dthreading.wire.sockets import AF_UNIX, connect, limit_unsent, to_unix
lazy from dthreading._client.discovery.resolve import Endpoint
lazy from dthreading._client.session.calls import PendingCall
lazy from dthreading._system.poller import Poller
lazy from dthreading.wire.auth.keys import Identity

# --- Opening a socket, on each platform


class _Handle:
    """Replaces `Descriptor` on Windows, where a program that closes all its descriptors leaves sockets open."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock

    def close(self) -> None:
        self._socket.close()

    def is_ours(self) -> bool:
        """Always true: a Windows socket is not a file descriptor, so `os.close` cannot take it away."""
        return True


class _TcpDescriptor(Descriptor):
    """A `Descriptor` that also compares the socket's address, since all TCP sockets of macOS have one inode."""

    def __init__(self, sock: socket.socket) -> None:
        super().__init__(sock.fileno())
        self._socket = sock
        self._address: object = None
        """The local address, which `connect` assigns. The first call of `is_ours` comes after that, and records it."""

    def is_ours(self) -> bool:
        if not super().is_ours():
            return False
        try:
            address = self._socket.getsockname()
        except OSError as error:  # a socket that was reset may have none
            pass_on_interrupt(error)
            return True
        if self._address is None:
            self._address = address
        return bool(address == self._address)


def describe_error(code: int) -> str:
    """Returns the text for a socket's error number."""
    if IS_POSIX:
        return os.strerror(code)
    return errorcode.get(code, str(code))  # strerror lacks Winsock's codes


def pass_on_interrupt(error: OSError) -> None:
    """Raises `error` again if it is a TimeoutError from a signal handler, which must reach the program.

    TimeoutError is an OSError, so it is caught along with the socket's errors. Only the socket's have an `errno`.
    """
    if isinstance(error, TimeoutError) and error.errno is None:
        raise error


def open_socket(family: int) -> tuple[socket.socket, Descriptor | _Handle]:
    """Creates a socket with a high descriptor (see `move_to_high_number`), and the object that closes it."""
    sock = socket.socket(family, socket.SOCK_STREAM)
    if not IS_POSIX:
        return sock, _Handle(sock)
    sock = socket.socket(family, socket.SOCK_STREAM, fileno=move_to_high_number(sock.detach()))
    if not IS_LINUX and family != AF_UNIX:
        return sock, _TcpDescriptor(sock)
    return sock, Descriptor(sock.fileno())


# --- The right to read


class ReadRole:
    """The right to read from one connection, which one thread has at a time. The module `reader` decides which.

    The service thread creates this object, and has the role first.
    """

    __slots__ = ("acquisitions", "is_mine", "lock", "reader", "spare_polls", "with_service")

    def __init__(self) -> None:
        self.lock = threading.RLock()
        """Held by the thread that has the role. It is never reentered, but only an RLock knows its owner."""
        self.is_mine: Callable[[], bool] = self.lock._is_owned  # type: ignore[attr-defined]  # noqa: SLF001 - see below
        """Whether the calling thread has the role already, as when a signal handler has interrupted its read.

        An RLock has no public test of ownership. `threading.Condition` uses the same private method.
        """
        self.lock.acquire()
        self.with_service = True
        """Whether the service thread has the role."""
        self.reader: PendingCall | None = None
        """The call whose thread has the role, if any."""
        self.acquisitions = 0
        """Counts how often callers have taken the role, so that the service thread can detect progress."""
        self.spare_polls: deque[Poller] = deque()
        """Poll objects for callers. One is removed while in use, since a call may be nested in another's poll."""

    def take(self) -> bool:
        """Takes the role for the service thread. Returns False if a caller has it."""
        if not self.with_service:
            self.with_service = self.lock.acquire(blocking=False)
        return self.with_service

    def adopt(self) -> None:
        """Passes the role from a service thread that has ended for a fork to the calling thread, which replaces it.

        Only its owner can release an RLock, so the new thread needs a new lock. Callers can acquire neither of the two.
        """
        if self.with_service and not self.is_mine():
            lock = threading.RLock()
            lock.acquire()
            self.lock, self.is_mine = lock, lock._is_owned  # type: ignore[attr-defined]  # noqa: SLF001 - as above

    def leave(self) -> None:
        """Leaves the role to callers. Only the service thread may call this, while it has the role."""
        self.with_service = False
        self.lock.release()


# --- A plain connection

READ_BYTES: Final = 65536
"""The most bytes for one read. A larger buffer would be mapped and unmapped on each call."""

LAST_WRITE_S: Final = 0.5
"""How long a final flush waits for another thread's write, which is nearly done."""

STUCK_S: Final = 1.0
"""A thread that has been in one read or write for this long is stuck, and the client reconnects. (A hundred busy
threads may keep it from the GIL for half of that.)
"""

WRITE_BYTES: Final = 256 * 1024
"""About how much is joined for one write: enough to fill any socket, little enough to copy."""

COOKIE_BYTES: Final = 8
"""The size of SO_COOKIE, a number by which Linux identifies a socket for its whole life."""

NO_SIGNAL: Final = getattr(socket, "MSG_NOSIGNAL", 0)
"""A closed connection must not kill a program that leaves SIGPIPE at its default, as command-line tools do. (On macOS
`connect` sets a socket option instead.)
"""

MAY_DELAY: Final = NO_SIGNAL | getattr(socket, "MSG_MORE", 0)
"""Linux holds TCP data that is sent with this flag until more follows or the process exits, for 0.2 s at most. So a
message that nobody waits for costs no packet, and wakes no replica. The data is discarded if the process exits with an
answer unread, so use this only when no answer is expected.
"""


class Link:
    """A connection, from the start of connect() on.

    It is `connecting`, then in the handshake, and usable once `welcome` is set. It may become `broken` at any stage,
    and never recovers. Output goes from `outbox` through `unsent` to the socket, under the lock `_writing`.

    Args:
        endpoint: the replica's address.
        identity: the credentials for the handshake; may be None on a Unix socket.

    Raises:
        OSError: connect() failed at once.

    """

    encrypted = False
    watched = False
    """Whether the peer is on another machine, which may vanish silently: see `wire.sockets`."""
    slack_s = 0.0
    """Added to `STUCK_S` while other threads starve this process's I/O: see `stalls`."""

    def __init__(self, endpoint: Endpoint, identity: Identity | None) -> None:
        self.name = endpoint.name
        self.peer = endpoint.name
        """The address that was reached, as a replica would write it: `localhost:7450` may be `[::1]:7450`."""
        self.outbox: deque[bytes] = deque()
        self.connecting = True
        self.welcome: Welcome | None = None
        """Set when the handshake is complete."""
        self.broken: str | None = None
        """Why this connection is unusable. Any thread may set it, and then wakes the service thread."""
        self.unsent = b""
        """Bytes that the socket did not take. The service thread writes them when there is room."""
        self.role = ReadRole()
        self.inbox: deque[bytes] = deque()
        """Frames that a caller has read but not handled. The service thread handles them before it reads more."""
        self.catching_up = False
        """Whether the service thread has taken frames from `inbox`, and may not have handled them yet."""
        self.is_corrupt = False
        """Whether the bytes received are no valid frame. `read` raises that after it has decoded the earlier frames."""
        self._connector = Connector(ConnectorRole.CLIENT, identity, urandom(NONCE_BYTES))
        self._decoder = FrameDecoder(HANDSHAKE_FRAME_BYTES_MAX)
        self._writing = _thread.allocate_lock()
        self._writer = 0
        """The ident of the thread that holds `_writing` in `flush`, or 0. It reveals a nested call of that thread."""
        self.written = 0
        """Counts writes, so that a waiting thread can detect progress."""
        self.socket, self._descriptor = open_socket(endpoint.family)
        try:
            self._cookie = _cookie_of(self.socket)
            self.socket.setblocking(False)
            if endpoint.family != AF_UNIX:
                self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                limit_unsent(self.socket)
            with contextlib.suppress(BlockingIOError):
                connect(self.socket, endpoint.address)
        except BaseException:
            self.socket.close()
            raise

    # --- any thread ---

    def flush(self, flags: int = NO_SIGNAL) -> bool:
        """Writes the outbox. Returns False if another call holds the write lock, which it may never release."""
        while self.outbox and not self.unsent and self.broken is None:
            if not self._writing.acquire(False):
                if self._writer == _thread.get_ident():
                    self.broken = "a call was made inside the write of another, on the same thread"
                return False
            try:
                self._writer = _thread.get_ident()
                self._write(flags)
            except BaseException as error:
                # Ctrl-C or MemoryError: it is unknown how much was sent.
                self.broken = f"writing was cut short by {type(error).__name__}"
                raise
            finally:
                self._writer = 0
                self._writing.release()
        return True

    def flush_last(self, flags: int = NO_SIGNAL) -> None:
        """Flushes before the connection or the process may end. Waits briefly if another thread is writing."""
        if self.flush(flags) or self.broken is not None:
            return
        if self._writing.acquire(True, LAST_WRITE_S):
            self._writing.release()
            self.flush(flags)

    def check_stuck(self, written: int) -> None:
        """Marks the link as broken if a write is still running, and the count of writes is still `written`."""
        if self.written == written and not self.flush() and self.broken is None:
            self.broken = "a thread has not finished writing to the connection"

    def is_open_and_drained(self) -> bool:
        """Returns whether the replica's end is known to be open. Unread bytes could hide its end, so they mean False.

        No input is consumed.
        """
        try:
            if self._is_ours():
                self.socket.recv(1, socket.MSG_PEEK)
        except BlockingIOError:  # only an open socket without input would block
            return self.broken is None
        except OSError as error:
            pass_on_interrupt(error)
        return False

    def _write(self, flags: int = NO_SIGNAL) -> None:
        """Sends once, and keeps in `unsent` what the socket does not take. The caller holds the write lock."""
        self.written += 1
        data = self.unsent or self._take_outbox()
        if not data or not self._is_ours():
            return
        try:
            sent = self.socket.send(data, flags)
        except BlockingIOError:
            sent = 0
        except OSError as error:
            pass_on_interrupt(error)
            self.broken = f"writing to {self.name} failed: {error.strerror}"
            return
        self.unsent = data[sent:]

    def _is_ours(self) -> bool:
        """Checks that the descriptor is still this socket, and marks the link as broken if it is not.

        The check runs before each write, so it uses SO_COOKIE where it can: `fstat` costs more and releases the GIL, so
        a busy program would switch threads there.
        """
        try:
            if self._cookie and self.socket.getsockopt(socket.SOL_SOCKET, SO_COOKIE, COOKIE_BYTES) == self._cookie:
                return True
        except OSError as error:
            pass_on_interrupt(error)
        if not self._cookie and self._descriptor.is_ours():
            return True
        self.broken = self.broken or f"this program has closed the connection to {self.name}"
        return False

    def _take_outbox(self) -> bytes:
        """Removes frames from the outbox, up to about `WRITE_BYTES`, and joins them."""
        outbox = self.outbox
        try:
            first = outbox.popleft()
        except IndexError:
            return b""
        if not outbox:
            return first
        frames = [first]
        size = len(first)
        while outbox and size < WRITE_BYTES:
            frames.append(outbox.popleft())
            size += len(frames[-1])
        return b"".join(frames)

    # --- the thread that has the read role ---

    def receive(self) -> list[bytes]:
        """Reads once, and returns the complete frames. Errors are recorded in `broken` and `is_corrupt`.

        This does not check the descriptor: `read` does, and a thread that reads its own answer has just written.
        """
        try:
            data = self.socket.recv(READ_BYTES)
        except BlockingIOError:
            return []
        except OSError as error:
            pass_on_interrupt(error)
            self.broken = self.broken or f"reading from {self.name} failed: {error.strerror}"
            return []
        if not data:
            self.broken = self.broken or f"{self.name} closed the connection"
            return []
        try:
            bodies = self._decoder.feed(data)
        except ProtocolError:
            if self._decoder.broken is None:  # the error is not about the received bytes
                raise
            bodies = []
        self.is_corrupt = self._decoder.broken is not None
        return bodies

    # --- the service thread ---

    def send_delayed(self) -> None:
        """Sends at once what was written with `MAY_DELAY`."""
        if self.socket.family != AF_UNIX and self._is_ours():
            with contextlib.suppress(OSError):  # the connection has ended
                self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # this pushes pending data

    def fileno(self) -> int:
        return self.socket.fileno()

    @property
    def wants_to_write(self) -> bool:
        """Whether to wait for room in the socket, or for the end of connect()."""
        return self.connecting or bool(self.unsent)

    def writable(self) -> None:
        """Continues when the socket has room, or connect() has finished."""
        if not self._is_ours():
            return
        if not self.connecting:
            self._write_unsent()
            return
        code = self.socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code:
            self.broken = f"connecting to {self.name} failed: {describe_error(code)}"
        else:
            self.connecting = False
            self._connected()

    def _write_unsent(self) -> None:
        if self._writing.acquire(blocking=False):
            try:
                self._write()
            finally:
                self._writing.release()
            self.flush()

    def _connected(self) -> None:
        """Starts the handshake."""
        self._greet(self._identify_peer())

    def _greet(self, binding: Binding) -> None:
        self._send(self._connector.hello(binding))

    def _send(self, message: Message) -> None:
        self.outbox.append(frame(encode(message)))
        self.flush()

    def read(self, *, receive: bool = True) -> list[Message]:
        """Returns the messages received. Handshake messages are handled here.

        Args:
            receive: whether to read from the socket. If not, only the frames in `inbox` are decoded.

        Raises:
            NotAuthenticated: or another refusal of the handshake.
            ProtocolError: the peer does not speak our protocol.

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
                self._handshake(message)
        if self._decoder.broken is not None:
            raise ProtocolError(self._decoder.broken)
        return messages

    @property
    def release(self) -> str:
        """The release that the replica has stated in the handshake; "" if none."""
        return self._connector.acceptor_release

    def _handshake(self, message: Message) -> None:
        self.welcome = self._connector.step(message, self._send)
        if self.welcome is not None:
            self._decoder.body_bytes_max = FRAME_BYTES_MAX

    def _identify_peer(self) -> Binding:
        """Sets `peer`, and returns this end's view of the connection, by which the handshake detects a relay."""
        try:
            address = self.socket.getpeername()
        except OSError:  # already closed, which the next write reports
            return UNIX
        if not isinstance(address, tuple):
            return to_unix(self.socket)
        host, port, *_ = address
        if ":" in host:
            host = f"[{host}]"
        self.peer = f"{host}:{port}"
        return Binding.to_address(address)

    def close(self, *, at_once: bool = False) -> bool:
        """Closes the socket, and returns True.

        If another thread is reading or writing, the socket is only shut down, which interrupts that thread. The result
        is then False, and the caller tries again later.

        A descriptor must not be closed while another thread uses it: its number could be reused for another file before
        that thread's read or write.

        Args:
            at_once: close regardless, and without a shutdown: in a forked child the connection is the parent's.

        """
        if self.broken is None:
            self.broken = "this client closed it"
        if at_once:
            self._close_socket()
            return True
        # The read role is kept, so that no caller begins another read.
        if not self.role.take() or not self._writing.acquire(blocking=False):
            if self._descriptor.is_ours():
                with contextlib.suppress(OSError):
                    self.socket.shutdown(socket.SHUT_RDWR)
            return False
        self._close_socket()
        self._writing.release()
        return True

    def _close_socket(self) -> None:
        self._descriptor.close()
        self.socket.detach()


def _cookie_of(sock: socket.socket) -> bytes:
    """Returns the socket's SO_COOKIE, or b"" if the system has none."""
    if SO_COOKIE:
        with contextlib.suppress(OSError):  # an old kernel lacks SO_COOKIE
            return sock.getsockopt(socket.SOL_SOCKET, SO_COOKIE, COOKIE_BYTES)
    return b""


# --- A connection with TLS


class _Decrypter(FrameDecoder):
    """Decrypts received bytes, and splits them into frames."""

    def __init__(self, decrypt: Callable[[bytes | bytearray | memoryview], bytes], body_bytes_max: int) -> None:
        super().__init__(body_bytes_max)
        self._decrypt = decrypt

    def feed(self, data: bytes | bytearray | memoryview) -> list[bytes]:
        try:
            plain = self._decrypt(data)
        except ProtocolError as error:
            self.broken = str(error)
            raise
        if not plain:
            return []
        return super().feed(plain)


class SecureLink(Link):
    """A connection that completes a TLS handshake before dthreading's own handshake.

    Frames are encrypted as they leave the outbox, and received bytes are decrypted before they are split into frames.

    One thread may read while another writes, but a TLS object is not thread-safe. So a lock guards that object, and
    never the socket. It is an RLock, since a signal handler may make a call inside another, and it is acquired with a
    timeout, since its holder may be stuck.
    """

    encrypted = True

    def __init__(self, endpoint: Endpoint, identity: Identity | None) -> None:
        # This may raise, so it comes before a socket is opened.
        self._channel = tls_channel.dial(identity, endpoint.host, warn_once)
        super().__init__(endpoint, identity)
        self._lock = threading.RLock()
        self._decoder = _Decrypter(self._decrypt, HANDSHAKE_FRAME_BYTES_MAX)
        self._greeted = False
        """Whether TLS is established, and dthreading's own handshake has begun."""

    # --- any thread

    def _take_outbox(self) -> bytes:
        """Removes frames from the outbox, and returns them encrypted.

        If a stuck thread has the TLS object, the frames are dropped and the link is marked as broken.
        """
        data = super()._take_outbox()
        if not data:
            return b""
        if not self._lock.acquire(timeout=STUCK_S + self.slack_s):
            self.broken = "a thread has not finished reading from the connection"
            return b""
        try:
            return self._channel.encrypt(data)
        finally:
            self._lock.release()

    def _decrypt(self, data: bytes | bytearray | memoryview) -> bytes:
        if not self._lock.acquire(timeout=STUCK_S + self.slack_s):
            raise ProtocolError("a thread has not finished writing to the connection")
        try:
            return self._channel.decrypt(data)
        finally:
            self._lock.release()

    # --- the service thread, which is the only user until the handshake is done

    def _connected(self) -> None:
        self._identify_peer()  # only to set `peer`: the handshake is bound to the TLS channel
        with contextlib.suppress(OSError):  # the connection has already ended
            self.watched = sockets.watch(self.socket)
        self._channel.decrypt(b"")  # starts the TLS handshake
        self._continue_handshake()

    def read(self, *, receive: bool = True) -> list[Message]:
        """Reads, and also advances the TLS handshake. An untrusted certificate raises `NotAuthenticated`."""
        try:
            messages = super().read(receive=receive)
        except ProtocolError as error:
            if self._channel.distrusted:
                raise NotAuthenticated(f"{self.name}: {error}") from None
            raise
        if not self._greeted:
            if self.broken is not None:
                # This usually continues the message "... closed the connection".
                self.broken = f"{self.broken} instead of encrypting it: its log says why"
            self._continue_handshake()
        return messages

    def _continue_handshake(self) -> None:
        """Continues the TLS handshake, and sends dthreading's Hello once TLS is established."""
        self.unsent += self._channel.pending_output()
        self._write_unsent()
        if self._channel.established:
            self._greeted = True
            self._greet(self._channel.binding)
