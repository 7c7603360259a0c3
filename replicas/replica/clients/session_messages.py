# SPDX-License-Identifier: Apache-2.0
"""Handles the messages by which a client opens, renews and ends its session, and the end of its connection.

These are all of a client's messages but calls and queries. Most of them go into the log unchanged. A keepalive goes to
the leader without an entry, and an acknowledgement is held back, since the client's next call usually implies it.

Holding an acknowledgement has a danger. Suppose that a worker takes its last item, acknowledges it, and exits. If its
session ended before the acknowledgement was logged, the queue would take the item back, and deliver it again. So the
invariant is that **a session's held acknowledgements are submitted before its `Close`, when its connection ends, and
before each keepalive**. A client repeats its acknowledgements after a reconnect only until a keepalive is confirmed.
"""

from dthreading.wire import messages as wire
from dthreading.wire.limits import KEEPALIVES_PER_LEASE
from dthreading.wire.versions import CARRIED_DETACHES_SINCE
from replicas.machine.log_commands import codec
from replicas.machine.session_commands import commands_for_exit
from replicas.objects.base import Refused
from replicas.replica.admin.deadlocks import DeadlockDetector
from replicas.replica.clients.held_commands import Acknowledgements
from replicas.replica.clients.refusals import Refusals
from replicas.replica.clients.routing import CommandRouter
from replicas.replica.clients.session_binder import SessionBinder
from replicas.replica.context import ReplicaContext
from replicas.replica.leader_role import LeaderRole
from replicas.replica.leases.leader_tasks import PendingKeepalive
from replicas.replica.leases.reads import Reads

type _SessionMessage = wire.Command | wire.ResumeWithFence | wire.Keepalive | wire.CloseAtEnd | wire.Waits


class SessionMessages:
    """Serves the sessions of one replica's clients. In all methods, `body` is the encoded message."""

    def __init__(
        self, context: ReplicaContext, refusals: Refusals, leader: LeaderRole, router: CommandRouter, reads: Reads
    ) -> None:
        self._context = context
        self._refusals = refusals
        self._leader = leader
        self._router = router
        self._reads = reads
        self.binder = SessionBinder(context, refusals)
        self.deadlocks = DeadlockDetector(context.paxos, context.clients, refusals.rights)
        self._acknowledgements = Acknowledgements(context.now_ms)
        self._is_out_of_service = False  # set by `stop_serving`

    def on_message(self, connection: int, message: _SessionMessage, body: bytes) -> None:
        """Handles a client's message, or sends the client away if this replica serves none."""
        if self._router.redirects:
            self._router.redirect(connection)
        elif self._context.is_learner or self._is_out_of_service:
            self._context.send(connection, wire.MoveOn("this replica is not a member of the group"))
            self._context.disconnect(connection)
        elif isinstance(message, wire.Open):
            self._on_open(connection, message, body)
        elif isinstance(message, wire.SessionStart):  # every other start resumes a session
            self._on_resume(connection, message, body)
        elif self._admit(connection, message.session, message):
            self._on_bound_message(connection, message, body)

    def try_acknowledge(self, connection: int, message: wire.Acknowledge) -> bool:
        """Holds an acknowledgement back for later logging. Returns False if `on_message` must handle it."""
        context = self._context
        if self._router.redirects or context.is_learner or self._is_out_of_service:
            return False
        session = message.session
        if session not in context.machine.sessions or session != context.clients.link(connection).session:
            return False
        self._acknowledgements.add(message)
        return True

    def _on_open(self, connection: int, message: wire.Open, body: bytes) -> None:
        try:
            self._refusals.check_open(connection, message)
        except Refused as refusal:
            self._refusals.refuse_connection(connection, refusal)
        else:
            self._context.clients.record_open(connection, message.nonce)
            self._router.submit(body, connection)

    def _on_resume(self, connection: int, message: wire.Resume | wire.ResumeWithFence, body: bytes) -> None:
        link = self._context.clients.link(connection)
        if len(self._context.machine.sessions) > 1:
            link.resumed_ms = self._context.now_ms
        if isinstance(message, wire.ResumeWithFence):
            link.last_fence = message.fence
            body = codec.encode(wire.Resume(message.session, message.nonce))
        # The connection is bound to the session only once apply has accepted this: the nonce may be a guess.
        self._router.submit(body, connection)

    def _admit(self, connection: int, session: int, message: wire.ToReplica) -> bool:
        """Returns whether to handle a message of `session`. Otherwise it has been ignored or refused."""
        if not self._context.machine.sessions.is_open(session) and _may_outlive_session(message):
            return False  # the connection stays open for the client's next session
        if isinstance(message, wire.Attach) and not self._refusals.admit_or_refuse(connection, message):
            self.submit_carried_detach(connection, message)
            return False
        if session != self._context.clients.link(connection).session:
            self._refusals.refuse_foreign_session(connection, session)
            return False
        return True

    def _on_bound_message(self, connection: int, message: wire.ToReplica, body: bytes) -> None:
        """Handles a message of the session that its connection is bound to."""
        context = self._context
        match message:
            case wire.Keepalive():
                self._on_keepalive(connection, message)
            case wire.Waits():
                self.deadlocks.on_client_message(message, context.machine, context.output)
            case wire.CloseAtEnd():
                context.clients.link(connection).close_at_end = True
            case wire.Attach() if message.detaches and context.machine.limits.machine_version < CARRIED_DETACHES_SINCE:
                self._router.submit(codec.encode(message._replace(detaches=0)), connection)  # others may not know it
                self.submit_carried_detach(connection, message)
            case wire.Withdraw():
                self._acknowledgements.cancel(message)
                self._router.submit(body, connection)
            case wire.Close():
                self._submit_acknowledgements(message.session)
                self._router.submit(body, connection)
            case _:
                self._router.submit(body, connection)

    def submit_carried_detach(self, connection: int, attach: wire.Attach) -> None:
        """Submits a `Detach` for `attach.detaches`, since the `Attach` will not take that into the log.

        If the `Detach` were dropped with a refused `Attach`, a session at its quota of objects could never make room.
        """
        if attach.detaches and self._context.clients.connection(attach.session) == connection:
            self._router.submit(codec.encode(wire.Detach(attach.session, attach.detaches)), connection)

    def _on_keepalive(self, connection: int, keepalive: wire.Keepalive) -> None:
        context = self._context
        session = keepalive.session
        self._submit_acknowledgements(session)
        # A process that exits sends a keepalive if it still needs the answer to the end of a task.
        self._leader.rounds.releases.flush_worker(session)
        link = context.clients.link(connection)
        link.end_resending()
        if (known := context.machine.sessions.get(session)) is not None:
            link.keepalive_due_ms = context.now_ms + known.ttl_ms // KEEPALIVES_PER_LEASE
        self._reads.keepalive(PendingKeepalive(None, session, keepalive.beat, context.now_ms))

    def _submit_acknowledgements(self, session: int) -> None:
        self._context.submit_own(*self._acknowledgements.take(session, self._context.machine))

    def on_disconnected(self, session: int, *, closes: bool) -> None:
        """Handles the end of a session's connection. With `closes`, it ends the session too."""
        self._submit_acknowledgements(session)
        if closes:
            self._context.submit_own(*commands_for_exit(self._context.machine, session))
        self._expire_dead()

    def on_process_ended(self, session: int) -> None:
        """Ends a session whose local process has exited, once all its commands have arrived."""
        self.binder.local_sessions.died(session)
        self._context.clients.note_exit(session)
        self._expire_dead()

    def tick(self) -> None:
        """Submits the acknowledgements that were held long enough, and ends the sessions of dead processes."""
        context = self._context
        context.submit_own(*self._acknowledgements.take_due(context.now_ms, context.machine))
        self._expire_dead()

    def _expire_dead(self) -> None:
        """Ends the sessions of dead local processes, after all the commands that they have sent."""
        context = self._context
        if self._is_out_of_service:
            return
        for command in self.binder.local_sessions.due(context.machine, context.clients.is_connected, context.now_ms):
            context.submit_own(command)

    def stop_serving(self) -> None:
        """Sends the clients and the leadership elsewhere, since an audit has found this replica's state wrong."""
        context = self._context
        if not self._is_out_of_service:
            self._is_out_of_service = True
            context.send_to_all(wire.MoveOn("this replica's state differs from that of the majority"))
            for connection in context.clients.connections:
                context.disconnect(connection)
            context.paxos.hand_over()


def _may_outlive_session(message: wire.ToReplica) -> bool:
    """Whether the message is simply ignored if its session has ended meanwhile."""
    if isinstance(message, wire.Attach):
        return message.handle == 0  # a note about the client's process
    return isinstance(message, wire.Close | wire.Acknowledge | wire.Waits)
