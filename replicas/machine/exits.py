# SPDX-License-Identifier: Apache-2.0
"""Leaves the permits of private semaphores taken when their process exits normally, as `multiprocessing` does.

A producer that has filled a buffer's places must not free them by exiting. The replica that sees the exit logs an
`exit_note` ahead of the session's `Close`. After any other end of a session, its permits return.
"""

from dthreading.wire.messages import Attach, Close, Lifetime
from dthreading.wire.notes import exit_note
from replicas.machine.quarantine import run_hook
from replicas.machine.sessions import Session
from replicas.machine.state import MachineState
from replicas.migration.versions import RELEASES_SINCE
from replicas.objects.kinds.semaphore import Semaphore

__all__ = ["commands_for_exit", "on_exit_note"]


def commands_for_exit(state: MachineState, session_id: int) -> tuple[Attach | Close, ...]:
    """The commands that end the session of a process that has exited normally."""
    session = state.sessions.get(session_id)
    if session is not None and _private_semaphores(state, session):
        return exit_note(session_id), Close(session_id)
    return (Close(session_id),)


def on_exit_note(state: MachineState, session: Session) -> None:
    """Takes the permits of private semaphores off the session, so that its end does not return them."""
    for semaphore in _private_semaphores(state, session):
        run_hook(state, semaphore, semaphore.disown, session.id)


def _private_semaphores(state: MachineState, session: Session) -> list[Semaphore]:
    """Those of which the session has permits; none if the group's version does not have this rule."""
    if state.limits.machine_version < RELEASES_SINCE:
        return []
    semaphores = (held for held in session.holdings.values() if isinstance(held, Semaphore))
    return [held for held in semaphores if held.lifetime == Lifetime.PRIVATE and held.fault is None]
