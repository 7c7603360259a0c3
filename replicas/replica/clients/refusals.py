# SPDX-License-Identifier: Apache-2.0
"""Refuses, before the log, what a client's grant, a quota or a fixed limit does not allow."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from dthreading.wire import messages as wire
from dthreading.wire.auth.rights import Rights
from dthreading.wire.limits import LABEL_BYTES_MAX, NAME_BYTES_MAX, OP_BYTES_MAX
from replicas.machine.core import Machine
from replicas.machine.log_commands import Logged
from replicas.machine.prechecks import refusal_reason
from replicas.objects.base import Refused
from replicas.replica.clients.client_table import ClientTable
from replicas.replica.clients.quotas import Quotas
from replicas.replica.output import ReplicaOutput

__all__ = ["Refusals"]

FORBIDDEN_MAX = 10_000
"""The most objects that one client has asked for and may not use. Only this replica stores them, at 300 bytes each."""


class Refusals:
    """One replica's checks."""

    def __init__(
        self, clients: ClientTable, disconnect: Callable[[int, str], None], submit: Callable[[Logged], None]
    ) -> None:
        self._clients, self._disconnect, self._submit = clients, disconnect, submit
        self.quotas = Quotas(submit)
        self.rights: dict[int, Rights] = {}
        """Kept until the connection has ended: messages still read after a hang-up must not gain rights."""

    def _forbids(self, connection: int, namespace: str) -> str:
        """Why that connection's grant does not cover the namespace; "" if it does."""
        rights = self.rights.get(connection)
        return "" if rights is None else rights.forbids_namespace(namespace)

    def reject(self, connection: int, refusal: Refused, output: ReplicaOutput) -> None:
        """Ends a connection, and tells its client why."""
        output.to_clients.append((connection, wire.Rejected(refusal.code, refusal.message)))
        self._disconnect(connection, refusal.message)

    def check_namespaces(self, connection: int, namespaces: Iterable[str]) -> None:
        """Raises Refused unless the client's grant covers them. It may have changed since a session was opened."""
        for namespace in namespaces:
            if why := self._forbids(connection, namespace):
                raise Refused("not_allowed", why)

    def check_open(self, connection: int, message: wire.Open) -> None:
        """Raises Refused unless the client may open that session."""
        self.check_namespaces(connection, (message.namespace,))
        if code := refusal_reason(message):
            reason = f"a namespace above {NAME_BYTES_MAX} bytes (NAME_BYTES_MAX), or a label above {LABEL_BYTES_MAX}"
            raise Refused(code, f"{reason} (LABEL_BYTES_MAX)")

    def admit(self, connection: int, attach: wire.Attach, machine: Machine, now_ms: int) -> bool:
        """Admits an attachment to the log and returns True, or refuses it.

        An object that the client may not use does not end its session: each call on that handle is told why.
        """
        link = self._clients.link(connection)
        forbidden = link.forbidden
        if why := self._forbids(connection, attach.namespace):
            if len(forbidden) < FORBIDDEN_MAX:
                forbidden[attach.handle] = ("not_allowed", why)
            else:
                reason = f"it may not use FORBIDDEN_MAX = {FORBIDDEN_MAX} objects, and asks for more"
                self._disconnect(connection, reason)
            return False
        if refusal_reason(attach) is not None:
            self._disconnect(connection, f"a name, namespace or argument above {NAME_BYTES_MAX} bytes (NAME_BYTES_MAX)")
            return False
        if link.repeats or attach.session != link.session:
            return True
        if why := self.quotas.refuses_object(machine, attach, now_ms):
            if len(forbidden) >= FORBIDDEN_MAX:
                del forbidden[next(iter(forbidden))]  # its client has been told, and asks again with another handle
            forbidden[attach.handle] = ("limit", why)
        return not why

    def refuse_call(self, connection: int, call: wire.Call, code: str, output: ReplicaOutput) -> None:
        """What apply would refuse on every replica needs no consensus. The call's number may stay unused."""
        reason = f"{call.operation[:OP_BYTES_MAX]}() with {len(call.arguments)} arguments is nothing that objects do"
        reply = wire.Reply(call.call_slot, call.number, wire.Status.ERROR, (code, reason, ()))
        output.to_clients.append((connection, reply))

    def deny(
        self, connection: int, call: wire.Call, error: tuple[str, str, tuple[int, ...]], machine: Machine, now_ms: int,
        output: ReplicaOutput,
    ) -> None:  # fmt: skip
        """Refuses a call for a grant or a quota. The call implies that the previous reply on its call slot has arrived,
        so that is logged in its place: otherwise an item could be handed out twice.
        """
        output.to_clients.append((connection, wire.Reply(call.call_slot, call.number, wire.Status.ERROR, error)))
        session = machine.sessions.get(call.session)
        call_slot = session.call_slots.get(call.call_slot) if session is not None else None
        if call_slot is not None and call_slot.subject is not None and call_slot.number < call.number:
            self._submit(wire.Acknowledge(call.session, ((call.call_slot, call_slot.number),)))
        code, why, _ = error
        if code == "limit" and self.quotas.should_log(why, now_ms):
            output.notices.append(f"a client is refused more: {why}")
