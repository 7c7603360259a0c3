# SPDX-License-Identifier: Apache-2.0
"""The deletion of old rows: late statements must not damage the snapshot, and a long log must need no extra space."""

from typing import Any

import pytest

from replicas.postgres import snapshots
from replicas.postgres.connecting import DatabaseConnection
from replicas.postgres.snapshot_rows import LeaderTerm, Pacer, delete_log
from replicas.postgres.tables import Tables, Upload
from replicas.storage import MemoryStorage
from tests.replicas.postgres.postgres import Postgres

pytestmark = pytest.mark.deep


@pytest.mark.parametrize("waits", [False, True])
def test_late_delete_spares_later_upload(postgres: Postgres, monkeypatch: pytest.MonkeyPatch, waits: bool) -> None:
    """Each DELETE is repeated before every later statement, through two uploads in each of two terms."""
    tables = Tables(postgres.url)
    snapshots.join_group(tables, MemoryStorage(), "new:1", [])
    header = snapshots.load(tables, MemoryStorage())
    postgres.primary.ask("INSERT INTO dthreading_snapshot VALUES ('abandoned', 0, '')")
    execute = DatabaseConnection.execute_for_group
    deletes: list[tuple[str, dict[str, object]]] = []

    def execute_after_deletes(connection: DatabaseConnection, statement: str, **values: object) -> Any:
        for delete, parameters in deletes:
            execute(connection, delete, **parameters)
        if "DELETE" in statement:
            deletes.append((statement, values))
        return execute(connection, statement, **values)

    monkeypatch.setattr(DatabaseConnection, "execute_for_group", execute_after_deletes)
    for term in (1, 1, 2, 2):
        postgres.primary.ask(f"UPDATE dthreading_group SET term = {term}, leader = 1")
        header = header._replace(slot=header.slot + 1)
        assert tables.save(Upload(LeaderTerm(term, 1), Pacer(waits=waits)), header, b"state")
        assert tables.load() == (header.encode(), b"state")
        assert postgres.primary.ask("SELECT count(DISTINCT name) FROM dthreading_snapshot") == 1


def test_delete_log_needs_no_temporary_file(postgres: Postgres) -> None:
    """The table has no statistics, so PostgreSQL would rather sort its rows than read them in the index's order."""
    tables = Tables(postgres.url)
    snapshots.join_group(tables, MemoryStorage(), "new:1", [])
    postgres.primary.ask("ALTER TABLE dthreading_log SET (autovacuum_enabled = off)")
    rows = "SELECT slot, slot, 0, repeat('x', 1500)::bytea FROM generate_series(1, 6001) slot"
    postgres.primary.ask(f"INSERT INTO dthreading_log {rows}")
    postgres.primary.ask("ALTER ROLE postgres SET temp_file_limit = 0")
    with tables.connect() as connection:
        delete_log(connection, 6000, Pacer(waits=True))
    assert postgres.primary.ask("SELECT array_agg(last) FROM dthreading_log") == [6001]
