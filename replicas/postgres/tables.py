# SPDX-License-Identifier: Apache-2.0
"""Defines the PostgreSQL tables of a group, and the blocking operations on them: starting a server, and snapshots.

- `dthreading_group` has one row: the group's id, its term and leader, and the name and slot of its snapshot.
- `dthreading_log` has a row for each batch of entries, from the slot `first` to the slot `last`.
- `dthreading_snapshot` has snapshots in numbered parts. Part 0 is the header.
- `dthreading_server` lists the servers, each with the PostgreSQL backend of its log connection. One more row is the
  note that `statements.py` describes.
- The sequence `dthreading_beat` counts the leader's heartbeats.

`consensus/requests.py` defines term, doubt, chain and location. `statements.py` has the SQL of the log, and
`snapshot_rows.py` that of snapshots. A running daemon never calls `Tables` on its loop's thread, since the calls block.
"""

# ruff: noqa: S608 - statements are put together of constants, and values are parameters

import contextlib
import threading
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

import psycopg
from psycopg import Connection, sql
from psycopg.rows import TupleRow

from dthreading.wire.versions import MACHINE_VERSION
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.process.log_output import log
from replicas.postgres import snapshot_rows
from replicas.postgres.connecting import DatabaseConnection, DatabaseDialer, closing_on_error, first_row
from replicas.postgres.consensus.requests import Location, are_related
from replicas.postgres.snapshot_rows import Pacer
from replicas.postgres.statements import HOLDS_OUR_GROUP, IS_CONNECTED, NOTE_ID, STATEMENTS, restarted_from
from replicas.storage import SnapshotHeader

# --- Choosing the schema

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

    A server chooses its schema once, when it starts. PostgreSQL would resolve `search_path` anew for each statement.
    Its default is `"$user", public`, so a schema that is created later could hide the group's tables.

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
            f" serve that group, or to create another one beside it, {_ADVICE}",
        )
    if current_schema is None:
        return None
    if schemas:
        others = " and ".join(schema.name for schema in schemas)
        log.warning(
            "creating a new group in the schema %s; it shares no locks with the group in %s", current_schema, others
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


# --- The tables

FORMAT: Final = 1
"""The version of the schema. A server leaves tables of an unknown version alone."""

_VACUUM_DELAY: Final = "autovacuum_vacuum_cost_delay"

_SLOW_VACUUM: Final = {
    table: f"ALTER TABLE {table} SET (toast.{_VACUUM_DELAY} = 100)"
    for table in ("dthreading_log", "dthreading_snapshot")
}
"""The statement that slows down the autovacuum of each table's large values, as far as PostgreSQL allows.

With data checksums, a vacuum after a checkpoint writes whole pages to the WAL. At full speed that is several times the
group's data at once, and keepalives wait until a synchronous standby has received it.
"""

SCHEMA: Final = f"""\
CREATE TABLE dthreading_group (
    one boolean PRIMARY KEY DEFAULT true CHECK (one),
    format integer NOT NULL DEFAULT {FORMAT},
    id text NOT NULL,
    founded timestamptz NOT NULL DEFAULT now(),
    secret text NOT NULL DEFAULT '',
    term bigint NOT NULL,
    leader integer NOT NULL DEFAULT 0,
    doubt integer NOT NULL DEFAULT 0,
    system text NOT NULL,
    timeline text NOT NULL,
    synchronous boolean NOT NULL DEFAULT false,
    snapshot text NOT NULL,
    slot bigint NOT NULL,
    chain bigint NOT NULL
);
CREATE TABLE dthreading_log (
    last bigint PRIMARY KEY, first bigint NOT NULL, chain bigint NOT NULL, entries bytea NOT NULL
);
CREATE TABLE dthreading_snapshot (name text, part integer, contents bytea NOT NULL, PRIMARY KEY (name, part));
CREATE TABLE dthreading_server (
    id integer PRIMARY KEY, process text NOT NULL, address text NOT NULL, version integer NOT NULL, backend integer
);
CREATE SEQUENCE dthreading_beat;
ALTER TABLE dthreading_log ALTER entries SET STORAGE EXTERNAL;
ALTER TABLE dthreading_snapshot ALTER contents SET STORAGE EXTERNAL;
{_SLOW_VACUUM["dthreading_log"]};
{_SLOW_VACUUM["dthreading_snapshot"]};
"""
"""Created once. Altering a column at each start would wait for a running pg_dump, and block all appends meanwhile."""


@dataclass(frozen=True)
class Upload:
    """One attempt to save a snapshot."""

    leader: snapshot_rows.LeaderTerm
    pacer: Pacer
    renews: bool = False
    """Whether the snapshot has ended all sessions after a loss, so that storing it clears the doubt."""
    abandoned: threading.Event = field(default_factory=threading.Event)
    """Another thread sets this event to make the attempt fail."""


class Tables:
    """The tables of one group. A method connects anew unless it is given a connection, and may raise `psycopg.Error`.

    Args:
        url: a libpq connection string.
        config: the file that has `url`, from which each connection takes the current password.

    Raises:
        FatalError: the connection string is invalid.

    """

    def __init__(self, url: str, config: Path | None = None) -> None:
        self._dialer = DatabaseDialer(url, config)
        self.group = ""
        """The id of this server's group, once it is known. Tables that hold an unrelated group are refused."""
        self._unfinished_name = ""  # the name of a snapshot whose upload has raised; empty matches no snapshot
        self._upload_term = 0  # the last term in which an upload has begun

    @property
    def name(self) -> str:
        """The name of the database that answered last, for messages."""
        return self._dialer.name

    @property
    def is_exposed(self) -> bool:
        """Whether that database is remote and its certificate is not verified."""
        return self._dialer.is_exposed

    def connect(self) -> DatabaseConnection:
        """A new connection to the group's tables.

        Raises:
            FatalError: the database is unsuitable, or holds another group now.

        """
        connection = self._dialer.connect()
        if self.group:
            with closing_on_error(connection):
                connection.group = self._checked_group(connection)
        return connection

    def _checked_group(self, connection: DatabaseConnection) -> str:
        """Returns the stored id of the group, after checking that it is our group, or one related by a restore."""
        ours = self.group
        stored = _first_text(connection, "SELECT id FROM dthreading_group")
        if not stored:
            raise psycopg.OperationalError("the table dthreading_group is empty")
        if not are_related(stored, ours):
            message = f"the database holds another group now, {stored}, and not {ours}: start this replica again"
            raise FatalError(ExitCode.FAILED, message)
        return stored

    # --- starting a server

    def set_up(self, address: str = "") -> bool:
        """Chooses the schema for good, and creates the tables if they are missing. Returns whether they hold a group.

        Args:
            address: where this server listens; empty for a restore, which starts no server.

        """
        self.fix_schema(address)
        with self.connect() as connection:
            _create_missing_tables(connection)
            row = first_row(connection, "SELECT format FROM dthreading_group")
            if not row:
                self._require_empty_log(connection)
                return False
            if row != (FORMAT,):
                raise FatalError(
                    ExitCode.REFUSED,
                    f"a newer version has made the tables in {self.name}: upgrade dthreading on this host",
                )
            _slow_down_vacuum(connection)
            return True

    def fix_schema(self, address: str = "") -> None:
        """Chooses the schema for good. It is the search path of all later connections."""
        if self._dialer.schema is None:
            with self.connect() as connection:
                self._dialer.schema = choose_schema(connection, address)

    def _require_empty_log(self, connection: DatabaseConnection) -> None:
        """Refuses tables that have a log but no group, since a new group would take that log for its own."""
        # This is one statement, because another server may found the group and append to its log at any moment.
        statement = "SELECT FROM dthreading_log WHERE NOT EXISTS (SELECT FROM dthreading_group) LIMIT 1"
        if connection.execute(statement).rowcount:
            raise FatalError(
                ExitCode.REFUSED,
                f"the tables in {self.name} have a log, but dthreading_group has lost its row. If a server still runs,"
                " make a backup now (`dthreading backup FILE`). Restore a backup of the database, or one of the group"
                " into an empty schema (--restore)",
            )

    def create_group(self, header: SnapshotHeader, contents: bytes) -> bool:
        """Founds a group with this snapshot. Returns False if there is a group already."""
        with self.connect() as connection:
            connection.group = header.configuration.cluster
            name = snapshot_rows.new_name()
            is_created = False
            pacer = Pacer(waits=False)
            if snapshot_rows.write_parts(connection, name, header, contents, pacer):
                is_created = snapshot_rows.insert_group(connection, name, header, location_of(connection))
            if not is_created:
                snapshot_rows.delete_parts(connection, name, pacer)
            return is_created

    def claim_secret(self, name: str) -> str:
        """Records this name (`Key.group`) if the group has no secret yet. Returns the name of the group's secret."""
        with self.connect() as connection:
            statement = "UPDATE dthreading_group SET secret = %s WHERE id = %s AND secret = ''"
            connection.execute(statement, (name, connection.group))
            return _first_text(connection, "SELECT secret FROM dthreading_group")

    def record_secret(self, term: int, name: str) -> None:
        """Records the leader's secret as the group's."""
        with self.connect() as connection:
            statement = "UPDATE dthreading_group SET secret = %s WHERE id = %s AND term = %s AND secret <> %s"
            connection.execute(statement, (name, connection.group, term, name))

    def register(self, address: str) -> int:
        """Registers this server under an id above all others, and returns it.

        Disconnected servers are removed; they register again on return.
        Ids are at least the group's age in seconds, so they also exceed those that a restored backup has forgotten.
        """
        insert = f"""
            INSERT INTO dthreading_server SELECT greatest(max(id), (
                SELECT floor(extract(epoch FROM now() - founded)) FROM dthreading_group
            ), 0) + 1, %(process)s, %(address)s, {MACHINE_VERSION}, pg_backend_pid()
            FROM dthreading_server HAVING {HOLDS_OUR_GROUP} ON CONFLICT DO NOTHING RETURNING id"""
        process = self._dialer.application_name
        with self.connect() as connection:
            while True:
                row = connection.execute_for_group(insert, process=process, address=address).fetchone()
                if row is not None:
                    break
                # Another server has taken that id at the same moment, or the group has changed.
                connection.group = self._checked_group(connection)
            (replica,) = row
            _delete_disconnected_servers(connection, below=replica)
            return int(replica)

    def connect_log(self, replica: int, address: str) -> tuple[DatabaseConnection, Location]:
        """Opens the connection for `STATEMENTS`, by which the others see that this replica is there."""
        self._dialer.forget_gateways()
        connection = self.connect()
        with closing_on_error(connection):
            self._register_backend(connection, replica, address)
            _prepare_statements(connection)
            return connection, location_of(connection)

    def _register_backend(self, connection: DatabaseConnection, replica: int, address: str) -> None:
        """Records the connection's backend in this server's row, which is inserted again if it was removed."""
        statement = f"""
            INSERT INTO dthreading_server AS s
            SELECT %(id)s, %(process)s, %(address)s, {MACHINE_VERSION}, pg_backend_pid() WHERE {HOLDS_OUR_GROUP}
            ON CONFLICT (id) DO UPDATE SET backend = excluded.backend WHERE s.process = excluded.process"""
        process = self._dialer.application_name
        if connection.execute_for_group(statement, id=replica, process=process, address=address).rowcount:
            return
        # Nothing was written: either the group's id has changed, or the row belongs to another process.
        if self._checked_group(connection) != connection.group:
            raise psycopg.OperationalError("its group has just taken a new id")
        message = f"the database has forgotten replica {replica}, and has given its id to another one"
        raise FatalError(ExitCode.FAILED, f"{message}: start this one again")

    def send_heartbeat(self, connection: DatabaseConnection, replica: int) -> None:
        """Advances the count of heartbeats, if that replica leads."""
        statement = "SELECT nextval('dthreading_beat') FROM dthreading_group WHERE id = %s AND leader = %s"
        connection.execute(statement, (self.group, replica))

    # --- snapshots

    def load(self) -> tuple[bytes, bytes]:
        """The encoded header and the contents of the group's snapshot. Both are empty if its rows are missing."""
        statement = "SELECT contents FROM dthreading_snapshot JOIN dthreading_group ON name = snapshot ORDER BY part"
        with self.connect() as connection:
            parts = [part for (part,) in connection.execute(statement, binary=True)]
        if not parts:
            return b"", b""
        header, *contents = parts
        return header, b"".join(contents)

    def save(self, upload: Upload, header: SnapshotHeader, contents: bytes) -> bool:
        """Makes this the group's snapshot. Returns False if the replica's term is over, or there is a newer one.

        No transaction stays open between two statements: a new leader would wait for a process that has stalled.
        """
        leader, pacer = upload.leader, upload.pacer
        with self.connect() as connection:
            connection.abandoned = upload.abandoned
            previous_row = first_row(connection, "SELECT slot FROM dthreading_group")
            name = snapshot_rows.new_name()
            if leader.term != self._upload_term:
                # Earlier leaders may have left parts. Later in the term this would be unsafe, since a `switch_to` of
                # ours that has raised may still commit.
                snapshot_rows.delete_unused(connection, name, leader, pacer)
                self._upload_term = leader.term
            is_saved = False
            if self._upload(connection, name, header, contents, pacer):
                is_saved = snapshot_rows.switch_to(connection, name, header, leader, renews=upload.renews)
            snapshot_rows.delete_unused(connection, name, leader, pacer)
            if is_saved:
                # Keep the log since the previous snapshot, so that followers that are slightly behind need no snapshot.
                (previous_slot,) = previous_row
                snapshot_rows.delete_log(connection, previous_slot, pacer)
            return is_saved

    def _upload(
        self, connection: DatabaseConnection, name: str, header: SnapshotHeader, contents: bytes, pacer: Pacer
    ) -> bool:
        """Like `write_parts`, after deleting the parts of our last failed attempt, which may have lacked space."""
        snapshot_rows.delete_parts(connection, self._unfinished_name, pacer)
        self._unfinished_name = name
        is_whole = snapshot_rows.write_parts(connection, name, header, contents, pacer)
        # From here on the parts must be kept: `switch_to` may commit even if it raises.
        self._unfinished_name = ""
        return is_whole


def _create_missing_tables(connection: DatabaseConnection) -> None:
    select_if_missing = "SELECT WHERE to_regclass('dthreading_group') IS NULL"
    if connection.execute(select_if_missing).rowcount:
        # Servers may start together. A session-level lock lets the second check run in a new transaction, which sees
        # any tables that the lock's previous holder has created. Closing the connection releases the lock.
        connection.execute("SELECT pg_advisory_lock(hashtext('dthreading_group'))")
        if connection.execute(select_if_missing).rowcount:
            connection.execute(SCHEMA)


def _slow_down_vacuum(connection: DatabaseConnection) -> None:
    """Applies `_SLOW_VACUUM` to tables that have no such setting. Its lock conflicts with no append and no pg_dump."""
    select_setting = """
        SELECT FROM pg_class t JOIN pg_class toast ON toast.oid = t.reltoastrelid, pg_options_to_table(toast.reloptions)
        WHERE t.oid = %s::regclass AND option_name = %s"""
    for table, statement in _SLOW_VACUUM.items():
        if connection.execute(select_setting, (table, _VACUUM_DELAY)).rowcount:
            continue
        try:
            connection.execute(statement)
        except (psycopg.errors.InsufficientPrivilege, psycopg.errors.LockNotAvailable) as error:
            log.warning(
                "a vacuum of %s may delay all calls, since it could not be slowed down (%s): as its owner, run `%s`",
                table,
                error.diag.message_primary,
                statement,
            )


def _delete_disconnected_servers(connection: DatabaseConnection, below: int) -> None:
    """Deletes the rows of the servers with lower ids than `below` that are no longer connected."""
    is_gone = f"id <> {NOTE_ID} AND NOT EXISTS ({IS_CONNECTED})"
    statement = f"DELETE FROM dthreading_server s WHERE id < %(id)s AND {is_gone} AND {HOLDS_OUR_GROUP}"
    connection.execute_for_group(statement, id=below)


def _prepare_statements(connection: DatabaseConnection) -> None:
    """Prepares `STATEMENTS`, and makes their commits wait for the standby, however long that takes."""
    connection.execute("SET synchronous_commit = on; SET lock_timeout = 0; SET plan_cache_mode = force_generic_plan")
    with contextlib.suppress(psycopg.errors.InvalidParameterValue):  # not on all systems
        connection.execute("SET client_connection_check_interval = '1s'")
    for name, text in STATEMENTS.items():
        connection.execute(f"PREPARE dthreading_{name} AS {text}")


def location_of(connection: DatabaseConnection) -> Location:
    """Identifies the database. Where a managed service hides that, each restart counts as a failover."""
    # Restoring a dump changes the table's oid, and copying the database changes the database's.
    statement = """
        SELECT oid || '/' || 'dthreading_group'::regclass::oid, extract(epoch FROM pg_postmaster_start_time())::text
        FROM pg_database WHERE datname = current_database()"""
    oids, started = first_row(connection, statement)
    timeline_sql = "substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)"  # a WAL file's name begins with its timeline
    try:
        system, timeline = first_row(connection, f"SELECT system_identifier, {timeline_sql} FROM pg_control_system()")
    except psycopg.ProgrammingError, psycopg.NotSupportedError, psycopg.errors.ObjectNotInPrerequisiteState:
        return Location(f"/{oids}", started, started)
    return Location(f"{system}/{oids}", timeline, started, restarted_from(connection))


def _first_text(connection: DatabaseConnection, statement: str) -> str:
    """Returns the only value of the statement's first row, or "" if there is no row."""
    (text,) = first_row(connection, statement) or ("",)
    return str(text)
