# SPDX-License-Identifier: Apache-2.0
"""Gets each command to the leader, whichever replica that is, and however often it changes.

A leader queues its own clients' commands, and a follower forwards them to the leader. Either way, the leader may fail
before the command is chosen. Suppose that it has proposed an acquire, and dies. Nobody knows yet whether the next
leader will find that entry.

So the invariant is that **a command stays *pending* at its client's replica until it is applied there**, and all
pending commands are sent to each new leader. A command may thus be logged twice, and the machine recognises the
duplicate.

Some followers cannot forward. They *redirect* instead: they tell each client where the leader is, and disconnect it.
The client then sends its commands again by itself.
"""

from dthreading.wire import messages as wire
from replicas.machine import log_commands
from replicas.replica.clients.client_table import PENDING_PER_CONNECTION_MAX
from replicas.replica.clients.forwarding import Forwarding
from replicas.replica.context import ReplicaContext
from replicas.replica.leader_role import LeaderRole
from replicas.replica.progress import LeaderView


class CommandRouter:
    """Submits one replica's commands, and submits them again when the leader changes. `life` is as in `Replica`."""

    def __init__(self, context: ReplicaContext, leader: LeaderRole, life: int) -> None:
        self._context = context
        self._leader = leader
        self.forwarding = Forwarding(context.clients, context.now_ms, life)
        self.view = LeaderView(context.paxos, context.now_ms)
        """The leader and ballot to which the pending commands were last sent."""
        self.redirects = False
        """Whether another replica leads, and commands cannot be forwarded to it."""

    def submit(self, body: bytes, connection: int | None, call: wire.Call | None = None) -> None:
        """Records an encoded command as pending. A leader then queues it for the log, and a follower forwards it.

        `connection` is None for a command of the replica's own. `call` is the decoded command, if that is a call.
        """
        context = self._context
        clients = context.clients
        if self.redirects or not clients.add(body, connection, call):
            return
        if connection is not None and clients.link(connection).pending > PENDING_PER_CONNECTION_MAX:
            reason = f"more than PENDING_PER_CONNECTION_MAX = {PENDING_PER_CONNECTION_MAX} commands are pending"
            context.disconnect(connection, reason)
        if context.paxos.leads:
            self._leader.proposer.enqueue((body,))
        else:
            self.forwarding.add(body)

    def cancel_own(self, *commands: log_commands.Logged) -> None:
        """Stops resending commands of the replica's own. A copy that has left already may still be applied."""
        for body in map(log_commands.codec.encode, commands):
            if body in self._context.clients.pending:
                self.forwarding.cancel(body)

    def on_leader_changed(self) -> None:
        """Sends the pending commands to the new leader or ballot, and tells the clients who leads."""
        context = self._context
        former, leader = self.view.leader, context.paxos.leader
        self.view.update(context.now_ms)
        context.clients.leader_changed_ms = context.now_ms
        self.forwarding.clear()
        self.redirects = self._must_redirect()
        if leader is None:
            if former is not None:
                self._report_lost_leader()
            return
        if context.paxos.leads:
            self._leader.on_elected()
        elif self.redirects:
            for connection in context.clients.connections:
                self.redirect(connection)
            for body in tuple(context.clients.pending):  # clients resend it to the leader; here it would go stale
                context.clients.pop_applied(body)
        else:
            self.forwarding.begin(context.now_ms)
        if leader != former:
            context.send_to_all(wire.Leader(context.leader_address))

    def _report_lost_leader(self) -> None:
        """Tells the clients that may be in a long download that there is no leader.

        They would otherwise stay with this replica until their download ends.
        """
        clients = self._context.clients
        for connection in clients.connections:
            if clients.link(connection).was_full:
                self._context.send(connection, wire.Leader(""))

    def tick(self) -> None:
        """Forwards stalled commands again, and sends the clients elsewhere if there has been no leader for long."""
        context = self._context
        if context.paxos.leader is not None and not context.paxos.leads:
            self.forwarding.retry(context.now_ms)
        if self.view.has_waited_too_long(context.now_ms):
            self.view.restart_wait(context.now_ms)
            context.send_to_all(wire.MoveOn("this replica hears no leader"))

    def redirect(self, connection: int) -> None:
        """Tells a client where the leader is, and ends its connection."""
        self._context.send(connection, wire.Leader(self._context.leader_address))
        self._context.disconnect(connection)

    def on_version_changed(self) -> None:
        """Stops redirecting if the state has been converted, by an upgrade or by a peer's snapshot."""
        self.redirects = self.redirects and self._must_redirect()

    def _must_redirect(self) -> bool:
        """Whether another replica leads, and no command may be forwarded to it.

        There are two such cases:

        - The state is too old to be served, and has yet to be converted. The leader may then be of an earlier release,
          which would log a command and ignore it, while this replica would apply it.
        - A database keeps the log, so the replicas have no connections to each other.
        """
        paxos = self._context.paxos
        if self._context.upgrading.must_convert(self._context.machine):
            return paxos.leader not in {None, paxos.replica}
        return paxos.follows and not paxos.has_peers
