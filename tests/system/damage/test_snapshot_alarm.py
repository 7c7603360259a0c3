# SPDX-License-Identifier: Apache-2.0
"""A running group reports an object that it could not load or write, and is healthy once the advice is followed."""

import re
import shlex
import urllib.request
from collections.abc import Iterator

import pytest

from tests.system.damage.host import Host, Result, Server, new_host
from tests.system.damage.planted_bugs import (
    BUGS,
    CAUSE_SNAPSHOT,
    FILL,
    FILLED,
    MAKE_FAULTY,
    READ,
    BuggyHost,
    python_with,
)
from tests.system.damage.test_embedded_group import CREATE_FOLDER
from tests.system.programs import until

FAULT = "Event 'faulty' in namespace 'damage' (KeyError('planted'))"

SHORT_PAUSES = """
from replicas.daemon.disk import snapshot_check as snapshot_prover
snapshot_prover.PAUSE_S = snapshot_prover.PAUSE_FACTOR = 0
"""


class Operator:
    """Runs commands for the group at `servers`, or for the embedded group."""

    def __init__(self, bug: str, host: Host, servers: str) -> None:
        self.buggy = BuggyHost(host, bug)
        host.python = str(python_with(BUGS[bug] + SHORT_PAUSES, host.home.parent / "with short pauses"))
        self.host = host
        self.servers = servers

    def program(self, source: str) -> str:
        return self.buggy.program(source, self.servers)

    def command(self, *arguments: str) -> Result:
        return self.host.run(self.host.python, "-m", "dthreading.commands", *arguments, servers=self.servers)

    def wait_for_alarm(self) -> str:
        """Returns the line of `status` with the fault."""
        until(lambda: self.command("status").code == 1 and FAULT in self.command("status").output)
        (line,) = [line for line in self.command("status").output.splitlines() if FAULT in line]
        return line

    def follow(self, alarm: str) -> None:
        """Runs the advised command as it is printed, and waits until the alarm has ended."""
        (advice,) = re.findall(r"`dthreading (delete .*?)`", alarm)
        result = self.command(*shlex.split(advice))
        assert result.code == 0, result.output
        until(lambda: "faulty" not in self.command("status").output.partition("within the last hour")[0])


@pytest.fixture
def host() -> Iterator[Host]:
    with new_host() as made:
        yield made


def serve(host: Host, *options: object) -> Server:
    replica = host.serve(*options)
    assert replica.has_started()
    return replica


def serve_alone(host: Host) -> Server:
    return serve(host, "--listen", host.address(1), "--data-dir", host.directory(1), "--metrics", "127.0.0.1:0")


def fetch(replica: Server, path: str) -> str:
    """Raises unless the status is 200."""
    (url,) = re.findall(r"metrics at (http://127\.0\.0\.1:\d+)/metrics", replica.log.read_text())
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url + path) as answer:
        return answer.read().decode()


def test_alarm_spares_the_probes_and_its_advice_lets_the_replica_start_again(host: Host) -> None:
    operator = Operator("load", host, host.address(1))
    replica = serve_alone(host)
    operator.program(FILL + MAKE_FAULTY + CAUSE_SNAPSHOT)
    alarm = operator.wait_for_alarm()
    until(lambda: 'dthreading_worries{kind="snapshot_unloadable"} 1' in fetch(replica, "/metrics"))
    fetch(replica, "/healthz")
    fetch(replica, "/readyz")
    operator.follow(alarm)
    replica.stop()
    serve_alone(host)
    assert operator.program(READ) == FILLED


@pytest.mark.parametrize("bug", ["load", "dump"])
def test_backup_with_a_fault_fails_and_keeps_the_good_one(host: Host, bug: str) -> None:
    operator = Operator(bug, host, host.address(1))
    replica = serve_alone(host)
    operator.program(FILL)
    assert operator.command("backup", "nightly").code == 0
    good = (host.home / "nightly").read_bytes()
    operator.program(MAKE_FAULTY)
    failure = operator.command("backup", "nightly")
    assert (failure.code, (host.home / "nightly").read_bytes()) == (1, good)
    assert FAULT in failure.output
    if bug == "load":
        restore = "-m", "replicas.cli", "--restore", "nightly.partial", "--data-dir", host.directory(2), "--allow-loss"
        assert host.run(host.python, *restore).code == 0
    operator.follow(operator.wait_for_alarm())
    assert operator.command("backup", "nightly").code == 0
    assert replica.process.poll() is None


@pytest.mark.deep
def test_embedded_group_raises_the_alarm(host: Host) -> None:
    operator = Operator("load", host, servers="")
    options = "--embedded", operator.program(CREATE_FOLDER), "--idle-exit", 3600
    replica = serve(host, *options)
    operator.program(FILL + MAKE_FAULTY + CAUSE_SNAPSHOT)
    operator.follow(operator.wait_for_alarm())
    replica.stop()
    serve(host, *options)
    assert operator.program(READ) == FILLED
