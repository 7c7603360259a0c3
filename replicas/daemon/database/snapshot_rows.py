# SPDX-License-Identifier: Apache-2.0
"""The SQL that stores a snapshot in the tables that `tables.py` describes.

A snapshot is first written in parts under a new name. It takes effect when one statement puts that name into the
group's row, so a reader never sees half a snapshot.
"""

from __future__ import annotations

import secrets
from typing import Final, NamedTuple

from replicas.daemon.database.dialing import UPLOAD_TIMEOUT, DatabaseConnection
from replicas.daemon.database.statements import HOLDS_OUR_GROUP
from replicas.database.requests import Doubt, Location
from replicas.storage import SnapshotHeader

__all__ = ["LeaderTerm", "delete_parts", "delete_unused", "insert_group", "new_name", "switch_to", "write_parts"]

PART_BYTES: Final = 4 * 1024 * 1024
"""The size of a snapshot's parts. PostgreSQL limits a value to 1 GB, and copies it several times on its way."""


class LeaderTerm(NamedTuple):
    """The term and leader that the group's row must still have for a snapshot to be saved."""

    term: int
    replica: int


def new_name() -> str:
    """A random name, so that servers that upload at the same time do not mix their parts."""
    return secrets.token_hex(8)


def write_parts(connection: DatabaseConnection, name: str, header: SnapshotHeader, contents: bytes) -> bool:
    """Writes a snapshot, unused until the group's row names it. Returns False if the group has changed."""
    view = memoryview(contents)
    parts = [header.encode(), *(view[start : start + PART_BYTES] for start in range(0, len(view), PART_BYTES))]
    # The database counts a session as idle until all of a statement has arrived, which may take long for a part.
    connection.execute(f"SET idle_session_timeout = '{UPLOAD_TIMEOUT}'")
    statement = f"INSERT INTO dthreading_snapshot SELECT %(name)s, %(number)s, %(part)b WHERE {HOLDS_OUR_GROUP}"
    for number, part in enumerate(parts):
        if not connection.execute_for_group(statement, name=name, number=number, part=part).rowcount:
            return False
    return True


def insert_group(connection: DatabaseConnection, name: str, header: SnapshotHeader, here: Location) -> bool:
    """Inserts the row of a group that begins with the snapshot `name`. Returns False if there is a row already."""
    statement = """
        INSERT INTO dthreading_group (id, term, snapshot, slot, chain, system, timeline)
        VALUES (%(id)s, %(term)s, %(name)s, %(slot)s, %(chain)s, %(system)s, %(timeline)s) ON CONFLICT DO NOTHING"""
    values = {**_snapshot_values(name, header), "term": header.promised.round, **here._asdict()}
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
    values = {**_snapshot_values(name, header), **leader._asdict(), "doubt_max": int(doubt_max)}
    if not connection.execute_for_group(statement, **values).rowcount:
        return False
    connection.group = header.configuration.cluster  # a renewed group may have a new id
    return True


def delete_unused(connection: DatabaseConnection, name: str, leader: LeaderTerm) -> None:
    """Deletes our snapshot `name` if it was refused, and all others if we still lead."""
    statement = """
        DELETE FROM dthreading_snapshot USING dthreading_group
        WHERE name <> snapshot AND (name = %s OR (id = %s AND term = %s AND leader = %s))"""
    connection.execute(statement, (name, connection.group, leader.term, leader.replica))


def delete_parts(connection: DatabaseConnection, name: str) -> None:
    """Deletes the snapshot `name`. The caller must know that the group's row does not name it."""
    connection.execute("DELETE FROM dthreading_snapshot WHERE name = %s", (name,))


def _snapshot_values(name: str, header: SnapshotHeader) -> dict[str, object]:
    """The parameters of a statement that puts this snapshot into the group's row."""
    return {"id": header.configuration.cluster, "name": name, "slot": header.slot, "chain": header.chain}
