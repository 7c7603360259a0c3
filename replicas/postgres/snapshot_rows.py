# SPDX-License-Identifier: Apache-2.0
"""Stores a snapshot in the tables that `tables.py` describes, no faster than a standby can follow.

A snapshot is first written in parts under a new name. It takes effect when one statement puts that name into the
group's row, so a reader never sees half a snapshot. The parts may have any sizes.

A synchronous standby receives PostgreSQL's write-ahead log (WAL) in order, so a commit of our log waits for all earlier
writes. If a large snapshot were written at full speed, every call would wait behind it, and the leader's requests would
time out. A snapshot is therefore saved in *steps*, and the standby must confirm each step before the next one begins
(`Pacer`).
"""

# ruff: noqa: S608 - statements are put together of constants, and values are parameters

import secrets
import time
from collections.abc import Iterator
from typing import Final, NamedTuple

from replicas.postgres.connecting import UPLOAD_TIMEOUT, DatabaseConnection
from replicas.postgres.consensus.requests import Doubt, Location
from replicas.postgres.statements import HOLDS_OUR_GROUP, STORED_DOUBTS
from replicas.storage import SnapshotHeader

# --- Pacing

STEP_BYTES_MIN: Final = 256 * 1024
"""The size of the first step. Even at 1 Mbit/s, it reaches the standby before a request of the log times out."""

STEP_BYTES_MAX: Final = 4 * 1024 * 1024
"""A step may be a single value, which PostgreSQL copies several times on its way."""

DELAY_S: Final = 0.5
"""How much longer than the smallest step a step should delay the log. It is far below a request's timeout."""

BUSY_DELAY_S: Final = 1.0
"""How long a step may delay the log in order to keep up with large batches."""

STANDBY_S: Final = 60
"""Extends the timeout of a wait for the standby, which may first have to receive a large batch of the log."""

# A row lock is written to the WAL, so its commit waits for the standby. This lock blocks none of the log's statements.
_AWAIT_STANDBY: Final = "SELECT set_config('synchronous_commit', 'on', true) FROM dthreading_group FOR KEY SHARE"


class Pacer:
    """Chooses the size of the steps for one snapshot, and waits between them.

    Args:
        waits: False if steps would only lose time: there is no synchronous standby, or no call can be answered until
            the snapshot is saved.

    """

    def __init__(self, *, waits: bool) -> None:
        self.waits = waits
        self.step_bytes = STEP_BYTES_MIN if waits else STEP_BYTES_MAX
        """The number of bytes that the next statement should write."""
        self._unconfirmed_bytes = 0
        self._batch_bytes = 0  # the size that matches the log's largest batch in this step
        self._latency_s = 0.0  # the part of a wait that smaller steps would only repeat

    @property
    def log_bytes(self) -> int:
        """How much of the log the next statement should delete: two batches, since the log may gain one meanwhile."""
        return max(self.step_bytes, 2 * self._batch_bytes)

    def note_append(self, size: int, took_s: float) -> None:
        """Lets the next step match a batch that the log has committed, or the log would outgrow its snapshots.

        Another thread may call this. A lost update only leaves one step smaller.
        """
        if took_s > BUSY_DELAY_S:
            size = int(size * BUSY_DELAY_S / took_s)
        self._batch_bytes = max(self._batch_bytes, size)

    def pace(self, connection: DatabaseConnection, wal_bytes: int) -> None:
        """Counts what a statement has written, and waits for the standby if that completes a step."""
        self._unconfirmed_bytes += wal_bytes
        if not self.waits or self._unconfirmed_bytes < self.step_bytes:
            return
        began_s = time.monotonic()
        connection.execute_slow(_AWAIT_STANDBY, extra_s=STANDBY_S)
        self._unconfirmed_bytes = 0
        self._resize(time.monotonic() - began_s)

    def _resize(self, waited_s: float) -> None:
        size = self.step_bytes
        if size == STEP_BYTES_MIN or waited_s < self._latency_s:
            self._latency_s = waited_s
        delay_s = waited_s - self._latency_s
        if delay_s > DELAY_S:
            size //= 2
        elif 2 * delay_s <= DELAY_S:
            size *= 2
        self.step_bytes = min(max(size, self._batch_bytes, STEP_BYTES_MIN), STEP_BYTES_MAX)
        self._batch_bytes = 0


# --- Statements

LOG_ROW_BYTES: Final = 64
"""About what a row of the log takes in its table, besides its entries."""


class LeaderTerm(NamedTuple):
    """The term and leader that the group's row must still have for a snapshot to be saved."""

    term: int
    replica: int


def new_name() -> str:
    """A random name, so that servers that upload at the same time do not mix their parts."""
    return secrets.token_hex(8)


def write_parts(
    connection: DatabaseConnection, name: str, header: SnapshotHeader, contents: bytes, pacer: Pacer
) -> bool:
    """Writes a snapshot, unused until the group's row names it. Returns False if the group has changed."""
    # The database counts a session as idle until all of a statement has arrived, which may take long for a part.
    connection.execute(f"SET idle_session_timeout = '{UPLOAD_TIMEOUT}'")
    statement = f"INSERT INTO dthreading_snapshot SELECT %(name)s, %(number)s, %(part)b WHERE {HOLDS_OUR_GROUP}"
    for number, part in enumerate(_parts(header, contents, pacer)):
        if not connection.execute_for_group(statement, name=name, number=number, part=part).rowcount:
            return False
        pacer.pace(connection, len(part))
    return True


def _parts(header: SnapshotHeader, contents: bytes, pacer: Pacer) -> Iterator[bytes | memoryview]:
    """Yields the header, and then the contents in parts of the size that `pacer` asks for at that moment."""
    yield header.encode()
    rest = memoryview(contents)
    while part := rest[: pacer.step_bytes]:
        yield part
        rest = rest[len(part) :]


def insert_group(connection: DatabaseConnection, name: str, header: SnapshotHeader, here: Location) -> bool:
    """Inserts the row of a group that begins with the snapshot `name`. Returns False if there is a row already."""
    statement = """
        INSERT INTO dthreading_group (id, term, snapshot, slot, chain, system, timeline)
        VALUES (%(id)s, %(term)s, %(name)s, %(slot)s, %(chain)s, %(system)s, %(timeline)s) ON CONFLICT DO NOTHING"""
    values = {**snapshot_values(name, header), "term": header.promised.round, **here._asdict()}
    return bool(connection.execute(statement, values).rowcount)


def switch_to(
    connection: DatabaseConnection, name: str, header: SnapshotHeader, leader: LeaderTerm, *, renews: bool
) -> bool:
    """Names the snapshot in the group's row. Returns False if the term is over, or the row has a newer snapshot.

    `renews` means that the snapshot has ended all sessions after a loss, which clears the row's `Doubt`.
    """
    statement = """
        UPDATE dthreading_group SET id = %(id)s, snapshot = %(name)s, slot = %(slot)s, chain = %(chain)s,
            doubt = least(doubt, %(doubt_max)s)
        WHERE id = %(group)s AND term = %(term)s AND leader = %(replica)s AND slot < %(slot)s"""
    doubt_max = Doubt.NONE if renews else max(Doubt)  # the highest leaves the stored doubt as it is
    values = {**snapshot_values(name, header), **leader._asdict(), "doubt_max": STORED_DOUBTS[doubt_max]}
    if not connection.execute_for_group(statement, **values).rowcount:
        return False
    connection.group = header.configuration.cluster  # a renewed group may have a new id
    return True


def delete_unused(connection: DatabaseConnection, name: str, leader: LeaderTerm, pacer: Pacer) -> None:
    """Deletes our snapshot `name` if it was refused, and all others if we still lead."""
    condition = """EXISTS (
        SELECT FROM dthreading_group WHERE name <> snapshot
        AND (name = %(name)s OR (id = %(group)s AND term = %(term)s AND leader = %(replica)s)))"""
    _delete_parts_where(connection, condition, pacer, name=name, **leader._asdict())


def delete_parts(connection: DatabaseConnection, name: str, pacer: Pacer) -> None:
    """Deletes the snapshot `name`. The caller must know that the group's row does not name it."""
    _delete_parts_where(connection, "name = %(name)s", pacer, name=name)


def _delete_parts_where(connection: DatabaseConnection, condition: str, pacer: Pacer, **values: object) -> None:
    """Deletes parts, one by one if `pacer` waits. Each statement checks the condition, since the term may end.

    Each statement also names its snapshots: one that has timed out may still arrive, during our next upload.
    """
    select = f"SELECT name, part FROM dthreading_snapshot WHERE {condition}"
    parts = connection.execute_for_group(select, **values).fetchall()
    if not pacer.waits:
        delete = f"DELETE FROM dthreading_snapshot WHERE name = ANY(%(found)s) AND {condition}"
        connection.execute_for_group(delete, found=sorted({name for name, _ in parts}), **values)
        return
    delete = f"DELETE FROM dthreading_snapshot WHERE name = %(found)s AND part = %(number)s AND {condition}"
    for found, number in parts:
        _delete(connection, delete, pacer, found=found, number=number, **values)


def delete_log(connection: DatabaseConnection, slot: int, pacer: Pacer) -> None:
    """Deletes the log's batches up to `slot`, the oldest first."""
    # After a bitmap scan, the rows would be sorted in a temporary file as large as the log.
    connection.execute("SET enable_bitmapscan = off")
    # Divides the rows into ranges of the smallest step. Gives the last slot of each, and the bytes up to that slot.
    select = f"""
        SELECT max(last), max(total) FROM (
            SELECT last, sum(octet_length(entries) + {LOG_ROW_BYTES}) OVER (ORDER BY last) AS total
            FROM dthreading_log WHERE last <= %(slot)s
        ) l GROUP BY total / {STEP_BYTES_MIN} ORDER BY 1"""
    delete = f"DELETE FROM dthreading_log WHERE last > %(after)s AND last <= %(last)s AND {HOLDS_OUR_GROUP}"
    after, deleted_bytes = 0, 0
    ranges = connection.execute_for_group(select, slot=slot).fetchall() if pacer.waits else []
    for last, total_bytes in ranges:
        if total_bytes - deleted_bytes >= pacer.log_bytes:
            _delete(connection, delete, pacer, after=after, last=last)
            after, deleted_bytes = last, total_bytes
    _delete(connection, delete, pacer, after=after, last=slot)


def _delete(connection: DatabaseConnection, statement: str, pacer: Pacer, **values: object) -> None:
    """Executes a DELETE, and tells `pacer` how much it has written to the WAL.

    That is little for recent rows. For rows from before the last checkpoint, it is a copy of all their pages.
    """
    cursor = connection.execute_for_group(f"EXPLAIN (ANALYZE, WAL, TIMING OFF, FORMAT JSON) {statement}", **values)
    (reports,) = cursor.fetchall()[0]
    pacer.pace(connection, reports[0]["Plan"].get("WAL Bytes", 0))


def snapshot_values(name: str, header: SnapshotHeader) -> dict[str, object]:
    """The parameters of a statement that puts this snapshot into the group's row."""
    return {"id": header.configuration.cluster, "name": name, "slot": header.slot, "chain": header.chain}
