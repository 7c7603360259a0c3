# SPDX-License-Identifier: Apache-2.0
"""The requests that a replica sends to the database that keeps its log, and the answers. Values only.

Requests go over one connection, and each is answered before the next is sent. So no answer can be mistaken for
another's, and all answers between two `ConnectionLost` come from the same database.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple, TypeAlias

from dthreading.wire.group_ids import descends
from replicas.paxos.values import Member


def are_related(one: str, other: str) -> bool:
    """Whether two ids name the same group, before or after its database was copied or restored."""
    return one == other or descends(one, other) or descends(other, one)


class Doubt(IntEnum):
    """What may have happened to the log since its last leader began. It stays in the database until a leader has dealt
    with it, so it outlives the replica that noticed it.
    """

    NONE = 0
    MOVED = 1
    """A synchronous standby has taken over. Fences jump ahead, in case it was really a backup."""
    LOSS = 2
    """The end of the log may be gone. The last leader writes it back; any other replica ends all sessions."""
    COPIED = 3
    """It is another database altogether, and the first one may live on: the group takes a descendant's id, too."""


class Location(NamedTuple):
    """Which database this is."""

    system: str
    timeline: str
    """Changes with each failover."""


class EntryBatch(NamedTuple):
    """Entries that are durable as one."""

    first: int
    last: int
    chain: int
    """The hash chain over the whole log up to `last`."""
    entries: bytes


# --- requests


class Read(NamedTuple):
    """Reads the leader, the connected servers, and the log after this slot. From the leader it is also a heartbeat."""

    after: int


class Take(NamedTuple):
    """If the term is still `former`, makes it `term`, with that leader (0: none). Records the doubt, and the database's
    location.
    """

    former: int
    term: int
    leader: int
    doubt: Doubt


class Append(NamedTuple):
    """Appends the batch, if the term is still this one and the log ends just before it."""

    term: int
    batch: EntryBatch
    begins: bool
    """Whether it is a leader's first batch, which clears the doubt."""


class Confirm(NamedTuple):
    """Checks that it is still this term. As durable as an append: a primary that was replaced, and does not know it,
    would go on answering plain reads.
    """

    term: int


DatabaseRequest: TypeAlias = Read | Take | Append | Confirm


# --- answers


class Found(NamedTuple):
    """The answer to `Read`: a consistent view."""

    group: str
    term: int
    leader: int
    beat: int
    """Grows with each `Read` of the leader's."""
    busy: bool
    """Whether the database is running a statement of the leader: then it is not the leader that is slow."""
    doubt: Doubt
    recorded: Location
    """The database's location as the last `Take` recorded it; `here` is the present one."""
    here: Location
    synchronous: bool
    """Whether commits waited for a standby then; `waits` is whether they do now."""
    waits: bool
    servers: tuple[tuple[Member, int], ...]
    """Those that are connected, by their ids, each with the newest machine version that it knows."""
    snapshot: int
    last: int
    """The end of the log, or of the snapshot if that reaches further; with its chain."""
    chain: int
    batches: tuple[EntryBatch, ...]
    """The first few batches that end after the slot that was asked for; the first may begin at or before it."""


class Written(NamedTuple):
    """The answer to the other requests: the transaction has committed."""

    done: bool
    """False: its condition did not hold, and nothing is changed."""


class ConnectionLost(NamedTuple):
    """The connection has ended or was abandoned. The request may or may not have taken effect, or still may."""

    why: str


Answer: TypeAlias = Found | Written | ConnectionLost


# --- snapshot tasks, one at a time beside the requests; `DatabaseLog.finished` follows each, even if it failed


class Save(NamedTuple):
    """Stores this replica's newest snapshot in the database, if the term is still this replica's."""

    term: int
    doubt: Doubt
    """From `LOSS` on, a fresh state is stored instead, made from that snapshot as by `--restore`. That clears the
    doubt.
    """


class Load(NamedTuple):
    """Fetch the database's snapshot, and install it."""


SnapshotTask: TypeAlias = Save | Load
