# SPDX-License-Identifier: Apache-2.0
"""The Unix socket on which a process answers its forked descendants, and a mutex among those descendants.

A descendant sends the key of a private queue, and the parent answers with the queue's name (see `lending`).
`ParentSocket` is the parent's end, and `Parent` the descendant's.

The socket needs an address, since a daemon closes inherited descriptors. On Linux the address is abstract: every user
of the host can see it, connect to it, and bind it once the parent has ended. So both ends check the other's user, a
request is a secret key, and the parent never waits for a connection. Elsewhere the address is a path in a folder that
no other user can enter.
"""

# ruff: noqa: PTH102, PTH106, PTH108, PTH120, PTH208 - pathlib is slow to import

import contextlib
import errno
import mmap
import os
import select
import socket
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from dthreading._client.transport.link import NO_SIGNAL
from dthreading._system import os_calls
from dthreading._system.descriptors import Descriptor, Pipe, move_to_high_number
from dthreading._system.os_calls import sleep, urandom
from dthreading._system.platforms import IS_LINUX, IS_POSIX, POLLIN, SO_NOSIGPIPE
from dthreading.errors import GroupUnreachable
from dthreading.wire.sockets import AF_UNIX, peer_of

# --- limiting the wait for the parent or a sibling

WAIT_S: Final = 60.0
"""How long a forked process waits for its parent or a sibling: enough to move a queue of millions of items."""

POLL_S: Final = 0.01
"""The length of one step of that wait."""


class Countdown:
    """The steps that one wait has left. `failure` begins the message of the error that ends it.

    A wait is counted in steps and not by a clock, so that a pause of the whole program does not use it up.
    """

    def __init__(self, failure: str) -> None:
        self._failure = failure
        self._steps_left = round(WAIT_S / POLL_S)

    def count_step(self) -> None:
        """Uses up one step, for which the caller does the waiting. Raises GroupUnreachable if none is left."""
        if self._steps_left <= 0:
            raise GroupUnreachable(f"{self._failure} within {WAIT_S:g} s: is that process stopped?")
        self._steps_left -= 1


# --- the socket's folder, outside Linux

BASE: Final = "/tmp"  # noqa: S108 - the names in it are random, and their owners are checked
"""The directory of all such folders. TMPDIR may be too long for a socket's path, or be removed while a program runs."""

_PREFIX: Final = "dthreading-fork-"
_SOCKET_NAME: Final = "socket"
_RANDOM_BYTES: Final = 16


@contextlib.contextmanager
def reserve_address() -> Iterator[bytes]:
    """Makes a private folder, and yields the path for the socket in it. The folder is locked until the block ends.

    From that file lock, the descendants can tell that the parent still listens. They cannot conclude from a refused
    connection that it has ended, since macOS also refuses one when the backlog is full.

    A parent does not remove its folder, since children may connect while its last exit handler waits for them. Instead,
    this function first removes the same user's folders that are no longer locked.
    """
    _remove_abandoned()
    folder = f"{BASE}/{_PREFIX}{urandom(_RANDOM_BYTES).hex()}"
    os.mkdir(folder, 0o700)
    # The descriptor stays open for long, so it gets a high number, away from those that the program uses.
    lock = Descriptor(move_to_high_number(_open_folder(folder)))
    with contextlib.closing(lock):
        if not try_lock(lock.number):
            raise BlockingIOError(f"another process has locked {folder}")
        yield os.fsencode(f"{folder}/{_SOCKET_NAME}")


def is_listening(address: bytes, user: int) -> bool:
    """Whether the parent, which runs as `user`, still listens at `address`.

    The owner is checked because another user can make a folder of the same name once the parent's is removed.

    Raises:
        PermissionError: the folder is the parent's, and this process has become another user.

    """
    folder = os.path.dirname(os.fsdecode(address))
    try:
        return os.lstat(folder).st_uid == user and _is_locked(folder)
    except FileNotFoundError:
        return False


def try_lock(descriptor: int, *, shared: bool = False) -> bool:
    """Locks a file or folder until the descriptor is closed. Returns False if a conflicting lock is held."""
    assert IS_POSIX  # here and below, for type checkers: Windows lacks these names, and never forks
    import fcntl  # noqa: PLC0415 - not every system has it

    mode = fcntl.LOCK_SH if shared else fcntl.LOCK_EX
    try:
        fcntl.flock(descriptor, mode | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _open_folder(folder: str) -> int:
    assert IS_POSIX
    return os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)


def _is_locked(folder: str) -> bool:
    descriptor = _open_folder(folder)
    try:
        return not try_lock(descriptor, shared=True)  # shared, so that concurrent checks do not conflict
    finally:
        os.close(descriptor)


def _remove_abandoned() -> None:
    for name in os.listdir(BASE):
        if name.startswith(_PREFIX):
            with contextlib.suppress(OSError):  # another process has removed it first
                _remove_if_abandoned(f"{BASE}/{name}")


def _remove_if_abandoned(folder: str) -> None:
    assert IS_POSIX
    if os.lstat(folder).st_uid != os.geteuid():
        return
    address = f"{folder}/{_SOCKET_NAME}"
    # A folder without a socket is new, and may not be locked yet.
    if os.path.lexists(address) and not _is_locked(folder):
        os.unlink(address)
        os.rmdir(folder)


# --- a mutex among the descendants

_TURN_BYTES: Final = 8
_TURN_PREFIX: Final = "dthreading-turn-"


class DescendantMutex:
    """A mutex among the forked descendants of one process, which works even after that process has ended.

    The parent makes it, and its descendants inherit it. It is reentrant, and for one thread of a process at a time.

    A process holds it by binding an abstract socket address or, outside Linux, by locking a file. The system undoes
    either if the process dies. Each *turn*, the time for which one process holds the mutex, has a new random name for
    that address or file, so that another user cannot block the descendants by claiming it first.
    """

    def __init__(self) -> None:
        self._next_turn = mmap.mmap(-1, _TURN_BYTES)
        """Shared memory with the name of the next turn. Other users cannot see the name before it is claimed."""
        self._next_turn[:] = urandom(_TURN_BYTES)
        self._is_held = False

    @contextlib.contextmanager
    def hold(self) -> Iterator[None]:
        """Excludes the other descendants. Raises GroupUnreachable if one of them holds the mutex for too long."""
        if self._is_held:
            yield
            return
        claim = _claim_address if IS_LINUX else self._claim_file
        countdown = Countdown("another child of the same parent has not finished its first use of a private queue")
        while True:
            countdown.count_step()
            turn = self._next_turn[:]
            with claim(turn) as is_claimed:
                if is_claimed and not self._is_over(turn):  # another process may have used that turn meanwhile
                    try:
                        self._is_held = True
                        yield
                    finally:
                        self._is_held = False
                        self._next_turn[:] = urandom(_TURN_BYTES)
                    return
            sleep(POLL_S)

    def _is_over(self, turn: bytes) -> bool:
        return turn != self._next_turn[:]

    @contextlib.contextmanager
    def _claim_file(self, turn: bytes) -> Iterator[bool]:
        """Tries to lock a file that is named after the turn. Yields whether this process has it."""
        assert IS_POSIX
        path = f"{BASE}/{_TURN_PREFIX}{turn.hex()}"
        try:
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        except OSError:
            if not self._is_over(turn):
                raise
            yield False  # that turn is over, and another user has taken its name
            return
        try:
            yield try_lock(descriptor)
        finally:
            os.close(descriptor)
            # If the file were removed before its turn is over, two processes could lock different files of one name.
            if self._is_over(turn):
                with contextlib.suppress(OSError):
                    os.unlink(path)


@contextlib.contextmanager
def _claim_address(turn: bytes) -> Iterator[bool]:
    """Tries to bind an abstract address that is named after the turn. Yields whether this process has it."""
    with socket.socket(AF_UNIX) as holder:
        yield _try_bind(holder, f"\0{_TURN_PREFIX}{turn.hex()}".encode())


def _try_bind(holder: socket.socket, address: bytes) -> bool:
    """Binds the socket. Returns False if the address is in use."""
    try:
        holder.bind(address)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    return True


# --- a substitute for epoll


class PortableEpoll:
    """The part of `select.epoll` that `ParentSocket` needs, on top of `poll`, for systems other than Linux.

    As with epoll, a thread may register a descriptor while another waits, and a closed descriptor is dropped.
    """

    def __init__(self) -> None:
        self._watched: dict[int, tuple[Descriptor, int]] = {}
        """Each descriptor and its events, by number."""
        self._wakeup = Pipe()
        """Ends a running `poll` system call, so that the next one includes a new descriptor."""
        self.register(self._wakeup.fileno(), POLLIN)

    def register(self, number: int, events: int) -> None:
        """Watches the descriptor, also in a wait that has already begun."""
        self._watched[number] = Descriptor(number), events
        self._wakeup.write()

    def unregister(self, number: int) -> None:
        """Stops watching the descriptor. Only for the thread that calls `poll`."""
        self._watched.pop(number, None)

    def poll(self, timeout_s: float | None) -> list[tuple[int, int]]:
        """Waits until descriptors are ready, and returns (number, events) for each, or an empty list after the timeout.

        The timeout starts again when a descriptor is registered or dropped. None means no limit.
        """
        timeout_ms = None if timeout_s is None else timeout_s * 1000
        while polled := self._poll_once(timeout_ms):
            ready = []
            for number, events in polled:
                descriptor, _ = self._watched[number]
                if not descriptor.is_ours():  # it was closed, and its number may have been reused
                    self.unregister(number)
                elif number == self._wakeup.fileno():
                    self._wakeup.drain()
                else:
                    ready.append((number, events))
            if ready:
                return ready
        return []

    def close(self) -> None:
        """Closes the wakeup pipe. The watched descriptors stay open."""
        self._wakeup.close()

    def _poll_once(self, timeout_ms: float | None) -> list[tuple[int, int]]:
        """Polls with a new poll object and a copy of `_watched`, to which other threads may add meanwhile."""
        poller = os_calls.poll()
        for descriptor, events in list(self._watched.values()):
            poller.register(descriptor.number, events)
        return list(poller.poll(timeout_ms))


# --- the socket

KEY_BYTES: Final = 16
"""The length of a request, which is a random key that only descendants know."""

IDLE_MAX: Final = 64
"""The most connections that have not sent a key. Beyond that the oldest is closed, and a descendant connects again."""

REQUEST_S: Final = 5.0
"""Connections without a key are closed when nothing has happened for this long."""

_READ_BYTES: Final = 65536
_ROOT: Final = 0
_TRY_AGAIN: Final = (ConnectionResetError, BrokenPipeError, BlockingIOError, ConnectionRefusedError)
"""The errors that a descendant gets if the parent's backlog is full, or the parent has closed an idle connection."""


class Parent(NamedTuple):
    """The descendant's end: where its parent listens, as which user, and the mutex among the descendants."""

    address: bytes
    user: int
    mutex: DescendantMutex

    def ask(self, key: bytes) -> bytes | None:
        """Sends the key, and returns the parent's answer, or None if the parent has ended.

        Raises:
            GroupUnreachable: it does not answer, or this process may not connect.

        """
        countdown = Countdown("the process that forked this one has not handed over its private queue")
        while True:
            with contextlib.suppress(*_TRY_AGAIN), socket.socket(AF_UNIX) as connection:
                _suppress_sigpipe(connection)
                connection.settimeout(POLL_S)
                if not self._connect(connection):
                    return None
                connection.sendall(key, NO_SIGNAL)
                if answer := _read_all(connection, countdown):
                    return answer
            countdown.count_step()
            sleep(POLL_S)

    def _connect(self, connection: socket.socket) -> bool:
        """Connects to the parent. Returns False if it has ended: a new owner of its address must not get a key."""
        if not IS_LINUX:
            return self._connect_to_path(connection)
        try:
            connection.connect(self.address)
        except ConnectionRefusedError:
            return False
        peer = peer_of(connection)
        return peer is not None and peer.user == self.user

    def _connect_to_path(self, connection: socket.socket) -> bool:
        """As `_connect`, outside Linux. Raises ConnectionRefusedError if the caller should try again."""
        error_number = connection.connect_ex(self.address)
        try:
            # Checked afterwards: if the folder is still the parent's, it was so when the connection was made.
            if not is_listening(self.address, self.user):
                return False
        except PermissionError:
            raise GroupUnreachable("a child that has become another user cannot use its parent's queue") from None
        if error_number:  # the parent's backlog is full, or it is exiting
            raise ConnectionRefusedError(error_number, os.strerror(error_number))
        return True


def _suppress_sigpipe(connection: socket.socket) -> None:
    """Does on macOS what NO_SIGNAL does on Linux. Accepted connections inherit it from their listener."""
    if SO_NOSIGPIPE:
        with contextlib.suppress(OSError):
            connection.setsockopt(socket.SOL_SOCKET, SO_NOSIGPIPE, 1)


def _effective_user() -> int:
    assert IS_POSIX
    return os.geteuid()


def _read_all(connection: socket.socket, countdown: Countdown) -> bytes:
    """Reads until the other end closes. Each timeout of the socket counts as one step."""
    data = b""
    while True:
        try:
            part = connection.recv(_READ_BYTES)
        except TimeoutError:
            countdown.count_step()
            continue
        if not part:
            return data
        data += part


class _Socket(socket.socket):
    """A socket that may stay open until the process ends: children may ask while an exit handler waits for them."""

    def __del__(self) -> None:
        """Omits the ResourceWarning."""


class ParentSocket:
    """The parent's end, which replies to each key with `answer(key)`.

    Descendants connect through their inherited copy of `parent`. The caller may register descriptors of its own with
    `poller`, so that one thread can wait for those too.
    """

    def __init__(self, answer: Callable[[bytes], bytes]) -> None:
        self._answer = answer
        self._idle: dict[int, socket.socket] = {}
        """The connections that have not sent a key, by descriptor, oldest first."""
        self._users: tuple[int, ...] = ()
        """On Linux, the real, effective and saved user ids, any of which a child may adopt."""
        with contextlib.ExitStack() as stack:  # closes what was opened if a later step fails
            self.poller = getattr(select, "epoll", PortableEpoll)()
            stack.callback(self.poller.close)
            if IS_LINUX:
                address = f"\0dthreading-{urandom(KEY_BYTES).hex()}".encode()
                self._users = os.getresuid()
            else:
                address = stack.enter_context(reserve_address())
            self._listener = stack.enter_context(_Socket(AF_UNIX))
            _suppress_sigpipe(self._listener)
            self._listener.setblocking(False)
            self._listener.bind(address)
            self._listener.listen(socket.SOMAXCONN)
            self.poller.register(self._listener.fileno(), POLLIN)
            self.parent = Parent(address, _effective_user(), DescendantMutex())
            self._opened = stack.pop_all()

    def serve(self) -> list[int]:
        """Waits for events and handles them. Returns the ready descriptors that the caller has added to `poller`."""
        timeout_s = REQUEST_S if self._idle else None
        ready = {descriptor for descriptor, _ in self.poller.poll(timeout_s)}
        if not ready:  # REQUEST_S has passed
            for descriptor in list(self._idle):
                self._answer_and_close(descriptor)
            return []
        callers_descriptors = list(ready - {self._listener.fileno(), *self._idle})
        for descriptor in ready & self._idle.keys():
            self._answer_and_close(descriptor)
        if self._listener.fileno() in ready:
            try:
                self._accept()
            except OSError:  # no descriptor is left
                sleep(POLL_S)
        return callers_descriptors

    def close(self) -> None:
        """Closes this process's descriptors."""
        self._opened.close()
        while self._idle:
            _, connection = self._idle.popitem()
            connection.close()

    def _accept(self) -> None:
        accepted, _ = self._listener.accept()
        connection = _Socket(fileno=accepted.detach())  # `accept` returns a plain socket, even for a subclass
        if not self._admits(connection):
            connection.close()
            return
        connection.setblocking(False)
        self.poller.register(connection.fileno(), POLLIN)
        self._idle[connection.fileno()] = connection
        if len(self._idle) > IDLE_MAX:
            oldest = next(iter(self._idle))
            self._answer_and_close(oldest)

    def _admits(self, connection: socket.socket) -> bool:
        """Whether the other end runs as a user that a descendant can be."""
        if not IS_LINUX:
            return True  # no other user can enter the folder
        peer = peer_of(connection)
        if peer is None:
            return False
        if _ROOT in self._users:
            return True  # root's children may become anybody
        return peer.user in {_ROOT, *self._users}

    def _answer_and_close(self, descriptor: int) -> None:
        """Answers the connection if its key has come, and closes it."""
        self.poller.unregister(descriptor)
        with contextlib.suppress(OSError), self._idle.pop(descriptor) as connection:
            try:
                key = connection.recv(KEY_BYTES)
                connection.sendall(self._answer(key), NO_SIGNAL)
            finally:
                connection.shutdown(socket.SHUT_RDWR)  # a process that was forked meanwhile has a copy of it
