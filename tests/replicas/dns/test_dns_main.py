# SPDX-License-Identifier: Apache-2.0
"""The DNS process, driven through its standard input."""

import signal
import socket
import subprocess
import sys

import dns.message
import dns.query
import dns.rcode

from replicas.dns.view import ReachableMember, View
from tests.call_helpers import until
from tests.cluster import ROOT

DOMAIN = "locks.example.org"


def test_process_serves_latest_view_ignores_signals_and_exits_at_end_of_input() -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as udp, socket.create_server(("127.0.0.1", 0)) as tcp:
        udp.bind(("127.0.0.1", 0))
        descriptors = udp.fileno(), tcp.fileno()
        command = [
            sys.executable,
            "-m",
            "replicas.dns.dns_main",
            "--domain",
            DOMAIN,
            "--sockets",
            *map(str, descriptors),
        ]

        def ask() -> dns.message.Message:
            query = dns.message.make_query(f"_dthreading._tcp.{DOMAIN}", "SRV")
            return dns.query.udp(query, "127.0.0.1", timeout=60, port=udp.getsockname()[1])

        with subprocess.Popen(command, stdin=subprocess.PIPE, bufsize=0, pass_fds=descriptors, cwd=ROOT) as process:
            assert ask().rcode() == dns.rcode.SERVFAIL
            for port, number in ((7001, signal.SIGINT), (7002, signal.SIGTERM)):
                process.send_signal(number)
                process.stdin.write(View("1f", port, (ReachableMember(1, "127.0.0.1", port),), leads=False).line())
                until(lambda: [record.port for records in ask().answer for record in records] == [port])
    assert process.returncode == 0
