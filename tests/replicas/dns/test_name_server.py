# SPDX-License-Identifier: Apache-2.0
"""The name server of real replicas, queried over UDP and TCP."""

import os
import re
import signal
import socket
from collections.abc import Iterator
from pathlib import Path

import dns.exception
import dns.message
import dns.query
import dns.rcode
import pytest
from dns.message import Message

from tests.cluster import Cluster, Node
from tests.system.programs import processes_with, state_of

DOMAIN = "locks.example.org"
SERVICE = f"_dthreading._tcp.{DOMAIN}"


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(1, options=("--domain", DOMAIN, "--dns-listen", "127.0.0.1:0")) as one:
        yield one


def port(node: Node) -> int:
    """The port of the replica's name server."""
    line = re.compile(rf"answering DNS queries for {DOMAIN} at 127\.0\.0\.1:(\d+)")
    node.cluster.until(lambda: line.search(node.log_text()))
    return int(line.findall(node.log_text())[-1])


def ask(node: Node, name: str = SERVICE, kind: str = "SRV", *, tcp: bool = False) -> Message:
    query = dns.message.make_query(name, kind)
    by = dns.query.tcp if tcp else dns.query.udp
    return by(query, "127.0.0.1", timeout=5, port=port(node))


def ports(node: Node) -> set[int]:
    """Where the replicas listen, as this one's name server says."""
    try:
        return {record.port for records in ask(node).answer for record in records}
    except dns.exception.Timeout:
        return set()


def dns_processes(cluster: Cluster) -> list[int]:
    """The pids of this group's DNS processes."""
    parents = {node.process.pid for node in cluster.nodes if node.process is not None}
    return [pid for pid in processes_with("replicas.dns", DOMAIN) if parent(pid) in parents]


def parent(pid: int) -> int:
    """The parent's pid; 0 if the process has just exited, as those of other tests may."""
    try:
        return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])
    except OSError:
        return 0


def test_answers_follow_membership_changes(cluster: Cluster) -> None:
    one = cluster.nodes[0]
    cluster.until(lambda: ports(one) == {int(one.address.rpartition(":")[2])})
    assert ask(one, tcp=True).answer == ask(one).answer
    assert ask(one, "example.org").rcode() == dns.rcode.REFUSED
    two = cluster.add_learner().listen()
    assert cluster.members("add", two.address).returncode == 0
    both = {int(node.address.rpartition(":")[2]) for node in (one, two)}
    cluster.until(lambda: ports(one) == ports(two) == both)


def test_name_server_is_restarted_and_exits_with_its_replica(cluster: Cluster) -> None:
    one = cluster.nodes[0]
    cluster.until(lambda: ports(one))
    (pid,) = dns_processes(cluster)
    os.kill(pid, signal.SIGKILL)
    cluster.until(lambda: ports(one) and dns_processes(cluster) != [pid])
    (pid,) = dns_processes(cluster)
    one.kill()
    cluster.until(lambda: state_of(pid) in {"", "Z"})


def test_tcp_serves_pipelined_queries_despite_stalled_client(cluster: Cluster) -> None:
    """A client that sends half a query does not delay others."""
    one = cluster.nodes[0]
    cluster.until(lambda: ports(one))
    query = dns.message.make_query(SERVICE, "SRV")
    with socket.create_connection(("127.0.0.1", port(one)), 10) as slow:
        slow.sendall(b"\x00\x40half")
        with socket.create_connection(("127.0.0.1", port(one)), 10) as connection:
            for _ in range(3):
                dns.query.send_tcp(connection, query)
            for _ in range(3):
                answer, _ = dns.query.receive_tcp(connection)
                assert answer.answer
            connection.sendall(b"\x00\x03abc")  # not a query
            assert connection.recv(1) == b""
