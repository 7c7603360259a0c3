# SPDX-License-Identifier: Apache-2.0
"""A fake PostgreSQL: executes the statements of `replicas/postgres/statements.py`, and models failover."""

from dataclasses import dataclass, replace
from typing import Any

from dthreading.wire.versions import MACHINE_VERSION
from replicas.paxos.values import Member
from replicas.postgres.consensus.requests import (
    NO_LEADER,
    Append,
    Confirm,
    DatabaseRequest,
    DatabaseView,
    Doubt,
    EntryBatch,
    Location,
    Read,
    TakeTerm,
    Written,
    doubt_after_move,
)
from replicas.storage import SnapshotHeader

READ_BATCHES = 3
"""A small limit, so that most logs are read in several parts."""

FIRST_LOCATION = Location("system", "1")


@dataclass(frozen=True)
class Rows:
    """The durable state. A saved copy serves as a backup or a lagging standby."""

    header: SnapshotHeader
    contents: Any
    log: tuple[EntryBatch, ...] = ()
    term: int = 0
    leader: int = 0
    beat: int = 0
    doubt: Doubt = Doubt.NONE
    recorded: Location = FIRST_LOCATION
    synchronous: bool = False


class Database:
    """The database, across failovers from one primary to the next."""

    def __init__(self, header: SnapshotHeader, contents: Any) -> None:
        self.rows = Rows(header, contents)
        self.here = FIRST_LOCATION
        self.synchronous = False
        self.connected: dict[int, str] = {}
        """The address of each connected replica."""

    def fail_over(self, rows: Rows) -> None:
        self.rows, self.connected = rows, {}
        self.here = self.here._replace(timeline=str(int(self.here.timeline) + 1))

    def accept_loss(self) -> bool:
        """Do what `--recover-database` does after a failover, and return whether it has changed anything."""
        rows = self.rows
        doubt = max(rows.doubt, doubt_after_move(rows.recorded, self.here, was_synchronous=rows.synchronous))
        if doubt is not Doubt.UNREPLICATED or rows.leader in self.connected:
            return False
        self.rows = replace(rows, term=rows.term + 1, leader=NO_LEADER, doubt=Doubt.LOSS, recorded=self.here)
        return True

    def answer(self, replica: int, request: DatabaseRequest) -> DatabaseView | Written:
        rows = self.rows
        match request:
            case Read(after):
                self.rows = replace(rows, beat=rows.beat + (rows.leader == replica))
                return self._found(after)
            case TakeTerm(former, term, leader, doubt) if former == rows.term:
                noted = {"doubt": max(doubt, rows.doubt), "recorded": self.here, "synchronous": self.synchronous}
                self.rows = replace(rows, term=term, leader=leader, **noted)
            case Append(term, batch, begins) if term == rows.term and (begins or rows.synchronous == self.synchronous):
                if batch.first - 1 not in {rows.header.slot, *(known.last for known in rows.log)}:
                    return Written(done=False)
                assert not rows.log or rows.log[-1].last < batch.first, "a slot is written twice"
                self.rows = replace(rows, log=(*rows.log, batch), doubt=Doubt.NONE if begins else rows.doubt)
            case Confirm(term) if (term, self.synchronous) == (rows.term, rows.synchronous):
                pass
            case _:
                return Written(done=False)
        return Written(done=True)

    def _found(self, after: int) -> DatabaseView:
        rows, header = self.rows, self.rows.header
        last, chain = max([(header.slot, header.chain), *((batch.last, batch.chain) for batch in rows.log[-1:])])
        return DatabaseView(
            group=header.configuration.cluster,
            term=rows.term,
            leader=rows.leader,
            beat=rows.beat,
            busy=False,
            doubt=rows.doubt,
            recorded=rows.recorded,
            here=self.here,
            synchronous=rows.synchronous,
            waits=self.synchronous,
            servers=tuple((Member(*server, b""), MACHINE_VERSION) for server in sorted(self.connected.items())),
            snapshot=header.slot,
            last=last,
            chain=chain,
            batches=tuple(batch for batch in rows.log if batch.last > after)[:READ_BATCHES],
        )

    def save(self, term: int, replica: int, header: SnapshotHeader, contents: Any, *, renews: bool = False) -> bool:
        rows = self.rows
        if (term, replica) != (rows.term, rows.leader) or header.slot <= rows.header.slot:
            return False
        log = tuple(batch for batch in rows.log if batch.last > rows.header.slot)
        self.rows = replace(rows, header=header, contents=contents, log=log, doubt=Doubt.NONE if renews else rows.doubt)
        return True
