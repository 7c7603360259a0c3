# SPDX-License-Identifier: Apache-2.0
"""Revokes all sessions after a database may have lost commits, and keeps their commands out of the log.

Suppose that a client was granted a lock, and a failover of the database loses that entry. The state now shows the lock
as free, while the client goes on using it. No session can continue in such a state, since calls that were answered may
be undone. Nor can the sessions simply end, since a client that is cut off relies on its holds until its lease is over.

So a *revoked* session has ended for its client, but keeps what it holds until it expires. The lost entries may also
have opened further sessions, and granted any lock. One more revoked session, the *stand-in*, represents those holders.
Its lease is the longest that is known, and at least the default.

Invariant: **no lock, permit or leadership is granted until the stand-in has expired.** `revoke_sessions` prepares the
state, and `RevokedSessions` filters the leader's proposals.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Final

from dthreading.wire import messages as wire
from dthreading.wire.kinds.primitives import ACQUIRE_PERMITS
from dthreading.wire.limits import SESSION_TTL_MS_DEFAULT
from dthreading.wire.messages import Close, Open, Withdraw
from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.machine.sessions import Session, parked_reply
from replicas.migration.versions import REVOKED_SESSIONS_SINCE
from replicas.objects.keepable import ACQUIRE, KEEP
from replicas.paxos.values import NO_BALLOT, Entry, EntryKind
from replicas.replica.clients.client_table import ClientTable
from replicas.replica.clients.refusals import Refusals

_STAND_IN_NONCE: Final = b"stand-in"
_STAND_IN_NAMESPACE: Final = "dthreading"
_STAND_IN_LABEL: Final = "any holder that the database has lost"


def revoke_sessions(machine: Machine) -> None:
    """Revokes all sessions and opens the stand-in, by changing the state directly and not through the log.

    The state's slot must be above all lost ones, since it gives the stand-in its id.
    """
    ttl_ms = max([SESSION_TTL_MS_DEFAULT, *(session.ttl_ms for session in machine.sessions.values())])
    if machine.limits.machine_version < REVOKED_SESSIONS_SINCE:  # release 0.14.0 may lead, and would resume them
        for session in list(machine.sessions.values()):
            _apply(machine, log_commands.Expire(session.id, session.epoch, *machine.ballot_in_force))
    _open_stand_in(machine, ttl_ms)
    for session in machine.sessions.values():
        _withdraw_waits(machine, session)
        machine.sessions.revoke(session)


def has_stand_in(machine: Machine) -> bool:
    """Whether a lock may still have a holder of which the state does not know."""
    session = machine.sessions.opened_with(_STAND_IN_NONCE)
    return session is not None and session.id in machine.sessions.revoked


def _open_stand_in(machine: Machine, ttl_ms: int) -> None:
    if former := machine.sessions.opened_with(_STAND_IN_NONCE):
        _apply(machine, Close(former.id))
    limits = machine.limits
    machine.limits = replace(limits, sessions_max=len(machine.sessions) + 1)  # a full group needs one too
    _apply(machine, Open(_STAND_IN_NONCE, ttl_ms, _STAND_IN_NAMESPACE, _STAND_IN_LABEL))
    machine.limits = limits


def _withdraw_waits(machine: Machine, session: Session) -> None:
    """Ends the session's parked calls, which would be given items that nobody receives."""
    while session.waits:
        waiter = next(iter(session.waits.values()))
        _apply(machine, Withdraw(session.id, waiter.call_slot, waiter.number, undo=True))


def _apply(machine: Machine, command: log_commands.Logged) -> None:
    machine.apply(Entry(machine.applied + 1, NO_BALLOT, int(EntryKind.COMMAND), log_commands.codec.encode(command)))


_ACQUIRING: Final = frozenset({ACQUIRE, ACQUIRE_PERMITS})
"""The operations whose first argument says whether they block."""

GRANTING: Final = _ACQUIRING | {KEEP, "acquire_restore"}
"""The operations that make their caller a holder of a lock or a semaphore."""

_LEAD: Final = "lead"
"""The method of `Election` that makes its caller the leader."""

type _WaitKey = tuple[int, int, int] | bytes
"""The session, call slot and number of a call, or the nonce of an `Open`."""


class RevokedSessions:
    """Filters a leader's proposals while there are revoked sessions. `send` takes a connection and a message.

    The client of a revoked session is told that it has ended. Nothing renews its lease, so it expires like any silent
    one.

    Until the stand-in has expired, every lock, permit and leadership counts as taken: a call for one waits here, or
    gets False if it does not block. All other calls go on. Only a group in a database has revoked sessions, and its
    followers forward nothing, so each client's command is pending at this replica.
    """

    def __init__(self, clients: ClientTable, refusals: Refusals, send: Callable[[int, wire.ToClient], None]) -> None:
        self._clients = clients
        self._refusals = refusals
        self._send = send
        self.waiting: dict[_WaitKey, bytes] = {}
        """The commands that wait, in their order. They stay pending, so a change of leader clears this."""

    def admit(self, bodies: Iterable[bytes], machine: Machine) -> list[bytes]:
        """Returns the commands to propose now: those that have waited long enough, and those of `bodies` that may.

        The leader calls this at least with each check of the leases.
        """
        commands = [*bodies]
        if not has_stand_in(machine):
            commands[:0] = self.waiting.values()
            self.waiting.clear()
        admitted = []
        for body in commands:
            admitted += self._filter(body, machine)
        return admitted

    def _filter(self, body: bytes, machine: Machine) -> list[bytes]:
        """Returns the commands to propose in place of `body`. That is none if the command has to wait, or is answered
        here.
        """
        connection, call = self._clients.pending.get(body, (None, None))
        if connection is None:  # the replica's own command, such as an `Expire`
            return [body]
        command = call or log_commands.decode_or_none(body)
        sessions = machine.sessions
        match command:
            case wire.Open(nonce=nonce):
                opened = sessions.opened_with(nonce)
                if opened is not None and opened.id in sessions.revoked:  # it would resume that session
                    self.waiting[nonce] = body
                    return []
            case _ if (session := getattr(command, "session", 0)) in sessions.revoked:
                self._answer(body, wire.Ended(session))
                return []
            case wire.Call() if _asks_to_hold(command) and has_stand_in(machine):
                self._keep_out(command, body, connection)
                return []
            case wire.Withdraw(session, call_slot, number) if (session, call_slot, number) in self.waiting:
                # The machine answers the withdrawal, and then ignores the call.
                return [body, self.waiting.pop((session, call_slot, number))]
        return [body]

    def _keep_out(self, call: wire.Call, body: bytes, connection: int) -> None:
        """Answers the call as if another session held its object."""
        if _may_fail(call) and self._is_only_copy(connection):
            self._answer(body, wire.Reply(call.call_slot, call.number, int(wire.Status.OK), value=False))
        else:
            self.waiting[call.session, call.call_slot, call.number] = body
            if call.tell and self._clients.is_here(connection):  # its timeout begins with this reply
                self._send(connection, parked_reply(call.call_slot, call.number))
        self._refusals.acknowledge_previous(call)

    def _is_only_copy(self, connection: int) -> bool:
        """Whether the connection's call was sent nowhere else, from where it might be logged after its refusal."""
        if not self._clients.is_here(connection):
            return False
        link = self._clients.link(connection)
        has_opened_session = link.nonce is not None
        return has_opened_session or not link.is_resending

    def _answer(self, body: bytes, answer: wire.ToClient) -> None:
        """Finishes a pending command without the log."""
        connection, _ = self._clients.pop_applied(body)
        if connection is not None:
            self._send(connection, answer)


def _asks_to_hold(call: wire.Call) -> bool:
    """Whether the call asks for a lock, a permit or a leadership. It goes by names, since the `Attach` may not be
    applied yet.
    """
    if call.operation == log_commands.METHOD_CALL:
        return call.arguments[:1] == (_LEAD,)
    return call.operation in GRANTING


def _may_fail(call: wire.Call) -> bool:
    """Whether the call returns False instead of waiting. A client that may not keep a lock goes on to acquire it."""
    if call.operation == log_commands.METHOD_CALL:
        return call.arguments[2:] == (False,)  # the argument `waits`
    return call.operation == KEEP or (call.operation in _ACQUIRING and call.arguments[:1] == (False,))
