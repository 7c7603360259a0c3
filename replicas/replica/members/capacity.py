# SPDX-License-Identifier: Apache-2.0
"""Keeps the group's total quota at the capacity of its smallest member.

Every replica holds all the data, so the group can hold only as much as its smallest member. A replica's *capacity* is
the number of bytes of data that fit its memory and disk.

Every replica tells the others its capacity, and what it has heard of theirs. A report holds until its replica sends
another or leaves the group, since a member that is down has to catch up later. Nothing here is in the log: a quota only
decides what a replica lets into it. Servers with `--database` send each other nothing. They read the capacities from
the database, and take the smallest as their own (`replicas/postgres/daemon.py`).

The group may hold more than its total, after an upgrade or once a disk has filled. Its consumers must still be able to
store their results. So their margins begin at the *backlog*, which is the least that the group has held since this
replica has caught up.
"""

from dataclasses import replace
from itertools import chain
from typing import Final

from replicas.machine.core import Machine
from replicas.paxos.consensus import Consensus
from replicas.paxos.values import PAGE_BYTES
from replicas.replica.clients.quotas import Quotas
from replicas.replica.output import ReplicaOutput
from replicas.replica.peer_messages import MemberQuery

CAPACITIES: Final = "members.rooms"
"""The name of the report, whose arguments are ids and capacities in turn. Release 0.15.0 ignores unknown queries."""

REPORT_MS: Final = 500
"""How often a replica reports its capacity."""

IN_FLIGHT_SHARE: Final = 0.125
"""The share of the capacity for commands on their way between replicas, which take about six times their size."""


def in_flight_bytes_max(capacity_bytes: int) -> int:
    """The bound on a leader's window, and on what waits on a link. It is at least a page."""
    return max(PAGE_BYTES, int(capacity_bytes * IN_FLIGHT_SHARE))


class GroupCapacity:
    """One replica's knowledge of all replicas' capacities. Call `tick` only once `own_bytes` is set."""

    def __init__(self, paxos: Consensus, quotas: Quotas) -> None:
        self.own_bytes = 0
        """This replica's capacity, which the shell measures."""
        self._paxos = paxos
        self._quotas = quotas
        self._capacities: dict[int, int] = {}
        """The capacity of each replica that is known, by id."""
        self._next_report_ms = 0
        self._has_caught_up = False

    def record_report(self, source: int, arguments: tuple[object, ...]) -> None:
        """Records a `CAPACITIES` report. What it says of a third replica may be outdated, and only fills a gap."""
        for replica, capacity in zip(arguments[::2], arguments[1::2], strict=False):
            if type(replica) is not int or type(capacity) is not int or capacity <= 0:
                continue
            if replica == source or replica not in self._capacities:
                self._capacities[replica] = capacity

    def report_soon(self) -> None:
        """Makes the next `tick` report, since a replica may have started that knows no capacity but its own."""
        self._next_report_ms = 0

    def tick(self, machine: Machine, now_ms: int, output: ReplicaOutput) -> None:
        """Updates the quota, and reports to the others when that is due."""
        paxos = self._paxos
        self._capacities[paxos.replica] = self.own_bytes
        replicas = dict.fromkeys((paxos.replica, *paxos.configuration.ids, *machine.roster.learners))
        capacities = {replica: self._capacities[replica] for replica in replicas if replica in self._capacities}
        total = min(capacities.values())
        self._set_total(total, machine)
        paxos.window_bytes_max = in_flight_bytes_max(total)
        if paxos.has_peers and now_ms >= self._next_report_ms:
            self._next_report_ms = now_ms + REPORT_MS
            report = MemberQuery(number=0, name=CAPACITIES, arguments=tuple(chain.from_iterable(capacities.items())))
            output.send_now += [(replica, report) for replica in replicas if replica != paxos.replica]

    def _set_total(self, total: int, machine: Machine) -> None:
        """Passes the total and the backlog on to the quotas."""
        quotas = self._quotas
        stored = machine.registry.total.bytes
        if self._has_caught_up:
            # What the former total has allowed is a backlog too.
            stored = min(stored, max(quotas.backlog_bytes, quotas.limits.total_bytes_max))
        quotas.backlog_bytes = stored
        if total != quotas.limits.total_bytes_max:
            quotas.limits = replace(quotas.limits, total_bytes_max=total)
        self._has_caught_up = self._has_caught_up or self._has_all_data(machine)

    def _has_all_data(self, machine: Machine) -> bool:
        """Whether this replica has applied what the group has stored without regard to its total."""
        paxos = self._paxos
        if paxos.leads:
            return machine.ballot_in_force == paxos.ballot
        return paxos.has_peers and paxos.follows and 0 < paxos.leader_commit <= machine.applied
