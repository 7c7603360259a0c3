# SPDX-License-Identifier: Apache-2.0
"""PostgreSQL as it is hosted: behind gateways and slow links, and with changing rights."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import psycopg
import pytest

from replicas.postgres.statements import IS_CONNECTED
from tests.replicas.postgres.gateways import gateway, pooler
from tests.replicas.postgres.lock_holder import Holder
from tests.replicas.postgres.postgres import Postgres, Servers

Start = Callable[..., Any]


@pytest.mark.deep
def test_session_pooler_is_accepted(postgres: Postgres, program: Start) -> None:
    with pooler(postgres, "pool_mode = session") as url, Servers(url) as group:
        does = program(group)
        assert does("put([1])") is None
        group.restart()
        assert does("drain()") == [1]


@pytest.mark.deep
def test_session_pooler_that_renames_connections_keeps_leader(postgres: Postgres, program: Start) -> None:
    with (
        pooler(postgres, "pool_mode = session\napplication_name_add_host = 1") as url,
        Servers(url, options=("--heartbeat-ms", "100", "--election-ms", "10000")) as group,
    ):
        ask = postgres.primary.ask
        term = ask("SELECT term FROM dthreading_group")
        Holder(program, group).has_lost_nothing()
        assert ask("SELECT term FROM dthreading_group") == term
        assert ask(f"SELECT count(*) FROM dthreading_server s WHERE EXISTS ({IS_CONNECTED})") == 2
        with psycopg.connect(url, application_name="old") as old:
            row = "SELECT 'old' AS process, pg_backend_pid() AS backend"
            assert old.execute(f"SELECT FROM ({row}) s WHERE EXISTS ({IS_CONNECTED})").rowcount == 1


@pytest.mark.deep
@pytest.mark.parametrize("place", ["config", "passfile"])
def test_refused_password_is_reported_until_its_file_has_the_new_one(
    postgres: Postgres, program: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, place: str
) -> None:
    config, passfile = tmp_path / "server.toml", tmp_path / "pgpass"
    passfile.touch(0o600)

    def write(password: str) -> None:
        login = f"password={password}" if place == "config" else f"passfile={passfile}"
        config.write_text(f'database = "{postgres.url} user=locks dbname=postgres {login}"')
        passfile.write_text(f"*:*:*:locks:{password}")

    postgres.primary.ask("CREATE ROLE locks LOGIN SUPERUSER PASSWORD 'hush-1'")
    (postgres.primary.data / "pg_hba.conf").write_text("local all locks scram-sha-256\nlocal all all trust\n")
    postgres.primary.ask("SELECT pg_reload_conf()")
    write("hush-1")
    group = Servers(postgres.url, 1)
    monkeypatch.setattr(group.nodes[0], "_group_and_storage_options", lambda: ["--config", str(config)])
    with group:
        holder = Holder(program, group)
        postgres.primary.ask("ALTER ROLE locks PASSWORD 'hush-2'")
        postgres.cut()
        refusal = 'password authentication failed for user "locks"'
        group.until(lambda: refusal in group.nodes[0].ask("status")["database_trouble"])
        group.until(lambda: any("refuses the login" in line and refusal in line for line in group.logs().splitlines()))
        status = group.command("status")
        assert refusal in status.stderr
        write("hush-2")
        holder.has_lost_nothing()
        assert "hush" not in group.logs() + status.stdout + status.stderr


@pytest.mark.deep
def test_large_item_passes_slow_gateway(postgres: Postgres, program: Start) -> None:
    """It takes longer than the timeout for silence, and than a follower waits for a heartbeat."""
    options = ("--heartbeat-ms", "100", "--election-ms", "600")
    with gateway(postgres, bytes_per_s=400_000) as url, Servers(url, options=options) as group:
        does = program(group)
        assert does("put([__import__('os').urandom(3_000_000), b'small'])") is None
        assert does("list(map(len, drain()))") == [3_000_000, 5]


@pytest.mark.deep
def test_failing_snapshot_is_reported_until_it_is_saved(postgres: Postgres, program: Start, tmp_path: Path) -> None:
    """The attempts leave no parts behind."""
    with Servers(postgres.url, 1) as group:
        assert program(group)("put([1])") is None
        postgres.primary.ask("ALTER TABLE dthreading_snapshot ADD CONSTRAINT disk_full CHECK (part = 0) NOT VALID")
        assert group.command("backup", tmp_path / "backup").returncode == 0
        group.until(lambda: "a snapshot was not saved" in group.logs())
        status = group.command("status")
        assert status.returncode == 1
        assert "disk_full" in status.stderr
        parts = "SELECT array_agg(name ORDER BY name) FROM dthreading_snapshot"
        first = postgres.primary.ask(parts)
        group.until(lambda: (now := postgres.primary.ask(parts)) != first and len(now) == len(first))
        postgres.primary.ask("ALTER TABLE dthreading_snapshot DROP CONSTRAINT disk_full")
        group.until(lambda: group.command("status").returncode == 0)
        assert postgres.primary.ask("SELECT slot > 1 FROM dthreading_group")


@pytest.mark.deep
@pytest.mark.parametrize("change", ["grant", "grant and restart", "revoke"])
def test_changed_right_to_identify_the_database_does_not_make_it_a_copy(
    postgres: Postgres, program: Start, change: str
) -> None:
    """Sessions end only if a failover cannot be ruled out, and the group keeps its id."""
    ask = postgres.primary.ask
    grant = "GRANT EXECUTE ON FUNCTION pg_current_wal_lsn() TO locks"
    ask("CREATE ROLE locks LOGIN; GRANT CREATE ON SCHEMA public TO locks")
    ask("REVOKE EXECUTE ON FUNCTION pg_current_wal_lsn() FROM PUBLIC")
    if change == "revoke":
        ask(grant)
    with Servers(f"{postgres.url} user=locks dbname=postgres", 1) as group:
        holder = Holder(program, group)
        group_id = ask("SELECT id FROM dthreading_group")
        group.stop()
        ask("REVOKE EXECUTE ON FUNCTION pg_current_wal_lsn() FROM locks" if change == "revoke" else grant)
        if change == "grant and restart":
            postgres.primary.stop()
            postgres.primary.start()
        group.start()
        assert ask("SELECT id FROM dthreading_group") == group_id
        if change == "grant":
            holder.has_lost_nothing()
        else:
            holder.has_lost_its_session()
