# SPDX-License-Identifier: Apache-2.0
"""Statements that reach the database after their sender has given up must not damage the group's snapshot."""

from __future__ import annotations

from typing import Any

import pytest

from replicas.daemon.database import saved_states
from replicas.daemon.database.dialing import DatabaseConnection
from replicas.daemon.database.pacing import Pacer
from replicas.daemon.database.snapshot_rows import LeaderTerm
from replicas.daemon.database.tables import Tables, Upload
from replicas.storage import MemoryStorage
from tests.replicas.daemon.database.postgres import Postgres

pytestmark = pytest.mark.deep


@pytest.mark.parametrize("waits", [False, True])
def test_late_delete_spares_later_upload(postgres: Postgres, monkeypatch: pytest.MonkeyPatch, waits: bool) -> None:
    """Each DELETE is repeated before every later statement, through two uploads in each of two terms."""
    tables = Tables(postgres.url)
    saved_states.join_group(tables, MemoryStorage(), "new:1", [])
    header = saved_states.load(tables, MemoryStorage())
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
