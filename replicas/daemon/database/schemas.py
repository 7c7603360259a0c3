# SPDX-License-Identifier: Apache-2.0
"""Chooses the schema that holds a server's group, once, when the server starts.

PostgreSQL resolves `search_path` anew for each statement. Its default is `"$user", public`, so a schema that is created
later can hide a group's tables.
"""

from typing import Final, NamedTuple

from psycopg import Connection, sql
from psycopg.rows import TupleRow

from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.process.log_output import log

__all__ = ["choose_schema"]

_ADVICE: Final = "name the schema in --database, as in ?options=-csearch_path%3DSCHEMA"

_SCHEMAS: Final = """
    SELECT nspname, array_position(current_schemas(false), nspname) IS NOT NULL,
        has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'UPDATE')
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relname = 'dthreading_group' AND relkind = 'r'
    ORDER BY array_position(current_schemas(false), nspname), nspname"""
"""Selects a `_Schema` for each schema that has a group's tables, in the order of the search path."""


class _Schema(NamedTuple):
    """A schema that has a group's tables."""

    name: str
    is_on_path: bool
    is_writable: bool


def choose_schema(connection: Connection[TupleRow], address: str) -> str | None:
    """The schema that has the group's tables, or is to get them; None if no schema of the search path exists.

    A group on the search path is used. A writable group elsewhere suggests that the path has changed by accident, so a
    new group is founded beside it only if the connection string sets the path explicitly.

    Args:
        connection: a connection whose search path we have not changed.
        address: where this server listens.

    Raises:
        FatalError: the connection string does not say which group is meant.

    """
    schemas = [_Schema(*row) for row in connection.execute(_SCHEMAS)]
    statement = "SELECT current_schema(), source = 'client' FROM pg_settings WHERE name = 'search_path'"
    ((current_schema, is_path_explicit),) = connection.execute(statement)
    on_path = [schema.name for schema in schemas if schema.is_on_path]
    writable = [schema.name for schema in schemas if schema.is_writable]
    if on_path:
        candidates = [name for name in on_path if name in writable]
        if is_path_explicit or len(candidates) < 2:
            return on_path[0]
        return _choose_oldest(connection, candidates, address)
    if writable and not is_path_explicit:
        raise FatalError(
            ExitCode.REFUSED,
            f"the database has a group in the schema {' and '.join(writable)}, which is not on the search path. To"
            f" serve that group, or to found another one beside it, {_ADVICE}",
        )
    if current_schema is None:
        return None
    if schemas:
        others = " and ".join(schema.name for schema in schemas)
        log.warning(
            "founding a new group in the schema %s; it shares no locks with the group in %s", current_schema, others
        )
    return str(current_schema)


def _choose_oldest(connection: Connection[TupleRow], names: list[str], address: str) -> str:
    """The schema whose group was founded first: the search path led there before the others existed.

    `names` are in the order of the search path. The first is returned if none has a group's row yet.

    Raises:
        FatalError: the server at `address` has served the first group, which is not the oldest.

    """

    def select(statement: str, schema: str, *values: str) -> TupleRow | None:
        """Returns the first row, if any. The first `{}` is the schema; psycopg quotes `values` as literals."""
        return connection.execute(sql.SQL(statement).format(sql.Identifier(schema), *values)).fetchone()

    founded_at = {}
    for name in names:
        if row := select("SELECT founded FROM {}.dthreading_group", name):
            (founded_at[name],) = row
    first = names[0]
    if not founded_at:
        return first
    oldest = min(founded_at, key=lambda name: founded_at[name])
    problem = f"the search path leads to several groups, in the schemas {' and '.join(names)}"
    # Release 0.2.0 chose the first schema on the path. A server that has served that group must not switch silently.
    if oldest != first and select("SELECT 1 FROM {}.dthreading_server WHERE address = {}", first, address):
        raise FatalError(ExitCode.REFUSED, f"{problem}. {oldest} is older, but {address} has served {first}: {_ADVICE}")
    log.warning("%s. This server takes the oldest, in %s; %s", problem, oldest, _ADVICE)
    return oldest
