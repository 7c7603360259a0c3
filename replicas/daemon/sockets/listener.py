# SPDX-License-Identifier: Apache-2.0
"""The socket that a replica listens on, the secret that guards it, and the descriptors that it may use."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import resource
import socket
import stat
import time
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from dthreading.wire.private_files import make_folders
from dthreading.wire.unix_sockets import PATH_BYTES_MAX, connect, nameable
from replicas.daemon.log_output import log
from replicas.daemon.settings.address import Address, BadOptions

if TYPE_CHECKING:
    from asyncio import BufferedProtocol
    from collections.abc import Callable

    from replicas.daemon.loop import Loop
    from replicas.daemon.settings.options import Options

__all__ = ["Listener", "bind", "known_address", "listen", "place", "raise_descriptor_limit", "spare_descriptors"]

BACKLOG: Final = 1024
"""Connections that the kernel holds for us between two turns of the loop."""

NOT_HERE: Final = frozenset({errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT})
"""A machine without IPv6 may have ::1 for `localhost` in its files all the same."""

TAKEN_S: Final = 10.0
"""How long the port may be that of somebody's connection: most are short."""

TAKEN_LOOK_S: Final = 0.1

STAYS_LOOK_S: Final = 3.0
"""How often a replica looks whether its address is still there: as long as a silence that the log does not tell."""

OTHER_DESCRIPTORS: Final = 200
"""Log segments, snapshots, links to other replicas, the loop's own: what is not an accepted connection."""

PROCESSES_MAX: Final = 4000
"""The sessions of this machine whose processes are watched, at a descriptor each: as many as Python programs fit on it.
The locks of any others pass on when their leases end."""

WHY: Final = {
    errno.EADDRINUSE: "another process listens there already: end it, or take another port",
    errno.EADDRNOTAVAIL: "this machine has no such address: name one of its own, and with --advertise what others use",
    socket.EAI_NONAME: "that name is not known here: write an address, or make the name known (DNS, /etc/hosts)",
}
"""What to do about it, where that can be said."""


def listen(options: Options) -> socket.socket:
    """The socket, bound and listening.

    Raises:
        BadOptions: it cannot be; the text says why.

    """
    try:
        if options.listen_fd is not None:
            listening = socket.socket(fileno=options.listen_fd)
        elif options.listen.path:
            listening = _unix(Path(options.listen.path), any_length=options.embedded)
        else:
            listening = _tcp_in_time(options.listen)
        listening.setblocking(False)
        listening.listen(BACKLOG)
    except OSError as error:
        raise BadOptions(f"cannot listen on {options.listen}: {_why(error)}") from None
    return listening


def _why(error: OSError) -> str:
    return WHY.get(error.errno or 0, error.strerror or str(error))


def bind(option: str, address: Address, kind: socket.SocketKind = socket.SOCK_STREAM) -> socket.socket:
    """Another socket, for the service that this option asks for.

    Raises:
        BadOptions: it cannot be; the text says why.

    """
    try:
        return _internet(address, kind)
    except OSError as error:
        why = "a port below 1024 takes CAP_NET_BIND_SERVICE" if error.errno == errno.EACCES else _why(error)
        raise BadOptions(f"cannot serve {option} at {address}: {why}") from None


def known_address(options: Options, listening: socket.socket) -> Address:
    """What others find a group of one at: port 0 asks the system for a free one."""
    address, bound = options.address, listening.getsockname()
    if address.path:
        return address
    if address == options.listen and address.is_local:
        return Address(*bound[:2])  # `localhost` is a number to whoever is told of it
    return address._replace(port=address.port or bound[1])


def place(path: str) -> tuple[int, int] | None:
    """Which file stands there; None: none. A socket that is still open keeps its number from being given out again."""
    try:
        status = os.stat(path)  # noqa: PTH116 - "" is no path at all, not this folder
    except OSError:
        return None
    return status.st_dev, status.st_ino


def _tcp_in_time(address: Address) -> socket.socket:
    """Waits a while where no listener has the port, but a connection: the system gives outgoing ones any port that is
    free, this one too while the replica was away.
    """
    until_s = time.monotonic() + TAKEN_S
    said = False
    while True:
        try:
            return _internet(address, socket.SOCK_STREAM)
        except OSError as error:
            if error.errno != errno.EADDRINUSE or _has_listener(address.port):
                raise
            if time.monotonic() >= until_s:
                raise BadOptions(
                    f"cannot listen on {address}: a connection of another program has that port, which the system gave"
                    " it; take one that it gives to nobody (on Linux, one outside of net.ipv4.ip_local_port_range)"
                ) from None
        if not said:
            said = True
            log.warning("a connection of another program has port %d: waiting up to %g s", address.port, TAKEN_S)
        time.sleep(TAKEN_LOOK_S)


def _has_listener(port: int) -> bool:
    """Whether anybody on this machine listens on that port, as far as the system tells."""
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        with contextlib.suppress(OSError), Path(table).open(encoding="ascii") as file:
            for _, local, _, state, *_ in map(str.split, file):
                if state == "0A" and int(local.rpartition(":")[2], 16) == port:
                    return True
    return False


def _internet(address: Address, kind: socket.SocketKind) -> socket.socket:
    """Of the addresses that the host's name means, the first that this machine has: clients try all of them."""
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
        if kind == socket.SOCK_STREAM:  # for UDP it would mean that two may have one port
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
            with nameable(str(path)) as name:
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
        folder.mkdir(mode=0o700, exist_ok=True)  # whose user we are, whatever it stands in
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
    """Accepts connections, also when the machine gets another address meanwhile: the name that was listened on means
    that one then, and nobody could reach the former. At the end the first socket is its owner's to close.
    """

    def __init__(
        self, options: Options, first: socket.socket, accept: Callable[[], BufferedProtocol], loop: Loop
    ) -> None:
        self._options = options
        self._accept = accept
        self._loop = loop
        self._first = self._socket = first
        self._server = loop.serve(first, accept, BACKLOG)
        self._timer: asyncio.TimerHandle | None = None
        self._closed = False
        self._said = ""
        if options.listen_fd is None and not options.listen.is_local:
            self._timer = loop.call_later(STAYS_LOOK_S, self._look)

    def close(self) -> None:
        """Accept nobody any more."""
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
        self._server.close()
        if self._socket is not self._first:
            self._socket.close()

    def _look(self) -> None:
        if _is_ours(self._socket):
            self._timer = self._loop.call_later(STAYS_LOOK_S, self._look)
        else:  # To look a name up may take long, so a thread does it.
            self._loop.run_in_executor(None, listen, self._options).add_done_callback(self._move)

    def _move(self, looked_up: asyncio.Future[socket.socket]) -> None:
        """No task: one that is cancelled at the end would drop the socket that its thread still finds."""
        try:
            found = looked_up.result()
        except BadOptions as error:  # there is no other address yet, or something else has the port there
            found = None
            if str(error) != self._said:
                self._said = str(error)
                log.warning("nobody can reach this replica, for its address is gone: %s", error)
        if found is not None and (self._closed or _is_loopback(found)):
            found.close()  # a machine without any address may know its own name as 127.0.0.2, which it never loses
            found = None
        if self._closed:
            return
        if found is not None:
            former, new = self._socket.getsockname()[0], found.getsockname()[0]
            self._server.close()
            self._socket.close()  # it would have the port if this address comes back, and take connections for nobody
            self._socket, self._said = found, ""
            self._server = self._loop.serve(found, self._accept, BACKLOG)
            log.info("%s is no address of this machine any more: this replica listens at %s from now on", former, new)
        self._timer = self._loop.call_later(STAYS_LOOK_S, self._look)


def _is_ours(bound: socket.socket) -> bool:
    """Whether the machine still has the address of that socket."""
    try:
        with socket.socket(bound.family, socket.SOCK_DGRAM) as probe:
            probe.bind((bound.getsockname()[0], 0))
    except OSError as error:  # of any other kind, like too few descriptors, it says nothing about the address
        return error.errno != errno.EADDRNOTAVAIL
    return True


def _is_loopback(bound: socket.socket) -> bool:
    return ip_address(bound.getsockname()[0].partition("%")[0]).is_loopback


def raise_descriptor_limit(connections_max: int) -> int:
    """Ask for enough descriptors; how many connections they really allow."""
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
    """How many there are for watching processes, which takes none from so many connections."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return PROCESSES_MAX
    return min(max(soft - connections - OTHER_DESCRIPTORS, 0), PROCESSES_MAX)
