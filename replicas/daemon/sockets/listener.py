# SPDX-License-Identifier: Apache-2.0
"""The replica's main socket: opens it, accepts on it, and binds it again when the machine's address changes."""

import asyncio
import errno
import os
import socket
import stat
from asyncio import BufferedProtocol
from collections.abc import Callable
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from dthreading._system.platforms import IS_LINUX
from replicas.daemon.process.log_output import log
from replicas.daemon.process.loop import Loop
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.settings.options import Options
from replicas.daemon.settings.placement import is_wildcard
from replicas.daemon.sockets.bound_sockets import bind_unix, bind_when_free, bind_with_port_file, explain
from replicas.daemon.sockets.streams import Server

__all__ = ["Listener", "advertised_address", "inode", "listen", "log_reach"]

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
                log.warning("nobody can reach this replica, for its address is gone: %s", error)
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
        former = _host_of(self._socket)
        new = _host_of(listening)
        self._server.close()
        # If the old address came back, an open socket would hold its port without accepting connections.
        self._socket.close()
        self._socket = listening
        self._logged_error = ""
        self._server = Server(self._loop, listening, self._accept, BACKLOG)
        log.info("%s is no address of this machine any more: this replica listens at %s from now on", former, new)


def log_reach(options: Options, bound: socket.socket) -> None:
    """Logs who can connect, where the replica's address does not show it."""
    if is_wildcard(options.listen):
        log.info("listening on all addresses of this machine, for connections to %s", options.address)
    elif not options.listen.is_local and _is_loopback(bound):
        log.warning(
            "only this machine can connect, since %s is a name of %s. To admit others, give --listen an address that"
            " they can reach",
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
