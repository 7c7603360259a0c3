# SPDX-License-Identifier: Apache-2.0
"""Operating a group that keeps its log in PostgreSQL: privileges, snapshots, commands and error messages."""

import json
import re
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
import pytest

from dthreading.wire.auth.keys import Key
from dthreading.wire.identifiers import descends
from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine.core import Machine
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Configuration
from replicas.postgres import snapshots
from replicas.postgres.tables import FORMAT
from tests.cluster import ROOT, Cluster
from tests.replicas.postgres.nemesis import DatabaseFire
from tests.replicas.postgres.postgres import Postgres, Servers

Start = Callable[..., Any]

ADD = "named('n', Counter).add(2)"


def server(*words: object) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "replicas.cli", *map(str, words)]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=120)


def refusal(url: str, folder: Path) -> str:
    done = server("--database", url, "--listen", "127.0.0.1:0", "--secret-file", folder / "secret")
    assert done.returncode == 2, done.stderr
    assert "Traceback" not in done.stderr
    return done.stderr


@pytest.mark.parametrize(
    ("url", "why"), [("locks", "is not a connection string"), ("host=a..b", "cannot be looked up")]
)
def test_invalid_database_url_is_rejected(url: str, why: str, tmp_path: Path) -> None:
    assert why in refusal(url, tmp_path)


# --- the database


@pytest.mark.deep
def test_documented_role_privileges_suffice(postgres: Postgres, program: Start, tmp_path: Path) -> None:
    """The role's own settings do not matter, nor does access to `pg_control_system`. Fewer rights are refused."""
    assert "does not exist" in refusal(f"{postgres.url} dbname=none", tmp_path)
    postgres.primary.ask("CREATE ROLE locks LOGIN; CREATE SCHEMA locks; ALTER ROLE locks SET search_path = locks")
    url = f"{postgres.url} user=locks dbname=postgres"
    assert "--print-schema" in refusal(url, tmp_path)
    (grants,) = re.findall(r"```sql\n(GRANT.*?)```", (ROOT / "docs/postgres.md").read_text(), re.DOTALL)
    postgres.primary.ask(f"SET search_path = locks; {server('--print-schema').stdout} {grants}")
    for setting in ("client_min_messages = debug5", "default_transaction_isolation = serializable"):
        postgres.primary.ask(f"ALTER ROLE locks SET {setting}")
    postgres.primary.ask("REVOKE EXECUTE ON FUNCTION pg_control_system FROM PUBLIC")
    with Servers(url) as group:
        does = program(group)
        assert does("put([1])") is None
        assert group.command("backup", tmp_path / "backup").returncode == 0
        group.until(lambda: postgres.primary.ask("SELECT slot > 1 FROM locks.dthreading_group"))
        group.restart()
        assert does("drain()") == [1]
    postgres.primary.ask(f"UPDATE locks.dthreading_group SET format = {FORMAT + 1}")
    assert "a newer version has made the tables" in refusal(url, tmp_path)


@pytest.mark.deep
def test_no_group_is_founded_over_a_log(postgres: Postgres, program: Start, tmp_path: Path) -> None:
    """The refusal's advice is followed, with the server that still runs."""
    with Servers(postgres.url, 1) as group:
        assert program(group)("put([1, 2])") is None
        postgres.primary.ask("DELETE FROM dthreading_group")
        assert "dthreading_group has lost its row" in refusal(postgres.url, tmp_path)
        assert not postgres.primary.ask("SELECT count(*) FROM dthreading_group")
        saved = group.command("backup", tmp_path / "backup")
        assert saved.returncode == 1
        assert "no leader has confirmed" in saved.stderr
    restore = [sys.executable, "-m", "replicas.cli", "--restore", tmp_path / "backup", "--database"]
    assert subprocess.run([*restore, postgres.url], cwd=ROOT, check=False).returncode == 2
    postgres.primary.ask("CREATE DATABASE restored")
    subprocess.run([*restore, f"{postgres.url} dbname=restored"], cwd=ROOT, check=True)
    with Servers(f"{postgres.url} dbname=restored", 1) as group:
        assert program(group)("drain()") == [1, 2]


@pytest.mark.deep
@pytest.mark.parametrize("place", ["log", "snapshot"])
def test_older_server_names_the_newer_machine_version_and_the_cure(
    postgres: Postgres, place: str, tmp_path: Path
) -> None:
    with Servers(postgres.url, 1) as group:
        (node,) = group.nodes
        group.stop()
        node.program = "tests.replicas.postgres.newer_server"
        node.start()
        group.until(lambda: node.ask("status")["group_machine_version"] > MACHINE_VERSION)
        if place == "snapshot":
            assert group.command("backup", tmp_path / "backup").returncode == 0
            group.until(lambda: postgres.primary.ask("SELECT slot > 1 FROM dthreading_group"))
        group.stop()
        node.program = "replicas.cli"
        assert node.start(wait=False).wait() == 2
        message = node.log().splitlines()[-1]
        assert f"machine version {MACHINE_VERSION + 1}" in message
        assert "upgrade this replica" in message
        assert "Traceback" not in node.log()


@pytest.mark.deep
def test_running_server_that_loads_newer_snapshot_names_the_version_and_the_cure(postgres: Postgres) -> None:
    with Servers(postgres.url) as group:
        newer = group.leader()
        (older,) = (node for node in group.nodes if node is not newer)
        group.pause(older)
        newer.stop()
        newer.program = "tests.replicas.postgres.newer_server"
        newer.start()
        group.until(lambda: newer.ask("status")["group_machine_version"] > MACHINE_VERSION)
        upgraded = newer.ask("status")["applied"]
        for _ in range(2):  # the log is kept back to the previous snapshot
            with group.client(newer) as client:
                client.open()
            saved = f"SELECT slot >= {newer.ask('backup.begin')} FROM dthreading_group"
            group.until(partial(postgres.primary.ask, saved))
        group.until(lambda: not postgres.primary.ask(f"SELECT count(*) FROM dthreading_log WHERE first <= {upgraded}"))
        newer.stop()
        group.resume(older)
        assert older.wait() == 2, older.log()
        message = older.log().splitlines()[-1]
        assert "the group's snapshot cannot be loaded" in message
        assert f"machine version {MACHINE_VERSION + 1}" in message
        assert "upgrade this replica" in message
        assert "Traceback" not in older.log()


@pytest.mark.deep
def test_snapshots_truncate_log_and_corrupt_one_is_rejected(
    postgres: Postgres, group: Servers, program: Start, tmp_path: Path
) -> None:
    does = program(group)
    for _ in range(2):
        before = postgres.primary.ask("SELECT slot FROM dthreading_group")
        assert does("put([bytes(500_000)] * 5)") is None
        assert group.command("backup", tmp_path / "backup").returncode == 0
        group.until(lambda: postgres.primary.ask(f"SELECT slot > {before} FROM dthreading_group"))
    group.until(lambda: postgres.primary.ask("SELECT count(DISTINCT name) FROM dthreading_snapshot") == 1)
    group.until(lambda: postgres.primary.ask("SELECT min(first) FROM dthreading_log") == before + 1)
    group.restart()
    assert does("drain() == [bytes(500_000)] * 10") is True
    postgres.primary.ask("DELETE FROM dthreading_snapshot WHERE part = 2")
    assert "is damaged" in refusal(postgres.url, tmp_path)


@pytest.mark.deep
def test_times_to_live_go_on_across_restart_from_snapshot_and_log(
    postgres: Postgres, program: Start, tmp_path: Path
) -> None:
    cache = "dthreading.Dict(name='cache')"
    with Servers(postgres.url, 1) as group:
        does, due = program(group), time.monotonic() + 2
        does(f"[{cache}.set('long', 0, ttl=1e6), {cache}.set('saved', 0, ttl=2)]")
        assert group.command("backup", tmp_path / "backup").returncode == 0
        group.until(lambda: postgres.primary.ask("SELECT slot > 1 FROM dthreading_group"))
        does(f"{cache}.increment('logged', ttl=2)")
        group.restart()
        group.until(lambda: does(f"'saved' not in {cache}"))
        assert due <= time.monotonic()
        group.until(lambda: does(f"list({cache})") == ["long"])


@pytest.mark.deep
def test_database_copy_is_separate_group(postgres: Postgres, program: Start) -> None:
    """The copy has the items, but not the members and sessions of the original, which keeps running."""
    postgres.primary.ask("CREATE DATABASE locks")
    with Servers(f"{postgres.url} dbname=locks", 1) as first:
        does = program(first)
        assert does("[lock.acquire(), put([1])]") == [True, None]
        first.stop()
        postgres.primary.ask("CREATE DATABASE copy TEMPLATE locks")
        first.start()
        with psycopg.connect(f"{postgres.url} dbname=copy") as copy:
            copy.execute("UPDATE dthreading_group SET secret = ''")
        with Servers(f"{postgres.url} dbname=copy", 1) as second:
            assert program(second)("[lock.acquire(), drain()]") == [True, [1]]
            assert descends(*(group.leader().ask("status")["cluster"] for group in (second, first)))
        assert does("[lock.release(), drain()]") == [None, [1]]


@pytest.mark.deep
def test_server_without_group_secret_is_rejected(postgres: Postgres, tmp_path: Path) -> None:
    """It is rejected even while no other server runs. Rotating the secret and the advice in the error both work."""
    with Servers(postgres.url, 1) as group:
        assert "lacks the secret of the group" in refusal(postgres.url, tmp_path)
        old, new = group.secret, bytes(range(32))
        for secrets in ((old, new), (new, old), (new,)):
            group.secret_file.write_text("".join(f"{secret.hex()}\n" for secret in secrets))
            noted = f"SELECT secret = '{Key.of(secrets[0]).group}' FROM dthreading_group"
            group.until(lambda: postgres.primary.ask(noted))
        group.restart()
    (tmp_path / "secret").write_text(old.hex())
    postgres.primary.ask(refusal(postgres.url, tmp_path).split("`")[1])
    with Servers(postgres.url, 1) as group:
        assert group.leader()


# --- commands


@pytest.mark.deep
def test_commands_and_metrics_in_database_mode(postgres: Postgres, program: Start) -> None:
    """Each command is given only the follower's address, and a follower forwards nothing."""
    with Servers(postgres.url, options=("--metrics", "127.0.0.1:0", "--election-ms", "3000")) as group:
        leader, follower = group.leader(), group.follower()
        assert "durable in the database postgres at" in follower.ready_line

        def command(*words: object) -> subprocess.CompletedProcess[str]:
            return group.command(*words, servers=follower.address)

        status = command("status")
        assert (status.returncode, status.stderr) == (0, "")
        assert "whose commits wait for no standby" in status.stdout
        listed = json.loads(command("members", "list", "--json").stdout)["members"]
        assert {row["address"] for row in listed} == {leader.address, follower.address}
        removing = command("members", "remove", "1")
        assert removing.returncode == 2
        assert "the servers that run" in removing.stderr

        does = program(group, DTHREADING_SERVERS=follower.address)
        assert does("lock.acquire()") is True
        assert does(ADD) == 2
        assert "no classes" in command("objects", "list").stdout
        assert "lock" in command("locks").stdout

        with urllib.request.urlopen(re.findall(r"http://\S+/metrics", leader.log())[0]) as page:
            metrics = page.read().decode()
        for line in ("members 2", "members_silent 0", "database_synchronous 0", "database_given_back_total 0"):
            assert f"\ndthreading_{line}" in metrics
        assert "dthreading_sync_seconds_count 0" not in metrics

        assert command("members", "transfer-leader").returncode == 0
        assert group.leader() is follower
        assert does(ADD) == 4
        group.stop(leader)
        group.until(lambda: command("status").returncode == 0)
        assert "start it with the same --database" in group.command("status").stderr
        assert "WARNING" not in group.logs().upper()


@pytest.mark.deep
def test_group_migrates_to_database_and_back(postgres: Postgres, program: Start, tmp_path: Path) -> None:
    """The address stays the same, so the client keeps working."""
    backup = tmp_path / "backup"
    with Cluster(1) as group:
        (node,), does = group.nodes, program(group)
        assert does("put([1])") is None
        assert Servers.command(group, "backup", backup).returncode == 0
        group.stop()
        assert server("--restore", backup, "--database", postgres.url).returncode == 0
        assert "holds a group already" in server("--restore", backup, "--database", postgres.url).stderr
        group.terms.database = postgres.url
        group.start()
        assert does("jobs.qsize()") == 1
        assert does("put([2])") is None

        assert Servers.command(group, "backup", backup).returncode == 0
        group.stop()
        node.data, group.terms.database = tmp_path / "data", ""
        assert server("--restore", backup, "--data-dir", node.data, "--listen", node.address).returncode == 0
        group.start()
        assert does("drain()") == [1, 2]


@pytest.mark.deep
def test_machine_version_upgrades_once_all_servers_support_it(postgres: Postgres, program: Start) -> None:
    older = Limits(machine_version=MACHINE_VERSION - 1).to_settings()
    snapshots.restore(postgres.url, Machine(Configuration("former", 1, (), older)), "former", 0)
    upgraded = f"all members support machine version {MACHINE_VERSION}"
    with postgres.primary.connect() as old:
        old.execute("SET application_name = old")
        old.execute(
            f"INSERT INTO dthreading_server VALUES (1, 'old', 'old:1', {MACHINE_VERSION - 1}, pg_backend_pid())"
        )
        with Servers(postgres.url) as group:
            does = program(group)
            assert does("put(range(20))") is None
            assert upgraded not in group.logs()
            old.close()
            group.until(lambda: upgraded in group.logs())
            assert does(ADD) == 2


@pytest.mark.every_part
@pytest.mark.deep
@pytest.mark.parametrize(
    "kinds",
    [("kill-leader", "pause", "stop", "cut", "late", "restart"), ("upload-failover", "upload-cut")],
    ids=["small state", "during uploads"],
)
def test_history_under_nemesis_is_consistent(postgres: Postgres, tmp_path: Path, kinds: tuple[str, ...]) -> None:
    """Asynchronous failover is left out: on a busy machine it may coincide with a change of leader."""
    fire = DatabaseFire(postgres, tmp_path, kinds, seed=1)
    judgement = fire.run(15)
    assert not judgement.faults, "\n\n".join([str(judgement), fire.story, *judgement.faults])
    assert judgement.calls > 0
    assert judgement.jobs > 0
