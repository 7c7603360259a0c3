# SPDX-License-Identifier: Apache-2.0
"""Revokes all sessions of a state that may lack the last entries of its log.

The sessions cannot go on, since calls that were answered may be undone. Nor can they simply end, since a client that is
cut off relies on its holds until its lease is over. So a *revoked* session has ended for its client, but keeps what it
holds until it expires (`replicas/replica/leases/revoked_sessions.py`).

The lost entries may have opened further sessions, and granted any lock. One more revoked session, the *stand-in*,
represents those holders. Its lease is the longest that is known, and at least the default.
"""

from dataclasses import replace
from typing import Final

from dthreading.wire.limits import SESSION_TTL_MS_DEFAULT
from dthreading.wire.messages import Close, Open, Withdraw
from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.machine.sessions import Session
from replicas.migration.versions import REVOKED_SESSIONS_SINCE
from replicas.paxos.values import NO_BALLOT, Entry, EntryKind

__all__ = ["has_stand_in", "revoke_sessions"]

_STAND_IN_NONCE: Final = b"stand-in"
_STAND_IN_NAMESPACE: Final = "dthreading"
_STAND_IN_LABEL: Final = "any holder that the database has lost"


def revoke_sessions(machine: Machine) -> None:
    """Changes the state outside the log. Its slot must be above all lost ones, since that gives the stand-in its id."""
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
