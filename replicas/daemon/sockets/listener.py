# SPDX-License-Identifier: Apache-2.0
"""Binds the replica's sockets, and accepts connections on the main one.

The functions at the top bind TCP, UDP and Unix sockets, and tell the operator what to do when that fails. `listen`
opens the main socket, at which clients and other replicas connect. `Listener` accepts on it, and binds it again when
the machine's address changes.
"""

import asyncio
import contextlib
import errno
import os
import socket
import stat
import time
from asyncio import BufferedProtocol
from collections.abc import Callable, Iterator
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

from dthreading._system.files import make_folders
from dthreading._system.platforms import IS_LINUX, IS_POSIX
from dthreading.wire import sockets
from dthreading.wire.auth.keys import make_keys
from dthreading.wire.sockets import AF_UNIX, PATH_BYTES_MAX, bindable_path, connect
from replicas.daemon.process.log_output import log
from replicas.daemon.process.loop import Loop
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.settings.options import Options
from replicas.daemon.settings.placement import is_wildcard
from replicas.daemon.sockets.streams import Server

# --- binding sockets

ADDRESS_UNAVAILABLE: Final = frozenset({errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT})
"""Errors after which the name's next address is tried: `localhost` may resolve to ::1 on a machine without IPv6."""

PORT_WAIT_S: Final = 10.0
"""How long to wait for the port while an outgoing connection occupies it. Most such connections are short."""

PORT_POLL_S: Final = 0.1
"""The pause between two attempts to bind an occupied port."""

TCP_LISTEN: Final = "0A"
"""The state of a listening socket in /proc/net/tcp."""

ADVICE: Final = {
    errno.EADDRINUSE: "another process listens there already: end it, or take another port",
    errno.EADDRNOTAVAIL: (
        "this machine has no such address: listen on one of its own addresses, and pass the address that others use"
        " as --advertise"
    ),
    socket.EAI_NONAME: "that name is not known here: write an address, or make the name known (DNS, /etc/hosts)",
}
"""The advice to the operator for each common error."""


def explain(error: OSError) -> str:
    """Returns the advice for a common error of binding, and otherwise the system's message."""
    if error.errno in ADVICE:
        return ADVICE[error.errno]
    return error.strerror or str(error)


def bind_service(option: str, address: Address, kind: socket.SocketKind = socket.SOCK_STREAM) -> socket.socket:
    """Binds the socket of an additional service, such as metrics or DNS. `option` names it in error messages.

    Raises:
        BadOptions: with the reason why that failed.

    """
    try:
        return _bind_first(address, kind)
    except OSError as error:
        why = explain(error)
        if error.errno == errno.EACCES:
            why = "a port below 1024 needs CAP_NET_BIND_SERVICE"
        raise BadOptions(f"cannot serve {option} at {address}: {why}") from None


def bind_when_free(address: Address) -> socket.socket:
    """Binds the address, and waits a while if a connection rather than a listener holds the port.

    The kernel may have given the port to an outgoing connection while the replica was down.
    """
    until_s = time.monotonic() + PORT_WAIT_S
    logged = False
    while True:
        try:
            return _bind_first(address, socket.SOCK_STREAM)
        except OSError as error:
            # Only Linux shows whether the port's holder is a listener.
            is_held_by_connection = error.errno == errno.EADDRINUSE and IS_LINUX and not _has_listener(address.port)
            if not is_held_by_connection:
                raise
            if time.monotonic() >= until_s:
                raise BadOptions(
                    f"cannot listen on {address}: a connection of another program has that port as its ephemeral port;"
                    " choose a port that the system does not assign (on Linux, one outside of"
                    " net.ipv4.ip_local_port_range)"
                ) from None
        if not logged:
            logged = True
            log.warning("a connection of another program has port %d: waiting up to %g s", address.port, PORT_WAIT_S)
        time.sleep(PORT_POLL_S)


def _has_listener(port: int) -> bool:
    """Whether anybody on this machine listens on that port, as far as the system tells."""
    return any(port in _listening_ports(table) for table in ("/proc/net/tcp", "/proc/net/tcp6"))


def _listening_ports(table: str) -> Iterator[int]:
    """Yields the ports of the listening sockets in a table of /proc, as far as that can be read."""
    with contextlib.suppress(OSError), Path(table).open(encoding="ascii") as file:
        for line in file:
            _, local_address, _, state, *_ = line.split()
            if state == TCP_LISTEN:
                _, _, hex_port = local_address.rpartition(":")
                yield int(hex_port, 16)


def _bind_first(address: Address, kind: socket.SocketKind) -> socket.socket:
    """Binds the first of the name's addresses that this machine has. Clients try all of them."""
    try:
        candidates = list(socket.getaddrinfo(address.host, address.port, type=kind))
    except UnicodeError:
        raise OSError(errno.EINVAL, "a part of the name is empty or too long") from None
    if address.host == "::":  # on a kernel without IPv6, fall back to the IPv4 wildcard
        ipv4_wildcard, *_ = socket.getaddrinfo(None, address.port, socket.AF_INET, kind, flags=socket.AI_PASSIVE)
        candidates.append(ipv4_wildcard)
    *others, last = candidates
    for address_info in others:
        try:
            return _bind_one(address_info)
        except OSError as error:
            if error.errno not in ADDRESS_UNAVAILABLE:
                raise
    return _bind_one(last)


def _bind_one(address_info: tuple[Any, ...]) -> socket.socket:
    """Binds a new socket to one result of `getaddrinfo`."""
    family, kind, protocol, _, target = address_info
    listening = socket.socket(family, kind, protocol)
    try:
        # SO_REUSEADDR lets a restart bind at once. For UDP and on Windows it would let two processes share the port.
        if kind == socket.SOCK_STREAM and IS_POSIX:
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listening.bind(target)
    except BaseException:
        listening.close()
        raise
    return listening


def bind_with_port_file(path: str, backlog: int) -> socket.socket:
    """Listens on a free loopback port, and writes the files by which clients find it. The secret is new each time."""
    _ensure_private_folder(Path(path).parent)
    secret = Path(sockets.secret_path(path))
    with contextlib.suppress(OSError):  # there is none, or on Windows a client is reading it
        secret.unlink()
    make_keys(secret)
    with contextlib.ExitStack() as on_error:
        listening = on_error.enter_context(socket.create_server((sockets.HOST, 0), backlog=backlog))
        _, port = listening.getsockname()
        sockets.write_port(path, port)
        on_error.pop_all()
    return listening


def bind_unix(path: Path, *, any_length: bool) -> socket.socket:
    """Binds a Unix socket. Its clients prove no secret, so its folder must be closed to other users.

    With `any_length`, the path may exceed PATH_BYTES_MAX.
    """
    if not IS_POSIX:
        raise BadOptions(f"cannot listen on unix:{path}: this system has no Unix sockets")
    if len(os.fsencode(path)) > PATH_BYTES_MAX and not any_length:
        raise BadOptions(
            f"cannot listen on unix:{path}: the path is longer than the {PATH_BYTES_MAX} bytes that every system"
            " accepts"
        )
    _ensure_private_folder(path.parent)
    with contextlib.ExitStack() as on_error:
        listening = on_error.enter_context(socket.socket(AF_UNIX, socket.SOCK_STREAM))
        with contextlib.suppress(FileNotFoundError):
            _remove_stale(path)
        with _umask(0o177), bindable_path(str(path)) as name:  # the socket's file gets mode 600
            listening.bind(name)
        on_error.pop_all()
    return listening


@contextlib.contextmanager
def _umask(mask: int) -> Iterator[None]:
    former = os.umask(mask)
    try:
        yield
    finally:
        os.umask(former)


def _ensure_private_folder(folder: Path) -> None:
    """Creates the folder if it is missing. Raises BadOptions unless only our user can enter it."""
    try:
        make_folders(folder.parent)
        folder.mkdir(mode=0o700, exist_ok=True)  # owned by our user, whoever owns its parent
        status = folder.stat()
    except OSError as error:
        raise BadOptions(f"cannot listen in {folder}: {error.strerror}") from None
    if not IS_POSIX:  # there are no modes
        return
    if status.st_uid != os.geteuid():
        raise BadOptions(f"cannot listen in {folder}: the folder belongs to another user")
    if status.st_mode & (stat.S_IRWXG | stat.S_IRWXO):
        raise BadOptions(
            f"cannot listen in {folder}: others may enter the folder, and its socket asks for no secret (chmod 700)"
        )


def _remove_stale(path: Path) -> None:
    """Removes a socket that nobody listens on; a live one stays, and binding it fails as it should."""
    if not stat.S_ISSOCK(path.lstat().st_mode):
        raise BadOptions(f"cannot listen on unix:{path}: there is something there that is not a socket")
    with socket.socket(AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        try:
            connect(probe, str(path))
        except ConnectionRefusedError:
            path.unlink()
        except BlockingIOError:  # somebody listens, with a full backlog
            pass


# --- the main socket

BACKLOG: Final = 1024
"""Connections that the kernel holds for us between two iterations of the loop."""

ADDRESS_POLL_S: Final = 3.0
"""How often a replica checks that the machine still has the address that it has bound."""


def listen(options: Options) -> socket.socket:
    """Opens the replica's main socket, on which clients and other replicas connect.

    Raises:
        BadOptions: with the reason why that failed.

    """
    try:
        if options.listen_fd is not None:
            listening = socket.socket(fileno=options.listen_fd)
        elif options.embedded and options.listen.path and not IS_LINUX:
            # Loopback TCP stands in for the Unix socket.
            listening = bind_with_port_file(options.listen.path, BACKLOG)
        elif options.listen.path:
            listening = bind_unix(Path(options.listen.path), any_length=options.embedded)
        else:
            listening = bind_when_free(options.listen)
        listening.setblocking(False)
        listening.listen(BACKLOG)
    except OSError as error:
        raise BadOptions(f"cannot listen on {options.listen}: {explain(error)}") from None
    return listening


def advertised_address(options: Options, listening: socket.socket) -> Address:
    """The advertised address of a group of one, with the real port if port 0 was asked for."""
    address = options.address
    if address.path:
        return address
    host, port, *_ = listening.getsockname()
    if address == options.listen and address.is_local:
        return Address(host, port)  # clients are told the numeric address of `localhost`
    return address._replace(port=address.port or port)


def inode(path: str) -> tuple[int, int] | None:
    """Identifies the socket or port file at `path`, so that its replacement is noticed; None if it is missing.

    The result is opaque, and only for comparison with an earlier one.
    """
    try:
        status = os.stat(path)  # noqa: PTH116 - Path("") would mean the working directory
    except OSError:
        return None
    if stat.S_ISREG(status.st_mode):  # unlike an open socket's, a port file's inode number may be reused
        return status.st_mtime_ns, status.st_ino
    return status.st_dev, status.st_ino


class Listener:
    """Accepts connections. If the machine loses the bound address, this resolves the name again and binds the new one.

    `first` is the socket from `listen`, which the caller must close. `close` closes any socket that has replaced it.
    """

    def __init__(
        self, options: Options, first: socket.socket, accept: Callable[[], BufferedProtocol], loop: Loop
    ) -> None:
        self._options = options
        self._accept = accept
        self._loop = loop
        self._first = first
        self._socket = first
        self._server = Server(loop, first, accept, BACKLOG)
        self._timer: asyncio.TimerHandle | None = None
        self._closed = False
        self._logged_error = ""
        may_need_rebinding = options.listen_fd is None and not options.listen.is_local
        if may_need_rebinding:
            self._timer = loop.call_later(ADDRESS_POLL_S, self._check_address)

    def close(self) -> None:
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
        self._server.close()
        if self._socket is not self._first:
            self._socket.close()

    def _check_address(self) -> None:
        """Starts to bind the name again if the machine has lost the bound address, or else checks again later."""
        if _machine_has_address(self._socket):
            self._timer = self._loop.call_later(ADDRESS_POLL_S, self._check_address)
        else:  # Name resolution may block, so a thread does it.
            self._loop.run_in_executor(None, listen, self._options).add_done_callback(self._on_rebound)

    def _on_rebound(self, attempt: asyncio.Future[socket.socket]) -> None:
        """Takes the result of binding the name again.

        This is a callback, since a task that is cancelled at shutdown would leak the socket that its thread opens.
        """
        try:
            listening = attempt.result()
        except BadOptions as error:  # there is no other address yet, or something else has the port there
            if str(error) != self._logged_error:
                self._logged_error = str(error)
                log.warning("nobody can reach this replica, because its address is gone: %s", error)
        else:
            # A machine without an address may resolve its name to loopback. That address never goes away, so after
            # switching to it we would never bind again.
            if self._closed or _is_loopback(listening):
                listening.close()
            else:
                self._switch_to(listening)
        if not self._closed:
            self._timer = self._loop.call_later(ADDRESS_POLL_S, self._check_address)

    def _switch_to(self, listening: socket.socket) -> None:
        """Accepts on the new socket from now on, and closes the old one."""
        former = _host_of(self._socket)
        new = _host_of(listening)
        self._server.close()
        # If the old address came back, an open socket would hold its port without accepting connections.
        self._socket.close()
        self._socket = listening
        self._logged_error = ""
        self._server = Server(self._loop, listening, self._accept, BACKLOG)
        log.info("%s is no longer an address of this machine: this replica listens at %s from now on", former, new)


def log_reach(options: Options, bound: socket.socket) -> None:
    """Logs who can connect, if the replica's address does not make that obvious."""
    if is_wildcard(options.listen):
        log.info("listening on all addresses of this machine, for connections to %s", options.address)
    elif not options.listen.is_local and _is_loopback(bound):
        log.warning(
            "only this machine can connect, since %s is a name of %s. To admit others, set --listen to an address"
            " that they can reach",
            options.listen.host, _host_of(bound),
        )  # fmt: skip


def _host_of(bound: socket.socket) -> str:
    host, *_ = bound.getsockname()
    return str(host)


def _machine_has_address(bound: socket.socket) -> bool:
    """Whether the machine still has the address of that socket."""
    try:
        with socket.socket(bound.family, socket.SOCK_DGRAM) as probe:
            probe.bind((_host_of(bound), 0))
    except OSError as error:  # other errors, such as EMFILE, say nothing about the address
        return error.errno != errno.EADDRNOTAVAIL
    return True


def _is_loopback(bound: socket.socket) -> bool:
    host, _, _scope = _host_of(bound).partition("%")
    return ip_address(host).is_loopback
