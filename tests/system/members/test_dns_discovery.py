# SPDX-License-Identifier: Apache-2.0
"""Clients that know only the group's DNS name, served by its replicas, keep working while all are replaced."""

import re
import socket
from collections.abc import Iterator
from pathlib import Path

import dns.flags
import dns.message
import dns.rcode
import pytest

from tests.cluster import Cluster
from tests.fake_name_server import name_server
from tests.system.members.test_stale_member_lists import replaced
from tests.system.programs import Programs

DOMAIN = "locks.example.org"


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(3, options=("--domain", DOMAIN, "--dns-listen", "127.0.0.1:0")) as three:
        yield three


@pytest.fixture
def start(cluster: Cluster, tmp_path: Path) -> Iterator[Programs]:
    """Starts programs that know only the group's name and a resolver."""

    def passed_on(packet: bytes) -> bytes | None:
        """Act as a resolver: return the first answer from one of the zone's name servers."""
        for node in cluster.nodes:
            port = re.search(r"answering DNS queries for \S+ at 127\.0\.0\.1:(\d+)", node.log_text())
            if node.running and port is not None:
                with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as asking:
                    asking.settimeout(1)
                    asking.connect(("127.0.0.1", int(port[1])))
                    try:
                        asking.send(packet)
                        answer = asking.recv(65535)
                    except OSError:
                        continue
                if dns.message.from_wire(answer).rcode() != dns.rcode.SERVFAIL:
                    return answer
        return None

    with name_server(passed_on) as address:
        given = {"DTHREADING_SERVERS": DOMAIN, "DTHREADING_NAMESERVERS": address, "DTHREADING_LEASE": "120"}
        with Programs(cluster.client_environment(**given), tmp_path) as programs:
            yield programs


USER = """
    lock = threading.Lock(name="held")
    lock.acquire()
    say("holds")
    fence = lock.fence
    while told() == "check":
        for _ in range(100):
            with threading.Lock(name="other"):
                assert lock.locked()
        assert lock.fence == fence
        say("still")
    lock.release()
    say("released")
"""


def test_dns_clients_survive_replacement_of_all_members(cluster: Cluster, start: Programs) -> None:
    """One client is active meanwhile, one is stopped throughout, and one starts afterwards."""
    busy = start(USER.replace('"held"', '"busy"').replace('"other"', '"another"'), script="busy")
    away = start(USER, script="away")
    busy.hears("holds")
    away.hears("holds")
    away.stop()
    for node in list(cluster.nodes):
        busy.tell("check")
        replaced(cluster, node)
        busy.hears("still")
    away.go_on()
    away.tell("check")
    away.hears("still")
    late = start('with threading.Lock(name="other"): say("late")', script="late")
    late.ends(says=("late",), complains=None)
    for program in (busy, away):
        program.tell("end")
        program.ends(says=("released",), complains=None)  # on a busy machine a slow lookup may be logged


def test_further_group_is_found_by_its_name(start: Programs, nobody: str) -> None:
    start(f"threading.Group({DOMAIN!r}).Queue(name='jobs').put(7)", DTHREADING_SERVERS=nobody).ends(complains=None)
    start("say(queue.Queue(name='jobs').get_nowait())").ends(says=("7",), complains=None)
