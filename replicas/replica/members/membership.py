# SPDX-License-Identifier: Apache-2.0
"""Membership changes as one replica sees them, whether it is leader, follower or learner.

A leader answers operators and promotes learners; a follower relays queries to the leader and answers back; a
learner reports its progress to everybody.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from dthreading.errors import ProtocolError
from dthreading.wire import messages as wire
from dthreading.wire.limits import FRAME_BYTES_MAX
from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.paxos.consensus import Consensus, Role
from replicas.paxos.values import Configuration, Entry, EntryKind
from replicas.replica.members import class_requests
from replicas.replica.members.class_requests import ClassRequests
from replicas.replica.members.known_peers import KnownPeers
from replicas.replica.members.member_requests import PREFIX, Answer, MemberRequests, refuse, wait
from replicas.replica.members.reconfiguration import LearnerProgress, Reconfiguration
from replicas.replica.members.version_upgrade import KNOWS, VersionUpgrade
from replicas.replica.output import ReplicaOutput
from replicas.replica.peer_messages import Learning, MemberQuery, MemberReply, codec

__all__ = ["Membership"]

REPORT_MS: Final = 100
"""How often a learner reports its progress."""

SAY_MS: Final = 2000
"""How often a learner logs it."""

ASKED_MAX: Final = 1000
"""The most relayed queries without an answer. The oldest are dropped, and their senders retry."""


class Membership:
    """Routes queries about members and classes, and drives changes of members.

    Args:
        genesis: the configuration that the group was formed with.
        seeds: (id, address) of members, as a learner was told of them.
        submit: puts a command of ours into the log.

    """

    def __init__(
        self,
        paxos: Consensus,
        machine: Machine,
        genesis: Configuration,
        seeds: tuple[tuple[int, str], ...],
        submit: Callable[[log_commands.Logged], None],
    ) -> None:
        self._paxos = paxos
        self._machine = machine
        self._genesis = genesis
        self._submit = submit
        self.known_peers = KnownPeers(paxos, machine, seeds)
        self.upgrading = VersionUpgrade(paxos, submit)
        self._requests: MemberRequests | None = None  # while this replica leads
        self._reconfiguration: Reconfiguration | None = None  # likewise
        self._asked: dict[int, tuple[int, int]] = {}  # number -> (connection, number there) of queries passed on
        self._number = 0
        self._epoch = 0
        self._report_ms = self._say_ms = 0
        self._said: Learning | None = None  # the progress that was logged last
        self._progress = LearnerProgress(Learning(machine.applied, 0), 0)

    # --- changes of role

    def start_leading(self, now_ms: int) -> None:
        """It leads, and may answer for the group."""
        self._reconfiguration = Reconfiguration(self._paxos, self._machine, now_ms)
        self._requests = MemberRequests(self._paxos, self._machine, self._reconfiguration, self._genesis, self._submit)

    def stop_leading(self) -> None:
        self._reconfiguration = self._requests = None

    def state_replaced(self, machine: Machine) -> None:
        """The state was replaced by a peer's snapshot."""
        self._machine = machine
        self.known_peers.state_replaced(machine)

    def applied(self, entry: Entry) -> None:
        """The machine has applied this entry."""
        if entry.kind == EntryKind.CONFIGURATION and self._machine.configuration_epoch != self._epoch:
            self._epoch = self._machine.configuration_epoch
            self.known_peers.ruling_since = entry.slot

    # --- input

    def asked(self, connection: int, query: wire.Query, now_ms: int, output: ReplicaOutput) -> None:
        """An operator, or a learner, asks something that only the leader may answer."""
        value = self._decide(query.name, query.arguments, now_ms)
        if value is not None:
            output.to_clients.append((connection, wire.QueryAnswer(query.number, value)))
            return
        leader = self._paxos.leader
        if leader is None or leader == self._paxos.replica or not self._paxos.has_peers:
            servers = list(self._paxos.configuration.addresses.values())
            why = "another replica leads" if self._paxos.follows and leader else "the group has no leader at the moment"
            answer = {**wait(why), "servers": servers, "elsewhere": True}
            output.to_clients.append((connection, wire.QueryAnswer(query.number, answer)))
            return
        self._number += 1
        self._asked[self._number] = (connection, query.number)
        if len(self._asked) > ASKED_MAX:
            del self._asked[next(iter(self._asked))]
        output.send_now.append((leader, MemberQuery(self._number, query.name, query.arguments)))

    def said(
        self, source: int, message: MemberQuery | MemberReply | Learning, now_ms: int, output: ReplicaOutput
    ) -> None:
        """Handles a peer's message about members."""
        match message:
            case MemberQuery() if message.name == KNOWS:
                self.upgrading.knows(source, *message.arguments)
            case MemberQuery(number=number, name=query_name, arguments=arguments):
                told = MemberReply(number, self._answer(query_name, arguments, now_ms))
                if len(codec.encode(told)) > FRAME_BYTES_MAX:
                    told = MemberReply(number, refuse("what there is to say about it is too long to be sent"))
                output.send_now.append((source, told))
            case MemberReply(number=number, value=value):
                connection, asked = self._asked.pop(number, (0, 0))
                if connection:
                    output.to_clients.append((connection, wire.QueryAnswer(asked, value)))
            case Learning():
                if self._reconfiguration is not None:
                    self._reconfiguration.heard(source, message, now_ms)

    def _answer(self, query_name: str, arguments: tuple[Any, ...], now_ms: int) -> Answer:
        try:
            return self._decide(query_name, arguments, now_ms) or wait("the group is changing its leader")
        except ProtocolError as error:  # what the asker's own replica would have told it
            return refuse(str(error))

    def _decide(self, query_name: str, arguments: tuple[Any, ...], now_ms: int) -> Answer | None:
        """None unless this replica leads. A query can make it hand over one iteration before `stop_leading`."""
        if self._requests is None or not self._paxos.ready:
            return None
        if query_name.startswith(class_requests.PREFIX):
            return ClassRequests(self._machine, self.upgrading, self._submit).answer(query_name, arguments)
        return self._requests.answer(query_name, arguments, now_ms)

    # --- time

    def tick(self, now_ms: int, snapshot: tuple[int, int], output: ReplicaOutput) -> None:
        """To be called often. `snapshot` has the received and the total bytes of one that is being fetched."""
        if self._reconfiguration is not None:
            self._reconfiguration.promote(now_ms)
        elif self._paxos.role is Role.LEARNER:
            self._report(now_ms, snapshot, output)
        elif self._say_ms:
            self._say_ms = 0
            output.notices.append(f"this replica is a member of the group {self._paxos.configuration.cluster} now")

    def _report(self, now_ms: int, snapshot: tuple[int, int], output: ReplicaOutput) -> None:
        if now_ms < self._report_ms:
            return
        self._report_ms = now_ms + REPORT_MS
        learning = Learning(self._machine.applied, *snapshot)
        self._progress.heard(learning, now_ms)
        output.send_now += [(other, learning) for other in self.known_peers.links(self._machine)]
        if now_ms >= self._say_ms:
            if learning != self._said:
                told = self._paxos.told
                knows = told or learning.snapshot_bytes
                progress = self._progress.describe(told) if knows else "asks the others how far they are"
                output.notices.append(f"not a member yet: {progress}")
            self._say_ms, self._said = now_ms + SAY_MS, learning

    def is_query(self, query_name: str) -> bool:
        """Whether this is for `asked`."""
        return query_name.startswith((PREFIX, class_requests.PREFIX))
