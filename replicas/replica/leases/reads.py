# SPDX-License-Identifier: Apache-2.0
"""Answers reads and keepalives without the log, once a heartbeat round begun after them confirms the leader."""

from __future__ import annotations

from collections.abc import Callable

from dthreading.wire import messages as wire
from replicas.machine import reads
from replicas.machine.core import Machine
from replicas.paxos.consensus import Consensus
from replicas.replica.clients.client_table import ClientTable
from replicas.replica.executor import MethodExecutor
from replicas.replica.leases.leader_tasks import LeaderTasks, PendingKeepalive, Reading
from replicas.replica.output import ReplicaOutput
from replicas.replica.peer_messages import ConfirmKeepalive, KeepaliveConfirmed

__all__ = ["Reads"]


class Reads:
    """Takes one replica's reads and keepalives through their confirmation. `submit` puts a call into the log.

    In all methods, `leadership` is None unless this replica leads. A `token` is the `Reading` or `PendingKeepalive`
    that was given to `Consensus.confirm`, which hands it back without knowing its type.
    """

    def __init__(self, paxos: Consensus, clients: ClientTable, submit: Callable[[bytes, int, wire.Call], None]) -> None:
        self._paxos = paxos
        self._clients = clients
        self._submit = submit

    def read(self, reading: Reading) -> None:
        """Requests a heartbeat round for a read. If consensus declines, the read goes through the log."""
        if not self._paxos.confirm(reading):
            self._submit(reading.body, reading.connection, reading.call)

    def keepalive(self, keepalive: PendingKeepalive, leadership: LeaderTasks | None, output: ReplicaOutput) -> None:
        """Requests a heartbeat round for a keepalive. A follower passes its own clients' keepalives to the leader."""
        if leadership is not None:
            if leadership.serves(keepalive.session):
                self._paxos.confirm(keepalive)  # if consensus declines, the client's next keepalive tries again
        elif keepalive.source is None and self._paxos.leader is not None and not self._paxos.leads:
            output.send_now.append((self._paxos.leader, ConfirmKeepalive(keepalive.session, keepalive.beat)))

    def confirmed(self, token: object, leadership: LeaderTasks | None, output: ReplicaOutput) -> None:
        """Continues a read or keepalive whose heartbeat round is complete."""
        if leadership is None:
            self.unconfirmed(token)
        elif isinstance(token, Reading):
            leadership.queue_read(token)
        elif isinstance(token, PendingKeepalive) and leadership.renew_lease(token):
            self.acknowledge(token, output)

    def unconfirmed(self, token: object) -> None:
        """Sends a read that cannot be answered directly through the log. A keepalive is dropped: its client sends
        another.
        """
        if isinstance(token, Reading) and self._clients.is_here(token.connection):
            self._submit(token.body, token.connection, token.call)

    def acknowledge(self, keepalive: PendingKeepalive, output: ReplicaOutput) -> None:
        """Tells the client, or its replica, that its lease is renewed."""
        source, session, beat, _ = keepalive
        if source is None:
            self._clients.send(session, wire.Alive(session, beat), output.to_clients)
        else:
            output.send_now.append((source, KeepaliveConfirmed(session, beat)))

    def answer(
        self, reading: Reading, machine: Machine, executor: Callable[[], MethodExecutor], output: ReplicaOutput
    ) -> None:
        """Answers a confirmed read from the state, or else leaves it to a worker or to the log.

        `executor` returns the executor of users' methods. It is called only if the state cannot answer.
        """
        if self._clients.connection(reading.call.session) != reading.connection:
            return  # the client has left this connection, and repeats the read on its next one
        answer = reads.read(machine, reading.call)
        if answer is not None:
            output.to_clients.append((reading.connection, answer))
        elif not executor().try_take(reading.body, reading.call, reading):
            self.unconfirmed(reading)

    def on_worker_answer(self, reading: Reading, answer: object, output: ReplicaOutput) -> None:
        """Replies to a read of a user's object. None means that the worker could not run it, so the log is used."""
        call = reading.call
        if answer is None:
            self.unconfirmed(reading)
        elif self._clients.connection(call.session) == reading.connection:
            reply = wire.Reply(call.call_slot, call.number, int(wire.Status.OK), answer)
            output.to_clients.append((reading.connection, reply))
