# SPDX-License-Identifier: Apache-2.0
"""Tells a clean restart of the only database from a failover, although both may begin a new timeline.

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

from typing import Final

import psycopg

from replicas.daemon.database.dialing import DatabaseConnection, first_row
from replicas.database.requests import Location

__all__ = ["NOTE_ID", "note_statement", "restarted_from"]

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
