# SPDX-License-Identifier: Apache-2.0
"""Supervises the child process that publishes the group's DNS records (`replicas/dns`).

`DnsProcess` binds the sockets, starts the child, sends it the members as the log has them, and restarts it when it
dies. Each line on the child's standard input is a `View` of the members. Each line of its output is a log level and a
text, which goes to the replica's log.
"""

import asyncio
import json
import logging
import os
import socket
import subprocess
import sys
from collections.abc import Callable
from typing import Final

from replicas.daemon.process.log_output import log
from replicas.daemon.server import Daemon
from replicas.daemon.settings.address import Address
from replicas.daemon.settings.options import DomainOptions
from replicas.daemon.sockets.listener import bind_service
from replicas.dns.view import ReachableMember, View
from replicas.paxos.consensus import Role

POLL_S: Final = 1.0
"""How often the members are checked for changes. Resolvers cache the old answer for longer anyway."""

BACKOFF_S_MIN: Final = 1.0
"""The first pause before a restart. It doubles with each further restart."""

BACKOFF_S_MAX: Final = 60.0
"""The longest pause. A process that has lived for longer resets the pause."""

READ_BYTES: Final = 65536
"""The capacity of a pipe."""

CHILD_SOURCE: Final = (
    "import json, sys; sys.path[:] = json.loads(sys.argv.pop(1)); from replicas.dns.dns_main import main;"
    " main(sys.argv[1:])"
)
"""The child's program, which takes over our `sys.path`."""


class DnsProcess:
    """Keeps the DNS process running and up to date.

    Args:
        options: the operator's options.
        daemon: the replica.

    Raises:
        BadOptions: the sockets cannot be bound; the text says why.

    """

    def __init__(self, options: DomainOptions, daemon: Daemon) -> None:
        self._options = options
        self._daemon = daemon
        self._sockets = [] if options.listen is None else _bind_udp_and_tcp(options.listen)
        """Bound here, so that the port stays ours while the child restarts. Empty if only Route 53 is used."""
        self._loop = daemon.loop
        self._child: _Child | None = None
        self._backoff_s = BACKOFF_S_MIN
        self._restart_at_s = 0.0
        self._spawned_at_s = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Starts the child, and polls until `close`."""
        if self._sockets:
            host, port, *_ = self._sockets[0].getsockname()
            log.info("answering DNS queries for %s at %s", self._options.domain, Address(host, port))
        self._poll()

    def close(self) -> None:
        """Ends the process, and closes the sockets."""
        if self._timer is not None:
            self._timer.cancel()
        self._kill()
        for bound in self._sockets:
            bound.close()

    def _poll(self) -> None:
        """Starts the child if that is due, and sends it the members if they have changed."""
        if self._child is None and self._loop.time() >= self._restart_at_s:
            self._spawn()
        view = self._view()
        if self._child is not None and view is not None:
            self._child.send(view)
        self._timer = self._loop.call_later(POLL_S, self._poll)

    def _view(self) -> View | None:
        """The members as this replica's log has them; None while it is not a member itself."""
        core = self._daemon.core
        if core is None or core.paxos.role is Role.LEARNER:
            return None
        members = []
        for member in core.machine.roster.members.values():
            address = Address.parse(member.address)
            if not address.path:  # a Unix socket has no DNS record
                members.append(ReachableMember(member.id, address.host, address.port))
        paxos = core.paxos
        return View(paxos.configuration.cluster, core.machine.configuration_epoch, tuple(members), leads=paxos.ready)

    def _spawn(self) -> None:
        self._spawned_at_s = self._loop.time()
        command = [sys.executable, "-P", "-c", CHILD_SOURCE, json.dumps(sys.path), "--domain", self._options.domain]
        descriptors = [bound.fileno() for bound in self._sockets]
        if descriptors:
            command += ["--sockets", *map(str, descriptors)]
        if self._options.route53:
            command.append(f"--route53={self._options.route53}")
        try:
            self._child = _Child(command, descriptors, self._loop, on_exit=lambda: self._restart_later("has ended"))
        except OSError as error:
            self._restart_later(f"cannot be started: {error.strerror}")

    def _restart_later(self, why: str) -> None:
        """Logs why the child is not running, and sets the time of the next attempt."""
        if self._loop.time() - self._spawned_at_s > BACKOFF_S_MAX:
            self._backoff_s = BACKOFF_S_MIN
        log.warning("the DNS process for %s %s: restarting it in %g s", self._options.domain, why, self._backoff_s)
        self._kill()
        self._restart_at_s = self._loop.time() + self._backoff_s
        self._backoff_s = min(2 * self._backoff_s, BACKOFF_S_MAX)

    def _kill(self) -> None:
        if self._child is not None:
            self._child.kill()
            self._child = None


class _Child:
    """One start of the DNS process, which inherits the `descriptors`. Raises OSError if it cannot be started."""

    def __init__(
        self, command: list[str], descriptors: list[int], loop: asyncio.AbstractEventLoop, on_exit: Callable[[], None]
    ) -> None:
        self._loop = loop
        self._on_exit = on_exit
        self._sent_view: View | None = None
        self._partial_line = b""
        self._process = subprocess.Popen(  # noqa: S603 - our own interpreter and module
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, pass_fds=descriptors
        )
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._input = self._process.stdin
        self._output = self._process.stdout
        os.set_blocking(self._input.fileno(), False)
        os.set_blocking(self._output.fileno(), False)
        loop.add_reader(self._output.fileno(), self._log_output)

    def send(self, view: View) -> None:
        """Sends the view unless the child has it already. If the write fails, the next call tries again."""
        if view == self._sent_view:
            return
        try:
            os.write(self._input.fileno(), view.line())  # shorter than PIPE_BUF, so it is written whole or not at all
        except OSError:
            return
        self._sent_view = view

    def kill(self) -> None:
        self._loop.remove_reader(self._output.fileno())
        self._process.kill()
        self._input.close()
        self._output.close()
        self._process.wait()

    def _log_output(self) -> None:
        """Copies the child's output to our log. The end of that output means that the child has exited."""
        try:
            data = os.read(self._output.fileno(), READ_BYTES)
        except BlockingIOError:
            return
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        for line in lines:
            level, _, text = line.decode(errors="replace").partition(" ")
            log.log(logging.getLevelNamesMapping().get(level, logging.WARNING), "%s", text)
        if not data:
            self._on_exit()


def _bind_udp_and_tcp(listen: Address) -> list[socket.socket]:
    """Returns a UDP socket and a TCP socket, in that order. They have the same port, even if the system chooses it."""
    tcp = bind_service("--domain", listen)
    try:
        tcp.listen()  # only `listen` detects another listener
        _, port, *_ = tcp.getsockname()
        udp = bind_service("--domain", Address(listen.host, port), socket.SOCK_DGRAM)
        return [udp, tcp]
    except BaseException:
        tcp.close()
        raise
