# SPDX-License-Identifier: Apache-2.0
"""What a replica asks of the database that keeps its log, and what it is told. Values only.

Questions go over one connection, one at a time, and each has one answer before the next is asked. So no answer can be
taken for that of another question, and all between two `Lost` were given by the same database.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple, TypeAlias

from replicas.paxos.types import Member


class Doubt(IntEnum):
    """What may have befallen the log since its last leader began. It stays in the database until a leader has seen to
    it, so it outlives whoever has noticed it.
    """

    NONE = 0
    MOVED = 1
    """A standby has taken over for which every commit had waited: fences leap, in case that it was a backup."""
    LOSS = 2
    """The end of the log may be gone. Whoever led last gives it back; anybody else ends all sessions."""
    COPIED = 3
    """It is another database altogether, and the first one may live on: the group takes a descendant's id, too."""


class Location(NamedTuple):
    """Which database this is."""

    system: str
    timeline: str
    """Another one after each failover."""


class Batch(NamedTuple):
    """Entries that are durable as one."""

    first: int
    last: int
    chain: int
    """The hash chain over the whole log up to `last`."""
    entries: bytes


# --- questions


class Read(NamedTuple):
    """Who leads, who is there, and what stands behind this slot. From the leader it is a sign of life as well."""

    after: int


class Take(NamedTuple):
    """If the term is still `former`: it is `term` now, and that replica's (0: nobody's). Notes the doubt, and the home
    at which it was raised.
    """

    former: int
    term: int
    leader: int
    doubt: Doubt


class Append(NamedTuple):
    """Only in this term, and only behind the slot before it."""

    term: int
    batch: Batch
    begins: bool
    """It is a leader's first one, which lays all doubt to rest."""


class Confirm(NamedTuple):
    """Is it still this term? As durable as an append: a primary that was replaced, and does not know, would say yes
    for ever to what it need not write.
    """

    term: int


Question: TypeAlias = Read | Take | Append | Confirm


# --- answers


class Found(NamedTuple):
    """To `Read`, as of one moment."""

    group: str
    term: int
    leader: int
    beat: int
    """Grows with each `Read` of the leader's."""
    busy: bool
    """Whether the database is at work on a question of the leader's: then it is not he who is slow."""
    doubt: Doubt
    recorded: Location
    """As the last `Take` has noted it; `here` is what it is now."""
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
    batches: tuple[Batch, ...]
    """The first few of those that end behind the slot."""


class Written(NamedTuple):
    """To the others: the transaction has ended well."""

    done: bool
    """False: its condition did not hold, and nothing is changed."""


class Lost(NamedTuple):
    """The connection has ended, or was given up: what was asked may have happened or not, or may happen yet."""

    why: str


Answer: TypeAlias = Found | Written | Lost


# --- beside the questions, one at a time: each ends with `DatabaseLog.finished`, whether it went well or not


class Save(NamedTuple):
    """Let the newest snapshot of this replica be the database's, if the term is still this replica's."""

    term: int
    doubt: Doubt
    """From `LOSS` on: not that snapshot, but a new beginning made of it, as `--restore` makes one. No doubt is left."""


class Load(NamedTuple):
    """Fetch the database's snapshot, and install it."""


Chore: TypeAlias = Save | Load
