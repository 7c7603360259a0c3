# SPDX-License-Identifier: Apache-2.0
"""Carries out `--recover-database`, for a group whose log is in PostgreSQL.

`LostCommits` is for a database that may have lost its last commits in a failover. `DatabaseRecovery` is for a state
that a bug has made unusable. `replicas/postgres/tables.py` describes the tables, and `Doubt` in
`replicas/postgres/consensus/requests.py` the record of commits that may be lost.
"""

# ruff: noqa: S608 - statements are put together of constants, and values are parameters

import itertools
import secrets
import time
from dataclasses import dataclass
from typing import Final, NamedTuple

import psycopg

from dthreading.wire.identifiers import descendant
from replicas.daemon.disk.new_group import move_to_new_group
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.machine.bugs import NewerFormat
from replicas.objects.fence_floors import restore_floor
from replicas.paxos.values import NO_BALLOT, Ballot, Entry
from replicas.postgres import snapshot_rows, snapshots
from replicas.postgres.connecting import DatabaseConnection, first_row, reason
from replicas.postgres.consensus.database_log import verified_entries
from replicas.postgres.consensus.requests import NO_LEADER, Doubt, EntryBatch, Location, doubt_after_move
from replicas.postgres.snapshot_rows import Pacer
from replicas.postgres.snapshots import exit_on_database_error
from replicas.postgres.statements import IS_CONNECTED, STORED_DOUBTS, parse_doubt
from replicas.postgres.tables import FORMAT, Tables, location_of
from replicas.recovery.lenient_replay import StoredState, replay_leniently
from replicas.storage import MemoryStorage, SnapshotHeader

# --- after a bug

COPY_S: Final = 3600
"""How long the database may take to copy or empty one table, during which it sends nothing."""

_STATE_TABLES: Final = ("dthreading_group", "dthreading_snapshot", "dthreading_log")


class _Position(NamedTuple):
    """The values that change whenever a server changes the stored state."""

    group: str
    term: int
    snapshot_slot: int
    last_slot: int


class DatabaseRecovery:
    """Replaces a group whose state a bug has made unusable with a new group, in the same tables.

    The constructor reads the group, and works out the new one's state. Only `replace_group` writes. In one transaction,
    it copies the former rows into tables beside them, stores the new group's snapshot, and empties the log. So an
    interrupted recovery changes nothing, and nothing is erased. The servers then start with the options that they had.

    The new group's id descends from the former one, and its term is higher. So a server that was merely cut off can
    write no more, and follows the new group as it does after a restored database.

    The operator confirms the loss between reading and writing, and nothing is locked meanwhile. A server that started
    then could log calls which the new group would lack. So `replace_group` locks the group's row, and checks that the
    `_Position` is still the one that was read.

    Raises:
        FatalError: the database is unusable, has no group or a newer one, a server runs, or there is nothing to cure.
        UnusableState: see `replay_leniently`.

    """

    def __init__(self, url: str) -> None:
        self._tables = Tables(url)
        storage = MemoryStorage()
        with snapshots.exit_on_database_error():
            self._tables.fix_schema()
            with self._tables.connect() as connection:
                self._position = self._position_at_rest(connection)
            header = snapshots.load(self._tables, storage)
            with self._tables.connect() as connection:  # the first would have been idle for too long
                entries = _read_log(connection, header)
        self.database = self._tables.name
        self.configuration = header.configuration
        stored = StoredState(storage.whole_snapshot, header.configuration, entries, self._position.last_slot)
        try:
            replayed = replay_leniently(stored)
        except NewerFormat as error:
            raise FatalError(ExitCode.REFUSED, f"{self.database} holds no state for this version: {error}") from None
        if replayed.is_whole:
            message = f"nothing was done: all of the state in {self.database} is usable, so start its servers as before"
            raise FatalError(ExitCode.REFUSED, message)
        self._machine = replayed.machine
        self.report = replayed.report
        """The lines that tell the operator what is kept and what is lost."""
        self.fence = restore_floor(self._machine.fence, int(time.time()))
        """The new group's fences start above this."""

    def _position_at_rest(self, connection: DatabaseConnection) -> _Position:
        """Returns the position. Raises FatalError unless there is a group of our format, with no server connected."""
        name = self._tables.name
        has_tables = connection.execute("SELECT WHERE to_regclass('dthreading_group') IS NOT NULL").rowcount
        stored_format = first_row(connection, "SELECT format FROM dthreading_group") if has_tables else ()
        if not stored_format:
            raise FatalError(ExitCode.REFUSED, f"{name} holds no group")
        if stored_format != (FORMAT,):
            raise FatalError(
                ExitCode.REFUSED, f"a newer version has made the tables in {name}: upgrade dthreading on this host"
            )
        servers = connection.execute(f"SELECT address FROM dthreading_server s WHERE EXISTS ({IS_CONNECTED})")
        if addresses := [address for (address,) in servers]:
            raise FatalError(
                ExitCode.REFUSED,
                f"nothing was done: {name} is in use by the server at {' and '.join(addresses)}. If that answers, it"
                " still has the whole state: remove the cause that its status names. Otherwise stop it first",
            )
        last_slot = "greatest(slot, (SELECT max(last) FROM dthreading_log))"
        return _Position(*first_row(connection, f"SELECT id, term, slot, {last_slot} FROM dthreading_group"))

    def replace_group(self) -> list[str]:
        """Stores the new group. Returns the names of the tables that keep the former rows."""
        group = descendant(self._position.group, secrets.token_hex(8))
        promised = Ballot(self._position.term + 1, NO_LEADER)
        header = move_to_new_group(self._machine, group, members=(), fence=self.fence, promised=promised)
        header, contents = snapshots.encode_snapshot(header, self._machine)
        with snapshots.exit_on_database_error(), self._tables.connect() as connection:
            here = location_of(connection)  # a function that the role may not call would abort the transaction
            with connection.transaction():
                connection.execute("SELECT FROM dthreading_group FOR UPDATE")  # every append locks this row too
                if self._position_at_rest(connection) != self._position:
                    problem = f"nothing was done: a server has written to {self.database} meanwhile"
                    raise FatalError(ExitCode.REFUSED, f"{problem}. Stop all of them first")
                copies = _copy_tables(connection)
                connection.group = self._position.group
                _store_group(connection, header, contents, here)
        return copies


def _read_log(connection: DatabaseConnection, snapshot: SnapshotHeader) -> dict[int, Entry]:
    """The entries after the snapshot, by slot, up to the first row that is missing or damaged."""
    statement = "SELECT first, last, chain, entries FROM dthreading_log WHERE last > %s ORDER BY last"
    by_slot: dict[int, Entry] = {}
    slot, chain = snapshot.slot, snapshot.chain
    for batch in itertools.starmap(EntryBatch, connection.execute(statement, (slot,), binary=True)):
        entries = verified_entries(batch, slot, chain, NO_BALLOT)
        if entries is None:
            break
        by_slot.update((entry.slot, entry) for entry in entries)
        slot, chain = batch.last, batch.chain
    return by_slot


def _copy_tables(connection: DatabaseConnection) -> list[str]:
    """Copies the tables of the state to unused names, and returns those."""
    is_taken = "SELECT FROM unnest(%s::text[]) name WHERE to_regclass(name) IS NOT NULL"
    candidates = ([f"damaged_{number}_{table}" for table in _STATE_TABLES] for number in itertools.count(1))
    copies = next(names for names in candidates if not connection.execute(is_taken, (names,)).rowcount)
    connection.execute("SET LOCAL enable_seqscan = on")  # our connections turn it off, but a copy reads every row
    try:
        for table, copy in zip(_STATE_TABLES, copies, strict=True):
            connection.execute_slow(f"CREATE TABLE {copy} AS TABLE {table}", COPY_S)
    except psycopg.errors.InsufficientPrivilege as error:
        advice = "run the command as a role that may create tables there"
        message = f"nothing was done, since the former state cannot be kept ({reason(error)}): {advice}"
        raise FatalError(ExitCode.REFUSED, message) from None
    return copies


def _store_group(connection: DatabaseConnection, header: SnapshotHeader, contents: bytes, here: Location) -> None:
    """Replaces the snapshot and the log. The secret stays, and so does the time from which servers' ids count."""
    connection.execute_slow("DELETE FROM dthreading_log; DELETE FROM dthreading_snapshot", COPY_S)
    name = snapshot_rows.new_name()
    is_written = snapshot_rows.write_parts(connection, name, header, contents, Pacer(waits=False))
    assert is_written, "the group's row is locked"
    statement = """
        UPDATE dthreading_group SET id = %(id)s, term = %(term)s, leader = %(leader)s, doubt = %(doubt)s,
            snapshot = %(name)s, slot = %(slot)s, chain = %(chain)s, system = %(system)s, timeline = %(timeline)s"""
    values = {
        **snapshot_rows.snapshot_values(name, header),
        **here._asdict(),
        "term": header.promised.round,
        "leader": NO_LEADER,
        "doubt": int(Doubt.NONE),
    }
    connection.execute(statement, values)


# --- after a failover


@dataclass(frozen=True)
class LostCommits:
    """A group whose database may have lost its last commits in a failover, which an operator can accept.

    Accepting only lowers the group's doubt from UNREPLICATED to LOSS, in a new term without a leader. The next server
    then goes on as after any other failover. Servers may be running meanwhile, as they are under a supervisor.

    A point-in-time recovery of a synchronous pair looks like a safe failover, whose doubt is LOSS already. The command
    accepts that too, so that an operator can run it after any recovery. The servers then do not wait for the last
    leader.
    """

    tables: Tables
    group: str
    term: int
    here: Location

    @classmethod
    def find(cls, url: str) -> LostCommits | None:
        """Returns None unless the database has a group whose doubt is UNREPLICATED, or LOSS after a new failover.

        Raises:
            FatalError: the database is unusable.

        """
        tables = Tables(url)
        with exit_on_database_error():
            tables.fix_schema()
            with tables.connect() as connection:
                if connection.execute("SELECT WHERE to_regclass('dthreading_group') IS NULL").rowcount:
                    return None
                if first_row(connection, "SELECT format FROM dthreading_group") != (FORMAT,):
                    return None
                statement = "SELECT id, term, synchronous, doubt, system, timeline FROM dthreading_group"
                group, term, synchronous, *columns = first_row(connection, statement)
                here = location_of(connection)
        stored, recorded = parse_doubt(*columns)
        moved = doubt_after_move(recorded, here, was_synchronous=synchronous)
        doubt = max(stored, moved)
        # A loss that is already recorded needs no consent, and must not stand in the way of `DatabaseRecovery`.
        if doubt is Doubt.UNREPLICATED or doubt is moved is Doubt.LOSS:
            return cls(tables, group, term, here)
        return None

    @property
    def report(self) -> list[str]:
        """The lines that tell the operator what is kept and what is lost."""
        return [
            f"{self.tables.name} holds the group {self.group}, and has been promoted or restored",
            "kept: all that it had received",
            "perhaps lost: the last calls before the failover. Items may be missing, or be delivered again",
            "ended: all sessions; locks are granted again when their leases are over",
        ]

    def accept(self) -> None:
        """Records that the loss is accepted, which lets the servers go on.

        Raises:
            FatalError: the database is unusable, or a server is writing back what it lacks.

        """
        statement = f"""
            UPDATE dthreading_group g
            SET term = term + 1, leader = {NO_LEADER}, doubt = {STORED_DOUBTS[Doubt.LOSS]},
                system = %(system)s, timeline = %(timeline)s
            WHERE id = %(group)s AND term = %(term)s
            AND NOT EXISTS (SELECT FROM dthreading_server s WHERE s.id = g.leader AND EXISTS ({IS_CONNECTED}))"""
        values = {"group": self.group, "term": self.term, **self.here._asdict()}
        with exit_on_database_error(), self.tables.connect() as connection:
            is_accepted = location_of(connection) == self.here and connection.execute(statement, values).rowcount
        if not is_accepted:
            raise FatalError(
                ExitCode.REFUSED,
                f"nothing was done: a server has come back to {self.tables.name}, and may write back what was lost."
                " If it exits too, run this command again",
            )
