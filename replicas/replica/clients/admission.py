# SPDX-License-Identifier: Apache-2.0
"""Decides what becomes of each call that arrives from a client: it is refused, served as a read, or logged.

`CallAdmission.on_call` checks, in this order, that the call belongs to its connection's session, that its object was
not refused, that its operation exists, and that the quotas allow it. The bytes that the client has sent then go into
the log unchanged, apart from a few rare calls that are rewritten.

Refusing a call is subtle, because a client resends its unanswered calls after a reconnect. Suppose that a put has
reached the log through another replica, and the group is full when its copy arrives here. If this replica refused the
copy, the program would see an error although its item is in the queue. So the invariant is that **a quota never
refuses a call whose first copy may be in the log**. Such a call is let through, or the log decides about it.
"""

from dthreading.wire.classes.call_formats import FOLLOW
from dthreading.wire.kinds.primitives import deletion_in
from dthreading.wire.kinds.queue_items import FINISH_BLOCK
from dthreading.wire.messages import Call
from dthreading.wire.versions import JOBS_SINCE
from replicas.machine.call_checks import UNLOGGED_NAMES, refusal_reason
from replicas.machine.log_commands import codec
from replicas.replica.clients import quotas
from replicas.replica.clients.client_table import ClientLink
from replicas.replica.clients.quotas import LARGE_BULK_BYTES, LARGE_CALL_BYTES, LARGE_FROM, WITH_REASONS
from replicas.replica.clients.refusals import Refusals
from replicas.replica.clients.routing import CommandRouter
from replicas.replica.context import ReplicaContext
from replicas.replica.leader_role import LeaderRole
from replicas.replica.leases.leader_tasks import PendingRead
from replicas.replica.leases.reads import BURST_CALLS, UNCONFIRMED, Reads


class CallAdmission:
    """Checks the calls of one replica's clients, and passes them on.

    In all methods, `link` is the state of the call's `connection`, and `body` is the encoded call.
    """

    def __init__(
        self, context: ReplicaContext, refusals: Refusals, leader: LeaderRole, router: CommandRouter, reads: Reads
    ) -> None:
        self._context = context
        self._refusals = refusals
        self._quotas = refusals.quotas
        self._leader = leader
        self._router = router
        self._reads = reads

    def on_call(self, connection: int, call: Call, body: bytes) -> None:
        """Refuses a call, or passes it on as a read or as a change."""
        context = self._context
        if self._leader.time.is_stale:  # an alarm is due, and must take effect before this call
            self._leader.time.propose(is_brief=True)
        if call.blocks and context.machine.limits.machine_version < JOBS_SINCE:  # other members may not know the field
            call = call._replace(blocks=())
            body = codec.encode(call)
        link = context.clients.link(connection)
        if call.session != link.session:
            self._refusals.refuse_foreign_session(connection, call.session)
        elif link.forbidden and (denial := self._refusals.denial_of(connection, call)):
            self._refusals.refuse_forbidden_call(connection, call, denial)
        elif code := refusal_reason(call):
            self._on_call_of_no_object(connection, call, code)
        elif call.operation in UNLOGGED_NAMES:
            self._on_read(connection, link, call, body)
        elif self._admit_under_quotas(connection, link, call, body):
            self._on_change(connection, link, call, body)

    def _on_change(self, connection: int, link: ClientLink, call: Call, body: bytes) -> None:
        """Submits a call for the log. If it is queued here, `RoundScheduler` decides whether it is held back.

        Two calls are rewritten first. A release of permits that may have returned already is made to fail. And a call
        whose last argument is a reason loses that reason, if the group has no capacity for it.
        """
        machine = self._context.machine
        if call.operation == "release" and not call.tell:  # a holder's own release has `tell`
            session = machine.sessions.get(call.session)
            if failing := machine.returned_permits.refusal_of(call, session, link.new_handles.attaches):
                call, body = failing, codec.encode(failing)
        elif call.operation in WITH_REASONS and not self._quotas.has_capacity_for_reasons(machine):
            call = call._replace(arguments=(*call.arguments[:-1], quotas.REASON_NOT_KEPT))
            body = codec.encode(call)
        self._router.submit(body, connection, call)
        queued = self._leader.queued
        if not queued or queued[-1] is not body:
            return  # the call was not queued here: it is forwarded, a duplicate, or with a class worker
        if call.tell:
            self._leader.rounds.answer_early(connection, link, call, body)
        else:  # the client accepts no early answer
            self._leader.rounds.hold_if_idle(link, call)

    def _on_read(self, connection: int, link: ClientLink, call: Call, body: bytes) -> None:
        """Handles a call that may need no log entry: a read, or a `follow`.

        A read that this leader can answer from its state leaves nothing behind, so no quota applies to it. A `follow`
        waits, and any other read goes through the log for now, so quotas apply to both.
        """
        if call.operation != FOLLOW and self._reads.try_begin(body, connection, call):
            return
        if self._admit_under_quotas(connection, link, call, body):
            reading = PendingRead(connection, call, body, UNCONFIRMED)
            if link.pending >= BURST_CALLS:
                self._reads.put_off(reading)
            elif call.operation == FOLLOW:
                self._reads.follow(reading)
            else:
                self._router.submit(body, connection, call)

    def _on_call_of_no_object(self, connection: int, call: Call, code: str) -> None:
        """Submits a deletion. Any other call that no object has is refused with the error `code`."""
        deletion = deletion_in(call)
        if deletion is None:
            self._refusals.refuse_invalid_call(connection, call, code)
        elif admitted := self._refusals.admit_deletion(connection, call, deletion):
            self._router.submit(codec.encode(admitted), connection, admitted)

    def _admit_under_quotas(self, connection: int, link: ClientLink, call: Call, body: bytes) -> bool:
        """Returns True if the caller may pass the call on. Otherwise it has been refused, or replaced by another.

        `Quotas.check` is too costly to run for each call, so it also says how many further calls may pass unchecked.
        A large call is checked even then. So is any call while the group is full, unless the client is resending.
        """
        has_capacity = self._context.machine.registry.total.bytes < self._quotas.limits.total_bytes_max
        is_small = len(body) < LARGE_BULK_BYTES or len(body) < LARGE_FROM.get(call.operation, LARGE_CALL_BYTES)
        if link.unchecked_calls and has_capacity and is_small:
            link.unchecked_calls -= 1
            return True
        if link.unchecked_calls and link.is_resending:
            link.unchecked_calls -= 1
            return is_small or self._admit_resent(connection, link, call, body)
        return self._check_quotas(connection, link, call, body)

    def _check_quotas(self, connection: int, link: ClientLink, call: Call, body: bytes) -> bool:
        """Returns True if the quotas allow the call, and otherwise refuses it.

        The end of a block is never refused, since its job would run again. If it exceeds a quota, it is submitted here
        without its result, and the return value is False so that the caller does not submit it too.
        """
        context = self._context
        link.unchecked_calls, refusal = self._quotas.check(
            context.machine, call, len(body), link.new_handles.attaches, context.now_ms, link.unchecked_calls
        )
        if not refusal or body in context.clients.pending:  # a call whose first copy is under way cannot be refused
            return True
        if call.operation == FINISH_BLOCK:
            self._quotas.refused[refusal.quota.value] += 1
            call = quotas.without_result(call, refusal)
            self._router.submit(codec.encode(call), connection, call)
        else:
            self._refusals.refuse_over_quota(connection, call, refusal)
        return False

    def _admit_resent(self, connection: int, link: ClientLink, call: Call, body: bytes) -> bool:
        """Returns whether a large call that a client resends after a reconnect may be submitted as it is.

        The first copy may be in the log already, so this replica cannot refuse the call by itself. If the group has no
        capacity, it submits a substitute with the same number. Whichever of the two is logged first decides the answer.
        """
        context = self._context
        if body in context.clients.pending:
            return True
        attaches = link.new_handles.attaches
        failing = self._quotas.replace_resent(context.machine, call, len(body), attaches, context.now_ms)
        if failing is not None:
            self._router.submit(codec.encode(failing), connection, failing)
        return failing is None
