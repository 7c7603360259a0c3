# SPDX-License-Identifier: Apache-2.0
"""`--recover-database` after a failover: an operator accepts that the database may have lost its last commits.

That only lowers the group's doubt from UNREPLICATED to LOSS, in a new term without a leader. The next server then goes
on as after any other failover (see `requests.Doubt`). Servers may be running, as they are under a supervisor.

A point-in-time recovery of a synchronous pair looks like a safe failover, whose doubt is LOSS already. The command
accepts that too, so that an operator can run it after any recovery. The servers then do not wait for the last leader.
"""

# ruff: noqa: S608 - statements are put together of constants, and values are parameters

from dataclasses import dataclass

from replicas.daemon.database.dialing import first_row
from replicas.daemon.database.saved_states import exit_on_database_error
from replicas.daemon.database.statements import IS_CONNECTED, STORED_DOUBTS, parse_doubt
from replicas.daemon.database.tables import FORMAT, Tables, location_of
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.database.requests import NO_LEADER, Doubt, Location, doubt_after_move

__all__ = ["LostCommits"]


@dataclass(frozen=True)
class LostCommits:
    """A group whose database may have lost commits, as it was found."""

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
        """What is kept and what is lost, as lines for the operator."""
        return [
            f"{self.tables.name} holds the group {self.group}, and has been promoted or restored",
            "kept: all that it had received",
            "perhaps lost: the last calls before the failover. Items may be missing, or be delivered again",
            "ended: all sessions; locks are granted again when their leases are over",
        ]

    def accept(self) -> None:
        """Lets the servers go on.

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
