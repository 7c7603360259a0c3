# SPDX-License-Identifier: Apache-2.0
"""Supervises the process that keeps the group's DNS names (`replicas/dns`).

This binds the sockets, starts the process, sends it the members as the log has them, and restarts it when it dies.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import socket
import subprocess
import sys
from typing import Final

from replicas.daemon.process.log_output import log
from replicas.daemon.server import Daemon
from replicas.daemon.settings.address import Address
from replicas.daemon.settings.domain import DomainOptions
from replicas.daemon.sockets.listener import bind
from replicas.dns.view import ReachableMember, View
from replicas.paxos.consensus import Role

__all__ = ["DnsProcess"]

POLL_S: Final = 1.0
"""How often the members are checked for changes. Resolvers cache the old answer for longer anyway."""

BACKOFF_S_MIN: Final = 1.0
"""The first pause before a restart; doubled each time."""

BACKOFF_S_MAX: Final = 60.0
"""The longest pause. A process that has lived for longer resets the pause."""

MAIN: Final = (
    "import json, sys; sys.path[:] = json.loads(sys.argv.pop(1)); from replicas.dns.dns_main import main;"
    " main(sys.argv[1:])"
)
"""The child's program, which takes over our `sys.path`."""


class DnsProcess:
    """The supervisor of that process.

    Args:
        options: the operator's options.
        daemon: the replica.

    Raises:
        BadOptions: the sockets cannot be bound; the text says why.

    """

    def __init__(self, options: DomainOptions, daemon: Daemon) -> None:
        self._options = options
        self._daemon = daemon
        self._sockets = _bind_both(self._options.listen) if self._options.listen is not None else ()
        self._loop = daemon.loop
        self._process: subprocess.Popen[bytes] | None = None
        self._partial_line = b""
        self._sent_view: View | None = None
        self._backoff_s = BACKOFF_S_MIN
        self._restart_at = 0.0
        self._spawned_at = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        if self._sockets:
            host, port, *_ = self._sockets[0].getsockname()
            log.info("answers questions of DNS for %s at %s", self._options.domain, Address(host, port))
        self._poll()

    def close(self) -> None:
        """Ends the process, and closes the sockets."""
        if self._timer is not None:
            self._timer.cancel()
        self._kill()
        for bound in self._sockets:
            bound.close()

    def _poll(self) -> None:
        if self._process is None and self._loop.time() >= self._restart_at:
            self._spawn()
        view = self._view()
        if self._process is not None and view is not None and view != self._sent_view:
            assert self._process.stdin is not None
            # A view's line is shorter than PIPE_BUF, so it is written whole or not at all.
            with contextlib.suppress(OSError):
                os.write(self._process.stdin.fileno(), view.line())
                self._sent_view = view
        self._timer = self._loop.call_later(POLL_S, self._poll)

    def _view(self) -> View | None:
        """The members as this replica's log has them; None while it is not a member itself."""
        core = self._daemon.core
        if core is None or core.paxos.role is Role.LEARNER:
            return None
        addresses = ((member.id, Address.parse(member.address)) for member in core.machine.roster.members.values())
        nodes = tuple(
            ReachableMember(member, address.host, address.port) for member, address in addresses if not address.path
        )
        return View(core.paxos.configuration.cluster, core.machine.configuration_epoch, nodes, core.paxos.ready)

    def _spawn(self) -> None:
        self._spawned_at = self._loop.time()
        command = [sys.executable, "-P", "-c", MAIN, json.dumps(sys.path), "--domain", self._options.domain]
        command += ["--sockets", *(str(bound.fileno()) for bound in self._sockets)] if self._sockets else []
        command += [f"--route53={self._options.route53}"] if self._options.route53 else []
        try:
            self._process = subprocess.Popen(  # noqa: S603 - our own interpreter and module
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                pass_fds=[bound.fileno() for bound in self._sockets],
            )
        except OSError as error:
            self._restart_later(f"cannot be started: {error.strerror}")
            return
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        os.set_blocking(self._process.stdin.fileno(), False)
        os.set_blocking(self._process.stdout.fileno(), False)
        self._loop.add_reader(self._process.stdout.fileno(), self._log_output)

    def _log_output(self) -> None:
        assert self._process is not None
        assert self._process.stdout is not None
        try:
            data = os.read(self._process.stdout.fileno(), 65536)
        except BlockingIOError:
            return
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        for line in lines:
            level, _, text = line.decode(errors="replace").partition(" ")
            log.log(logging.getLevelNamesMapping().get(level, logging.WARNING), "%s", text)
        if not data:
            self._restart_later("has ended")

    def _restart_later(self, why: str) -> None:
        if self._loop.time() - self._spawned_at > BACKOFF_S_MAX:
            self._backoff_s = BACKOFF_S_MIN
        log.warning("the process that answers for %s %s: again in %g s", self._options.domain, why, self._backoff_s)
        self._kill()
        self._restart_at = self._loop.time() + self._backoff_s
        self._backoff_s = min(2 * self._backoff_s, BACKOFF_S_MAX)

    def _kill(self) -> None:
        process, self._process, self._sent_view, self._partial_line = self._process, None, None, b""
        if process is not None:
            assert process.stdin is not None
            assert process.stdout is not None
            self._loop.remove_reader(process.stdout.fileno())
            process.kill()
            process.stdin.close()
            process.stdout.close()
            process.wait()


def _bind_both(listen: Address) -> tuple[socket.socket, socket.socket]:
    """Binds a UDP and a TCP socket to the same port."""
    tcp = bind("--domain", listen)
    try:
        tcp.listen()  # only `listen` detects another listener
        return bind("--domain", Address(listen.host, tcp.getsockname()[1]), socket.SOCK_DGRAM), tcp
    except BaseException:
        tcp.close()
        raise
