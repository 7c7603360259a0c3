# SPDX-License-Identifier: Apache-2.0
"""Binds the sockets that a replica listens on, rebinds when the machine's address changes, and budgets descriptors."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import resource
import socket
import stat
import time
from asyncio import BufferedProtocol
from collections.abc import Callable
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

from dthreading._system.private_files import make_folders
from dthreading.wire.sockets.unix_sockets import PATH_BYTES_MAX, bindable_path, connect
from replicas.daemon.process.log_output import log
from replicas.daemon.process.loop import Loop
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.settings.options import Options
from replicas.daemon.sockets.streams import Server

__all__ = ["Listener", "bind", "inode", "known_address", "listen", "raise_descriptor_limit", "spare_descriptors"]

BACKLOG: Final = 1024
"""Connections that the kernel holds for us between two iterations of the loop."""

NOT_HERE: Final = frozenset({errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT})
"""Errors after which the name's next address is tried: `localhost` may resolve to ::1 on a machine without IPv6."""

TAKEN_S: Final = 10.0
"""How long to wait while an outgoing connection occupies the port; most are short."""

TAKEN_POLL_S: Final = 0.1

ADDRESS_POLL_S: Final = 3.0
"""How often a replica checks that the machine still has its address: as long as a silence that is not logged."""

OTHER_DESCRIPTORS: Final = 200
"""Log segments, snapshots, links to other replicas, the loop's own: what is not an accepted connection."""

PROCESSES_MAX: Final = 4000
"""The most local processes that are watched, at a descriptor each: as many Python programs as fit on a machine. The
locks of any others pass on when their leases expire.
"""

ADVICE: Final = {
    errno.EADDRINUSE: "another process listens there already: end it, or take another port",
    errno.EADDRNOTAVAIL: "this machine has no such address: name one of its own, and with --advertise what others use",
    socket.EAI_NONAME: "that name is not known here: write an address, or make the name known (DNS, /etc/hosts)",
}
"""What the operator can do about each error."""


def listen(options: Options) -> socket.socket:
    """The socket, bound and listening.

    Raises:
        BadOptions: with the reason why that failed.

    """
    try:
        if options.listen_fd is not None:
            listening = socket.socket(fileno=options.listen_fd)
        elif options.listen.path:
            listening = _unix(Path(options.listen.path), any_length=options.embedded)
        else:
            listening = _bind_when_free(options.listen)
        listening.setblocking(False)
        listening.listen(BACKLOG)
    except OSError as error:
        raise BadOptions(f"cannot listen on {options.listen}: {_why(error)}") from None
    return listening


def _why(error: OSError) -> str:
    return ADVICE.get(error.errno or 0, error.strerror or str(error))


def bind(option: str, address: Address, kind: socket.SocketKind = socket.SOCK_STREAM) -> socket.socket:
    """Binds a further socket, for the service of that option.

    Raises:
        BadOptions: with the reason why that failed.

    """
    try:
        return _bind_first(address, kind)
    except OSError as error:
        why = "a port below 1024 takes CAP_NET_BIND_SERVICE" if error.errno == errno.EACCES else _why(error)
        raise BadOptions(f"cannot serve {option} at {address}: {why}") from None


def known_address(options: Options, listening: socket.socket) -> Address:
    """The advertised address of a group of one, with the real port if port 0 was asked for."""
    address, bound = options.address, listening.getsockname()
    if address.path:
        return address
    host, port, *_ = bound
    if address == options.listen and address.is_local:
        return Address(host, port)  # clients are told the numeric address of `localhost`
    return address._replace(port=address.port or port)


def inode(path: str) -> tuple[int, int] | None:
    """Identifies the file at `path`; None if there is none. An open socket's inode number is not reused."""
    try:
        status = os.stat(path)  # noqa: PTH116 - "" is no path at all, not this folder
    except OSError:
        return None
    return status.st_dev, status.st_ino


def _bind_when_free(address: Address) -> socket.socket:
    """Waits a while if a connection holds the port rather than a listener: the kernel may have given it to an outgoing
    connection while the replica was down.
    """
    until_s = time.monotonic() + TAKEN_S
    logged = False
    while True:
        try:
            return _bind_first(address, socket.SOCK_STREAM)
        except OSError as error:
            if error.errno != errno.EADDRINUSE or _has_listener(address.port):
                raise
            if time.monotonic() >= until_s:
                raise BadOptions(
                    f"cannot listen on {address}: a connection of another program has that port, which the system gave"
                    " it; take one that it gives to nobody (on Linux, one outside of net.ipv4.ip_local_port_range)"
                ) from None
        if not logged:
            logged = True
            log.warning("a connection of another program has port %d: waiting up to %g s", address.port, TAKEN_S)
        time.sleep(TAKEN_POLL_S)


def _has_listener(port: int) -> bool:
    """Whether anybody on this machine listens on that port, as far as the system tells."""
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        with contextlib.suppress(OSError), Path(table).open(encoding="ascii") as file:
            for _, local, _, state, *_ in map(str.split, file):
                if state == "0A" and int(local.rpartition(":")[2], 16) == port:
                    return True
    return False


def _bind_first(address: Address, kind: socket.SocketKind) -> socket.socket:
    """Binds the first of the name's addresses that this machine has. Clients try all of them."""
    try:
        *others, last = socket.getaddrinfo(address.host, address.port, type=kind)
    except UnicodeError:
        raise OSError(errno.EINVAL, "a part of the name is empty or too long") from None
    for found in others:
        try:
            return _bound(found)
        except OSError as error:
            if error.errno not in NOT_HERE:
                raise
    return _bound(last)


def _bound(found: tuple[Any, ...]) -> socket.socket:
    family, kind, protocol, _, target = found
    listening = socket.socket(family, kind, protocol)
    try:
        if kind == socket.SOCK_STREAM:  # for UDP it would let two processes share the port
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listening.bind(target)
    except BaseException:
        listening.close()
        raise
    return listening


def _unix(path: Path, *, any_length: bool) -> socket.socket:
    """A Unix socket needs no secret because the kernel lets nobody else into its folder; so that is checked here."""
    if len(os.fsencode(path)) > PATH_BYTES_MAX and not any_length:
        raise BadOptions(
            f"cannot listen on unix:{path}: the path is longer than the {PATH_BYTES_MAX} bytes that every system takes"
        )
    _check_private(path.parent)
    listening = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        with contextlib.suppress(FileNotFoundError):
            _remove_stale(path)
        former = os.umask(0o177)
        try:
            with bindable_path(str(path)) as name:
                listening.bind(name)
        finally:
            os.umask(former)
    except BaseException:
        listening.close()
        raise
    return listening


def _check_private(folder: Path) -> None:
    try:
        make_folders(folder.parent)
        folder.mkdir(mode=0o700, exist_ok=True)  # owned by our user, whoever owns its parent
        status = folder.stat()
    except OSError as error:
        raise BadOptions(f"cannot listen in {folder}: {error.strerror}") from None
    if status.st_uid != os.geteuid():
        raise BadOptions(f"cannot listen in {folder}: the folder belongs to another user")
    if stat.S_IMODE(status.st_mode) & 0o077:
        raise BadOptions(
            f"cannot listen in {folder}: others may enter the folder, and its socket asks for no secret (chmod 700)"
        )


def _remove_stale(path: Path) -> None:
    """Remove a socket that nobody listens on; a live one stays, and binding it fails as it should."""
    if not stat.S_ISSOCK(path.lstat().st_mode):
        raise BadOptions(f"cannot listen on unix:{path}: there is something there that is not a socket")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        try:
            connect(probe, str(path))
        except ConnectionRefusedError:
            path.unlink()
        except BlockingIOError:
            pass


class Listener:
    """Accepts connections. If the machine loses the bound address, this resolves the name again and binds the new one.
    The owner closes the first socket.
    """

    def __init__(
        self, options: Options, first: socket.socket, accept: Callable[[], BufferedProtocol], loop: Loop
    ) -> None:
        self._options = options
        self._accept = accept
        self._loop = loop
        self._first = self._socket = first
        self._server = Server(loop, first, accept, BACKLOG)
        self._timer: asyncio.TimerHandle | None = None
        self._closed = False
        self._logged_error = ""
        if options.listen_fd is None and not options.listen.is_local:
            self._timer = loop.call_later(ADDRESS_POLL_S, self._check_address)

    def close(self) -> None:
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
        self._server.close()
        if self._socket is not self._first:
            self._socket.close()

    def _check_address(self) -> None:
        if _is_ours(self._socket):
            self._timer = self._loop.call_later(ADDRESS_POLL_S, self._check_address)
        else:  # Name resolution may block, so a thread does it.
            self._loop.run_in_executor(None, listen, self._options).add_done_callback(self._move)

    def _move(self, looked_up: asyncio.Future[socket.socket]) -> None:
        """A callback, not a task: a task that is cancelled at shutdown would leak the socket that its thread still
        opens.
        """
        try:
            found = looked_up.result()
        except BadOptions as error:  # there is no other address yet, or something else has the port there
            found = None
            if str(error) != self._logged_error:
                self._logged_error = str(error)
                log.warning("nobody can reach this replica, for its address is gone: %s", error)
        if found is not None and (self._closed or _is_loopback(found)):
            found.close()  # a machine without an address may resolve its name to 127.0.0.2, and we would stay there
            found = None
        if self._closed:
            return
        if found is not None:
            former, new = self._socket.getsockname()[0], found.getsockname()[0]
            self._server.close()
            self._socket.close()  # if its address came back, it would hold the port and accept for nobody
            self._socket, self._logged_error = found, ""
            self._server = Server(self._loop, found, self._accept, BACKLOG)
            log.info("%s is no address of this machine any more: this replica listens at %s from now on", former, new)
        self._timer = self._loop.call_later(ADDRESS_POLL_S, self._check_address)


def _is_ours(bound: socket.socket) -> bool:
    """Whether the machine still has the address of that socket."""
    try:
        with socket.socket(bound.family, socket.SOCK_DGRAM) as probe:
            probe.bind((bound.getsockname()[0], 0))
    except OSError as error:  # other errors, such as EMFILE, say nothing about the address
        return error.errno != errno.EADDRNOTAVAIL
    return True


def _is_loopback(bound: socket.socket) -> bool:
    return ip_address(bound.getsockname()[0].partition("%")[0]).is_loopback


def raise_descriptor_limit(connections_max: int) -> int:
    """Raises RLIMIT_NOFILE as far as needed and allowed. Returns how many connections then fit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = connections_max + OTHER_DESCRIPTORS + PROCESSES_MAX
    if hard != resource.RLIM_INFINITY:
        wanted = min(wanted, hard)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        soft = wanted
    if soft == resource.RLIM_INFINITY:
        return connections_max
    return max(min(connections_max, soft - OTHER_DESCRIPTORS), 16)


def spare_descriptors(connections: int) -> int:
    """How many descriptors are left for watching processes, beside that many connections."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return PROCESSES_MAX
    return min(max(soft - connections - OTHER_DESCRIPTORS, 0), PROCESSES_MAX)
