# SPDX-License-Identifier: Apache-2.0
"""The details of Unix and TCP sockets, for both ends of a connection.

**Unix sockets.** A path may have 108 bytes (104 on macOS), with the final zero. A longer one is reached through
/proc/self/fd. It is not moved elsewhere, since a service with `PrivateTmp=` would not find a socket below /tmp. The
kernel also tells each end which process and user are at the other end.

**Port files.** Outside Linux, the embedded group's socket is a file that names a loopback port and the process that
listens there. Any user can reach the port, so both ends prove a secret, which is in the same private folder.

**Silent connections.** A connection to another machine may die without notice, when a cable, a host or a firewall's
state is gone. To detect that, `is_silent` asks the kernel, which counts retransmissions and keepalive probes, and knows
when the last acknowledgement came. So a busy or stopped process is not mistaken for a dead machine, since its kernel
still answers. (TCP_USER_TIMEOUT would also end the connection to a process that has stopped reading.) The time limit
grows with the round trip.

**Unsent bytes.** The kernel would buffer megabytes, which no renewal of a lease can overtake. So they are limited.
"""

# ruff: noqa: PTH118, PTH120, UP020, UP029 - `pathlib` is slow to import, and users' tests may patch `open`

import contextlib
import errno
import os
import socket
import struct
from collections.abc import Iterator
from io import open
from typing import Final, NamedTuple

from dthreading._system.platforms import IS_LINUX, IS_POSIX, SO_NOSIGPIPE
from dthreading._system.processes import find, is_alive
from dthreading.wire.auth.handshake import UNIX, UNIX_OF_OTHER_USER, Binding, is_loopback

# --- Unix sockets

AF_UNIX: Final[int] = getattr(socket, "AF_UNIX", -1)
"""`socket.AF_UNIX`; on Windows, which lacks it, a value that equals no socket's family."""

PATH_BYTES_MAX: Final = 103
"""The longest path that every system takes."""

_ROOT_UID: Final = 0

_CREDENTIALS: Final = struct.Struct("3i")
"""`struct ucred`: the ids of a process, its user and its group."""


@contextlib.contextmanager
def bindable_path(path: str) -> Iterator[str]:
    """Yields a name for `path` that is short enough for `bind` and `connect`. It is valid inside the `with` block.

    Raises:
        OSError: its folder cannot be opened.

    """
    if not IS_LINUX or len(os.fsencode(path)) <= PATH_BYTES_MAX or not os.path.isdir("/proc/self/fd"):  # noqa: PTH112
        yield path  # it is short enough, or this system has no shorter name for it
        return
    parent, name = os.path.split(path)
    folder = os.open(parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{folder}/{name}"
    finally:
        os.close(folder)


def connect(connection: socket.socket, address: tuple[str | int, ...] | str) -> None:
    """Calls `connection.connect`, with a path of any length where the system allows."""
    if SO_NOSIGPIPE:  # on macOS: writing to a closed connection must raise, not send a signal
        with contextlib.suppress(OSError):
            connection.setsockopt(socket.SOL_SOCKET, SO_NOSIGPIPE, 1)
    if not isinstance(address, str):
        connection.connect(address)
        return
    with bindable_path(address) as name:
        connection.connect(name)


class Peer(NamedTuple):
    """The pid and uid of the process at the other end of a Unix socket."""

    process: int
    user: int


def peer_of(connection: socket.socket) -> Peer | None:
    """Returns the process at the other end; None if this is no Unix socket, or the system cannot tell."""
    if connection.family != AF_UNIX or not hasattr(socket, "SO_PEERCRED"):
        return None
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    process, user, _ = _CREDENTIALS.unpack(credentials)
    return Peer(process, user)


def to_unix(connection: socket.socket) -> Binding:
    """Describes a Unix socket that we have dialed, so that the handshake knows whether to trust the listener.

    Another user's listener has to prove itself. Root does not, since it listens for a service that has not started
    yet. Nothing is required either if we are root, or if the system does not name the listener.
    """
    assert IS_POSIX  # Windows has neither `AF_UNIX` nor `geteuid`
    peer = peer_of(connection)
    user = os.geteuid()
    if peer is None or user == _ROOT_UID or peer.user in {_ROOT_UID, user}:
        return UNIX
    return UNIX_OF_OTHER_USER


# --- Port files

HOST: Final = "127.0.0.1"

_FILE_BYTES_MAX: Final = 100
"""How much of the file is read; a valid file is shorter."""


def secret_path(path: str) -> str:
    """Returns the path of the secret file that belongs to the port file at `path`."""
    return os.path.join(os.path.dirname(path), "secret")


def write_port(path: str, port: int) -> None:
    """Records `port` and the identity of this process in the file at `path`.

    The file is written in place, since Windows cannot replace a file that a client has open. A partly written file
    names no live process, so `read_port` refuses it.
    """
    process = find(os.getpid())  # as a string, the name that `is_alive` takes; it stays unique if the pid is reused
    with open(path, "wb") as file:
        file.write(f"{port} {process}".encode())


def read_port(path: str) -> int:
    """Returns the port of the running replica.

    Raises:
        FileNotFoundError: the replica has stopped, or was never started.
        ConnectionRefusedError: it has died. Its port must not be dialed: another program may have it, and Windows takes
            two seconds to refuse a connection.

    """
    with open(path, "rb") as file:
        port, _, process = file.read(_FILE_BYTES_MAX).decode("ascii", "replace").partition(" ")
    if not port.isdecimal() or not is_alive(process):
        raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
    return int(port)


# --- Silent connections

PROBE_S: Final = 1.0
"""The interval of keepalive probes, without which the loss of an idle connection would go unnoticed.

Connections between followers are idle until an election, and so may be that of a client that waits for a lock.
"""

PROBES_MAX: Final = 5
"""After this many unanswered probes the kernel ends the connection, even if `is_silent` is not used."""

SILENCE_POLL_S: Final = 0.25
"""How often callers should poll `is_silent` while they wait for an answer."""

UNANSWERED_MIN: Final = 2
"""How many retransmissions or probes must go unanswered. With only one, ordinary packet loss would end connections."""

SILENT_MS: Final = 1000
"""The silence after which a connection counts as dead. Reconnecting is faster than the next retransmission."""

PROBED_SILENT_MS: Final = 2000
"""The least silence if only probes are unanswered.

Linux answers at most one probe of a full window in 500 ms. The probe after one that it has skipped is sent up to 1.5 s
after the last answer, and counts as unanswered while it is on its way.
"""

SILENT_ROUND_TRIPS: Final = 8
"""For a distant peer, the silence must also last this many round trips."""

_INFO: Final = struct.Struct("=2xBB48xII8xI")
"""Selects from Linux's `struct tcp_info` the fields of `_TcpInfo`: `tcpi_retransmits`, `tcpi_probes`,
`tcpi_last_data_recv`, `tcpi_last_ack_recv` and `tcpi_rtt`.
"""


class _TcpInfo(NamedTuple):
    retransmits: int
    probes: int
    since_data_ms: int
    since_acknowledgement_ms: int
    round_trip_us: int


def watch(connected: socket.socket, probe_s: float = PROBE_S) -> bool:
    """Turns on TCP keepalive, except for a loopback or Unix connection. Returns whether it has done so.

    Raises:
        OSError: the connection has already ended.

    """
    if connected.family not in {socket.AF_INET, socket.AF_INET6}:
        return False
    host, *_ = connected.getpeername()
    if is_loopback(host):
        return False
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    interval_s = max(1, round(probe_s))
    idle = "TCP_KEEPIDLE" if hasattr(socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE"  # as macOS calls it
    for name, value in ((idle, interval_s), ("TCP_KEEPINTVL", interval_s), ("TCP_KEEPCNT", PROBES_MAX)):
        if hasattr(socket, name):  # else the system's default applies
            connected.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    return True


def is_silent(connected: socket.socket, silent_ms: int = SILENT_MS) -> bool:
    """Whether the other machine has left retransmissions or probes unanswered for too long. False outside Linux."""
    if not IS_LINUX:
        return False
    info = _tcp_info(connected)
    limit_ms = max(silent_ms, SILENT_ROUND_TRIPS * info.round_trip_us // 1000)
    if not info.retransmits:
        limit_ms = max(limit_ms, PROBED_SILENT_MS)
    return info.retransmits + info.probes >= UNANSWERED_MIN and info.since_acknowledgement_ms >= limit_ms


def quiet_ms(connected: socket.socket) -> int:
    """Returns how long ago the other end of a TCP connection last sent data; 0 where the system does not tell."""
    if not IS_LINUX:
        return 0
    return _tcp_info(connected).since_data_ms


def _tcp_info(connected: socket.socket) -> _TcpInfo:
    assert IS_LINUX  # `_INFO` has the layout of Linux
    try:
        packed = connected.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size)
    except OSError as error:
        if error.errno not in {errno.ENOPROTOOPT, errno.EOPNOTSUPP}:  # an emulation of Linux may lack the option
            raise
        packed = b""
    # QEMU's user mode returns only four bytes. With zeros for the rest, a connection never counts as silent.
    return _TcpInfo(*_INFO.unpack(packed.ljust(_INFO.size, b"\0")))


# --- Unsent bytes

UNSENT_BYTES_MAX: Final = 128 * 1024
"""The bytes that the kernel buffers besides those in flight: a second's worth at 1 Mbit/s.

A replica buffers as much again. Then it calls the connection *full*, and holds further messages.
"""

_TCP_NOTSENT_LOWAT: Final = 25 if IS_LINUX else getattr(socket, "TCP_NOTSENT_LOWAT", None)
"""The socket option for that limit. A Python that was built with old headers lacks its name."""


def limit_unsent(stream: socket.socket) -> None:
    """Limits the socket's unsent bytes to `UNSENT_BYTES_MAX`, where the system allows that."""
    if _TCP_NOTSENT_LOWAT is not None:
        with contextlib.suppress(OSError):  # a Unix socket, whose buffer is small anyway
            stream.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX)
