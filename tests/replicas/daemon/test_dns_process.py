# SPDX-License-Identifier: Apache-2.0
"""Supervising the process that serves the group's DNS names."""

import contextlib
import errno
import socket
import subprocess
from collections.abc import Callable
from unittest.mock import Mock

import pytest

from replicas.daemon import dns_process
from replicas.daemon.dns_process import BACKOFF_S_MAX, POLL_S, DnsProcess
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.settings.options import DomainOptions
from replicas.dns.view import ReachableMember, View
from tests.replicas.daemon.harness import Running

WITHOUT_SOCKETS = DomainOptions("locks.example.org", None, route53="")

ECHO = "import sys\nfor line in sys.stdin: print('ERROR', line, end='', flush=True)"


def test_each_view_is_sent_once_and_output_is_logged(
    start_daemon: Callable[..., Running], logged: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dns_process, "CHILD_SOURCE", ECHO)
    running = start_daemon("--listen", "127.0.0.1:7001")
    loop, core = running.loop, running.daemon.core
    first = View(core.paxos.configuration.cluster, 1, (ReachableMember(1, "127.0.0.1", 7001),), leads=True)
    logged.clear()
    with contextlib.closing(DnsProcess(WITHOUT_SOCKETS, running.daemon)) as supervisor:
        supervisor.start()
        loop.advance(POLL_S)
        core.machine.configuration_epoch += 1
        loop.advance(POLL_S)
        loop.until(lambda: len(logged) >= 2)
    assert [View.of_line(line.removeprefix("ERROR ").encode()) for line in logged] == [first, first._replace(epoch=2)]


def test_failed_start_is_retried_with_growing_pauses(
    running: Running, logged: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subprocess, "Popen", Mock(side_effect=OSError(errno.ENOMEM, "no memory")))
    with contextlib.closing(DnsProcess(WITHOUT_SOCKETS, running.daemon)) as supervisor:
        supervisor.start()
        counts = []
        for _ in range(7):
            running.loop.advance(POLL_S)
            counts.append(len(logged))
        for _ in range(4):
            running.loop.advance(BACKOFF_S_MAX)
    assert counts == [2, 2, 3, 3, 3, 3, 4]
    pauses = [line.partition("cannot be started: no memory: restarting it in ")[2] for line in logged]
    assert pauses == [f"{seconds} s" for seconds in (1, 2, 4, 8, 16, 32, 60, 60)]


def test_dns_port_in_use_is_refused() -> None:
    """This holds for UDP and TCP: two servers on one port would each get half of the queries."""
    for kind in (socket.SOCK_DGRAM, socket.SOCK_STREAM):
        with socket.socket(socket.AF_INET, kind) as other:
            other.bind(("127.0.0.1", 0))
            if kind == socket.SOCK_STREAM:
                other.listen()
            port = other.getsockname()[1]
            with pytest.raises(BadOptions, match=f"127.0.0.1:{port}: another process listens there already"):
                DnsProcess(DomainOptions("locks.example.org", Address("127.0.0.1", port), route53=""), None)


@pytest.mark.parametrize(("zone", "arguments"), [("", []), ("Z123", ["--route53=Z123"])])
def test_child_gets_the_domain_and_any_zone_of_route53(
    running: Running, monkeypatch: pytest.MonkeyPatch, zone: str, arguments: list[str]
) -> None:
    popen = Mock(side_effect=OSError(errno.ENOMEM, "no memory"))
    monkeypatch.setattr(subprocess, "Popen", popen)
    with contextlib.closing(DnsProcess(DomainOptions("locks.example.org", None, zone), running.daemon)) as supervisor:
        supervisor.start()
    command = popen.call_args.args[0]
    assert command[command.index("--domain") :] == ["--domain", "locks.example.org", *arguments]
