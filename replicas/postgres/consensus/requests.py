# SPDX-License-Identifier: Apache-2.0
"""Defines the requests that a replica sends to the database that keeps its log, and the answers.

Requests go over one connection, and each is answered before the next is sent. So no answer can be mistaken for
another's, and all answers between two `ConnectionLost` come from the same database.

A *term* numbers a leadership, like a ballot's round. The database stores the present term and its leader, and every
write is conditional on the term. `database_log.py` has the protocol.
"""

from enum import IntEnum
from typing import Final, NamedTuple

from dthreading.wire.identifiers import descends
from replicas.paxos.values import Member

NO_LEADER: Final = 0
"""Stands for the leader's id in a term that has no leader."""


def are_related(one: str, other: str) -> bool:
    """Whether two ids name the same group, before or after its database was copied or restored."""
    return one == other or descends(one, other) or descends(other, one)


class Doubt(IntEnum):
    """The losses that the log may have suffered since its last leader began, in order of severity.

    The doubt stays in the database until a leader has dealt with it, so it outlives the replica that noticed it.
    """

    NONE = 0
    LOSS = 1
    """The end of the log may be gone. The last leader writes it back; any other replica ends all sessions."""
    UNREPLICATED = 2
    """A standby has taken over for which commits did not wait, so a loss is likely.

    The last leader writes the end back. Any other replica exits, until an operator lowers the doubt to LOSS.
    """
    COPIED = 3
    """Like LOSS, but in another database system. The original may still run, so the group also takes a new id."""


class Location(NamedTuple):
    """Identifies a database, so that a failover or a copy can be noticed."""

    system: str
    """PostgreSQL's system identifier and the oids of our database and table. Physical standbys have the same."""
    timeline: str
    """Changes with each failover, and with each restart under Patroni."""
    started: str = ""
    """When PostgreSQL was started. Like the next field, it is known only of the present location."""
    restarted_from: str | None = None
    """The recorded timeline, if the database has only been restarted cleanly since. None if it cannot tell."""

    @property
    def is_hidden(self) -> bool:
        """Whether the database hides its identifier and its timeline. Then `timeline` is the same as `started`."""
        return self.system.startswith("/")

    @property
    def oids(self) -> str:
        """The part of `system` that is never hidden."""
        return self.system.partition("/")[2]


def doubt_after_move(recorded: Location, here: Location, *, was_synchronous: bool) -> Doubt:
    """The doubt about a log that was written at `recorded`, and is found at `here`.

    Every failover may lose commits, even if they have waited for a standby: another one may have been promoted.
    """
    if here.is_hidden != recorded.is_hidden and here.oids == recorded.oids:
        # The role has gained or lost the right to see the timeline, so only the time of the start can be compared.
        return Doubt.NONE if here.started == recorded.timeline else Doubt.LOSS
    if here.system != recorded.system:
        return Doubt.COPIED
    if here.timeline == recorded.timeline:
        return Doubt.NONE
    if was_synchronous or here.is_hidden or here.restarted_from == recorded.timeline:
        return Doubt.LOSS
    return Doubt.UNREPLICATED


class EntryBatch(NamedTuple):
    """The entries of the slots `first` to `last`, which are written in one transaction."""

    first: int
    last: int
    chain: int
    """The hash chain over the whole log up to `last`."""
    entries: bytes
    """A msgpack array of (kind, value) pairs."""


# --- requests


class Read(NamedTuple):
    """Reads the leader, the connected servers, and the log after this slot. From the leader it is also a heartbeat."""

    after: int


class TakeTerm(NamedTuple):
    """Starts the term `term`, if the present one is still `former`. Records the doubt and the database's location."""

    former: int
    term: int
    leader: int
    """The id of the new term's leader, or NO_LEADER."""
    doubt: Doubt


class Append(NamedTuple):
    """Appends the batch, if the term is still this one and the log ends just before it."""

    term: int
    batch: EntryBatch
    begins: bool
    """Whether this is a leader's first batch, which clears the doubt."""


class Confirm(NamedTuple):
    """Checks that `term` is still the present term.

    This is a write, as durable as an append, since a primary that was replaced would go on answering plain reads.
    """

    term: int


type DatabaseRequest = Read | TakeTerm | Append | Confirm


# --- answers


class DatabaseView(NamedTuple):
    """The answer to `Read`: the state of the group's tables at one moment."""

    group: str
    term: int
    leader: int
    beat: int
    """The leader's heartbeat: a counter that each of its `Read` requests increments."""
    busy: bool
    """Whether the database is running a statement of the leader, whose silence is then the database's fault."""
    doubt: Doubt
    recorded: Location
    """The database's location at the last `TakeTerm`."""
    here: Location
    """The database's present location."""
    synchronous: bool
    """Whether commits waited for a standby at the last `TakeTerm`."""
    waits: bool
    """Whether commits wait for a standby now."""
    servers: tuple[tuple[Member, int], ...]
    """The connected replicas in the order of their ids, each with the newest machine version that it knows."""
    snapshot: int
    """The slot of the database's snapshot."""
    last: int
    """The last slot of the log, or the snapshot's slot if that is higher."""
    chain: int
    """The hash chain over the log up to `last`."""
    batches: tuple[EntryBatch, ...]
    """The first few batches that end after the slot that was asked for; the first may begin at or before it."""
    capacities: tuple[tuple[str, int], ...] = ()
    """The address of each connected replica that has reported its capacity, and how many bytes of data it can hold."""

    @property
    def has_moved(self) -> bool:
        """Whether the database has another location than the last `TakeTerm` has recorded."""
        return (self.here.system, self.here.timeline) != (self.recorded.system, self.recorded.timeline)


class Written(NamedTuple):
    """The answer to the other requests: the transaction has committed."""

    done: bool
    """False if the request's condition did not hold, so that nothing was changed."""


class ConnectionLost(NamedTuple):
    """The connection has ended or was abandoned. The request may or may not have taken effect, or still may."""

    why: str


type Answer = DatabaseView | Written | ConnectionLost


# --- snapshot tasks, one at a time beside the requests; `DatabaseLog.on_task_finished` follows each, even if it failed


class Save(NamedTuple):
    """Stores this replica's newest snapshot in the database, if the term is still this replica's."""

    term: int
    doubt: Doubt
    """With LOSS or COPIED, the snapshot first has its sessions revoked, and storing it clears the doubt."""


class Load(NamedTuple):
    """Fetches the database's snapshot, and installs it."""


type SnapshotTask = Save | Load
