# SPDX-License-Identifier: Apache-2.0
"""Several groups in one database: a server finds its own tables, and writes to no others."""

from collections.abc import Callable
from typing import Any

import pytest

from replicas.daemon.process.exits import FatalError
from replicas.postgres import snapshots
from replicas.postgres.snapshot_rows import LeaderTerm, Pacer
from replicas.postgres.tables import Tables, Upload
from replicas.storage import MemoryStorage
from tests.replicas.postgres.postgres import Postgres, Servers

pytestmark = pytest.mark.deep


def enter(postgres: Postgres, search_path: str = "", address: str = "new:1") -> Tables:
    """Does what a starting server does."""
    tables = Tables(f"{postgres.url} options=-csearch_path={search_path}" if search_path else postgres.url)
    snapshots.join_group(tables, MemoryStorage(), address, [])
    return tables


def contents(postgres: Postgres) -> list[Any]:
    names = ("group", "log", "snapshot", "server", "beat")
    return [
        postgres.primary.ask(f"SELECT array_agg(t::text) FROM (TABLE public.dthreading_{name}) t") for name in names
    ]


def test_schema_of_role_does_not_hide_older_group(postgres: Postgres, caplog: pytest.LogCaptureFixture) -> None:
    first = enter(postgres)
    snapshot = first.load()
    postgres.primary.ask("CREATE SCHEMA postgres")
    second = enter(postgres, "postgres", "second:1")
    assert "creating a new group in the schema postgres" in caplog.text
    assert second.group != first.group
    assert first.load() == snapshot
    assert enter(postgres).group == first.group
    assert "leads to several groups" in caplog.text
    assert enter(postgres, "postgres,public", "second:1").group == second.group
    with pytest.raises(FatalError, match="public is older, but second:1 has served postgres"):
        enter(postgres, address="second:1")


def test_group_is_founded_beside_another_only_in_named_schema(postgres: Postgres) -> None:
    postgres.primary.ask('CREATE SCHEMA "Our-locks"')
    first = enter(postgres, '"Our-locks"')
    with pytest.raises(FatalError, match="has a group in the schema Our-locks"):
        enter(postgres)
    assert enter(postgres, "public").group != first.group


def test_group_of_another_role_does_not_prevent_founding(postgres: Postgres) -> None:
    first = enter(postgres)
    postgres.primary.ask("CREATE ROLE other LOGIN; CREATE SCHEMA theirs AUTHORIZATION other")
    postgres.primary.ask("ALTER ROLE other SET search_path = theirs")
    postgres.url += " user=other dbname=postgres"
    assert enter(postgres).group != first.group


def test_snapshot_is_not_saved_over_another_group(postgres: Postgres, monkeypatch: pytest.MonkeyPatch) -> None:
    """Neither on a connection that was open when the tables changed, nor on a new one."""
    tables = enter(postgres)
    header = snapshots.load(tables, MemoryStorage())._replace(slot=9)
    connection = tables.connect()
    postgres.primary.ask("UPDATE dthreading_group SET id = 'another', term = 1, leader = 1")
    before = contents(postgres)
    with pytest.raises(FatalError, match="holds another group now"):
        tables.save(Upload(LeaderTerm(1, 1), Pacer(waits=True)), header, b"state")
    monkeypatch.setattr(tables, "connect", lambda: connection)
    assert not tables.save(Upload(LeaderTerm(1, 1), Pacer(waits=True)), header, b"state")
    assert contents(postgres) == before


def test_log_is_not_written_to_another_group(postgres: Postgres, program: Callable[..., Any]) -> None:
    """The group changes while an append waits for its row, and has the same term, leader and end of the log."""
    with Servers(postgres.url, 1, options=("--election-ms", "10000")) as group:
        does = program(group)
        assert does("put([1])") is None
        with postgres.primary.connect() as connection, connection.transaction():
            connection.execute("UPDATE dthreading_group SET id = 'another'")
            does.begin("put([2])")
            group.until(lambda: postgres.primary.ask("SELECT count(*) FROM pg_locks WHERE NOT granted"))
            last = postgres.primary.ask("SELECT max(last) FROM dthreading_log")
        assert group.nodes[0].wait() == 1
        assert "holds another group now" in group.logs()
        assert postgres.primary.ask("SELECT max(last) FROM dthreading_log") == last
