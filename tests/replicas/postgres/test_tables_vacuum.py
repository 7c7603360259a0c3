# SPDX-License-Identifier: Apache-2.0
"""The settings that slow down the tables' autovacuum, against a real PostgreSQL."""

from replicas.postgres import snapshots
from replicas.postgres.tables import SCHEMA, Tables
from replicas.storage import MemoryStorage
from tests.replicas.postgres.postgres import Postgres

DELAYS = """
    SELECT array_agg(option_value ORDER BY t.relname)
    FROM pg_class t JOIN pg_class toast ON toast.oid = t.reltoastrelid, pg_options_to_table(toast.reloptions)
    WHERE t.relname LIKE 'dthreading%'"""
RESET = "ALTER TABLE dthreading_log RESET (toast.autovacuum_vacuum_cost_delay)"


def start(url: str) -> None:
    snapshots.join_group(Tables(url), MemoryStorage(), "here:1", [])


def test_schema_has_the_settings_and_a_start_adds_only_missing_ones(postgres: Postgres) -> None:
    postgres.primary.ask(SCHEMA)
    assert postgres.primary.ask(DELAYS) == ["100", "100"]
    start(postgres.url)
    postgres.primary.ask(f"{RESET}; ALTER TABLE dthreading_snapshot SET (toast.autovacuum_vacuum_cost_delay = 20)")
    with postgres.dumping():
        start(postgres.url)
    assert postgres.primary.ask(DELAYS) == ["100", "20"]


def test_role_that_does_not_own_the_tables_starts_and_names_the_statement(
    postgres: Postgres, logged: list[str]
) -> None:
    start(postgres.url)
    postgres.primary.ask(f"{RESET}; CREATE ROLE locks LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO locks")
    start(f"{postgres.url} user=locks dbname=postgres")
    (warning,) = logged
    postgres.primary.ask(warning.split("`")[1])
    assert postgres.primary.ask(DELAYS) == ["100", "100"]
