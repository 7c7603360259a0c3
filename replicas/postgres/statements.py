# SPDX-License-Identifier: Apache-2.0
"""Defines the prepared statements that carry out the log's requests, and parses their results.

`consensus/requests.py` defines the requests, and `tables.py` the tables. Each request is one statement, and so one
transaction. Each write to the log checks the term in that same statement, so a leader that was replaced cannot append.

The last part of this module tells a clean restart of the only database from a failover, although both may begin a new
timeline.

Patroni starts even a lone primary as a standby, and then promotes it. The tables cannot show that nothing was lost,
because a lagging standby or a backup has the same rows as the primary once had. A position in the write-ahead log
cannot either: the copy's log simply ends earlier.

PostgreSQL's statistics do show it, since they are not replicated. From version 15 on, a data directory keeps them
across a clean shutdown, but resets them after a crash and when it starts from a base backup. So the time of their last
reset identifies one data directory for as long as it has not crashed.

While the database has no standby, the servers keep a *note* of that time and of the timeline. If the note still fits
after a promotion, the database is the one that has made the last commit. If it had a standby, the group may have gone
on there in the meantime, so no note fits.

A copy of the files of a stopped database has the statistics too. It is recognized if it has followed a primary or has
replayed a transaction. Otherwise it is identical to a restarted database. That is why a restart still ends all
sessions, unless the last leader is there to vouch for the log.

The note is a row of `dthreading_server`, because a server's role may have no right to add a table or a column. To
release 0.15.0 it looks like a server that has disconnected.
"""

# ruff: noqa: S608 - statements are put together of constants, and of numbers that the database has computed

from typing import Final, NamedTuple

import psycopg
from psycopg import pq
from psycopg.pq.abc import PGresult

from replicas.paxos.values import Member
from replicas.postgres.connecting import DatabaseConnection, first_row
from replicas.postgres.consensus.requests import (
    Append,
    Confirm,
    DatabaseRequest,
    DatabaseView,
    Doubt,
    EntryBatch,
    Location,
    Read,
    TakeTerm,
)

# --- The log's requests

STORED_DOUBTS: Final = {Doubt.NONE: 0, Doubt.LOSS: 2, Doubt.UNREPLICATED: 2, Doubt.COPIED: 3}
"""The values of the column `doubt`. Stored rows may also have 1, for a failover to a synchronous standby."""

_UNREPLICATED_MARK: Final = "?"
"""Follows the recorded timeline while the doubt is UNREPLICATED. Release 0.14.0 fails on a new value of `doubt`.
"""

# Makes a write conditional on our group, since the tables may be replaced under a connection.
HOLDS_OUR_GROUP: Final = "NOT EXISTS (SELECT FROM dthreading_group WHERE id <> %(group)s)"

# Has a row if the server `s` is still connected. Its name may have a suffix, such as `CAPACITY_MARK`.
IS_CONNECTED: Final = """
    SELECT FROM pg_stat_get_activity(s.backend)
    WHERE starts_with(application_name, s.process)
    AND datid = (SELECT oid FROM pg_database WHERE datname = current_database())"""
_SYNCHRONOUS: Final = "(current_setting('synchronous_standby_names') <> '')"

_IS_OUR_TERM: Final = "id = $1::text AND term = $2::bigint"

# The term is checked by locking the group's row (FOR SHARE). Updating it would pile up row versions during a long
# backup. The lock is written to the WAL, so its commit waits for the standby. The check also fails if synchronous
# replication was switched on or off, which makes the leader take a new term.
_FROM_GROUP_IN_TERM: Final = f"FROM dthreading_group WHERE {_IS_OUR_TERM} AND synchronous = {_SYNCHRONOUS}"
# The batch begins directly after the snapshot or a stored batch.
_FOLLOWS_LOG: Final = "(slot = $3::bigint - 1 OR EXISTS (SELECT FROM dthreading_log WHERE last = $3::bigint - 1))"
_INSERT: Final = "INSERT INTO dthreading_log SELECT $4::bigint, $3::bigint, $5::bigint, $6::bytea"

BUSY_S: Final = 3
"""For this long a running statement of the leader counts as a sign of life. No longer, since a backend that waits for a
standby outlives its client.
"""

READ_BATCHES: Final = 512
READ_BYTES: Final = 1024 * 1024
"""A read ends with the batch that reaches either limit, since all of it is applied in one iteration."""

# The statement "read" is a union of three queries, so that it sees one consistent state. Their rows have the same
# columns: the fields of `_Row`, and the sort key `place`. These are the kinds of rows, in the order of the result.
_GROUP_ROW: Final = 0
_SERVER_ROW: Final = 1
_BATCH_ROW: Final = 2

# The leader's read advances the count of heartbeats. Any other only reads it, as 0 if the sequence is unused.
_BEAT: Final = """CASE WHEN g.id = $1::text AND g.leader = $3::integer THEN nextval('dthreading_beat')
    ELSE (SELECT last_value * is_called::integer FROM dthreading_beat) END"""

# 1 if a recent statement of the leader is running, and is not waiting for the leader itself; otherwise 0.
_BUSY: Final = f"""(SELECT count(*) FROM dthreading_server s WHERE s.id = g.leader AND EXISTS (
    {IS_CONNECTED} AND state = 'active' AND wait_event_type IS DISTINCT FROM 'Client'
    AND state_change > now() - interval '{BUSY_S} s'))"""

# Numbers, named as in `DatabaseView`: term, leader, doubt, synchronous, waits, snapshot, last, chain, beat, busy.
# Data: four lines with the group's id, system and timeline, and the table's oid.
_SELECT_GROUP: Final = f"""
    SELECT {_GROUP_ROW},
        ARRAY[g.term, g.leader, g.doubt, g.synchronous::integer, {_SYNCHRONOUS}::integer,
            g.slot, greatest(l.last, g.slot), CASE WHEN l.last > g.slot THEN l.chain ELSE g.chain END,
            {_BEAT}, {_BUSY}]::text,
        convert_to(concat_ws(E'\\n', g.id, g.system, g.timeline, g.tableoid), 'UTF8'),
        0::bigint AS place
    FROM dthreading_group g LEFT JOIN (SELECT last, chain FROM dthreading_log ORDER BY last DESC LIMIT 1) l ON true"""

CAPACITY_MARK: Final = " room="
"""Each server appends this and its capacity in bytes to the name of its connection, where the others can read it.

That needs no write, and no new column, which the server's role might not be allowed to add.
"""

# 0 for a server that has not reported its capacity, as those of release 0.15.0 do not.
_CAPACITY: Final = f"""coalesce((
    SELECT substring(application_name FROM '{CAPACITY_MARK}([0-9]+)')::numeric
    FROM pg_stat_get_activity(s.backend)), 0)"""

_SELECT_SERVERS: Final = f"""
    SELECT {_SERVER_ROW}, ARRAY[id, version, {_CAPACITY}]::text, convert_to(address, 'UTF8'), id
    FROM dthreading_server s WHERE EXISTS ({IS_CONNECTED})"""

# `before` is the size of the preceding batches, so the first batch is returned however large it is.
_SELECT_BATCHES: Final = f"""
    SELECT {_BATCH_ROW}, ARRAY[first, last, chain]::text, entries, last FROM (
        SELECT *, sum(octet_length(entries)) OVER (ORDER BY last) - octet_length(entries) AS before
        FROM dthreading_log WHERE last > $2::bigint ORDER BY last LIMIT {READ_BATCHES}
    ) l WHERE before < {READ_BYTES}"""

STATEMENTS: Final = {
    # $2 term, $3 first slot, $4 last slot, $5 chain, $6 entries.
    "append": f"{_INSERT} {_FROM_GROUP_IN_TERM} AND {_FOLLOWS_LOG} FOR SHARE",
    # Like "append", for a leader's first batch, which also clears the doubt.
    "begin": f"""
        WITH begun AS (
            UPDATE dthreading_group SET doubt = 0, timeline = rtrim(timeline, '{_UNREPLICATED_MARK}')
            WHERE {_IS_OUR_TERM} AND {_FOLLOWS_LOG} RETURNING 1)
        {_INSERT} FROM begun""",
    # $2 term.
    "confirm": f"SELECT {_FROM_GROUP_IN_TERM} FOR SHARE",
    # $2 former term, $3 new term, $4 leader, $5 doubt, $6 system, $7 timeline.
    "take": f"""
        UPDATE dthreading_group SET term = $3::bigint, leader = $4::integer, doubt = greatest(doubt, $5::integer),
            system = $6::text, timeline = $7::text, synchronous = {_SYNCHRONOUS}
        WHERE {_IS_OUR_TERM}""",
    # $2 the slot to read after, $3 the reader's id.
    "read": f"{_SELECT_GROUP} UNION ALL {_SELECT_SERVERS} UNION ALL {_SELECT_BATCHES} ORDER BY 1, place",
}
"""The SQL of each request, by name. The first parameter is always the id of the group."""


class _Row(NamedTuple):
    """A row of the statement "read"."""

    kind: int
    numbers: list[int]
    data: bytes


class BoundStatement(NamedTuple):
    """The arguments with which libpq executes a prepared statement."""

    name: bytes
    parameters: list[bytes]
    formats: list[int]


def bind_request(request: DatabaseRequest, group: str, replica: int, here: Location) -> BoundStatement:
    """Chooses the statement for a request that `replica` of `group` sends to the database at `here`."""
    match request:
        case Append(term, batch, begins):
            name = b"begin" if begins else b"append"
            return _bind(name, group, term, batch.first, batch.last, batch.chain, batch.entries)
        case Confirm(term):
            return _bind(b"confirm", group, term)
        case Read(after):
            return _bind(b"read", group, after, replica)
        case TakeTerm(former, term, leader, doubt):
            timeline = here.timeline + _UNREPLICATED_MARK if doubt is Doubt.UNREPLICATED else here.timeline
            return _bind(b"take", group, former, term, leader, STORED_DOUBTS[doubt], here.system, timeline)
        case _:
            raise AssertionError(request)


def _bind(name: bytes, *values: int | str | bytes) -> BoundStatement:
    statement = BoundStatement(b"dthreading_" + name, parameters=[], formats=[])
    for value in values:
        if isinstance(value, bytes):
            statement.parameters.append(value)
            statement.formats.append(pq.Format.BINARY)
        else:
            statement.parameters.append(str(value).encode())
            statement.formats.append(pq.Format.TEXT)
    return statement


def parse_read(result: PGresult, here: Location) -> DatabaseView:
    """Converts the rows of the statement "read". `here` is the location of the database that has sent them."""
    rows = [_parse_row(result, index) for index in range(result.ntuples)]
    if not rows or rows[0].kind != _GROUP_ROW:
        raise psycopg.OperationalError("the table dthreading_group is empty")
    group_row, *other_rows = rows
    servers = []
    capacities = []
    batches = []
    for row in other_rows:
        if row.kind == _SERVER_ROW:
            server, machine_version, capacity_bytes = row.numbers
            servers.append((Member(server, row.data.decode(), incarnation=b""), machine_version))
            if capacity_bytes:
                capacities.append((row.data.decode(), capacity_bytes))
        elif row.kind == _BATCH_ROW:
            first_slot, last_slot, batch_chain = row.numbers
            batches.append(EntryBatch(first_slot, last_slot, batch_chain, row.data))
    term, leader, doubt, synchronous, waits, snapshot, last, chain, beat, busy = group_row.numbers
    group, system, timeline, table_oid = group_row.data.decode().split("\n")
    # The location ends with the table's oid, which changes if a dump is restored under this connection.
    if not here.system.endswith(f"/{table_oid}"):
        raise psycopg.OperationalError("its tables were replaced")
    stored_doubt, recorded = parse_doubt(doubt, system, timeline)
    return DatabaseView(
        group=group,
        term=term,
        leader=leader,
        beat=beat,
        busy=bool(busy),
        doubt=stored_doubt,
        recorded=recorded,
        here=here,
        synchronous=bool(synchronous),
        waits=bool(waits),
        servers=tuple(servers),
        snapshot=snapshot,
        last=last,
        chain=chain,
        batches=tuple(batches),
        capacities=tuple(capacities),
    )


def parse_doubt(doubt: int, system: str, timeline: str) -> tuple[Doubt, Location]:
    """Converts those columns of the group's row to its doubt and its recorded location."""
    recorded = Location(system, timeline.removesuffix(_UNREPLICATED_MARK))
    if doubt == STORED_DOUBTS[Doubt.NONE]:
        return Doubt.NONE, recorded
    if doubt == STORED_DOUBTS[Doubt.COPIED]:
        return Doubt.COPIED, recorded
    if timeline.endswith(_UNREPLICATED_MARK):
        return Doubt.UNREPLICATED, recorded
    return Doubt.LOSS, recorded


def _parse_row(result: PGresult, index: int) -> _Row:
    """Decodes a row's columns: a binary integer, an array as text such as `{1,2}`, and bytes."""
    kind, array, data = (bytes(result.get_value(index, column) or b"") for column in range(len(_Row._fields)))
    numbers = [int(number) for number in array.strip(b"{}").split(b",")]
    return _Row(int.from_bytes(kind), numbers, data)


# --- Telling a restart from a failover

NOTE_ID: Final = 0
"""The id of the note's row. The ids of servers begin at 1."""

# A standby that is down still has its slot, if it uses one. The consumer of a logical slot cannot be promoted.
_HAS_STANDBYS: Final = """EXISTS (
    SELECT FROM pg_stat_get_wal_senders() sender FULL JOIN pg_replication_slots ON active_pid = sender.pid
    WHERE slot_type IS DISTINCT FROM 'logical')"""

# The text of the note, given the group's row `g`.
_NOTE: Final = f"""
    CASE WHEN {_HAS_STANDBYS} THEN 'has standbys' ELSE concat(
        'alone on timeline ', g.timeline, ' since ', (SELECT extract(epoch FROM stats_reset) FROM pg_stat_archiver)
    ) END"""

_IS_NOTED: Final = f"EXISTS (SELECT FROM dthreading_server WHERE id = {NOTE_ID} AND process = {_NOTE})"


def restarted_from(connection: DatabaseConnection) -> str | None:
    """Returns the group's recorded timeline if the database has at most been restarted cleanly since, and otherwise "".

    Returns None if the database does not let this role find that out.
    """
    statement = f"""
        SELECT timeline FROM dthreading_group g WHERE {_IS_NOTED} AND NOT {_HAS_STANDBYS}
        AND pg_last_wal_receive_lsn() IS NULL AND pg_last_xact_replay_timestamp() IS NULL"""
    try:
        (timeline,) = first_row(connection, statement) or ("",)
    except psycopg.ProgrammingError, psycopg.NotSupportedError:
        return None
    return str(timeline)


def note_statement(here: Location) -> str:
    """Returns the SQL that brings the note up to date. It writes nothing if the note is right.

    After a promotion it leaves the note alone until a server has taken a term, since other servers still need it.
    """
    if here.restarted_from is None:
        return ""
    return f"""
        SET LOCAL synchronous_commit = local;
        INSERT INTO dthreading_server SELECT {NOTE_ID}, {_NOTE}, 'the database', 0, 0 FROM dthreading_group g
        WHERE system = '{here.system}' AND timeline = '{here.timeline}' AND NOT {_IS_NOTED}
        ON CONFLICT (id) DO UPDATE SET process = excluded.process"""
