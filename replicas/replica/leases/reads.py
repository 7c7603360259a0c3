# SPDX-License-Identifier: Apache-2.0
"""Answers reads and keepalives without the log, once a heartbeat round begun after them confirms the leader."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from dthreading.wire import messages as wire
from replicas.machine.core import Machine
from replicas.paxos.consensus import Consensus
from replicas.replica.clients.client_table import ClientTable
from replicas.replica.executor import Executor
from replicas.replica.leases.leader_tasks import LeaderTasks, PendingKeepalive, Reading
from replicas.replica.output import ReplicaOutput
from replicas.replica.peer_messages import ConfirmKeepalive, KeepaliveConfirmed

__all__ = ["Reads"]


class Reads:
    """One replica's side. `submit` puts a call into the log, and `leadership` is None unless this replica leads."""

    def __init__(self, paxos: Consensus, clients: ClientTable, submit: Callable[[bytes, int, wire.Call], None]) -> None:
        self._paxos, self._clients, self._submit = paxos, clients, submit

    def read(self, reading: Reading) -> None:
        """Asks for the round that a read needs."""
        if not self._paxos.confirm(reading):
            self._submit(reading.body, reading.connection, reading.call)

    def keepalive(self, keepalive: PendingKeepalive, leadership: LeaderTasks | None, output: ReplicaOutput) -> None:
        """Asks for the round that a keepalive needs, here or at the leader."""
        if leadership is not None:
            if leadership.serves(keepalive.session):
                self._paxos.confirm(keepalive)
        elif keepalive.source is None and self._paxos.leader is not None and not self._paxos.leads:
            output.send_now.append((self._paxos.leader, ConfirmKeepalive(keepalive.session, keepalive.beat)))

    def confirmed(self, token: object, leadership: LeaderTasks | None, output: ReplicaOutput) -> None:
        """The round for this read or keepalive is complete."""
        if leadership is None:
            self.unconfirmed(token)
        elif isinstance(token, Reading):
            leadership.confirmed(token)
        elif isinstance(token, PendingKeepalive) and leadership.heard(token):
            self.acknowledge(token, output)

    def unconfirmed(self, token: object) -> None:
        """Leadership was lost. A read goes through the log instead; a keepalive's client will send another."""
        if isinstance(token, Reading) and self._clients.is_here(token.connection):
            self._submit(token.body, token.connection, token.call)

    def acknowledge(self, keepalive: PendingKeepalive, output: ReplicaOutput) -> None:
        """Tells the client, or its replica, that its lease is renewed."""
        source, session, beat, _ = keepalive
        if source is None:
            self._clients.address(((session, wire.Alive(session, beat)),), None, output.to_clients)
        else:
            output.send_now.append((source, KeepaliveConfirmed(session, beat)))

    def answer(
        self, reading: Reading, machine: Machine, executor: Callable[[], Executor], output: ReplicaOutput
    ) -> None:
        """Answers a confirmed read from the state, or else leaves it to a worker or to the log."""
        if self._clients.connection(reading.call.session) == reading.connection:
            if (answer := machine.read(reading.call)) is not None:
                output.to_clients.append((reading.connection, answer))
            elif not executor().takes(reading.body, reading.call, reading):
                self.unconfirmed(reading)

    def on_worker_answer(self, reading: Reading, answer: Any, output: ReplicaOutput) -> None:
        """A worker has run a read of a user's object; None: it could not."""
        call = reading.call
        if answer is None:
            self.unconfirmed(reading)
        elif self._clients.connection(call.session) == reading.connection:
            output.to_clients.append((reading.connection, wire.Reply(call.call_slot, call.number, 0, answer)))
