# SPDX-License-Identifier: Apache-2.0
"""Chooses the schema that holds a server's group, once, when the server starts.

PostgreSQL resolves `search_path` anew for each statement. Its default is `"$user", public`, so a schema that is created
later can hide a group's tables.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from psycopg import Connection, sql

from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.process.log_output import log

__all__ = ["choose_schema"]

_HOW: Final = "name the schema in --database, as in ?options=-csearch_path%3DSCHEMA"

_SCHEMAS: Final = """
    SELECT nspname, array_position(current_schemas(false), nspname) IS NOT NULL,
        has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'UPDATE')
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relname = 'dthreading_group' AND relkind = 'r'
    ORDER BY array_position(current_schemas(false), nspname), nspname"""


class _Schema(NamedTuple):
    """A schema that has a group's tables."""

    name: str
    is_on_path: bool
    is_writable: bool


def choose_schema(connection: Connection[Any], address: str) -> str | None:
    """The schema that has the group's tables, or is to get them; None if no schema of the search path exists.

    Args:
        connection: one whose search path is still the operator's.
        address: where this server listens.

    Raises:
        FatalError: the connection string does not say which group is meant.

    """
    schemas = [_Schema(*row) for row in connection.execute(_SCHEMAS)]
    statement = "SELECT current_schema(), source = 'client' FROM pg_settings WHERE name = 'search_path'"
    ((current, is_named),) = connection.execute(statement)
    on_path = [schema.name for schema in schemas if schema.is_on_path]
    writable = [schema.name for schema in schemas if schema.is_writable]
    if on_path:
        candidates = [name for name in on_path if name in writable]
        return on_path[0] if is_named or len(candidates) < 2 else _oldest(connection, candidates, address)
    if writable and not is_named:
        raise FatalError(
            ExitCode.REFUSED,
            f"the database has a group in the schema {' and '.join(writable)}, which is not on the search path. To"
            f" serve that group, or to found another one beside it, {_HOW}",
        )
    if schemas and current is not None:
        others = " and ".join(schema.name for schema in schemas)
        log.warning("founding a new group in the schema %s; it shares no locks with the group in %s", current, others)
    return None if current is None else str(current)


def _oldest(connection: Connection[Any], names: list[str], address: str) -> str:
    """The schema whose group was founded first: the search path led there before the others existed."""

    def select(statement: str, name: str, *values: str) -> Any:
        return connection.execute(sql.SQL(statement).format(sql.Identifier(name), *values)).fetchone()

    founded = {name: row for name in names if (row := select("SELECT founded FROM {}.dthreading_group", name))}
    if not founded:
        return names[0]
    oldest = min(founded, key=founded.__getitem__)
    found = f"the search path leads to several groups, in the schemas {' and '.join(names)}"
    # Version 0.2.0 took the first one, which may have been meant.
    if oldest != names[0] and select("SELECT 1 FROM {}.dthreading_server WHERE address = {}", names[0], address):
        raise FatalError(ExitCode.REFUSED, f"{found}. {oldest} is older, but {address} has served {names[0]}: {_HOW}")
    log.warning("%s. This server takes the oldest, in %s; %s", found, oldest, _HOW)
    return oldest
