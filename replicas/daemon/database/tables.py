# SPDX-License-Identifier: Apache-2.0
"""The PostgreSQL schema and all SQL statements. `Tables` blocks, so it is used beside the daemon's loop."""

# ruff: noqa: S608 - statements are put together of constants, and values are parameters

from __future__ import annotations

import contextlib
import os
import re
import secrets
import ssl
import time
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import Any, Final

import psycopg
from psycopg import pq, sql
from psycopg.conninfo import conninfo_to_dict

from replicas.daemon.database.schemas import choose_schema
from replicas.daemon.database.silence import Silence
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.settings.address import Address
from replicas.database.requests import Doubt, Location, are_related
from replicas.objects.machine_limits import MACHINE_VERSION
from replicas.storage import SnapshotHeader

__all__ = ["SCHEMA", "SETTINGS", "UPLOAD_TIMEOUT", "DatabaseConnection", "Tables", "reason"]

FORMAT: Final = 1
"""The version of the schema. A server leaves tables of an unknown version alone."""

OLDEST_POSTGRESQL: Final = 14
"""The first version with `idle_session_timeout` and `client_connection_check_interval`."""

PART_BYTES: Final = 4 * 1024 * 1024
"""The most of a snapshot in one row: a value is limited to 1 GB, and is copied several times on its way."""

SILENCE_S: Final = 10
"""A blocking statement is given up when no byte has moved for so long. TCP does not notice a database that freezes."""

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
"""
"""Created once. Altering a table at each start would wait for a running pg_dump, and block all appends meanwhile."""

DEFAULTS: Final = {
    "connect_timeout": "2",
    "keepalives_idle": "5",
    "keepalives_interval": "2",
    "tcp_user_timeout": "15000",
}
"""Keep threads from waiting long for a dead host. The operator's own values win."""

SETTINGS: Final = {
    # Only the log is waited for, and its commits take all before them to the standby. See `Tables.connect_log`.
    "synchronous_commit": "local",
    # A writer that has waited for another one looks at the row again, and does not fail.
    "default_transaction_isolation": "read committed",
    # We enforce timeouts ourselves.
    "statement_timeout": "0",
    # But a backend that waits for a lock would not see that we have given up: each try would leave one behind.
    "lock_timeout": f"{SILENCE_S // 2}s",
    # Each server reads several times a second: one that stalls, or whose host is gone, soon stops being a member.
    "idle_session_timeout": "30s",
    # The log's statements have one good plan, which must not depend on how short the log was when it was made.
    "enable_seqscan": "off",
    "jit": "off",
    # See `PostgresLink`.
    "client_min_messages": "warning",
}
"""Set on each connection, overriding those of the role and the database."""

UPLOAD_TIMEOUT: Final = "15min"
"""The `idle_session_timeout` before a large statement: a session counts as idle until all of it has arrived."""

CERTIFICATE_BUNDLES: Final = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
)
"""Where Debian, Red Hat, SUSE and Alpine keep the trusted authorities, for a Python that does not know the place."""

_UNESCAPED_PASSWORD: Final = re.compile(r"postgres(ql)?://[^?]*[/@][^?]*@")
"""Matches a password with an unescaped / or @. libpq takes its parts for host, port or database, and shows them in
errors.
"""

_CONNECTED: Final = """
    SELECT FROM pg_stat_get_activity(s.backend)
    WHERE application_name = s.process AND datid = (SELECT oid FROM pg_database WHERE datname = current_database())"""
_SYNCHRONOUS: Final = "(current_setting('synchronous_standby_names') <> '')"

# Every write names the group, since the tables may be replaced under a connection.
_OURS: Final = "NOT EXISTS (SELECT FROM dthreading_group WHERE id <> %(group)s)"
_TERM: Final = "id = $1::text AND term = $2::bigint"

# The row is locked, and gets no new version: while a backup runs for hours no chain of versions grows. The lock is
# written to the WAL, so its commit waits for the standby. A leader whose commits wait no longer has to take a new term.
_IN_TERM: Final = f"FROM dthreading_group WHERE {_TERM} AND synchronous = {_SYNCHRONOUS}"
_BEHIND: Final = "(slot = $3::bigint - 1 OR EXISTS (SELECT FROM dthreading_log WHERE last = $3::bigint - 1))"
_INSERT: Final = "INSERT INTO dthreading_log SELECT $4::bigint, $3::bigint, $5::bigint, $6::bytea"

BUSY_S: Final = 3
"""For this long a running statement of the leader counts as a sign of life. No longer, since a backend that waits for a
standby outlives its client.
"""

READ_BATCHES: Final = 512
READ_BYTES: Final = 1024 * 1024
"""A read ends with the batch that reaches either limit, since all of it is applied in one iteration."""

STATEMENTS: Final = {
    "append": f"{_INSERT} {_IN_TERM} AND {_BEHIND} FOR SHARE",
    "begin": f"""
        WITH begun AS (UPDATE dthreading_group SET doubt = 0 WHERE {_TERM} AND {_BEHIND} RETURNING 1)
        {_INSERT} FROM begun""",
    "confirm": f"SELECT {_IN_TERM} FOR SHARE",
    "take": f"""
        UPDATE dthreading_group SET term = $3::bigint, leader = $4::integer, doubt = greatest(doubt, $5::integer),
            system = $6::text, timeline = $7::text, synchronous = {_SYNCHRONOUS}
        WHERE {_TERM}""",
    # Three kinds of rows: the group's, then servers, then batches. Their columns are of the same types.
    "read": f"""
        SELECT 0, ARRAY[g.term, g.leader, g.doubt, g.synchronous::integer, {_SYNCHRONOUS}::integer,
                g.slot, greatest(l.last, g.slot), CASE WHEN l.last > g.slot THEN l.chain ELSE g.chain END,
                CASE WHEN g.id = $1::text AND g.leader = $3::integer THEN nextval('dthreading_beat')
                    ELSE (SELECT last_value * is_called::integer FROM dthreading_beat) END,
                (SELECT count(*) FROM dthreading_server s WHERE s.id = g.leader AND EXISTS (
                    {_CONNECTED} AND state = 'active' AND wait_event_type IS DISTINCT FROM 'Client'
                    AND state_change > now() - interval '{BUSY_S} s'))]::text,
            convert_to(concat_ws(E'\\n', g.id, g.system, g.timeline, g.tableoid), 'UTF8'), 0::bigint AS place
        FROM dthreading_group g LEFT JOIN (SELECT last, chain FROM dthreading_log ORDER BY last DESC LIMIT 1) l ON true
        UNION ALL
        SELECT 1, ARRAY[id, version]::text, convert_to(address, 'UTF8'), id
        FROM dthreading_server s WHERE EXISTS ({_CONNECTED})
        UNION ALL
        SELECT 2, ARRAY[first, last, chain]::text, entries, last FROM (
            SELECT *, sum(octet_length(entries)) OVER (ORDER BY last) - octet_length(entries) AS before
            FROM dthreading_log WHERE last > $2::bigint ORDER BY last LIMIT {READ_BATCHES}
        ) l WHERE before < {READ_BYTES}
        ORDER BY 1, place""",
}
"""The requests of `replicas.database.requests`: each is one statement, and so one transaction. The first
parameter is the id of the group.
"""


class DatabaseConnection(psycopg.Connection[tuple[Any, ...]]):
    """A connection on which nothing blocks for ever: see `SILENCE_S`."""

    fell_silent: Callable[[], None]
    group = ""
    """The id of the group that was last seen on this connection. Writes are conditional on it."""

    def wait(self, gen: Generator[Any, Any, Any], *arguments: Any, **options: Any) -> Any:
        """All that blocks goes through here; `gen` is told several times a second whether the socket is ready."""

        def watched() -> Generator[Any, Any, Any]:
            try:
                awaited, silence = next(gen), Silence(self.pgconn.socket, time.monotonic())
                while (ready := (yield awaited)) or silence.seconds(time.monotonic()) < SILENCE_S:
                    awaited = gen.send(ready)
                    if ready:
                        silence.since_s = time.monotonic()
            except StopIteration as end:
                return end.value
            raise TimeoutError

        try:
            return super().wait(watched(), *arguments, **options)
        except TimeoutError:
            self.close()
            self.fell_silent()
            raise psycopg.OperationalError(f"it has not answered within {SILENCE_S} s") from None


def reason(error: Exception) -> str:
    """What libpq says, in one line."""
    return " ".join(str(error).split())


def _location_of(connection: DatabaseConnection) -> Location:
    """Identifies the database. Where a managed service hides that, each restart counts as a failover."""
    # Tables that were made of a dump, or copied with their database, have other numbers.
    table = "'dthreading_group'::regclass::oid"
    (place,) = _row(connection, f"SELECT oid || '/' || {table} FROM pg_database WHERE datname = current_database()")
    timeline = "substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)"
    try:
        system, timeline = _row(connection, f"SELECT system_identifier, {timeline} FROM pg_control_system()")
    except (psycopg.ProgrammingError, psycopg.NotSupportedError, psycopg.errors.ObjectNotInPrerequisiteState):
        system, timeline = _row(connection, "SELECT '', extract(epoch FROM pg_postmaster_start_time())::text")
    return Location(f"{system}/{place}", timeline)


def _row(connection: DatabaseConnection, statement: str, *values: object) -> tuple[Any, ...]:
    """The first row of the result, or ()."""
    return connection.execute(statement, values or None).fetchone() or ()


def _use_system_certificates() -> None:
    """Makes `sslrootcert=system` work with psycopg's wheels, whose OpenSSL looks in a folder of the build machine."""
    paths = ssl.get_default_verify_paths()
    bundle = paths.cafile or next((path for path in CERTIFICATE_BUNDLES if Path(path).is_file()), None)
    for variable, path in (("SSL_CERT_FILE", bundle), ("SSL_CERT_DIR", paths.capath)):
        if path:
            os.environ.setdefault(variable, path)


class Tables:
    """The tables of one group. Each method connects anew, and may raise `psycopg.Error`.

    Args:
        url: a libpq connection string.

    Raises:
        FatalError: it is not a valid one.

    """

    def __init__(self, url: str) -> None:
        self._process = f"dthreading-server {secrets.token_hex(8)}"
        if _UNESCAPED_PASSWORD.match(url):
            message = "--database has an @ behind its host: in names and passwords write / as %2F and @ as %40"
            raise FatalError(ExitCode.REFUSED, message)
        try:
            given = conninfo_to_dict(url)
        except (psycopg.Error, UnicodeError):  # whose text may have the password
            message = "--database is no connection string of PostgreSQL's: write postgresql://USER@HOST/DATABASE"
            raise FatalError(ExitCode.REFUSED, message) from None
        fixed = {"target_session_attrs": "read-write", "application_name": self._process, "client_encoding": "utf8"}
        # What libpq takes from PGCONNECT_TIMEOUT and PGSERVICE, which a parameter of ours would override.
        ambient = {one.keyword.decode(): os.fsdecode(one.val) for one in pq.Conninfo.get_defaults() if one.val}
        defaults = {key: ambient.get(key, value) for key, value in DEFAULTS.items()}
        self._parameters: dict[str, Any] = {**defaults, **given, **fixed}
        self.name = ""
        """The name of the database that answered last, for messages."""
        self.is_exposed = False
        """Whether the database is remote and its certificate is not verified."""
        self.group = ""
        """The id of this server's group, once it is known. Tables that hold an unrelated group are refused."""
        self._schema: str | None = None
        self._unfinished = ""  # the name of a snapshot whose parts were not all written
        self._gateways: set[tuple[str, int]] = set()  # the hosts that were found not to be poolers
        _use_system_certificates()

    def _rotate_hosts(self) -> None:
        """Moves the first host to the end: one that accepts and then stays silent would otherwise be
        chosen each time.
        """
        lists = {
            key: self._parameters[key].split(",") for key in self._parameters.keys() & {"host", "hostaddr", "port"}
        }
        self._parameters = self._parameters | {key: ",".join([*rest, first]) for key, (first, *rest) in lists.items()}

    def _open(self) -> DatabaseConnection:
        try:
            connection = DatabaseConnection.connect(autocommit=True, prepare_threshold=None, **self._parameters)
        except UnicodeError as error:
            raise FatalError(ExitCode.REFUSED, f"--database names a host that cannot be looked up: {error}") from None
        connection.fell_silent = self._rotate_hosts
        return connection

    def connect(self) -> DatabaseConnection:
        """A new connection to the group's tables.

        Raises:
            FatalError: the database is unsuitable, or holds another group now.

        """
        connection = self._open()
        with _closing_on_error(connection):
            info = connection.info
            schema = "" if self._schema in {None, "public"} else f" (schema {self._schema})"
            self.name = f"{info.dbname} at {info.host}:{info.port}{schema}"
            is_local = info.host.startswith(("/", "@")) or Address(info.hostaddr or info.host, 0).is_local
            self.is_exposed = not is_local and info.get_parameters().get("sslmode") != "verify-full"
            if info.server_version < OLDEST_POSTGRESQL * 10_000:
                raise FatalError(ExitCode.REFUSED, f"{self.name} is older than PostgreSQL {OLDEST_POSTGRESQL}")
            if self._is_pooled(connection):
                message = f"{self.name} is a pooler, whose connections are not ours alone: name the database itself"
                raise FatalError(ExitCode.REFUSED, message)
            settings = "".join(f"SET {name} = '{value}';" for name, value in SETTINGS.items())
            if self._schema is not None:
                settings += f"SET search_path = {sql.Identifier(self._schema).as_string(connection)}"
            connection.execute(settings)
            if self.group:
                connection.group = self._checked_group(connection)
        return connection

    def _is_pooled(self, connection: DatabaseConnection) -> bool:
        """Whether statements of several connections share backends. A gateway may only hide the backend's id."""
        statement, host = "SELECT pg_backend_pid()", (connection.info.host, connection.info.port)
        backend = _row(connection, statement)
        if backend == (connection.info.backend_pid,):
            return False
        if _row(connection, statement) != backend:
            return True
        if host not in self._gateways:
            # A pooler gives the idle backend to the other connection, or takes turns among several.
            with self._open() as other:
                first, second, again = (_row(each, statement) for each in (other, other, connection))
            if first == backend or second != first or again != backend:
                return True
            self._gateways.add(host)
        return False

    def _checked_group(self, connection: DatabaseConnection) -> str:
        ours, found = self.group, "".join(_row(connection, "SELECT id FROM dthreading_group"))
        if not found:
            raise psycopg.OperationalError("the table dthreading_group is empty")
        if not are_related(found, ours):
            message = f"the database holds another group now, {found}, and not {ours}: start this replica again"
            raise FatalError(ExitCode.FAILED, message)
        return found

    # --- the beginning

    def make(self, address: str = "") -> bool:
        """Chooses the schema for good, and creates the tables if they are missing. Returns whether they hold a group.

        Args:
            address: where this server listens.

        """
        if self._schema is None:
            with self.connect() as connection:
                self._schema = choose_schema(connection, address)
        with self.connect() as connection:
            missing = "SELECT WHERE to_regclass('dthreading_group') IS NULL"
            if connection.execute(missing).rowcount:
                # The lock is the session's, so that the next transaction sees what its last owner has made.
                connection.execute("SELECT pg_advisory_lock(hashtext('dthreading_group'))")
                if connection.execute(missing).rowcount:
                    connection.execute(SCHEMA)
            found = _row(connection, "SELECT format FROM dthreading_group")
            if found not in {(), (FORMAT,)}:
                raise FatalError(ExitCode.REFUSED, f"a newer version has made the tables in {self.name}: upgrade")
            return bool(found)

    def found(self, header: SnapshotHeader, contents: bytes) -> bool:
        """Founds a group with this snapshot. False: there is one already."""
        with self.connect() as connection:
            connection.group = header.configuration.cluster
            name = secrets.token_hex(8)
            is_whole = _write_parts(connection, name, header, contents)
            group = header.configuration.cluster, header.promised.round, name, header.slot, header.chain
            statement = """
                INSERT INTO dthreading_group (id, term, snapshot, slot, chain, system, timeline)
                VALUES (%s, %s, %s, %s, %s, %s, %s) ON CONFLICT DO NOTHING"""
            is_new = is_whole and bool(connection.execute(statement, (*group, *_location_of(connection))).rowcount)
            if not is_new:
                connection.execute("DELETE FROM dthreading_snapshot WHERE name = %s", (name,))
            return is_new

    def claim_secret(self, name: str) -> str:
        """The name of the group's secret, which is this one if it has had none. See `Key.group`."""
        with self.connect() as connection:
            statement = "UPDATE dthreading_group SET secret = %s WHERE id = %s AND secret = ''"
            connection.execute(statement, (name, connection.group))
            return "".join(_row(connection, "SELECT secret FROM dthreading_group"))

    def note_secret(self, term: int, name: str) -> None:
        """Records the leader's secret as the group's."""
        with self.connect() as connection:
            statement = "UPDATE dthreading_group SET secret = %s WHERE id = %s AND term = %s AND secret <> %s"
            connection.execute(statement, (name, connection.group, term, name))

    def enter(self, address: str) -> int:
        """Registers this server under an id above all others. Disconnected servers are removed; they register again on
        return.

        Ids are at least the group's age in seconds, so they also exceed those that a restored backup has forgotten.
        """
        statement = f"""
            INSERT INTO dthreading_server SELECT greatest(max(id), (
                SELECT floor(extract(epoch FROM now() - founded)) FROM dthreading_group
            ), 0) + 1, %(process)s, %(address)s, {MACHINE_VERSION}, pg_backend_pid()
            FROM dthreading_server HAVING {_OURS} ON CONFLICT DO NOTHING RETURNING id"""
        with self.connect() as connection:
            while not (row := _write(connection, statement, process=self._process, address=address).fetchone()):
                # Another server has taken that id at the same moment, or the group has changed.
                connection.group = self._checked_group(connection)
            statement = f"DELETE FROM dthreading_server s WHERE id < %(id)s AND NOT EXISTS ({_CONNECTED}) AND {_OURS}"
            _write(connection, statement, id=row[0])
            return int(row[0])

    def connect_log(self, replica: int, address: str) -> tuple[DatabaseConnection, Location]:
        """The connection for `STATEMENTS`, by which the others see that this replica is there."""
        statement = f"""
            INSERT INTO dthreading_server AS s
            SELECT %(id)s, %(process)s, %(address)s, {MACHINE_VERSION}, pg_backend_pid() WHERE {_OURS}
            ON CONFLICT (id) DO UPDATE SET backend = excluded.backend WHERE s.process = excluded.process"""
        connection = self.connect()
        with _closing_on_error(connection):
            if not _write(connection, statement, id=replica, process=self._process, address=address).rowcount:
                if self._checked_group(connection) != connection.group:
                    raise psycopg.OperationalError("its group has just taken a new id")
                message = f"the database has forgotten replica {replica}, and has given its id to another one"
                raise FatalError(ExitCode.FAILED, f"{message}: start this one again")
            connection.execute(
                "SET synchronous_commit = on; SET lock_timeout = 0; SET plan_cache_mode = force_generic_plan"
            )
            with contextlib.suppress(psycopg.errors.InvalidParameterValue):  # not on all systems
                connection.execute("SET client_connection_check_interval = '1s'")
            for name, text in STATEMENTS.items():
                connection.execute(f"PREPARE dthreading_{name} AS {text}")
            return connection, _location_of(connection)

    def beat(self, connection: DatabaseConnection, replica: int) -> None:
        """Gives a sign of life, if that replica leads."""
        statement = "SELECT nextval('dthreading_beat') FROM dthreading_group WHERE id = %s AND leader = %s"
        connection.execute(statement, (self.group, replica))

    # --- snapshots

    def load(self) -> tuple[bytes, bytes]:
        """The header and the contents of the group's snapshot."""
        statement = "SELECT contents FROM dthreading_snapshot JOIN dthreading_group ON name = snapshot ORDER BY part"
        with self.connect() as connection:
            parts = [part for (part,) in connection.execute(statement, binary=True)]
        return b"".join(parts[:1]), b"".join(parts[1:])

    def save(self, term: int, replica: int, header: SnapshotHeader, contents: bytes, *, renews: bool) -> bool:
        """Makes this the group's snapshot. False: that replica's term is over, or there is a newer snapshot.

        No transaction stays open between two statements: a new leader would wait for a process that stands still.
        """
        with self.connect() as connection:
            before = _row(connection, "SELECT slot FROM dthreading_group")
            # Otherwise each failed attempt would take more space, of which there may be too little already.
            connection.execute("DELETE FROM dthreading_snapshot WHERE name = %s", (self._unfinished,))
            name = self._unfinished = secrets.token_hex(8)
            is_whole = _write_parts(connection, name, header, contents)
            self._unfinished = ""  # the next statement may take effect even if it seems to fail
            statement = """
                UPDATE dthreading_group SET id = %s, snapshot = %s, slot = %s, chain = %s, doubt = least(doubt, %s)
                WHERE id = %s AND term = %s AND leader = %s AND slot < %s"""
            doubt = int(Doubt.NONE if renews else max(Doubt))
            values = header.configuration.cluster, name, header.slot, header.chain, doubt
            conditions = connection.group, term, replica, header.slot
            is_saved = is_whole and bool(connection.execute(statement, (*values, *conditions)).rowcount)
            if is_saved:
                connection.group = header.configuration.cluster
            statement = """
                DELETE FROM dthreading_snapshot USING dthreading_group
                WHERE name <> snapshot AND (name = %s OR id = %s AND term = %s AND leader = %s)"""
            connection.execute(statement, (name, connection.group, term, replica))
            if is_saved:
                # Keep the log since the previous snapshot, so that followers that are slightly behind need no snapshot.
                _write(connection, f"DELETE FROM dthreading_log WHERE last <= %(slot)s AND {_OURS}", slot=before[0])
            return is_saved


def _write(connection: DatabaseConnection, statement: str, **values: object) -> psycopg.Cursor[tuple[Any, ...]]:
    """Executes a statement that has the condition `_OURS`."""
    return connection.execute(statement, {**values, "group": connection.group})


def _write_parts(connection: DatabaseConnection, name: str, header: SnapshotHeader, contents: bytes) -> bool:
    """Writes a snapshot, which has no effect until the group's row names it. False: the tables hold another group."""
    view = memoryview(contents)
    parts = [header.encode(), *(view[start : start + PART_BYTES] for start in range(0, len(view), PART_BYTES))]
    connection.execute(f"SET idle_session_timeout = '{UPLOAD_TIMEOUT}'")
    statement = f"INSERT INTO dthreading_snapshot SELECT %(name)s, %(number)s, %(part)b WHERE {_OURS}"
    for number, part in enumerate(parts):
        if not _write(connection, statement, name=name, number=number, part=part).rowcount:
            return False
    return True


@contextlib.contextmanager
def _closing_on_error(connection: DatabaseConnection) -> Iterator[None]:
    try:
        yield
    except BaseException:
        connection.close()
        raise
