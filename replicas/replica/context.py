# SPDX-License-Identifier: Apache-2.0
"""Holds the state that all parts of a replica share: the machine, the time, and the output that is being collected.

Four of these values are replaced while the replica runs. The time changes with each tick, the output with each `take`,
the leadership with each election, and the machine when a peer's snapshot is installed. A part that stored one of them
would go on using an old one. So a part stores the `ReplicaContext`, and reads these values from it each time.
"""

from collections.abc import Callable
from dataclasses import dataclass

from dthreading.wire.messages import ToClient
from replicas.machine.core import Machine
from replicas.objects.clock import HostClocks
from replicas.paxos.consensus import Consensus, Role
from replicas.replica.clients.client_table import ClientTable
from replicas.replica.leases.leader_tasks import LeaderTasks, MarksOf, no_marks
from replicas.replica.members.version_upgrade import VersionUpgrade
from replicas.replica.output import ReplicaOutput, TakesCommands


@dataclass(slots=True)
class ShellOptions:
    """The ways in which shells differ. A shell sets these before it takes the replica's first output."""

    recovered_slot: int = 0
    """The last slot that the replica's disk had at the start. Entries up to it are replayed, and are not announced."""
    raises_fences: bool = False
    """Whether each new leader takes a lower bound for fences from its clock."""
    finishes_runs_at_exit: bool = False
    """Whether a run ends with the exit of its last process, and does not linger."""
    applies_before_sync: bool = False
    """Whether a batch counts as synced once it is taken. The shell then sends nothing until it has written it."""
    snapshots_when_quiet: bool = True
    """Whether a quiet replica takes its next snapshot sooner, which is worthwhile only on a disk of its own."""
    marks_of: MarksOf = no_marks
    """Reads which answers a stopped process has received. Only the embedded group can do that."""
    is_snapshot_disk_behind: Callable[[], bool] = bool
    """Returns whether the shell has yet to write parts of a snapshot. The default always returns False."""


class ReplicaContext:
    """The shared state of one replica's parts, and their means of reaching its clients."""

    def __init__(
        self, paxos: Consensus, machine: Machine, now_ms: int, clocks: Callable[[], HostClocks], submit: TakesCommands
    ) -> None:
        self.paxos = paxos
        self.clients = ClientTable()
        self.upgrading = VersionUpgrade(paxos)
        self.shell = ShellOptions()
        self.clocks = clocks
        """Reads the host's clocks."""
        self.submit_own = submit
        """Puts commands of the replica's own into the log: see `Replica.submit_own`."""

        self.machine = machine
        self.now_ms = now_ms
        """The shell's monotonic clock, as of the last tick."""
        self.output = ReplicaOutput()
        """The actions that the shell gets from the next `take`."""
        self.leadership: LeaderTasks | None = None
        """The leader's leases and reads. It is set while this replica leads and has applied its own LEADS entry.

        `paxos.leads` is true earlier, as soon as this replica may propose. Its state may then still lack entries of
        earlier leaders. So whatever needs an up-to-date state, such as a read or the end of a lease, tests this.
        """
        self.is_learner = paxos.role is Role.LEARNER
        """Whether this replica is not a member. It is stored for each configuration, since each call reads it."""

    @property
    def leader_address(self) -> str:
        """The address at which the leader listens, or "" if nobody is known to lead."""
        leader = self.paxos.leader
        return "" if leader is None else self.paxos.configuration.addresses.get(leader, "")

    def send(self, connection: int, message: ToClient) -> None:
        """Has the shell send a message to one client."""
        self.output.to_clients.append((connection, message))

    def send_to_all(self, message: ToClient) -> None:
        """Has the shell send a message to every connected client."""
        self.output.to_clients += [(connection, message) for connection in self.clients.connections]

    def disconnect(self, connection: int, reason: str = "") -> None:
        """Has the shell close a connection, and log the reason if there is one.

        The link is forgotten at once, with its `close_at_end`: the session stays open, and may resume elsewhere.
        """
        self.output.disconnect.append((connection, reason))
        self.clients.remove_connection(connection)
