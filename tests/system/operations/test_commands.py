# SPDX-License-Identifier: Apache-2.0
"""Command output and error messages as a user sees them in a terminal: each error is one clear sentence."""

import contextlib
import http.server
import json
import re
import secrets
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from dthreading.commands.show.diagnosis import zone_warning
from tests.cluster import ROOT, Cluster, Node
from tests.system.programs import PATIENCE_S, Group, Programs


def run(group: Group, *arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", *arguments],
        cwd=ROOT,
        env=group.environment(**environment),
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        check=False,
    )


def refusal(node: Node, servers: str = "", data: Path | None = None) -> str:
    """Start a server at this node's address, and return the one line with which it refuses to start."""
    with node.site.listening() as listening:
        arguments = ["--listen-fd", str(listening.fileno()), "--data-dir", str(data or node.data)]
        arguments += ["--secret-file", str(node.cluster.secret_file), *(["--cluster", servers] if servers else [])]
        done = subprocess.run(
            [sys.executable, "-m", "replicas.cli", *arguments], cwd=ROOT, capture_output=True, text=True,
            timeout=PATIENCE_S, check=False, pass_fds=[listening.fileno()],
        )  # fmt: skip
    assert done.returncode not in {0, 1}, done.stderr
    assert not done.stdout
    last = done.stderr.splitlines()[-1]
    assert last.startswith("dthreading-server: ") or " ERROR replica " in last
    assert "Traceback" not in done.stderr
    return last


def test_holders_and_waiters_are_shown_with_pids(group: Group, start: Programs) -> None:
    """An operator needs the pid for `kill`."""
    lines = "lock = threading.Lock(name='orders'); say('begins'); lock.acquire(); say('holds'); told()"
    holder = start(lines, script="holder")
    holder.hears("begins", "holds")
    waiters = []
    for number in (1, 2):
        waiters.append(start(lines, script=f"waiter{number}"))
        group.until_waiting("orders", number)
    start("queue.PriorityQueue(3, name='work').put((1, 'x'))", script="putter").ends()
    done = run(group, "dthreading.commands", "locks", "orders")
    assert done.returncode == 0, done.stderr
    header, *rows = [row for row in done.stdout.splitlines() if "orders" in row or row.startswith((" ", "KIND"))]
    assert header.split()[0] == "KIND"
    assert re.search(rf"Lock +orders .*holder\.py \S+:{holder.pid} \(session \d+\)", rows[0]), rows[0]
    for number, (row, waiter) in enumerate(zip(rows[1:], waiters, strict=True), 1):
        assert re.search(rf"{number}\. waiter{number}\.py \S+:{waiter.pid} \(session \d+\) in Lock.acquire", row), row
    shown = json.loads(run(group, "dthreading.commands", "locks", "--json").stdout)["objects"]
    (lock,) = [one for one in shown if one["name"] == "orders" and one["namespace"] == group.namespace]
    assert [waiter["label"].split(":")[-1] for waiter in lock["waiters"]] == [str(one.pid) for one in waiters]
    (work,) = [one for one in shown if one["name"] == "work"]
    assert (work["kind"], work["size"], work["maxsize"]) == ("PriorityQueue", 1, 3)


def test_status_reports_unreachable_replica(group: Group) -> None:
    follower = group.followers()[0]
    follower.kill()
    group.cluster.leader()
    done = run(group, "dthreading.commands", "status")
    assert done.returncode == 1
    assert f"{follower.address} did not answer: Connection refused" in done.stderr
    assert sum("leader" in row for row in done.stdout.splitlines()) == 1


def test_client_with_wrong_secret_gets_clear_error(group: Group, start: Programs, tmp_path: Path) -> None:
    secret = tmp_path / "other-secret"
    secret.write_text(secrets.token_hex(32))
    secret.chmod(0o600)
    for call in ("locked()", "acquire()"):
        program = start(
            f"""
            try:
                threading.Lock(name="x").{call}
            except threading.NotAuthenticated as error:
                assert isinstance(error, PermissionError)
                say(error)
        """,
            DTHREADING_SECRET_FILE=str(secret),
        )
        assert "secret" in program.hears()
        program.ends(complains=None)
        assert "Traceback" not in program.complaints()
    done = run(group, "dthreading.commands", "status", DTHREADING_SECRET_FILE=str(secret))
    assert done.returncode == 1
    assert done.stderr.count(": the server could not prove that it knows this client's secret") == 1
    assert "Traceback" not in done.stderr


@pytest.mark.parametrize("kind", ["missing", "readable by others", "nonsense"])
def test_unusable_secret_file_gets_clear_error(start: Programs, tmp_path: Path, kind: str) -> None:
    """The message names the file and says what to do."""
    secret = tmp_path / "secret"
    if kind != "missing":
        secret.write_text("not hex" if kind == "nonsense" else secrets.token_hex(32))
        secret.chmod(0o644 if kind == "readable by others" else 0o600)
    program = start(
        """
        try:
            threading.Lock(name="x").acquire()
        except threading.NotAuthenticated as error:
            say(error)
    """,
        DTHREADING_SECRET_FILE=str(secret),
    )
    said = program.hears()
    assert str(secret) in said
    assert {"missing": "DTHREADING_SECRET_FILE", "readable by others": "chmod 600", "nonsense": "secret"}[kind] in said
    program.ends(complains=None)


@pytest.fixture
def web_server() -> Iterator[str]:
    class Quiet(http.server.BaseHTTPRequestHandler):
        def log_message(self, *_: object) -> None:
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Quiet) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield "{}:{}".format(*server.server_address)
        server.shutdown()
        thread.join()


def test_other_service_at_server_address_gets_clear_error(start: Programs, web_server: str) -> None:
    program = start(
        """
        try:
            threading.Lock(name="x").locked()
        except threading.DThreadingError as error:
            say(type(error).__name__, error)
    """,
        DTHREADING_SERVERS=web_server,
        DTHREADING_LEASE="1",
    )
    said = program.hears()
    assert said.startswith(("ProtocolError", "GroupUnreachable"))  # it answers garbage, or waits for a line
    assert web_server in said
    program.ends(complains=None)


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("DTHREADING_SERVERS", "localhost:port"),
        ("DTHREADING_SERVERS", "127.0.0.1:7450;127.0.0.1:7451"),
        ("DTHREADING_LEASE", "soon"),
        ("DTHREADING_LEASE", "0.01"),
        ("DTHREADING_PATIENCE", "-1"),
        ("DTHREADING_REDELIVER", "sometimes"),
    ],
)
def test_invalid_setting_error_names_variable(start: Programs, variable: str, value: str) -> None:
    program = start(
        """
        try:
            items = queue.Queue(name="q")
            items.qsize()
        except ValueError as error:
            say(error)
    """,
        **{variable: value},
    )
    said = program.hears()
    assert variable in said
    assert value in said
    program.ends()


def test_waiting_for_unreachable_group_is_reported(start: Programs) -> None:
    """With a wrong address, or replicas that were not started, a program must not hang silently."""
    program = start(
        """
        import logging
        class Say(logging.Handler):
            def emit(self, record):
                say(record.name, record.levelname, record.getMessage())
        logging.getLogger().addHandler(Say())
        threading.Lock(name="x").acquire()
    """,
        DTHREADING_SERVERS="127.0.0.1:1",
        DTHREADING_LEASE="0.5",
    )
    said = program.hears()
    assert said.startswith("dthreading WARNING ")
    assert "127.0.0.1:1" in said
    program.kill()


def test_wrong_or_shared_data_directory_gets_clear_error(tmp_path: Path) -> None:
    """The cases are another replica's data, and one directory for two replicas."""
    with Cluster(3) as cluster:
        first, second, third = cluster.nodes
        assert f"{first.data} is in use by another process" in refusal(second, data=first.data)
        cluster.kill()
        shutil.copytree(first.data, tmp_path / "copy")
        assert "is a copy" in refusal(third, cluster.servers, tmp_path / "copy")
        (tmp_path / "copy" / "anchor").unlink()
        assert "is the data directory of replica 1" in refusal(third, cluster.servers, tmp_path / "copy")


def test_replicas_with_different_secrets_log_why_no_group_forms(tmp_path: Path) -> None:
    """Each log names the other replica and the secret."""
    with contextlib.ExitStack() as stack:
        cluster = Cluster(3)
        stack.callback(cluster.close)
        other = Cluster(1)
        stack.callback(other.close)
        other.nodes[0].start()
        for node in cluster.nodes[:2]:
            node.start()
        shutil.copy(other.secret_file, tmp_path / "secret")
        kept, cluster.terms.secret_file = cluster.secret_file, tmp_path / "secret"
        third = cluster.nodes[2].start()
        cluster.terms.secret_file = kept
        cluster.until(lambda: "secret" in third.log_text() and third.address in cluster.nodes[0].log_text())
        assert cluster.nodes[0].ask("status")["role"] == "forming"
        assert "Traceback" not in third.log_text()
        assert third.stop() == 0


def test_sigint_while_group_forms_exits_immediately() -> None:
    cluster = Cluster(3)
    try:
        (first, *_) = cluster.nodes
        first.start()
        first.signal(signal.SIGINT)
        assert first.wait() == 0
        first.start()
    finally:
        cluster.close()


def test_status_warns_of_majority_in_one_zone() -> None:
    """There is no warning if no zones are configured."""
    cluster = Cluster(3, memory=True)
    warning = "2 of the 3 members are in the zone 'north': if that zone fails, the group stops working"
    for node, zone in zip(cluster.nodes, ("north", "north", "south"), strict=True):
        node.options += ("--zone", zone)
    with cluster:
        done = subprocess.run(
            [sys.executable, "-m", "dthreading.commands", "status"],
            cwd=ROOT, env=cluster.client_environment(), capture_output=True, text=True, timeout=PATIENCE_S, check=False,
        )  # fmt: skip
        assert done.returncode == 0
        assert warning in done.stderr
        assert [row.split()[-2] for row in done.stdout.splitlines()] == ["ZONE", "north", "north", "south"]


def test_zone_warning_for_each_member_distribution() -> None:
    def said(*zones: str) -> str:
        return zone_warning([{"member": True, "zone": zone} for zone in zones] + [{"member": False, "zone": "b"}])

    assert said("a", "a", "b").startswith("2 of the 3 members are in the zone 'a'")
    assert said("a", "a", "") != ""
    assert said("a") == said("", "", "") == said("a", "b", "c") == said("a", "a", "b", "b", "c") == ""
